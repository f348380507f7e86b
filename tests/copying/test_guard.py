"""--replace and --delete refuse to destroy the newer data, and still do what the guide asks of them."""

from contextlib import asynccontextmanager

import pytest

from riverbus.client.values import Refused
from riverbus.copying import guard
from riverbus.copying.report import OWN
from riverbus.limits import COPY_WATCH_S
from tests.copying.sides import Side, after, copy, named, rewrite
from tests.copying.test_command import copy as command
from tests.kit.cluster import running
from tests.kit.ports import free_ports
from tests.kit.redis_server import redis_server

pytestmark = pytest.mark.needs("redis-server")
LAST = {"replaces": True, "deletes": True}
JOBS = [f"job:{number}" for number in range(100)]


async def add_jobs(side):
    await side.run(*(f"HSET {job} state waiting" for job in JOBS))
    await side("RPUSH queue", *JOBS)


async def restart(cluster):
    [node] = cluster.nodes
    await node.stop()
    await node.start()
    await node.wait_ready()


async def refusal(source, target, **options):
    """Returns why the copy and its dry run refuse, and checks that they change nothing."""
    before = await target.contents()
    dry, real = [await copy(source, target, is_dry=is_dry, **(options or LAST)) for is_dry in (True, False)]
    assert (dry.is_ok, real.is_ok, dry.refusals) == (False, False, real.refusals)
    assert await target.contents() == before
    [reason] = real.refusals
    return reason


async def test_an_empty_source_deletes_only_by_force(old, new):
    await add_jobs(old)
    await copy(new, old)  # the rehearsal was swapped too
    said = await command(new.url, old.url, "--replace", "--delete", code=1)
    assert all(words in said for words in ("101 would be deleted", "is empty", "Nothing was changed", "--force"))
    assert "101 deleted" in await command(new.url, old.url, "--delete", "--force")


async def test_a_nearly_empty_source_is_refused(old, new):
    await add_jobs(old)
    await new.run("RPUSH queue first", "SET heartbeat 1")
    assert "100 would be deleted and 1 replaced (the source has 2)" in await refusal(new, old)
    await old("DEL", *JOBS)
    assert "lacks 99 of their 100" in await refusal(new, old, replaces=True)


async def test_one_empty_database_stops_the_copy_of_all(old, new):
    await add_jobs(old)
    await new.run("SELECT 2", "SET session x")
    assert (await refusal(old, new)).startswith("db2")


async def test_a_move_there_and_back_runs_only_in_the_right_direction(old, new):
    await add_jobs(old)
    await copy(old, new)
    await old.run("LPOP queue", "SET session x")
    assert "an earlier copy of the target" in await refusal(new, old)
    assert (await copy(old, new, **LAST)).is_ok
    await new("SET session y")
    assert "the target has the newer data" in await refusal(old, new)
    await new("DEL queue", *JOBS)
    assert not (await copy(new, old)).is_ok
    assert (await copy(new, old, **LAST)).deleted == 101


async def test_a_bus_that_was_emptied_after_a_rehearsal_is_no_way_back(old, new):
    await add_jobs(old)
    await copy(old, new)
    await new("DEL queue", *JOBS)
    assert "is empty" in await refusal(new, old)
    await new.run("FLUSHALL", "SET heartbeat 1")
    assert "lacks 200 of their 200" in await refusal(new, old)


async def test_jobs_after_the_switch_count_even_if_a_copy_sends_the_same_commands(old, new):
    await old("SET cron 1")
    await copy(old, new, **LAST)
    await old("SET cron 2")
    await add_jobs(new)
    assert "101 would be deleted" in await refusal(old, new)


async def test_the_way_back_can_be_rehearsed_and_the_move_repeated(old, new):
    await add_jobs(old)
    await copy(old, new, **LAST)
    await new.run("LPOP queue", "SET session x")
    await copy(new, old)
    assert (await copy(new, old, **LAST)).replaced == 1
    await old("LPOP queue")
    assert (await copy(old, new, **LAST)).replaced == 1


async def test_the_way_back_may_go_by_databases_but_is_not_repeated_after_the_switch(old, new):
    await old.run("SET a 1", "SELECT 2", "SET b 1")
    await copy(old, new, **LAST)
    await new.run("SET a 2", "SELECT 2", "SET b 2")
    for database in (0, 2):
        assert (await copy(new, old, databases={database: database}, **LAST)).replaced == 1
    await new("SET cron 1")
    await old("SET b 3")
    await copy(new, old)  # it must not vouch for what it has not overwritten
    assert "has been written since" in await refusal(new, old)


