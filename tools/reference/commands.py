"""The Redis commands, from the command table, and the results that `make suites` has stored."""

from __future__ import annotations

from collections.abc import Iterator

from riverbus.wire.redis.row import CommandRow
from riverbus.wire.redis.table import ROWS
from tests.clients.own_suites import listed_differences, results

_GROUPS = {
    "connection": "Connection",
    "server": "Server",
    "generic": "Keys",
    "string": "Strings",
    "bitmap": "Bitmaps",
    "hyperloglog": "HyperLogLogs",
    "hash": "Hashes",
    "set": "Sets",
    "sorted-set": "Sorted sets",
    "list": "Lists",
    "stream": "Streams and consumer groups",
    "pubsub": "Pub/sub",
    "transactions": "Transactions",
    "cluster": "Where the nodes are",
    "scripting": "Scripting",
    "bus": "Riverbus' own",
}
_HEAD = """# Redis commands

Riverbus answers these commands as Redis 7.2 does, in RESP2 and RESP3, with its error texts. If the column "since" names
a newer version, it is as in that one. See also the [differences from Redis](differences-from-redis.md).

Other commands do not exist: `ERR unknown command`. There are no geo indexes or TTLs of hash fields.
[The tests of Redis clients](#tests-of-redis-clients) show what that means for libraries.
"""
_SUITES = """
## Tests of Redis clients

`make suites` runs the tests that these projects publish, unmodified, on a redis-server and on three nodes, and compares
them test by test. What ends otherwise must be listed with its reason.

| tests | of | run | pass on Redis 7.0 | pass on Riverbus | end otherwise |
|---|---|---|---|---|---|
"""
_DIFFERENCES = """
| why they end otherwise | tests |
|---|---|
"""


def page() -> str:
    parts = [_HEAD]
    for group, title in _GROUPS.items():
        rows = [one for row in ROWS.values() if row.group == group for one in _commands_of(row)]
        parts += [f"\n## {title}\n", "\n| command | since | what it does |\n|---|---|---|\n"]
        parts += [_line(row) for row in rows]
    missing = {row.group for row in ROWS.values()} - _GROUPS.keys()
    assert not missing, f"groups without a title: {missing}"
    parts += [_SUITES, *(f"| {' | '.join([name, *rest])} |\n" for name, rest in results().items())]
    return "".join([*parts, _DIFFERENCES, *_differences()])


def _differences() -> Iterator[str]:
    """A test of the same name, with asyncio and without, is one."""
    names: dict[str, dict[str, None]] = {}
    for test, reason in listed_differences().items():
        names.setdefault(reason, {})[test.rpartition("::")[2].removeprefix("test_")] = None
    for reason, tests in names.items():
        yield f"| {reason} | {', '.join(sorted(tests))} |\n"


def _commands_of(row: CommandRow) -> list[CommandRow]:
    subcommands = [sub for sub in row.subcommands.values() if not sub.name.endswith("|help")]
    return subcommands if row.name != "command" and subcommands else [row, *subcommands]


def _line(row: CommandRow) -> str:
    name = row.name.upper().replace("|", " ")
    usage = f" {row.usage}".rstrip().replace("|", "\\|")
    return f"| `{name}{usage}` | {row.since} | {row.summary} |\n"
