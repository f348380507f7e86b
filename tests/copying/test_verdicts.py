"""A verdict covers only what was checked, and a dry run looks at how the source is used."""

import asyncio
import json
from random import Random

import pytest

from riverbus.client.globs import compile_glob
from riverbus.copying.copier import SOURCE
from riverbus.copying.report import EVICTED, MISSING
from riverbus.copying.server import Server, Stopped
from riverbus.copying.usage import REFUSED_BY_RIVERBUS
from riverbus.core.model.glob import Glob
from tests.copying.sides import Side, after, copy, named, rewrite
from tests.copying.test_command import copy as command
from tests.kit.waiting import until

pytestmark = pytest.mark.needs("redis-server")


async def test_a_default_redis_gets_no_remark_even_after_a_copy(start_redis, new):
    old = await start_redis()
    await old.run("SET a 1", "XADD s * a 1", "HSET h a 1")
    for _ in range(2):
        assert "Everything can move.\nA dry run cannot see: the options of commands" in await command(
            old.url, new.url, "--dry-run"
        )
        await copy(old, new)


async def test_many_kinds_of_commands_are_checked_at_once(old, new):
    groups = {b"@string", b"@hash", b"@set", b"@list", b"@sortedset"}
    rows = [row for row in await old("COMMAND") if groups & set(row[6]) and b"@blocking" not in row[6]]
    await asyncio.gather(*(old("", name, *[1] * (abs(arity) - 1)) for name, arity, *_ in rows), return_exceptions=True)
    await old("GEOADD shops 1 1 a")
    await old("SCRIPT DEBUG NO")
    report = await copy(old, new, is_dry=True)
    assert {"GEOADD", "SCRIPT DEBUG"} <= set(report.missing_commands)


async def test_a_command_that_is_listed_but_always_refused_counts_as_missing(old, new):
    await old("SWAPDB 0 1")
    assert (await copy(old, new, is_dry=True)).missing_commands == ["SWAPDB"]
    documents = await new("COMMAND DOCS")
    refused = {name.decode() for name, facts in documents.items() if facts[b"summary"].startswith(b"Refused")}
    assert refused == REFUSED_BY_RIVERBUS


async def test_a_refused_check_is_named_in_the_verdict(old, new):
    await old("GEOADD shops 1 1 a")
    await new("ACL SETUSER mover on >word ~* +@all -command")
    words = old.url, new.url, "--dry-run", "--user", "mover", "--password", "word"
    said = await command(*words)
    assert "Not checked: the used commands." in said
    assert "Everything" not in said
    assert list(json.loads((await command(*words, "--json")).splitlines()[-1])["not_checked"]) == ["the used commands"]


@pytest.mark.parametrize(
    ("lines", "kind", "words"),
    [
        ("CONFIG SET notify-keyspace-events Ex", "advice", "CONFIG SET notify-keyspace-events 'xE'"),
        ("CONFIG SET notify-keyspace-events Ex; PSUBSCRIBE __keyevent@*", "obstacles", "notifications"),
        ("SUBSCRIBE __keyevent@0__:expired; ACL SETUSER default -config", "obstacles", "notifications"),
        ("CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lfu", "advice", "allkeys-lfu"),
        ("PING", "advice", "32 databases"),
        ("SELECT 20", "obstacles", "database 20"),
        ("ACL SETUSER shop on", "advice", "create shop"),
        ("CLIENT TRACKING ON", "advice", "TRACKING"),
        ("CLIENT TRACKING ON BCAST", "obstacles", "BCAST"),
        ("SCRIPT LOAD return", "advice", "NOSCRIPT"),
        ("SUBSCRIBE __sentinel__:hello", "advice", "Sentinels"),
        ("CONFIG RESETSTAT", "not_checked", "RESETSTAT"),
    ],
)
async def test_the_sources_use_is_examined(old, new, lines, kind, words):
    await old.run(*lines.split("; "))
    report = await copy(old, new, is_dry=True)
    assert words in " ".join(report.not_checked.values() if kind == "not_checked" else getattr(report, kind))
    assert report.is_ok == (kind != "obstacles")


async def test_a_crowded_young_replica_with_a_module(old, new, monkeypatch):
    def change(server, words, reply):
        if server.title != SOURCE:
            return reply
        server.facts |= {"role": "slave", "connected_clients": "9000000", "rdb_last_load_keys_loaded": "5"}
        return [{b"name": b"search"}] if words[0] == b"MODULE" else reply

    rewrite(monkeypatch, change)
    report = await copy(old, new, is_dry=True)
    assert list(report.not_checked) == ["the master's clients and their commands", "earlier commands"]
    assert "8,999,999 clients" in report.obstacles[0]
    assert "modules search" in report.advice[0]


