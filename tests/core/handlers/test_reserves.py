"""Keys that fill the budget leave room for history, presence and writers, and still serve their application."""

import pytest

from riverbus import commands as c
from riverbus import limits
from riverbus.core.model.levels import RESERVES, SERVED_MIN
from riverbus.core.model.rules import Rules
from riverbus.core.ports.writes import submit_one
from riverbus.core.state.replies import OUT_OF_MEMORY
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.handlers.test_admission import fill, multi
from tests.core.real_scripts import lua, take_snapshot, with_lua
from tests.core.state.shard import Shard
from tests.core.state.streams.test_writers import take, write

BUDGET = 96 * limits.KIB
RESERVE = BUDGET // limits.RESERVE_PART
OVERDRAFT = BUDGET // limits.OVERDRAFT_SHARE
PAGE = "x" * 100
WRITES_MAX = 200
WAYS = {
    "SET": lambda client, name: ask(client, f"SET {name} {PAGE} EX 3600"),
    "COPY": lambda client, name: ask(client, f"COPY page {name}"),
    "MULTI": lambda client, name: multi(client, f"SADD tag {name}", f"SET {name} {PAGE}"),
    "overdraft": lambda client, name: client.do(lua(f"redis.call('lpop', 'jobs') {setting(name)}")),
    "allow-oom": lambda client, name: client.do(lua(f"#!lua flags=allow-oom\n{setting(name)}")),
}


def setting(name):
    return f"return redis.call('set', '{name}', '{PAGE}')"


def application(room, level=RESERVES):
    """Returns a client whose keys leave so much of the budget."""
    client = with_lua(FakeNode(Rules(shard_bytes_max=BUDGET), level=SERVED_MIN)).connect()
    client.node.apply_as_at(level)
    for line in (f"SET page {PAGE}", "SET hits 1", "RPUSH jobs" + " job" * WRITES_MAX, "RPUSH working job"):
        ask(client, line)
    fill(client, room)
    return client


def until_refused(client, way):
    for number in range(WRITES_MAX):
        if isinstance(reply := way(client, f"key{number}"), Exception):
            assert "OOM" in error_text(reply)
            return
    pytest.fail("no write was refused")


def append(client, name):
    return ask(client, f"XADD log * {name} {PAGE}")


def kept_of(client, count):
    for _ in range(count):
        ask(client, f"PUBLISH news {PAGE}")
    return ask(client, "BUS.LEN news")


@pytest.mark.parametrize("way", WAYS)
def test_keys_leave_room_for_history_presence_and_a_writer(way):
    client = application(room=2000)
    node = client.node
    until_refused(client, WAYS[way])
    take_snapshot(node)
    assert kept_of(client, 10) == 10
    member = c.PresenceUpdate(2, (c.PresenceMember(b"room", b"ann", b"{}"),))
    for command in (member, take(1), write(1, 1, b"Hel"), write(1, 2, b"lo", end="complete")):
        submit_one(node.engine, 0, command)
        node.settle()
    space = node.machines[0].keyspace
    assert space.tables.presence.count == 1
    assert (space.find(b"s").writer.messages, space.find(b"s").writer.end) == (2, "complete")
    assert ask(client, "BUS.LEN news") == 10


@pytest.mark.parametrize(
    "way",
    [
        append,
        lambda client, name: multi(client, f"XADD log * {name} {PAGE}"),
        lambda client, name: client.do(lua(f"return redis.call('xadd', 'log', '*', '{name}', '{PAGE}')")),
    ],
    ids=["XADD", "MULTI", "script"],
)
def test_streams_that_hold_more_than_a_reserve_can_still_grow_by_one(way):
    client = application(room=3 * RESERVE)
    assert isinstance(ask(client, f"XADD old * f {'x' * 2 * RESERVE}"), bytes)
    until_refused(client, WAYS["SET"])
    until_refused(client, way)
    assert RESERVE / 2 < -client.node.machines[0].keyspace.room <= RESERVE


def test_overdrafts_and_reserves_together_have_a_bound():
    client = application(room=0)
    for way in 2 * (WAYS["allow-oom"], append):
        until_refused(client, way)
    assert kept_of(client, 100) < 100
    assert BUDGET + OVERDRAFT < client.node.machines[0].store.memory_bytes <= BUDGET + OVERDRAFT + 2 * RESERVE


@pytest.mark.parametrize("percent", [95, 100])
def test_an_application_that_filled_the_budget_before_the_upgrade_goes_on(percent):
    client = application(room=BUDGET * (100 - percent) // 100, level=RESERVES - 1)
    assert kept_of(client, 1) == (percent < 100)
    room = client.node.machines[0].keyspace.room
    client.node.finish_upgrade()
    client.node.settle()
    take_snapshot(client.node)
    assert kept_of(client, 10) >= 10
    assert client.node.machines[0].keyspace.room == room

    until_refused(client, append)
    assert ask(client, "GET page") == PAGE.encode()
    assert ask(client, f"SET page {PAGE.upper()}") == b"OK"
    assert ask(client, "INCR hits") == 2
    assert ask(client, "LMOVE jobs working LEFT RIGHT") == b"job"
    reserving = lua(f"redis.call('lpop', 'jobs') return redis.call('rpush', 'working', ('x'):rep({OVERDRAFT - 1000}))")
    assert client.do(reserving) == 3
    assert ask(client, "DEL f") == 1
    assert ask(client, f"SET new {PAGE}") == b"OK"


@pytest.mark.parametrize(
    ("level", "running_hash"), [(12, "f1944b7029f65b8b80538e41cfe3373c"), (13, "14bcccaee4e997c74e349176d2030cdd")]
)
def test_the_log_of_a_full_shard_replays_as_it_was_recorded(level, running_hash):
    shard = Shard(Rules(shard_bytes_max=BUDGET), level)
    for _ in range(2):
        shard.do(c.SetString(b"page", bytes(BUDGET - 1000)))
    assert (shard.do(take(1)) == OUT_OF_MEMORY.text) == (level < RESERVES)
    for number in range(1, 20):
        shard.do(write(1, number, bytes(400)))
        shard.publish(b"news", bytes(400))
    assert shard.machine.running_hash.hex() == running_hash
