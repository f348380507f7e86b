"""KEYS, SCAN, RANDOMKEY and DBSIZE are as isolated in a script or a transaction as any other command."""

from fnmatch import fnmatchcase
from itertools import count
from unittest.mock import Mock, patch

import pytest

from riverbus import limits
from riverbus.commands import Eval, HoldExpiry, ListKeys, MSet
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports.writes import Write
from riverbus.core.state import scanning
from riverbus.core.state.channels.catalog import Catalog
from riverbus.core.state.channels.prefix_scan import Prefixes, read_records
from tests.core.cold_node import ColdNode
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.handlers.test_admission import commands_of, multi, overtaken
from tests.core.handlers.test_scripts import run_until_write
from tests.core.real_scripts import lua, take_snapshot, take_turn, with_lua
from tests.golden.listings import LISTINGS
from tests.kit.plugin import variation

IS_LOCKED = {
    "keys": "#redis.call('KEYS', 'lock:*') > 0",
    "pattern": "#redis.call('KEYS', '*ck:[ab]') > 0",
    "scan": "#redis.call('SCAN', 0, 'MATCH', 'lock:*')[2] > 0",
    "scan of a type": "#redis.call('SCAN', 0, 'TYPE', 'string')[2] > 0",
    "dbsize": "redis.call('DBSIZE') > 0",
    "randomkey": "redis.call('RANDOMKEY')",
}
SCAN_ALL = """
local cursor, names = '0', {}
repeat
  local page = redis.call('SCAN', cursor, 'MATCH', 'key:*', 'COUNT', 100)
  cursor = page[1]
  for _, name in ipairs(page[2]) do names[#names + 1] = name end
until cursor == '0'
"""


@pytest.fixture
def client():
    return with_lua(FakeNode()).connect()


def add_keys(client, total):
    for start in range(0, total, 1000):
        names = tuple(b"key:%d" % number for number in range(start, min(total, start + 1000)))
        assert client.do(MSet(names, names)) == b"OK"


@pytest.mark.usefixtures("each_path")
@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize("condition", IS_LOCKED.values(), ids=IS_LOCKED)
def test_one_of_two_clients_gets_a_lock_that_is_found_by_a_listing(client, condition, database):
    text = f"redis.call('SELECT', {database}) if {condition} then return 0 end redis.call('SET', KEYS[1], 1) return 1"
    other = client.node.connect()
    client.send(lua(text, "lock:a"))
    other.send(lua(text, "lock:b"))
    assert sorted([client.do(), other.do()]) == [0, 1]


@pytest.mark.usefixtures("each_path")
@pytest.mark.parametrize(("shards", "level"), [(1, LEVEL), (1, LEVEL - 1), (3, LEVEL)])
def test_a_script_lists_its_own_changes(shards, level):
    client = with_lua(FakeNode(shards=shards, level=level)).connect()
    add_keys(client, 30)
    text = """
    redis.call('XADD', 'key:new', '*', 'f', 1)
    local size, deleted = redis.call('DBSIZE'), 0
    while deleted < 99 and #redis.call('KEYS', 'key:*') > 0 do
      deleted = deleted + redis.call('DEL', redis.call('RANDOMKEY'))
    end
    redis.call('SET', 'last', 1)
    return {size, deleted, redis.call('DBSIZE'), redis.call('SCAN', 0, 'COUNT', 99)}
    """
    assert client.do(lua(text)) == [31, 31, 1, [b"0", [b"last"]]]


@pytest.mark.parametrize("shards", [1, 3])
def test_a_scan_finds_each_key_once_if_scripts_do_every_other_call(shards):
    client = with_lua(FakeNode(shards=shards)).connect()
    add_keys(client, 200)
    cursor, found = b"0", []
    for call in range(200):
        scripted = lua(f"return redis.call('SCAN', {int(cursor)})")
        cursor, names = client.do(scripted) if call % 2 else ask(client, f"SCAN {int(cursor)}")
        found += names
        if cursor == b"0":
            break
    assert len(found) == len(set(found)) == 200
    assert call > 10


