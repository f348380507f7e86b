"""Commands that Redis has and Riverbus has not.

They are unknown commands, because clients detect features by that error. Its text also names the missing feature.
ACL rules that name them are accepted and have no effect, so that a user's rules need not change with the URL.
"""

_BY_FEATURE = {
    "set algebra": """sdiff sdiffstore sinter sintercard sinterstore sunion sunionstore zdiff zdiffstore zinter
        zintercard zinterstore zunion zunionstore""",
    "geo indexes": """geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro
        geosearch geosearchstore""",
    "bitmaps": "bitcount bitfield bitfield_ro bitop bitpos getbit setbit",
    "HyperLogLog": "pfadd pfcount pfdebug pfmerge pfselftest",
    "TTLs of hash fields": """hexpire hexpireat hexpiretime hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl
        hsetex httl""",
    "copying keys": "copy dump migrate restore restore-asking zrangestore",
    "functions": "fcall fcall_ro",
    "this command": """bgrewriteaof bgsave debug failover hgetdel lcs lolwut psync replconf replicaof save setrange
        shutdown slaveof sort sort_ro substr sync waitaof""",
}
_SUBCOMMANDS = """
cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|delslots
cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget cluster|meet cluster|replicate cluster|reset
cluster|saveconfig cluster|set-config-epoch cluster|setslot function|delete function|dump function|kill function|load
function|restore function|stats module|load module|loadex module|unload script|debug
"""

FEATURES = {name: feature for feature, names in _BY_FEATURE.items() for name in names.split()}
ABSENT = frozenset([*FEATURES, *_SUBCOMMANDS.split()])
