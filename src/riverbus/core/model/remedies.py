"""Suggests what a client can do instead when a command is rejected because of its size.

The state machine's errors cannot include this advice. Their text is part of the running hash that replicas compare, and
must not depend on the memory of any one node. `RequestBudget.explained` adds the advice before the error is sent to the
client.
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