def test_a_short_listing_runs_at_the_leader(client):
    assert client.do(lua("redis.call('SET', 'a', 1) return redis.call('KEYS', '*')")) == [b"a"]
    assert not any(client.session.counters.slow_path_scripts.values())


@pytest.mark.usefixtures("slow_path")
@pytest.mark.parametrize(
    ("line", "found"),
    [("XADD key:c * f 1", 3), ("DEL key:a", 1), ("MOVE key:a 1", 1), ("SET key:a 1", 1), ("FLUSHDB", 0)],
)
def test_a_script_runs_again_if_the_idle_streams_that_it_has_listed_change(line, found):
    client = with_lua(ColdNode()).connect()
    client.do(*commands_of("XADD key:a * f 1", "XADD key:b * f 1"))
    client.node.cool()
    text = "return redis.call('INCRBY', 'found', #redis.call('SCAN', 0, 'TYPE', 'stream')[2])"
    assert overtaken(client, [lua(text)], line) == found
    assert client.node.fetched


@pytest.mark.usefixtures("slow_path")
@pytest.mark.parametrize("line", ["SET other 1", "SET key:0 changed", "PUBLISH key:9 news"])
def test_a_write_that_leaves_a_listing_as_it_was_is_no_conflict(client, monkeypatch, line):
    add_keys(client, 2)
    monkeypatch.setattr(limits, "SCRIPT_TRIES", 1)
    assert overtaken(client, [lua("return redis.call('INCRBY', 'n', #redis.call('KEYS', 'key:*'))")], line) == 2


@pytest.mark.usefixtures("slow_path")
@pytest.mark.parametrize(
    ("line", "waits"),
    [("SET key:new 1", True), ("XADD key:new * f 1", True), ("SET other 1", False), ("PUBLISH key:new 1", False)],
)
def test_a_reserved_pattern_holds_back_only_writes_to_its_keys(client, line, waits):
    node, writer = client.node, client.node.connect()
    client.send(lua("return redis.call('INCRBY', 'n', #redis.call('KEYS', 'key:*'))"))
    run_until_write(node)
    node.connect().send(*commands_of("SET key:first 1"))
    node.queues[0].reverse()
    node.commit()
    writer.send(*commands_of(line))
    take_turn(node)
    assert (writer.read() == []) == waits
    assert client.do() == 1
    assert len(writer.read()) == waits


def beside(client, script, lines_at):
    """Returns a script's reply. In each turn 5 ms pass, and another client sends the lines for that turn's number."""
    writer = client.node.connect()
    client.send(script)
    for turn in range(5000):
        writer.send(*commands_of(*lines_at(turn)))
        take_turn(client.node, 0.005)
        if replies := client.read():
            return replies[0]
    raise AssertionError("the script does not end")


@pytest.mark.full
@pytest.mark.parametrize("total", [3000, variation(50_000)])
def test_a_script_that_deletes_all_that_it_scans_ends_while_keys_come_and_expire(client, total):
    add_keys(client, total)
    client.do(*commands_of(*[f"PEXPIRE key:{number} {10 * number + 10}" for number in range(3000)]))
    text = SCAN_ALL + "for _, name in ipairs(names) do assert(redis.call('DEL', name) == 1) end"
    text += " return {#names, redis.call('DBSIZE'), redis.call('KEYS', '*')}"
    deleted, size, left = beside(client, lua(text), lambda turn: [f"SET key:new{turn} 1"])
    assert (size, left) == (0, [])
    assert deleted > 0.9 * total
    assert ask(client, "KEYS key:[0-9]*") == []
    assert not client.node.machines[0].keyspace.expiry_holds


