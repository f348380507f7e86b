"""A copy makes both sides equal, says truly whether they are, and changes nothing unasked."""

import asyncio

import pytest

from riverbus.copying import streams
from riverbus.copying.copier import NO_DATABASE, SOURCE
from riverbus.copying.keys import CHANGED, FIELD_DEADLINES
from riverbus.copying.report import CHANNEL, DIFFERENT, EXTRA, OTHER_DEADLINE
from riverbus.copying.server import Interrupted, Stopped
from tests.copying.sides import Side, after, copy, named, rewrite, stock
from tests.kit.cluster import running
from tests.kit.ports import free_ports

pytestmark = pytest.mark.needs("redis-server")
LIBRARY = "#!lua name={0}\nredis.register_function('{0}', function() return {1} end)"


async def test_every_kind_moves_in_and_back_by_ordinary_commands(old, start_bus, start_redis, monkeypatch):
    monkeypatch.setattr(streams, "COPY_PIECE_ELEMENTS", 1)  # pending entries take several windows
    new, back = await start_bus(node={"shards": 4}, history={"count": 2}), await start_redis()
    await stock(old)
    await old("FUNCTION LOAD", LIBRARY.format("one", 1))
    expected = await old.contents()
    await old("ACL SETUSER default -@write -@admin -memory -dump -keys")
    for source, target in ((old, new), (new, back)):
        report = await copy(source, target)
        assert (named(report.failures), named(report.differences)) == ({}, {})
        assert (report.is_equal, report.copied) == (True, len(expected))
        assert await target.contents() == expected
        assert await target.run("FCALL one 0", "PFCOUNT visitors") == [1, 3]
        assert 4900 < await target("TTL session") <= 5001


async def test_every_change_is_found_and_mended_only_on_request(old, new):
    await stock(old)
    await old("FUNCTION LOAD", LIBRARY.format("one", 1))
    await old("FUNCTION LOAD", LIBRARY.format("two", 2))
    await copy(old, new)
    before = await new.contents()
    await old.run("LSET many:list 1100 x", "HSET many:hash 0 x", "SREM many:set 5", "SADD many:set x", "ZADD z 0.2 c")
    await old.run("ZINCRBY many:zset 1e-9 1199", "SETRANGE long 1200000 x", "XSETID emptied 8-8", "SET s x")
    await old.run("XCLAIM holed g ann 0 5-1", "XCLAIM trimmed g bob 0 20-1 JUSTID", "XGROUP CREATECONSUMER unused g c")
    await old.run("PERSIST h", "EXPIRE session 6000", "SELECT 15", "DEL session", "FUNCTION DELETE two")
    await old("FUNCTION LOAD REPLACE", LIBRARY.format("one", 11))
    report = await copy(old, new)
    changed = "emptied holed long many:hash many:list many:set many:zset s trimmed unused z"
    assert not report.is_equal
    assert named(report.differences) == {
        DIFFERENT: [*(f"db0 {name}" for name in changed.split()), "library one"],
        OTHER_DEADLINE: ["db0 h", "db0 session"],
        EXTRA: ["db15 session", "library two"],
    }
    dry = await copy(old, new, replaces=True, deletes=True, is_dry=True)
    assert await new.contents() == before
    for report in (dry, await copy(old, new, replaces=True, deletes=True)):
        assert (report.is_equal, report.copied, report.replaced, report.deleted, report.libraries) == (
            True,
            0,
            13,
            1,
            2,
        )
    assert await new.contents() == await old.contents()


async def test_a_key_that_another_client_makes_meanwhile_stays(old, new, monkeypatch):
    await old.run("SET a 1", "RPUSH b 1", "XADD c 1-1 a 1")
    after(monkeypatch, b"MGET", lambda _: new.run("SET a mine", "SET b mine"))
    after(monkeypatch, b"XADD", lambda _: new("SET c mine"))
    assert not (await copy(old, new)).is_equal
    assert await new.run("MGET a b c", "DBSIZE") == [[b"mine"] * 3, 3]


@pytest.mark.parametrize(("verb", "number"), [(b"HGETALL", 1), (b"WATCH", 1), (b"EXISTS", 2)])
@pytest.mark.parametrize("target_kind", ["Riverbus", "Redis"])
async def test_a_hash_that_another_client_makes_meanwhile_gets_no_fields(
    old, start_bus, start_redis, monkeypatch, target_kind, verb, number
):
    new = await (start_bus() if target_kind == "Riverbus" else start_redis())
    await old.run("HSET taken a 1", "HSET free a 1", "EXPIRE taken 5000", "EXPIRE free 5000")
    after(monkeypatch, verb, lambda _: new("HSET taken mine 1"), number)
    assert named((await copy(old, new)).differences) == {DIFFERENT: ["db0 taken"]}
    assert await new.contents() == {(0, b"taken"): ({b"mine": b"1"}, False), (0, b"free"): ({b"a": b"1"}, True)}