@pytest.mark.parametrize(("first", "sessions"), [(LAST, 1), ({}, 500)])
async def test_writes_at_any_node_of_the_target_are_seen(old, tmp_path, first, sessions):
    async with running(tmp_path, count=2) as cluster, Side(cluster.url) as new:
        await add_jobs(old)
        for number, node in enumerate(cluster.nodes):
            await new("FLUSHALL")
            assert (await copy(old, new, **first)).is_ok
            await old("SET cron", number)
            async with Side(f"redis://127.0.0.1:{node.resp_port}") as program:
                await program.run(*(f"SET session:{each} x" for each in range(sessions)))
            assert f"{sessions} would be deleted" in await refusal(old, new)


async def test_later_passes_read_no_more_than_a_forced_one(old, new, monkeypatch):
    await add_jobs(old)
    await copy(old, new)
    scans, counts = after(monkeypatch, b"SCAN", None, 0), set()
    for is_forced in (False, False, True):
        await old("LPOP queue")
        assert (await copy(old, new, is_forced=is_forced, **LAST)).is_ok
        counts.add(len(scans))
        scans.clear()
    assert len(counts) == 1


async def test_the_second_pass_follows_a_drained_source_but_no_flushed_one(old, new):
    await add_jobs(old)
    await copy(old, new)
    await old("DEL queue", *JOBS)
    assert (await copy(old, new, **LAST)).deleted == 101
    await add_jobs(old)
    await copy(old, new)
    await old("FLUSHALL")
    assert "is empty" in await refusal(old, new)


async def test_a_forgotten_writer_at_the_source_does_not_hide_the_switch(old, new):
    await add_jobs(old)
    await copy(old, new, **LAST)
    await old("SET cron 1")
    await new("LPUSH queue newer")
    assert "the last copy has already run" in await refusal(old, new)


@pytest.mark.parametrize("restarted", [["source"], ["target"], ["source", "target"]], ids="+".join)
async def test_a_restart_does_not_hide_the_switch(tmp_path_factory, restarted):
    async with (
        running(tmp_path_factory.mktemp("source"), count=1) as source,
        running(tmp_path_factory.mktemp("target"), count=1) as target,
    ):
        async with Side(source.url) as old, Side(target.url) as new:
            await add_jobs(old)
            await copy(old, new, **LAST)
            await old("SET cron 1")
            await new("LPUSH queue newer")
        for side in restarted:
            await restart({"source": source, "target": target}[side])
        async with Side(source.url) as old, Side(target.url) as new:
            assert "the last copy has already run" in await refusal(old, new)
            await new("FLUSHALL")
            await copy(old, new)
            await old("LPOP queue")
            assert (await copy(old, new, **LAST)).replaced == 1


@asynccontextmanager
async def saving_redis(directory, port):
    """Yields a redis-server that has the keys of the last one in this directory."""
    with redis_server(directory, port=port):
        async with Side(f"redis://127.0.0.1:{port}") as side:
            yield side
            await side("SAVE")


@pytest.mark.parametrize("first", [{}, LAST], ids=["rehearsal", "last copy"])
async def test_a_restart_of_redis_hides_no_swap_and_stops_no_move(new, tmp_path, first):
    [port] = free_ports(1)
    async with saving_redis(tmp_path, port) as old:
        await add_jobs(old)
        await copy(old, new, **first)
        await old.run("LPOP queue", "SET session x")
    async with saving_redis(tmp_path, port) as old:
        assert "shows no writes of its own" in await refusal(new, old)
        assert (await copy(old, new, **LAST)).is_ok
    await new("LPOP queue")
    async with saving_redis(tmp_path, port) as old:
        assert (await copy(new, old, **LAST)).replaced == 1


@pytest.mark.parametrize("has_switched", [False, True])
async def test_after_a_restart_of_both_sides_only_a_last_copy_opens_the_way_back(tmp_path_factory, has_switched):
    directory, [port] = tmp_path_factory.mktemp("redis"), free_ports(1)
    async with running(tmp_path_factory.mktemp("bus"), count=1) as cluster:
        async with saving_redis(directory, port) as old, Side(cluster.url) as new:
            await add_jobs(old)
            await copy(old, new, **(LAST if has_switched else {}))
            await (new if has_switched else old)("LPOP queue")
        await restart(cluster)
        async with saving_redis(directory, port) as old, Side(cluster.url) as new:
            report = await copy(new, old, **LAST)
    assert (report.replaced, len(report.refusals)) == ((1, 0) if has_switched else (0, 1))