@pytest.mark.parametrize("total", [10_000, variation(50_000)])
def test_a_read_only_script_scans_one_state_while_keys_are_renamed(client, total):
    add_keys(client, total)
    numbers = count()
    script = Eval(f"{SCAN_ALL} return names".encode(), (), (), "eval_ro")
    names = beside(
        client, script, lambda _: [f"RENAME key:{n} key:{n}:new" for _, n in zip(range(9), numbers, strict=False)]
    )
    assert sorted(int(name.split(b":")[1]) for name in names) == list(range(total))


def test_a_hold_outlasts_a_snapshot_hides_expired_keys_and_ends_by_itself(client):
    node = client.node
    ask(client, "SET a 1 PX 100")
    node.queues[0].append(Write([HoldExpiry()], lambda _: None))
    node.commit()
    take_snapshot(node)
    node.advance(1)
    node.commit()
    [machine] = node.machines
    assert (ask(client, "GET a"), machine.key_count) == (None, 1)
    assert machine.next_expiry_ms > machine.time_ms
    node.advance(limits.EXPIRY_HOLD_MS / 1000)
    node.commit()
    assert machine.key_count == 0


@pytest.mark.parametrize("database", [0, 3])
def test_a_transaction_lists_keys_between_its_writes(database):
    client = ColdNode().connect()
    client.do(*commands_of("SELECT 1", "SET elsewhere 1", f"SELECT {database}", "XADD apart * f 1"))
    client.node.cool()
    lines = "RANDOMKEY", "SET b 1", "KEYS *", "DEL apart", "SCAN 0", "DBSIZE", "FLUSHDB", "KEYS *", "SET c 1"
    assert multi(client, *lines) == [b"apart", b"OK", [b"apart", b"b"], 1, [b"0", [b"b"]], 1, b"OK", [], b"OK"]


def test_no_write_comes_between_a_transaction_and_its_count(client):
    clients = [client, client.node.connect()]
    for number, each in enumerate(clients):
        each.send(*commands_of("MULTI", f"SET {number} 1", "DBSIZE", "EXEC"))
    assert [each.do()[-1][1] for each in clients] == [1, 2]


def test_listings_count_as_work_with_the_keys_that_their_transaction_adds(client, monkeypatch):
    monkeypatch.setattr(limits, "TRANSACTION_WORK_MAX", 3000)
    listings = ["KEYS *"] * 20
    assert multi(client, *listings) == [[]] * 20
    assert "work" in error_text(multi(client, *[f"SET {number} 1" for number in range(800)], *listings))
    assert ask(client, "DBSIZE") == 0


def test_the_stored_stamps_of_listings_admit_one_script_and_refuse_the_next(client):
    client.node.queues[0] += [Write([entry], lambda _: None) for entry in LISTINGS]
    client.node.settle()
    assert ask(client, "MGET listed:2 listed:3") == [b"11", None]


# --- beside streams on disk -------------------------------------------------------------------------------------------

LOCKS = [b"lock:a", b"lock:b", b"lock:c"]
ANSWERS = 20_000


def add_streams(client, names):
    for start in range(0, len(names), 500):
        client.do(*commands_of(*[f"XADD {name} * f 1" for name in names[start : start + 500]]))


def work_of(machine, pattern, database=0):
    before = machine.keyspace.work
    machine.query(ListKeys("keys", database, pattern), 0)
    return machine.keyspace.work - before


