"""Generates docs/reference/conformance.md: the checks of `riverbus conformance`, and their results on four servers.

Run `python -m tests.clients.conformance_page` after you change the checks. The expected results are declared here, and
test_conformance.py verifies them against running servers.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path

from riverbus.conformance.pusher.promises import PROMISES
from riverbus.conformance.redis.suite import GROUPS
from riverbus.conformance.verdicts import Verdict

PAGE = Path(__file__).parents[2] / "docs/reference/conformance.md"
RIVERBUS, REDIS, VALKEY, SOKETI = "Riverbus", "Redis 7.0", "Valkey 9.1", "soketi 1.6"
_SIGNS = {
    Verdict.HOLDS: "yes",
    Verdict.DIFFERS: "**no**",
    Verdict.NOT_SUPPORTED: "not supported",
    Verdict.NOT_CHECKED: "not checked",
}
_NEWER = "The feature was added in a later version of Redis."
_NO_BUS = "The server does not retain published messages."
_ALONE = "The check needs more than one node."

# For each server, the checks that do not pass, with the verdict and the reason.
_OF_BOTH = {
    "deleting with an answer for each": (Verdict.NOT_SUPPORTED, _NEWER),
    "an entry that is sent again": (Verdict.NOT_SUPPORTED, _NEWER),
    "acknowledged and deleted": (Verdict.NOT_SUPPORTED, _NEWER),
    "claiming while reading": (Verdict.NOT_SUPPORTED, _NEWER),
    "giving back": (Verdict.NOT_SUPPORTED, _NEWER),
    "a subscriber that comes back": (Verdict.NOT_SUPPORTED, _NO_BUS),
    "what was published can be read": (Verdict.NOT_SUPPORTED, _NO_BUS),
    "from history into live messages": (Verdict.NOT_SUPPORTED, _NO_BUS),
    "a publish that is sent again": (Verdict.NOT_SUPPORTED, "PUBLISH has no idempotency key."),
    "a subscriber that comes back elsewhere": (Verdict.NOT_CHECKED, _ALONE),
    "a write is seen at every node": (Verdict.NOT_CHECKED, _ALONE),
    "one order at every node": (Verdict.NOT_CHECKED, _ALONE),
}
_SEES_MISTAKES = "soketi does not report an error."
EXPLAINED: dict[str, dict[str, tuple[Verdict, str]]] = {
    RIVERBUS: {},
    REDIS: {
        "the library tells its name": (Verdict.NOT_SUPPORTED, _NEWER),
        "a message to oneself": (Verdict.DIFFERS, "The message precedes the reply. Redis 7.2 fixed this."),
        "the last entry": (Verdict.NOT_SUPPORTED, _NEWER),
        **_OF_BOTH,
    },
    VALKEY: _OF_BOTH,
    SOKETI: {
        "a client event in a public channel": (Verdict.DIFFERS, _SEES_MISTAKES),
        "a client event in a channel without a subscription": (Verdict.DIFFERS, _SEES_MISTAKES),
        "a client event of 30 KB": (Verdict.DIFFERS, "soketi's limit is higher by default."),
        "12 client events at once": (Verdict.DIFFERS, "soketi has no such limit by default."),
        "subscribe to somebody's user channel": (Verdict.DIFFERS, "Any browser can receive any user's events."),
        "POST `events` with `info`": (Verdict.DIFFERS, "soketi does not support `info`."),
        "POST `events` whose data is an object": (Verdict.DIFFERS, "soketi accepts the event."),
        "POST `events` to `a b`": (Verdict.DIFFERS, "soketi accepts a name that no browser can subscribe to."),
        "POST `events` named `pusher:error`": (Verdict.DIFFERS, "soketi accepts it, and browsers treat it as real."),
        "POST `events` with 11 KiB": (Verdict.DIFFERS, "soketi's limit is 100 KB by default."),
        "GET `channels` with `user_count`": (Verdict.DIFFERS, "soketi responds with an empty list."),
        "the HTTP status of a refusal": (Verdict.DIFFERS, "The status is 200. Only the body has the real status."),
        "a signature of an hour ago": (Verdict.DIFFERS, "soketi accepts a signature of any age."),
    },
}


def page() -> str:
    redis = {group.name: {each.name: each.asks for each in group.checks} for group in GROUPS}
    pusher = {group: {name: asks for name, (asks, _) in each.items()} for group, each in PROMISES.items()}
    parts = [_HEAD, *_tables(redis, (RIVERBUS, REDIS, VALKEY)), _PUSHER, *_tables(pusher, (RIVERBUS, SOKETI))]
    return "".join(parts)


def _tables(groups: Mapping[str, Mapping[str, str]], others: tuple[str, ...]) -> Iterator[str]:
    names = {name for checks in groups.values() for name in checks}
    for group, checks in groups.items():
        yield f"\n### {group[0].upper()}{group[1:]}\n\n"
        yield f"| check | {' | '.join(others)} |\n|---|{'---|' * len(others)}\n"
        for name, asks in checks.items():
            signs = [_SIGNS[EXPLAINED[other].get(name, (Verdict.HOLDS, ""))[0]] for other in others]
            yield f"| {asks.replace('|', chr(92) + '|')} | {' | '.join(signs)} |\n"
    yield "\n### What does not hold, and why\n\n| check | server | reason |\n|---|---|---|\n"
    reasons = {(name, why): None for other in others for name, (_, why) in EXPLAINED[other].items() if name in names}
    for name, why in reasons:
        servers = [other for other in others if EXPLAINED[other].get(name, ("", ""))[1] == why]
        yield f"| {name} | {', '.join(servers)} | {why} |\n"


_HEAD = """# What clients can rely on

<!-- Generated by tests/clients/conformance_page.py. Edit that file instead of this page. -->

`riverbus conformance` connects to a server as an ordinary client, and checks the behavior that pub/sub and stream
clients rely on. It works with any server that speaks RESP or the Pusher protocol, and Riverbus's own test suite runs
the same checks. This page lists every check, with the results for Riverbus, Redis, Valkey and soketi.

To run the checks, pass the URL of a Redis server, or of a Pusher app that allows client events:

```
riverbus conformance redis://127.0.0.1:6380,127.0.0.1:6381
riverbus conformance http://app-key:app-secret@127.0.0.1:6001/apps/1
```

Each check has one of four verdicts. The tables on this page show `holds` as "yes" and `differs` as "no".

| verdict | meaning |
|---|---|
| holds | The server behaves as the check describes. |
| differs | The server behaves differently. The output shows the server's response. |
| not supported | The server lacks the command, or does not claim this guarantee. `--strict` makes this a failure. |
| not checked | The check could not run. The output shows the reason, such as a missing permission. |

The exit code is 0 if no check differs, 1 if any check differs, and 2 if the server cannot be tested. Use `--json` to
print one line of JSON for each check, and `--only TEXT` to run a subset of the checks.

You can run the suite against a live server. It takes a few seconds, uses unique names for its keys and channels, and
deletes them afterward. The suite changes no settings unless you pass `--configure`, in which case it enables keyspace
events and later restores the previous setting.

## Redis' protocol

The last two groups do not apply to every server. "A server alone" covers behavior that is possible only if one server
holds all keys and retains no history. "Durability" covers guarantees that only a durable message bus provides.
"""
_PUSHER = """
## The Pusher protocol

The suite waits up to 5 s for each expected message. To check that a message does not arrive, it listens for 1 s.
[Differences from soketi](reverb-and-soketi.md#differences-from-soketi) lists the responses that differ.
"""


if __name__ == "__main__":
    PAGE.write_text(page())
