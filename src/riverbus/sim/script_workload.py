"""Script fragments with which simulated clients exercise every path that a script can take at the leader."""

from __future__ import annotations

from random import Random

from riverbus.sim.scripts import lasting, script_calling
from riverbus.sim.swarm import Swarm

# The endings of scripts. Each follows the writes, so the leader has to undo those.
ASKS_NODE = b"redis.pcall('lastsave')"
IS_REFUSED = b"redis.pcall('flushall')"
IS_ENDLESS = b"while true do end"
ABORTING = (IS_REFUSED, IS_ENDLESS)
_SLOW_S = (0.1, 0.3, 0.3, 1.3)  # within a draft's time, beyond it, and beyond that of a reservation

# $v is a value, $n a number, and $k and $o are any of the keys.
_MIXED = (
    "SET {mix}s $v",
    "SET $k $v PX $n",
    "APPEND {mix}s $v",
    "SETBIT {mix}s $n 1",
    "GETDEL {mix}s",
    "RPUSH {mix}l $v $n",
    "LPOP {mix}l 3",
    "LMOVE {mix}l {mix}l LEFT RIGHT",
    "ZADD {mix}z $n $v",
    "ZPOPMIN {mix}z 2",
    "XADD {mix}x * f $v",
    "XADD {mix}x MAXLEN 3 * f $v",
    "XRANGE {mix}x - + COUNT 2",
    "XGROUP CREATE {mix}x g 0 MKSTREAM",
    "XREADGROUP GROUP g c COUNT 1 STREAMS {mix}x >",
    "PUBLISH {mix}x $v",
    "PEXPIRE $k $n",
    "PERSIST $k",
    "KEYS {mix}*",
    "SCAN 0 MATCH {mix}? COUNT $n",
    "DEL $k",
    "DEL $k $o",
    "RENAME $k $o",
)
_MIXED_KEYS = ("{mix}s", "{mix}l", "{mix}z", "{mix}x")


def uneven_size(random: Random) -> int:
    """Draws the size of an element. Most are tiny, and a few are larger than a small draft."""
    return random.choices((1, 100, 1500, 6000), (85, 8, 5, 2))[0]


def any_ending(swarm: Swarm, random: Random) -> bytes:
    """Draws what a script does after its commands, which is mostly nothing."""
    weights = {
        b"": 85,
        ASKS_NODE: 6,
        IS_REFUSED: 3,
        IS_ENDLESS: 3 * swarm.has_small_drafts,
        lasting(random.choice(_SLOW_S)): 5 * swarm.has_slow_scripts,
    }
    return random.choices([*weights], [*weights.values()])[0]


def mixed_request(swarm: Swarm, random: Random) -> list[list[bytes]]:
    """Draws a script or a transaction on a few keys, which come, go and change their types. C12 and C29 judge it."""
    commands = [_mixed_command(random) for _ in range(random.randint(1, 5))]
    if random.random() < 0.2:
        return [[b"MULTI"], *commands, [b"EXEC"]]
    script = script_calling(commands, any_ending(swarm, random))
    return [[b"EVAL", script, b"1", random.choice(_MIXED_KEYS).encode()]]


def _mixed_command(random: Random) -> list[bytes]:
    key, other = random.sample(_MIXED_KEYS, 2)
    number = str(random.choice((1, 50, 2000)))
    value = random.choice("abc") * uneven_size(random)
    fillers = {"$k": key, "$o": other, "$n": number, "$v": value}
    return [fillers.get(word, word).encode() for word in random.choice(_MIXED).split()]