async def test_an_interrupted_copy_shows_no_half_key_and_the_next_one_finishes(old, new, monkeypatch):
    async def interrupt(_):
        copying.cancel()

    await old("RPUSH jobs", *range(3000))
    after(monkeypatch, b"RPUSH", interrupt, 3)
    copying = asyncio.create_task(copy(old, new))
    await asyncio.wait([copying])
    assert await new.run("EXISTS jobs", "DBSIZE") == [0, 1]
    assert (await copy(old, new)).is_equal
    assert await new.contents() == await old.contents()


async def test_a_piece_whose_reply_is_lost_is_not_added_twice(old, new, monkeypatch):
    async def lose(server):
        server.close()
        raise Interrupted("lost")

    await old.run("SELECT 2", "RPUSH short 1 2")
    await old("RPUSH jobs", *range(3000))
    after(monkeypatch, b"EXEC", lose)
    after(monkeypatch, b"RPUSH", lose, 4)
    assert (await copy(old, new)).is_equal
    assert await new.contents() == await old.contents()


async def test_a_copy_outlasts_failovers_in_both_directions(old, start_bus, monkeypatch):
    async def fail_over(server):
        await new.cluster.failover()
        server.close()

    new = await start_bus(3)
    await old("MSET", *range(2400))
    writes = after(monkeypatch, b"SET", fail_over)
    assert (await copy(old, new)).is_equal
    assert len(writes) > 1
    await old("FLUSHALL")
    after(monkeypatch, b"MGET", fail_over)
    assert (await copy(new, old)).is_equal
    assert await old("DBSIZE") == 1200


async def test_a_large_key_that_changes_on_the_way_gets_no_torn_copy(old, new, monkeypatch):
    await old("RPUSH jobs", *range(1500))
    after(monkeypatch, b"RPUSH", lambda _: old("RPOPLPUSH jobs jobs"), 2)
    report = await copy(old, new)
    assert (named(report.failures), report.is_equal) == ({CHANGED: ["db0 jobs"]}, False)
    assert await new("DBSIZE") == 0


async def test_a_write_behind_the_comparison_is_noticed(old, new, monkeypatch):
    await old("SET a 1")
    after(monkeypatch, b"MGET", lambda _: old("INCR a"), 3)
    report = await copy(old, new)
    assert (report.differences, report.source_writes, report.is_equal) == ({}, ["INCR"], False)


async def test_keys_that_expire_on_the_way_are_no_difference(old, new, monkeypatch):
    await old.run("SET a 1", "SET gone 1 PX 900", "SET lingers 1 PX 900", "SET early 1")
    after(monkeypatch, b"PTTL", lambda _: old("DEL early"))
    after(monkeypatch, b"SET", lambda _: asyncio.gather(new("DEL gone"), old("DEL lingers")))
    assert (await copy(old, new)).is_equal


async def test_duplicates_of_scans_do_no_harm(old, new, monkeypatch):
    await old("RPUSH jobs 1 2")
    await old("SADD many", *range(1100))
    rewrite(monkeypatch, lambda _, command, reply: [reply[0], reply[1] * 2] if b"SCAN" in command[0] else reply)
    assert (await copy(old, new)).copied == 2
    assert await new.contents() == await old.contents()


async def test_large_elements_are_read_a_few_at_a_time(old, start_redis, monkeypatch):
    await old("RPUSH wide", *[b"x" * 300_000] * 12)
    writes = after(monkeypatch, b"RPUSH", None, 0)
    assert (await copy(old, await start_redis())).is_equal
    assert max(len(command[2:]) for [command] in writes) == 3


async def test_channels_and_a_bridges_lock_are_no_keys_and_history_is_not_overwritten_unasked(old, new):
    await new.run("BUS.RULE SET orders STREAMS shared", "PUBLISH orders hello", "SET riverbus:bridge:redis x")
    assert (await copy(new, old)).compared == 0
    await old("XADD orders 1-1 a 1")
    assert named((await copy(old, new, deletes=True)).differences) == {CHANNEL: ["db0 orders"]}
    assert (await copy(old, new, replaces=True)).is_equal
    assert await new("EXISTS riverbus:bridge:redis")


