"""A run reads a key again only if the key differed, or may have changed since it was compared."""

from collections import Counter

import pytest

from riverbus.copying import server, survey
from riverbus.copying.report import DIFFERENT, EXTRA, MISSING
from riverbus.copying.server import SOURCE, TARGET
from tests.copying.sides import after, copy, named, rewrite

pytestmark = pytest.mark.needs("redis-server")
FINAL = {"replaces": True, "deletes": True}


@pytest.fixture
def reads(monkeypatch):
    """How often the source was asked for the expiry time of each name, not counting repetitions for slowness."""
    timed, counts = server.Server.timed, Counter()

    async def counting(side, commands):
        counts.update(words[1].decode() for words in commands if side.title == SOURCE)
        return await timed(side, commands)

    monkeypatch.setattr(server.Server, "timed", counting)
    return counts


async def rehearse(source, target, reads):
    await source.run("MSET same 1 changed 1", "SELECT 2", "HSET hash a 1", "RPUSH list 1", "SELECT 0")
    assert (await copy(source, target)).is_ok
    reads.clear()


@pytest.mark.parametrize(("max_delete", "passes"), [(None, 2), (10, 3)])
async def test_only_keys_that_differed_are_read_again(old, new, reads, max_delete, passes):
    await rehearse(old, new, reads)
    report = await copy(old, new, max_delete=max_delete, **FINAL)
    assert (report.is_ok, report.unchanged, report.compared) == (True, 4, 4)
    assert reads == {"same": 1, "changed": 1, "hash": 1, "list": 1}

    await old.run("INCR changed", "SELECT 2", "RPUSH list 2", "SADD added 1")
    reads.clear()
    report = await copy(old, new, max_delete=max_delete, **FINAL)
    assert (report.is_ok, report.copied, report.replaced, report.unchanged, report.compared) == (True, 1, 2, 2, 5)
    assert reads == {"same": 1, "hash": 1, "changed": passes, "list": passes, "added": passes}
    assert await new.contents() == await old.contents()


async def test_a_write_at_the_source_to_a_key_that_was_equal_is_found(old, new, reads, monkeypatch):
    await rehearse(old, new, reads)
    await old("INCR changed")
    after(monkeypatch, b"EXEC", lambda _: old.run("INCR same", "SET late 1"))
    report = await copy(old, new, **FINAL)
    assert named(report.differences) == {DIFFERENT: ["db0 same"], MISSING: ["db0 late"]}


async def test_written_and_extra_keys_are_still_checked_at_the_target(old, new, reads, monkeypatch):
    await rehearse(old, new, reads)
    await old("INCR changed")
    after(monkeypatch, b"EXEC", lambda _: new("MSET changed 7 extra 1"))
    report = await copy(old, new, **FINAL)
    assert named(report.differences) == {DIFFERENT: ["db0 changed"], EXTRA: ["db0 extra"]}


async def test_a_key_that_was_equal_and_then_evicted_is_missed(old, start_redis, reads, monkeypatch):
    new = await start_redis("--maxmemory-policy", "allkeys-lru")
    await rehearse(old, new, reads)
    await old("INCR changed")
    after(monkeypatch, b"EXEC", lambda _: new.run("CONFIG SET maxmemory 1", "PING", "CONFIG SET maxmemory 0"))
    report = await copy(old, new, **FINAL)
    assert "db0 same" in named(report.differences)[MISSING]


@pytest.mark.parametrize("doubt", ["hidden writes", "hidden evictions", "Riverbus source", "replica", "too many names"])
async def test_all_keys_are_read_again_in_case_of_doubt(old, new, reads, monkeypatch, doubt):
    source, target = (new, old) if doubt == "Riverbus source" else (old, new)
    await rehearse(source, target, reads)
    await source("INCR changed")
    hidden = {"hidden writes": (SOURCE, b"commandstats"), "hidden evictions": (TARGET, b"stats")}.get(doubt)
    rewrite(monkeypatch, lambda side, words, reply: b"" if (side.title, words[-1]) == hidden else reply)
    if doubt == "replica":
        monkeypatch.setattr(server.Server, "is_replica", property(lambda side: side.title == SOURCE))
    if doubt == "too many names":
        monkeypatch.setattr(survey, "COPY_REMEMBERED_BYTES_MAX", 10)
    report = await copy(source, target, **FINAL)
    assert (report.is_ok, report.replaced, report.compared) == (True, 1, 4)
    assert reads == {"same": 2, "changed": 2, "hash": 2, "list": 2}


@pytest.mark.parametrize("is_cache", [False, True])
async def test_reads_do_not_count_as_uses_of_a_cache(old, start_bus, monkeypatch, is_cache):
    async def note_flags(side):
        flags.extend(each["flags"] for each in await clients() if each["name"] == side.client_name)

    async def clients():
        lines = (await new("CLIENT LIST")).decode().splitlines()
        return [dict(word.partition("=")[::2] for word in line.split()) for line in lines]

    new, flags = await start_bus(eviction={"policy": "allkeys-lru" if is_cache else "noeviction"}), []
    await old("SET a 1")
    after(monkeypatch, b"SET", note_flags)
    await copy(old, new)
    assert ["T" in each for each in flags] == [is_cache]
