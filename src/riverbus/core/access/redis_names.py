"""Commands that Redis 7.2 has and this bus hasn't (COMMAND LIST, less those of the command table).

Rules that name them are taken and mean nothing here, so that a user's rules need not change with the URL.
"""

_NAMES = """
bgrewriteaof bgsave bitcount bitfield bitfield_ro bitop bitpos blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax
bzpopmin cluster|addslots cluster|addslotsrange cluster|bumpepoch cluster|count-failure-reports cluster|delslots
cluster|delslotsrange cluster|failover cluster|flushslots cluster|forget cluster|meet cluster|replicate cluster|reset
cluster|saveconfig cluster|set-config-epoch cluster|setslot copy debug dump failover fcall fcall_ro function|delete
function|dump function|kill function|load function|restore function|stats geoadd geodist geohash geopos
georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore getbit hdel hexists
hget hgetall hincrby hincrbyfloat hkeys hlen hmget hmset hrandfield hscan hset hsetnx hstrlen hvals
lcs lindex linsert llen lmove lmpop lolwut lpop lpos lpush lpushx lrange lrem lset ltrim migrate module|load
module|loadex module|unload pfadd pfcount pfdebug pfmerge pfselftest psync replconf replicaof restore
restore-asking rpop rpoplpush rpush rpushx sadd save scard script|debug sdiff sdiffstore setbit setrange shutdown
sinter sintercard sinterstore sismember slaveof smembers smismember smove sort sort_ro spop srandmember srem sscan
substr sunion sunionstore sync waitaof zadd zcard zcount zdiff zdiffstore zincrby zinter zintercard zinterstore
zlexcount zmpop zmscore zpopmax zpopmin zrandmember zrange zrangebylex zrangebyscore zrangestore zrank zrem
zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrangebylex zrevrangebyscore zrevrank zscan zscore zunion
zunionstore
"""

ABSENT = frozenset(_NAMES.split())