@pytest.mark.parametrize("is_dry", [True, False])
async def test_what_cannot_move_is_named(old, new, monkeypatch, is_dry):
    def as_redis_8(server, command, reply):
        if server.title != SOURCE:
            return reply
        server.facts["redis_version"] = "8.0.0"
        if command[0] == b"HPTTL":
            return [5000 if field == b"brief" else -1 for field in command[4:]]
        return b"ReJSON-RL" if command == (b"TYPE", b"json") else reply

    await old("HSET large brief 1", *range(2400))
    await old("SET", b"n" * 20_000, 1)
    await old.run(
        "SET json 1", "HSET small brief 1", "HSET fine a 1", "SETBIT huge 300000000 1", "SELECT 20", "SET a 1"
    )
    rewrite(monkeypatch, as_redis_8)
    report = await copy(old, new, is_dry=is_dry)
    found = named(report.differences)
    assert found[NO_DATABASE] == ["db20"]
    assert {*found[FIELD_DEADLINES], *named(report.failures).get(FIELD_DEADLINES, ())} == {"db0 large", "db0 small"}
    assert all(words in str(found) for words in ("ReJSON-RL", "limit of 32MiB", "limit of 16KiB"))
    assert await new("KEYS *") == ([] if is_dry else [b"fine"])


async def test_a_part_can_move_to_another_database(old, new):
    await old.run("SET a:0 1", "SELECT 20", "MSET a:1 1 b:1 1")
    await new.run("SET a:2 1", "SELECT 3", "MSET a:3 1 b:3 1")
    assert (await copy(old, new, databases={20: 3}, pattern=b"a:*", deletes=True)).is_equal
    assert set(await new.contents()) == {(0, b"a:2"), (3, b"a:1"), (3, b"b:3")}


async def test_a_target_that_fills_up_is_foreseen_and_reported(old, start_bus):
    await old.run(*(f"SETRANGE {each} 100000 x" for each in range(60)))
    full = await start_bus(limits={"retained": "4MiB"})
    assert not (await copy(old, full, is_dry=True)).fits
    with pytest.raises(Stopped, match=r"the target .* is full"):
        await copy(old, full)


async def test_the_estimate_is_near_what_riverbus_counts(old, new):
    await old("SET string", "x" * 20)
    for verb in ("HSET", "SADD", "ZADD", "RPUSH"):
        for count in (4, 100, 2400):
            await old(verb, f"{verb}{count}", *range(10**9, 10**9 + count))
    needs = {name: (await copy(old, new, pattern=name, is_dry=True)).memory_needed for name in await old("KEYS *")}
    await copy(old, new)
    ratios = {name: need / await new("MEMORY USAGE", name) for name, need in needs.items()}
    assert {name: ratio for name, ratio in ratios.items() if not 0.99 <= ratio <= 1.2} == {}


async def test_sides_that_cannot_work_are_refused(old, start_bus, start_redis):
    first, second, _ = (await start_bus(3)).url.removeprefix("redis://").split(",")
    for pair in ((old, old), (Side(f"redis://{first}"), Side(f"redis://{second}"))):
        with pytest.raises(Stopped, match="must be different servers"):
            await copy(*pair)
    cluster = await start_redis("--cluster-enabled", "yes", "--cluster-port", str(free_ports(1)[0]))
    for pair in ((old, cluster), (cluster, old)):
        with pytest.raises(Stopped, match="not a Redis Cluster"):
            await copy(*pair)


async def test_a_redis_that_has_restarted_empty_stops_the_copy_before_it_deletes(old, new, monkeypatch):
    async def restart(_):
        await old("FLUSHALL")
        source.facts["run_id"] = "of the process before"
        source.close()

    async def note(server):
        nonlocal source
        source = server

    source = None
    await asyncio.gather(old("SET a 1"), new("SET a 1"))
    after(monkeypatch, b"DBSIZE", note)
    after(monkeypatch, b"SCAN", restart)
    with pytest.raises(Stopped, match="has restarted"):
        await copy(old, new, deletes=True)
    assert await new("EXISTS a")


async def test_deadlines_follow_the_targets_clock(old, new, monkeypatch):
    await old("SET session x EX 100")
    rewrite(monkeypatch, lambda _, command, reply: [int(reply[0]) + 3600, reply[1]] if command == (b"TIME",) else reply)
    await copy(old, new)
    assert abs(await new("EXPIRETIME session") - await old("EXPIRETIME session") - 3600) < 10


async def test_streams_must_fit_the_disk(old, tmp_path):
    async with running(tmp_path, count=1, config='[limits]\nstored = "16MiB"') as cluster:
        for fits in (True, False):
            await asyncio.gather(*(old("XADD log * a", b"x" * 1_000_000) for _ in range(10)))
            assert (await copy(old, Side(cluster.url), is_dry=True)).fits == fits


async def test_a_redis_6_0_gets_only_commands_that_it_has(old, start_redis, monkeypatch):
    def as_redis_6(server, command, reply):
        server.facts["redis_version"] = "6.0.16"
        assert {b"PXAT", b"SMISMEMBER", b"CREATECONSUMER", b"ENTRIESADDED", b"ENTRIESREAD"}.isdisjoint(command)
        return reply

    await stock(old)
    rewrite(monkeypatch, as_redis_6)
    report = await copy(old, await start_redis())
    assert (report.is_equal, report.copied) == (True, len(await old.contents()))