@pytest.mark.full
def test_a_listing_costs_what_can_match(monkeypatch):
    client = with_lua(ColdNode()).connect()
    [machine] = client.node.machines
    for database in 0, 1, 2:
        client.do(*commands_of(f"SELECT {database}", "SET lock:a 1", "SET lock:b 1", "XADD lock:c * f 1"))
    add_streams(client, [f"answer:{number}" for number in range(ANSWERS)])
    client.node.cool()
    monkeypatch.setattr(limits, "TRANSACTION_WORK_MAX", 4000)
    monkeypatch.setattr(limits, "SCRIPT_WORK_MAX", 4000)
    with patch.object(Catalog, "_decode", autospec=True, side_effect=Catalog._decode) as decode:
        for database, pattern in (0, "*"), (1, "*:?"), (2, "lock:*"):
            ask(client, f"SELECT {database}")
            script = lua(f"redis.call('SET', 'lock:a', 2) return redis.call('KEYS', '{pattern}')")
            assert sorted(client.do(script)) == LOCKS
            assert sorted(multi(client, "SET lock:a 3", f"KEYS {pattern}")[1]) == LOCKS
            assert sorted(ask(client, f"KEYS {pattern}")) == LOCKS
        ask(client, "SCAN 0 MATCH lock:* COUNT 4000")
        ask(client, "SELECT 1")
        assert sorted(ask(client, "SCAN 0")[1]) == sorted(multi(client, "SET lock:a 4", "SCAN 0")[1][1]) == LOCKS
        assert {ask(client, "RANDOMKEY"), multi(client, "SET lock:a 5", "RANDOMKEY")[1]} <= {*LOCKS}
    assert {call.args[1][-6:] for call in decode.call_args_list} == {b"lock:c"}

    with patch.object(scanning, "read_records", side_effect=read_records) as read:
        work_of(machine, b"lock:*", 2)
    assert read.call_count <= 2, "a repeated listing reads only the span that has a match"
    assert work_of(machine, b"answer:*", 2) > ANSWERS


def test_a_prefix_takes_one_short_read_in_each_partition():
    client = ColdNode().connect()
    add_streams(client, [f"{start}:{number}" for start in "az" for number in range(2000)])
    client.node.cool()
    spy = Mock(wraps=client.node.machines[0].catalog.archive)
    position = 0, b""
    while position[0] < PARTITIONS:
        records, position, _ = read_records(spy, 10**6, Prefixes((b"lock:",)), position, PARTITIONS)
        assert records == []
    assert sum(call.args[3] for call in spy.records.call_args_list) <= 2 * PARTITIONS


@pytest.mark.parametrize("seek_records", [0, 16], ids=["seeking", "reading through"])
def test_replies_and_work_do_not_depend_on_what_is_in_memory_or_was_listed_before(monkeypatch, seek_records):
    monkeypatch.setattr(limits, "SCAN_SEEK_RECORDS", seek_records)
    monkeypatch.setattr(limits, "SCAN_RECORDS_MAX", 5)
    monkeypatch.setattr(scanning, "CATALOG_SEEK_US", 0)
    client = ColdNode().connect()
    [machine] = client.node.machines
    patterns = "*", "a*", "apart:1*", "0*", "z:1?", "A:7", "none*"
    names = []
    for numbers in range(10), range(10, 20):
        new = [f"{start}:{number}" for start in ("0", "A", "a", "apart", "z") for number in numbers]
        names += map(str.encode, new)
        for database in 3, 0:
            ask(client, f"SELECT {database}")
            add_streams(client, new)
        works = [work_of(machine, pattern.encode()) for pattern in patterns]
        client.node.cool()
        machine.invariants()
        for pattern in patterns:
            expected = sorted(name for name in names if fnmatchcase(name, pattern.encode()))
            assert sorted(ask(client, f"KEYS {pattern}")) == expected
            for database in 0, 3:
                assert sorted(machine.query(ListKeys("keys", database, pattern.encode()), 0)) == expected
        machine.catalog.vacancies.masks.clear()
        assert [work_of(machine, pattern.encode()) for pattern in patterns] == works


def test_at_level_12_listings_count_the_work_that_its_release_counts():
    client = ColdNode().connect()
    [machine] = client.node.machines
    for database in 0, 3:
        ask(client, f"SELECT {database}")
        add_streams(client, [f"{start}:{number}" for start in ("answer", "apart") for number in range(600)])
    client.node.cool()
    machine.store.level = 12
    works = [work_of(machine, pattern, database) for pattern in (b"*", b"_*", b"ap*1", b"x") for database in (0, 3)]
    assert works == [4529, 4289, 4251, 4011, 4252, 4252, 4011, 4011]  # as 0.5 gives them
