"""Names that ACL rules may have although Redis 7.2 has no such command or category. They grant nothing here.

They are those of Redis 6 to 8.8, its bundled modules, Sentinel, and Valkey up to 9.1.
"""

from __future__ import annotations

import re

from riverbus.commands.unsupported import ABSENT

_COMMANDS = """
arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring
arscan arseek arset clusterscan commandlog delex delifeq digest host: hotkeys increx msetex post sflush stralgo
trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim xidmprecord
"""
_SUBCOMMANDS = {
    "client": "capa import-source",
    "cluster": "cancelslotmigrations flushslot getslotmigrations migrateslots migration slot-stats syncslots",
    "commandlog": "get help len reset",
    "hotkeys": "get help reset start stop",
    "script": "show",
    "sentinel": "config debug failover flushconfig get-primary-addr-by-name info-cache is-master-down-by-addr "
    "is-primary-down-by-addr monitor pending-scripts primaries primary remove reset set simulate-failure",
}
_NAMES = ABSENT.union(
    _COMMANDS.split(), (f"{name}|{each}" for name, some in _SUBCOMMANDS.items() for each in some.split())
)
_OF_MODULE = re.compile(r"(bf|cf|cms|_?ft|json|search|tdigest|timeseries|topk|ts)\.[a-z_]+")

FOREIGN_CONTAINERS = frozenset(_SUBCOMMANDS)
FOREIGN_CATEGORIES = ("array", "bloom", "cms", "cuckoo", "json", "search", "tdigest", "timeseries", "topk")


def is_foreign(name: str) -> bool:
    """Is it a command or subcommand that only other servers have?"""
    return name in _NAMES or _OF_MODULE.fullmatch(name) is not None
