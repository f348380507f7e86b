"""Writes docs/reference/conformance.md: every check of `riverbus conformance`, what four servers make of it, and why.

Run `python -m tests.clients.conformance_page` after a change to the checks. test_conformance.py asks the servers.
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
    Verdict.NOT_SUPPORTED: "not there",
    Verdict.NOT_CHECKED: "not asked",
}
_NEWER = "It is of a newer Redis."
_NO_BUS = "What was published is gone at once."
_ALONE = "One server has no other node."

# By server: the checks that don't hold, and why.
_OF_BOTH = {
    "deleting with an answer for each": (Verdict.NOT_SUPPORTED, _NEWER),
    "an entry that is sent again": (Verdict.NOT_SUPPORTED, _NEWER),
    "acknowledged and deleted": (Verdict.NOT_SUPPORTED, _NEWER),
    "claiming while reading": (Verdict.NOT_SUPPORTED, _NEWER),
    "giving back": (Verdict.NOT_SUPPORTED, _NEWER),
    "a subscriber that comes back": (Verdict.NOT_SUPPORTED, _NO_BUS),
    "what was published can be read": (Verdict.NOT_SUPPORTED, _NO_BUS),
    "from history into live messages": (Verdict.NOT_SUPPORTED, _NO_BUS),
    "a publish that is sent again": (Verdict.NOT_SUPPORTED, "PUBLISH has no keys, and each one has an effect."),
    "a subscriber that comes back elsewhere": (Verdict.NOT_CHECKED, _ALONE),
    "a write is seen at every node": (Verdict.NOT_CHECKED, _ALONE),
    "one order at every node": (Verdict.NOT_CHECKED, _ALONE),
}
_SEES_MISTAKES = "soketi says nothing."
EXPLAINED: dict[str, dict[str, tuple[Verdict, str]]] = {
    RIVERBUS: {
        "a channel is no stream": (
            Verdict.NOT_SUPPORTED,
            "The channel's history can be read as a stream ([more](differences-from-redis.md#commands)).",
        ),
    },
    REDIS: {
        "the library tells its name": (Verdict.NOT_SUPPORTED, _NEWER),
        "a message to oneself": (Verdict.DIFFERS, "The message comes first. Redis 7.2 corrected that."),
        "the last entry": (Verdict.NOT_SUPPORTED, _NEWER),
        **_OF_BOTH,
    },
    VALKEY: _OF_BOTH,
    SOKETI: {
        "a client event in a public channel": (Verdict.DIFFERS, _SEES_MISTAKES),
        "a client event in a channel without a subscription": (Verdict.DIFFERS, _SEES_MISTAKES),
        "a client event of 30 KB": (Verdict.DIFFERS, "soketi's limit is higher by default."),
        "12 client events at once": (Verdict.DIFFERS, "soketi has no such limit by default."),
        "subscribe to somebody's user channel": (Verdict.DIFFERS, "Any browser can hear any user's events."),
        "POST `events` with `info`": (Verdict.DIFFERS, "soketi does not know `info`."),
        "POST `events` whose data is an object": (Verdict.DIFFERS, "soketi takes it."),
        "POST `events` to `a b`": (Verdict.DIFFERS, "soketi takes it, though no browser can subscribe to that."),
        "POST `events` named `pusher:error`": (Verdict.DIFFERS, "soketi takes it, and browsers believe it."),
        "POST `events` with 11 KiB": (Verdict.DIFFERS, "soketi's limit is 100 KB by default."),
        "GET `channels` with `user_count`": (Verdict.DIFFERS, "soketi answers with an empty list."),
        "the HTTP status of a refusal": (Verdict.DIFFERS, "It is 200, and only the body has the real one."),
        "a signature of an hour ago": (Verdict.DIFFERS, "soketi takes it for ever."),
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
        yield f"| | {' | '.join(others)} |\n|---|{'---|' * len(others)}\n"
        for name, asks in checks.items():
            signs = [_SIGNS[EXPLAINED[other].get(name, (Verdict.HOLDS, ""))[0]] for other in others]
            yield f"| {asks.replace('|', chr(92) + '|')} | {' | '.join(signs)} |\n"
    yield "\n### What does not hold, and why\n\n| check | server | |\n|---|---|---|\n"
    reasons = {(name, why): None for other in others for name, (_, why) in EXPLAINED[other].items() if name in names}
    for name, why in reasons:
        servers = [other for other in others if EXPLAINED[other].get(name, ("", ""))[1] == why]
        yield f"| {name} | {', '.join(servers)} | {why} |\n"


_HEAD = """# What clients can rely on

<!-- Made by tests/clients/conformance_page.py: change that. -->

`riverbus conformance` asks a server from outside whether it keeps what clients of pub/sub and streams rely on. It works
with every server that speaks RESP or the Pusher protocol. The tests of Riverbus use the same checks.

```
riverbus conformance redis://127.0.0.1:6380,127.0.0.1:6381
riverbus conformance http://app-key:app-secret@127.0.0.1:6001/apps/1
```

| verdict | meaning |
|---|---|
| holds | The server does what the sentence says. |
| differs | It does not. What it answered stands beside it. |
| not supported | The server doesn't know the command, or never promised this. `--strict` makes it a failure. |
| not checked | The suite could not ask. The reason stands beside it, such as a missing right. |

The exit code is 0 if nothing differs, 1 if something does, and 2 if the server can't be asked. `--json` prints a line
for each check, and `--only TEXT` chooses some.

You can ask a live server. The suite uses names that nobody else has, deletes them, and takes some seconds. It changes a
setting only with `--configure`: it turns on keyspace events, and then sets them back.

## Redis' protocol

The last two groups are for servers of one kind: what only a server that has all keys and no history can promise, and
what only a bus does.
"""
_PUSHER = """
## The Pusher protocol

The suite waits 5 s for a message that must come. Where none may come, it listens for 1 s.
[Differences from soketi](differences-from-soketi.md) has the answers that differ.
"""


if __name__ == "__main__":
    PAGE.write_text(page())
