"""The ways in which caches delete all keys of a tag. Tests count their calls, and benchmarks/tags.py times them."""

from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode
from tests.core.real_scripts import with_lua

TAG = b"tag:pages"
CHUNK = 1000
_ONE_BY_ONE = b"""
local page = {'0'}
repeat
    page = redis.call('SSCAN', KEYS[1], page[1], 'COUNT', 5000)
    for _, name in ipairs(page[2]) do redis.call('DEL', name) end
    if #page[2] > 0 then redis.call('SREM', KEYS[1], unpack(page[2])) end
until page[1] == '0'
redis.call('SUNIONSTORE', KEYS[1] .. ':left', KEYS[1])
redis.call('DEL', KEYS[1])
"""
_IN_CHUNKS = b"""
local names = redis.call('SMEMBERS', KEYS[1])
for at = 1, #names, 1000 do redis.call('DEL', unpack(names, at, math.min(at + 999, #names))) end
redis.call('DEL', KEYS[1])
"""


def _chunks(names):
    return [names[at : at + CHUNK] for at in range(0, len(names), CHUNK)]


# The commands that delete these names and their tag:
SHAPES = {
    "script, a DEL for each key": lambda _: [[b"EVAL", _ONE_BY_ONE, b"1", TAG]],
    "script, DELs of 1,000 keys": lambda _: [[b"EVAL", _IN_CHUNKS, b"1", TAG]],
    "MULTI, a DEL for each key": lambda names: [[b"MULTI"], *([b"DEL", name] for name in (*names, TAG)), [b"EXEC"]],
    "DELs of 1,000 keys": lambda names: [[b"DEL", *some] for some in _chunks([*names, TAG])],
}


def names_of(count):
    return [b"cache:page:%d" % number for number in range(count)]


def filling(names):
    """Returns the commands that cache a page under each name, and tag it."""
    pages = [[b"SETEX", name, b"3600", b"page"] for name in names]
    return pages + [[b"SADD", TAG, *some] for some in _chunks(names)]


def delete_in_process(meter, shape, count):
    """Deletes a tag of so many keys at a node without sockets, inside `with meter`."""
    node = with_lua(FakeNode())
    node.engine.invariants = lambda: None  # they would go through all keys in each turn
    client = node.connect()
    names = names_of(count)
    client.do(*map(command_of, filling(names)))
    assert node.machines[0].keyspace.count == count + 1
    commands = list(map(command_of, SHAPES[shape](names)))
    with meter:
        client.do(*commands)
    assert node.machines[0].keyspace.count == 0