async def test_a_cleared_cache_hides_no_swap(old, new):
    await add_jobs(old)
    await copy(old, new)
    await old.run("LPOP queue", "SELECT 1", "FLUSHDB")
    assert "shows no writes of its own" in await refusal(new, old)


async def test_a_copy_says_when_nothing_shows_which_side_is_newer(old, new):
    await old("SET visits 1")
    await new("SET visits 2")
    assert "which side has the newer data" in (await copy(old, new, **LAST)).not_checked
    await old("SET visits 3")
    assert (await copy(old, new, **LAST)).not_checked == {}


@pytest.mark.parametrize("part", [{}, {"databases": {0: 0}}, {"pattern": b"[qj]*"}])
@pytest.mark.parametrize("of_cache", ["SET page 1", "FLUSHDB"])
async def test_a_cache_that_stays_in_use_at_the_source_does_not_hide_the_switch(old, new, part, of_cache):
    await add_jobs(old)
    await copy(old, new, **LAST, **part)
    await old.run("SELECT 1", of_cache, "FLUSHDB", "SELECT 0")
    await new("LPUSH queue newer")
    assert "the last copy has already run" in await refusal(old, new, **LAST, **part)


@pytest.mark.parametrize("others", [[], ["SET session x"]])
async def test_a_repeated_copy_does_not_bring_finished_jobs_back_in_silence(old, new, others):
    await old.run("RPUSH queue a b", *others)
    await copy(old, new, **LAST)
    await new("LPOP queue 2")
    assert "only the source has (1) may be finished jobs" in await refusal(old, new)
    assert "only the source has (1) may be finished jobs" in await refusal(old, new, replaces=False)
    assert (await copy(old, new, is_forced=True)).copied == 1
    await new("FLUSHALL")
    assert (await copy(old, new, **LAST)).is_ok


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_a_plain_copy_brings_no_finished_jobs_back_after_the_way_back(old, tmp_path, is_restarted):
    async with running(tmp_path, count=1) as cluster:
        async with Side(cluster.url) as new:
            await old("SET cron 1")
            await copy(old, new, **LAST)
            await new("RPUSH queue a b")
            await copy(new, old, **LAST)
            await old("LPOP queue 2")
        if is_restarted:
            await restart(cluster)
        async with Side(cluster.url) as new:
            assert "may be finished jobs" in await refusal(new, old, replaces=False)


async def test_a_plain_copy_brings_back_no_jobs_that_were_finished_at_a_node_outside_its_url(old, tmp_path):
    async with running(tmp_path, count=2) as cluster:
        urls = [f"redis://127.0.0.1:{node.resp_port}" for node in cluster.nodes]
        async with Side(urls[0]) as new, Side(urls[1]) as worker:
            await old("RPUSH queue a b")
            await copy(old, new, **LAST)
            await worker("LPOP queue 2")
            assert "may be finished jobs" in await refusal(old, new, replaces=False)


async def test_a_forgotten_database_is_copied_only_once(old, new):
    await old.run("RPUSH queue a b", "SELECT 2", "SET session x")
    await copy(old, new, databases={2: 2}, **LAST)
    assert (await copy(old, new, databases={0: 0})).is_ok
    await new("LPOP queue 2")
    assert "may be finished jobs" in await refusal(old, new, databases={0: 0})


@pytest.mark.parametrize(("options", "since"), [({}, "LPOP queue"), (LAST, "LPOP queue"), (LAST, "PING")])
async def test_a_target_that_was_flushed_and_restarted_after_a_trial_takes_the_real_move(old, tmp_path, options, since):
    await add_jobs(old)
    async with running(tmp_path, count=1) as cluster:
        async with Side(cluster.url) as new:
            await copy(old, new, **LAST)
            await new("FLUSHALL")
        await old(since)
        await restart(cluster)
        async with Side(cluster.url) as new:
            report = await copy(old, new, **options)
    assert (report.is_ok, report.copied) == (True, 101)


async def test_without_a_last_copy_a_plain_one_adds_deleted_keys_again_with_a_warning(old, new):
    await old("RPUSH queue a b")
    await copy(old, new)
    await new("LPOP queue 2")
    report = await copy(old, new)
    [warning] = report.warnings
    assert (report.is_ok, report.copied) == (True, 1)
    assert "may be finished jobs" in warning


