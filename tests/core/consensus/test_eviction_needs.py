"""A leader evicts for what writes need, and for nothing that they only might need."""

from random import Random
from unittest.mock import Mock, patch

import pytest

from riverbus.commands import CombineStore, may_block, name_of
from riverbus.core.model.eviction import Eviction
from riverbus.core.state.execute import WRITES
from riverbus.core.state.keys.evictable import EvictableKeys
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.memory_needs import measure as measure_need
from riverbus.wire.redis.table import parse
from tests.clients.random_bitmaps import BitmapGenerator
from tests.clients.random_collections import CollectionGenerator
from tests.clients.random_commands import Generator
from tests.core.consensus.test_evictor import BUDGET, LARGE, PAGE, cache, fill, info, measure, parsed, present
from tests.core.fakes import ask
from tests.core.real_scripts import with_lua
from tests.kit.cycles import cycles_left

BOARD = "ZADD board " + " ".join(f"{n} player{n}" for n in range(1000))
ADDING_LITTLE = {
    "intersections": [f"ZINTERSTORE new{n} 2 board friends" for n in range(12)],
    "ranges": [f"ZRANGESTORE new{n} board 0 1" for n in range(12)],
    "bits of one key": [f"SETBIT new {500_000 + n} 1" for n in range(500)],
    "padding of one key": [f"SETRANGE new {60_000 + n} x" for n in range(50)],
    "copies to one key": ["COPY board new REPLACE"] * 20,
    "refused copies": ["COPY board friends"] * 20,
    "counts": ["INCR new"] * 5000,
    "overwrites": [f"SET new {PAGE}"] * 300,
    "publishes": [f"PUBLISH room {PAGE}"] * 300,
}
WAYS = {
    "pipeline": lambda lines: lines,
    "sequence": lambda lines: [each for line in lines[:60] for each in (line, "EXISTS new")],
    "transaction": lambda lines: ["MULTI", *lines, "EXEC"],
}


def do(client, *lines):
    replies = client.do(*map(parsed, lines))
    return replies if len(lines) > 1 else [replies]


def evicted(client):
    return int(info(client, "evicted_keys"))


def used(client):
    return int(info(client, "used_memory"))


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("writes", ADDING_LITTLE)
def test_writes_that_fit_evict_nothing_however_much_they_might_have_added(writes, way):
    client = cache()
    do(client, BOARD, "SADD friends player1 player2")
    fill(client, "session", 100)
    assert "Error" not in repr(do(client, *WAYS[way](ADDING_LITTLE[writes])))
    assert (evicted(client), present(client, "session")) == (0, 100)


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-random"])
def test_a_full_cache_makes_just_the_room_for_results_and_keeps_their_source(policy, way):
    client = cache(policy)
    ask(client, BOARD)
    fill(client, count=190)
    replies = do(client, *WAYS[way](["ZUNIONSTORE new 1 board", "COPY board second", "COPY board third"]))
    assert "Error" not in repr(replies)
    assert ask(client, "ZCARD third") == 1000
    assert evicted(client) > 0
    assert used(client) > 0.8 * BUDGET


def test_a_result_that_is_sure_to_fit_is_computed_once():
    client = cache()
    ask(client, BOARD)
    combine = Mock(wraps=WRITES[CombineStore])
    with patch.dict(WRITES, {CombineStore: combine}):  # which drafts use, and entries don't
        assert ask(client, "ZUNIONSTORE new 1 board") == 1000
        assert combine.call_count == 0
        fill(client, count=140)
        assert ask(client, "ZUNIONSTORE other 1 board") == 1000
        assert combine.call_count == 1


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("count", [140, 190], ids=["with room", "full"])
def test_measuring_leaves_no_reference_cycles(count, way):
    """A node would never free such a draft, nor the files of a replaced state that it refers to."""
    client = cache()
    ask(client, BOARD)
    fill(client, count=count)
    with cycles_left() as cycles:
        assert "Error" not in repr(do(client, *WAYS[way](["ZUNIONSTORE new 1 board", "COPY board second"])))
    assert not cycles


def test_a_transaction_that_builds_a_key_and_copies_it_gets_room_for_both():
    client = cache()
    fill(client)
    assert do(client, "MULTI", "SETRANGE a 199999 x", "COPY a b", "EXEC")[-1] == [200_000, 1]
    assert used(client) > 0.9 * BUDGET


@pytest.mark.parametrize(
    "lines",
    [
        ["SETRANGE new 2000000 x"],
        ["SET new " + LARGE * 3],
        ["COPY job new"],
        ["MULTI", f"SET a {LARGE}", "COPY a b", "COPY a c", "EXEC"],
    ],
    ids=["above the budget", "above the cache", "copy", "transaction"],
)
def test_a_write_that_cannot_fit_is_refused_and_leaves_the_cache(lines):
    client = cache("volatile-lru")
    ask(client, "SET job " + LARGE * 3)
    fill(client, count=80)
    assert "OOM" in str(do(client, *lines)[-1])
    assert evicted(client) == 0


