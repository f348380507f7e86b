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
    "cluster": "Cluster topology",
    "scripting": "Scripting",
    "bus": "Riverbus extensions",
}
_HEAD = """# Redis commands

This page lists the Redis commands that Riverbus implements. They behave as in Redis 7.2, in both RESP2 and RESP3, and
return the same error messages. If the "since" column shows a newer version of Redis, the command behaves as in that
version. [Differences from Redis](differences-from-redis.md) lists the exceptions.

Any other command fails with `ERR unknown command`. In particular, Riverbus has no geospatial indexes and no TTLs on
hash fields. [Tests of Redis clients](#tests-of-redis-clients) shows how the missing features affect client libraries.
"""
_SUITES = """
## Tests of Redis clients

`make suites` runs the unmodified test suites of the projects below against both redis-server and a three-node Riverbus
cluster, and compares the results test by test. Every test whose result differs must be listed with a reason, and the
second table shows those reasons.

| test suite | version | tests run | pass on Redis 7.0 | pass on Riverbus | different result |
|---|---|---|---|---|---|
"""
_DIFFERENCES = """
| reason for the different result | tests |
|---|---|
"""


def page() -> str:
    parts = [_HEAD]
    for group, title in _GROUPS.items():
        rows = [one for row in ROWS.values() if row.group == group for one in _commands_of(row)]
        parts += [f"\n## {title}\n", "\n| command | since | description |\n|---|---|---|\n"]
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
