"""What a client can do instead, when a command is refused for its size.

The state machine's errors don't say that: their texts are in the running hash, and know nothing of a node's memory.
`RequestBudget.explained` adds it on the way to the client.
"""

from __future__ import annotations

_COMMANDS_BY_REMEDY = {
    "read it in parts with HSCAN": "hgetall hkeys hvals",
    "read it in parts with SSCAN": "smembers",
    "read the sets in parts with SSCAN": "sunion sinter sdiff",
    "read the sets in parts with ZSCAN": "zunion zinter zdiff",
    "list them in parts with SCAN": "keys",
    "read it in parts with GETRANGE": "get",
    "copy the key in parts, with the commands of its type": "dump",
    "name fewer keys": "mget",
    "name fewer fields": "hmget",
    "ask for a shorter range": "lrange zrange zrevrange getrange",
    "ask for fewer members with LIMIT": "zrangebyscore zrevrangebyscore zrangebylex zrevrangebylex",
    "ask for fewer entries with COUNT": "xrange xrevrange xinfo|stream",
    "ask for fewer entries with COUNT, or name fewer streams": "xread xreadgroup",
    "give a smaller count": "hrandfield srandmember zrandmember xpending lpos",
    "read less in one transaction": "exec",
}
_REMEDIES = {name: remedy for remedy, names in _COMMANDS_BY_REMEDY.items() for name in names.split()}


def for_large_reply(command_name: str) -> str:
    """Returns how to get the data of a command whose reply is too large."""
    return _REMEDIES.get(command_name, "read less at once")