@pytest.mark.parametrize("is_rehearsed", [True, False])
@pytest.mark.parametrize(
    ("first", "forgotten", "database"),
    [({"databases": {0: 0}}, {"databases": {2: 2}}, 2), ({"pattern": b"[qj]*"}, {"pattern": b"session:*"}, 0)],
)
async def test_a_forgotten_part_does_not_delete_what_came_after_the_switch(
    old, new, is_rehearsed, first, forgotten, database
):
    await add_jobs(old)
    await old.run(f"SELECT {database}", "SET session:ann x")
    if is_rehearsed:
        await copy(old, new)
    await old("SET session:bob x")
    assert (await copy(old, new, **LAST, **first)).is_ok
    await new.run(f"SELECT {database}", "SET session:cas x")
    assert "the last copy of another part" in await refusal(old, new, **LAST, **forgotten)
    await copy(old, new, **forgotten)
    assert "the last copy of another part" in await refusal(old, new, **LAST, **forgotten)
    await new(f"SELECT {database}")
    assert await new("EXISTS session:ann session:bob session:cas") == 3


async def test_programs_may_move_one_after_the_other(old, new):
    await old.run("SET a 1", "SELECT 2", "SET b 1", "SET c 1")
    assert (await copy(old, new, databases={0: 0}, **LAST)).is_ok
    await new("SET a 2")
    await copy(old, new, databases={2: 2})
    await old.run("SET b 2", "DEL c")
    await new("SET a 3")
    report = await copy(old, new, databases={2: 2}, **LAST)
    assert (report.is_ok, report.replaced, report.deleted) == (True, 1, 1)


async def test_the_second_pass_follows_a_cleared_cache_unless_the_flush_may_have_hit_much_data(old, new):
    clear_cache = ("SELECT 1", "FLUSHDB", "SET page 1", "SELECT 0")
    await old.run("RPUSH queue a b c", *clear_cache)
    await copy(old, new)
    await old.run("LPOP queue 3", *clear_cache)
    assert (await copy(old, new, **LAST)).deleted == 1
    await add_jobs(old)
    await copy(old, new)
    await old("FLUSHDB")
    assert "has run FLUSHDB since" in await refusal(old, new)


async def test_a_target_in_use_is_refused(old, new, monkeypatch):
    await old("SET visits 7")
    await new("SET visits 1")
    after(monkeypatch, b"COMMAND", lambda _: new("INCR visits"), 3)  # the watch has begun
    assert "in use: INCR" in (await copy(old, new, **LAST)).refusals[0]
    monkeypatch.setattr(guard, "COPY_WATCH_S", COPY_WATCH_S)
    async with Side(new.url) as worker:
        worker("BRPOP queue 0")
        assert "in use: BRPOP" in (await copy(old, new, databases={0: 0}, **LAST)).refusals[0]


async def test_what_only_riverbus_has_is_kept_and_named(old, new):
    await old.run("SET a 1", "SET news 1", "XADD done 1-1 a 1", "EXPIRE done 5000")
    await new.run("BUS.TAKE answer writer lease", "PERSIST answer", "XADD closed * data 1", "BUS.CLOSE closed")
    await new.run("XADD chat/turns * data 1", "EXPIRE chat/turns 5000", "PUBLISH news hello")
    await new("BUS.OUTBOX PUBLISH shop 1 token RESET 0 0 1 orders hello")
    await copy(old, new)
    await old("DEL done news")
    for is_dry in (True, False):
        report = await copy(old, new, is_dry=is_dry, **LAST)
        assert (report.is_ok, report.deleted) == (True, 2)
        assert named(report.tolerated) == {OWN: ["db0 answer", "db0 chat/turns", "db0 closed"]}
    assert "equal, except for 3 kept streams" in await command(old.url, new.url, "--delete")
    assert "3 deleted" in await command(old.url, new.url, "--delete-all")
    assert await new.run("BUS.LEN news", "BUS.LEN orders") == [1, 1]
    assert len(await new("BUS.OUTBOX LIST")) == 1


async def test_streams_of_apps_are_kept_and_all_where_the_target_does_not_say(old, tmp_path, monkeypatch):
    config = f'[[app]]\nid = "7"\nkey = "shop"\nsecret = "{"s" * 32}"\nstream_prefix = "runs/"'
    async with running(tmp_path, count=1, config=config) as cluster, Side(cluster.url) as new:
        await old("SET a 1")
        await new.run("XADD runs/1 * data 1", "XADD plain * data 1")
        assert named((await copy(old, new, is_dry=True, **LAST)).tolerated) == {OWN: ["db0 runs/1"]}
        rewrite(monkeypatch, lambda _, words, reply: Refused("ERR", "arity") if words[0] == b"BUS.APP" else reply)
        assert named((await copy(old, new, **LAST)).tolerated) == {OWN: ["db0 plain", "db0 runs/1"]}