async def test_a_node_without_a_quorum_is_not_called_a_replica(old, new, monkeypatch):
    monkeypatch.setattr(Server, "is_replica", property(lambda server: server.is_riverbus))
    for source, target in ((old, new), (new, old)):
        with pytest.raises(Stopped, match="has no quorum"):
            await copy(source, target)


async def test_notifications_that_the_target_sends_are_no_obstacle(old, new):
    await old.run("CONFIG SET notify-keyspace-events KEA", "PSUBSCRIBE __keyevent@*")
    await new("CONFIG SET notify-keyspace-events AKE")
    assert (await copy(old, new, is_dry=True)).is_ok


async def test_a_part_is_named_and_the_rest_counted(old, new):
    await old.run("MSET a:1 1 b:1 1 b:2 1", "SELECT 2")
    await old("MSET", *range(1000))
    for more in (["--dry-run"], []):
        said = await command(old.url, new.url, "--database", "0", *more)
        assert all(words in said for words in ("(database 0)", "remain only at the source: 500 in db2."))
        assert "Everything" not in said
    assert "Both sides are equal: 3 keys compared. This covers only database 0. Keys that remain only" in said
    assert "The copied part (database 0) is equal: 3 keys compared." in said
    assert (await copy(old, new, pattern=b"a:*")).left_behind == {"db0": 2, "db2": 500}


@pytest.mark.parametrize("cache", [{"databases": [1]}, {"patterns": ["page:*"]}, None])
async def test_a_cache_need_not_fit_but_protected_keys_must(old, start_bus, start_redis, monkeypatch, cache):
    if cache:
        new = await start_bus(limits={"retained": "4MiB"}, eviction={"policy": "allkeys-lru", **cache})
    else:
        new = await start_redis("--maxmemory", "5mb", "--maxmemory-policy", "volatile-lru")
        await old("CONFIG SET maxmemory 1gb maxmemory-policy volatile-lru")
    await old.run("SET job 1", "SELECT 1", *(f"SET page:{each} {'x' * 100_000} EX 5000" for each in range(60)))
    assert "except what the target evicts" in await command(old.url, new.url, "--dry-run")
    assert "evicted keys: 61 keys compared" in await command(old.url, new.url)
    await old.run("SELECT 0", "SETRANGE session 900000 x")
    for is_dry in (True, False):
        assert (await copy(old, new, replaces=True, deletes=True, is_dry=is_dry)).is_ok
    after(monkeypatch, b"FUNCTION", lambda _: new("DEL job"))
    report = await copy(old, new)
    assert (named(report.differences), list(report.tolerated)) == ({MISSING: ["db0 job"]}, [EVICTED])
    await old("SETRANGE session 6000000 x")
    assert not (await copy(old, new, replaces=True, is_dry=True)).fits


async def test_evicted_keys_that_nobody_calls_a_cache_are_missing(old, start_bus):
    new = await start_bus(limits={"retained": "4MiB"}, eviction={"policy": "allkeys-lru"})
    await old.run(*(f"SETRANGE job:{each} 100000 x" for each in range(60)))
    assert not (await copy(old, new, is_dry=True)).fits
    report = await copy(old, new)
    assert list(report.differences) == [MISSING]
    assert "eviction.databases" in report.warnings[-1]


async def test_a_worker_that_waits_at_the_source_is_named(old, new):
    async def is_waiting():
        return b"blocked_clients:1" in await old("INFO clients")

    async with Side(old.url) as worker:
        worker("BRPOP queue 0")
        await until(is_waiting, "the worker waits")
        assert "still blocked at the source" in (await copy(old, new)).warnings[0]


async def test_a_cache_of_collections_need_not_fit(old, start_bus):
    new = await start_bus(limits={"retained": "16MiB"}, eviction={"policy": "allkeys-lru", "patterns": ["page:*"]})
    await old.run(*(f"HSET page:{each} body {'x' * 30_000}" for each in range(300)))
    await old.run(*(f"SETRANGE page:large:{each} 1500000 x" for each in range(16)))
    report = await copy(old, new)
    assert (report.is_ok, list(report.tolerated)) == (True, [EVICTED])


async def test_an_evictable_key_that_was_not_evicted_is_missing(old, start_bus, monkeypatch):
    new = await start_bus(eviction={"policy": "allkeys-lru", "databases": [0]})
    await old("SET page 1")
    after(monkeypatch, b"SET", lambda _: new("DEL page"))
    assert named((await copy(old, new)).differences) == {MISSING: ["db0 page"]}


def test_globs_match_as_at_the_target():
    random = Random(1)
    for _ in range(3000):
        pattern = bytes(random.choices(b"ab*?[[]^-\\", k=random.randrange(7)))
        for name in (b"", b"a", b"b", b"ab", b"-", b"]", b"^", b"\\", b"\n"):
            assert bool(compile_glob(pattern).fullmatch(name)) == Glob(pattern).matches(name), (pattern, name)