def test_a_transaction_whose_watched_key_has_changed_evicts_nothing():
    client = cache()
    fill(client, count=200)
    ask(client, "WATCH lock")
    ask(client.node.connect(), "SET lock 1")
    assert do(client, "MULTI", "SETRANGE new 600000 x", "EXEC")[-1] is None
    assert evicted(client) == 0


def test_a_value_that_fills_most_of_the_cache_can_be_replaced_by_a_larger_one():
    client = cache()
    assert ask(client, "SET page " + LARGE * 3) == b"OK"
    assert ask(client, "SET page " + LARGE * 4) == b"OK"


@pytest.mark.parametrize("way", ["pipeline", "transaction"])
def test_the_memory_of_a_flushed_database_is_used_before_a_key_is_evicted(way):
    client = cache()
    fill(client, "session", 50)
    ask(client, "SELECT 1")
    do(client, *[f"SET {n} 1" for n in range(3000)])
    assert "Error" not in repr(do(client, *WAYS[way](["FLUSHDB", "SETRANGE new 600000 x"])))
    assert evicted(client) == 0


def test_a_script_does_not_take_the_room_that_was_made_for_a_write_of_the_same_entry():
    client = cache()
    with_lua(client.node)
    other = client.node.connect()
    fill(client)
    other.send(parsed("EVAL return(redis.call('set','a',string.rep('v',1e5))) 0"))
    assert do(client, f"SET b {LARGE}") == [b"OK"]
    assert other.read() == [b"OK"]


@pytest.mark.parametrize("policy", ["volatile-lru", "allkeys-lru"])
@pytest.mark.parametrize("scope", [{}, {"databases": (0,)}, {"patterns": (b"item:*",)}], ids=str)
def test_history_pushes_out_only_keys_that_are_named_as_a_cache(policy, scope):
    client = cache(policy, **scope)
    fill(client, "item", 175)
    for _ in range(150):
        ask(client, f"PUBLISH room {PAGE}")
    assert (evicted(client) > 0) == bool(scope)


def test_a_small_cache_beside_many_protected_keys_stays_full_and_its_search_passes_over_none_of_them():
    client = cache("volatile-lru")
    do(client, *[f"SET session:{n:04} 1" for n in range(4800)])
    cache_bytes = BUDGET - used(client)
    assert cache_bytes < BUDGET / 32
    with (
        patch.object(EvictableKeys, "allows", autospec=True, side_effect=EvictableKeys.allows) as allows,
        patch.object(Keyspace, "evictable_in", autospec=True, side_effect=Keyspace.evictable_in) as sampled,
    ):
        for number in range(100):
            assert ask(client, f"SET page:{number} {'p' * 100} EX 100") == b"OK"
            measure(client.node)
    assert evicted(client) > 0
    assert BUDGET - used(client) < cache_bytes / 4
    assert allows.call_count + sampled.call_count < 1000


def test_keys_that_are_older_than_the_policy_are_evicted():
    client = cache("noeviction")
    do(client, *[f"SET old:{n:04} 1" for n in range(5000)])
    client.node.set_eviction(Eviction("allkeys-lru"))
    assert ask(client, f"SET new {LARGE}") == b"OK"
    client.node.machines[0].invariants()


@pytest.mark.parametrize("generator", [Generator, CollectionGenerator, BitmapGenerator])
def test_random_writes_get_the_same_replies_when_each_is_measured_in_a_full_cache(generator):
    full, roomy = cache("volatile-lru", patterns=(b"page:*",)), cache("noeviction")
    fill(full)
    roomy.node.advance(1)
    draw = generator(Random(generator.__name__))
    with (
        patch("riverbus.core.consensus.evictor.growth_bound", return_value=BUDGET),
        patch("riverbus.core.consensus.evictor.measure", lambda *given: measure_need(*given[:3], spare=-1)),
        patch("riverbus.limits.EVICTION_MARGIN_BYTES_MAX", 0),
    ):
        for _ in range(600):
            words = draw.words()
            command = parse(words)
            if is_repeatable_write(command):
                assert repr(full.do(command)) == repr(roomy.do(command)), words
                assert full.node.machines[0].keyspace.room >= 0
                ask(full, "APPEND page:filler " + "x" * 50)
    assert evicted(full) > 0
    full.node.machines[0].invariants()


def is_repeatable_write(command):
    is_write = type(command) in WRITES and not may_block(command)
    return is_write and not hasattr(command, "seed") and not name_of(command).startswith("flush")
