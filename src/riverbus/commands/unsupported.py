"""Commands that Redis has and Riverbus has not.

They are unknown commands, because clients detect features by that error. Its text also names the missing feature.
ACL rules that name them are accepted and have no effect, so that a user's rules need not change with the URL.
"""

import re

_BY_FEATURE = {
    "geo indexes": """geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro
        geosearch geosearchstore""",
    "TTLs of hash fields": """hexpire hexpireat hexpiretime hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl
        hsetex httl""",
    "sending keys to another server": "migrate restore-asking",
    "this command": """bgrewriteaof bgsave debug failover hgetdel lcs lolwut pfdebug pfselftest psync replconf
        replicaof save shutdown slaveof sort sort_ro substr sync waitaof""",
}
_SUBCOMMANDS = """
cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|delslots
cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget cluster|meet cluster|replicate cluster|reset
cluster|saveconfig cluster|set-config-epoch cluster|setslot module|load module|loadex module|unload script|debug
"""

FEATURES = {name: feature for feature, names in _BY_FEATURE.items() for name in names.split()}
ABSENT = frozenset([*FEATURES, *_SUBCOMMANDS.split()])


# --- what only other servers have -------------------------------------------------------------------------------------

# ACL rules may have these names although Redis 7.2 has no such command or category. They grant nothing here. They are
# those of Redis 6 to 8.8, its bundled modules, Sentinel, and Valkey up to 9.1.
_FOREIGN_COMMANDS = """
arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring
arscan arseek arset clusterscan commandlog delex delifeq digest host: hotkeys increx msetex post sflush stralgo
trimslots vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim xidmprecord
"""
_FOREIGN_SUBCOMMANDS = {
    "client": "capa import-source",
    "cluster": "cancelslotmigrations flushslot getslotmigrations migrateslots migration slot-stats syncslots",
    "commandlog": "get help len reset",
    "hotkeys": "get help reset start stop",
    "script": "show",
    "sentinel": "config debug failover flushconfig get-primary-addr-by-name info-cache is-master-down-by-addr "
    "is-primary-down-by-addr monitor pending-scripts primaries primary remove reset set simulate-failure",
}
_NAMES = ABSENT.union(
    _FOREIGN_COMMANDS.split(),
    (f"{name}|{each}" for name, some in _FOREIGN_SUBCOMMANDS.items() for each in some.split()),
)
_OF_MODULE = re.compile(r"(bf|cf|cms|_?ft|json|search|tdigest|timeseries|topk|ts)\.[a-z_]+")

FOREIGN_CONTAINERS = frozenset(_FOREIGN_SUBCOMMANDS)
FOREIGN_CATEGORIES = ("array", "bloom", "cms", "cuckoo", "json", "search", "tdigest", "timeseries", "topk")


def is_foreign(name: str) -> bool:
    """True for a command or subcommand that only other servers have."""
    return name in _NAMES or _OF_MODULE.fullmatch(name) is not None
