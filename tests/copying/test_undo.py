"""An undo restores what a copy has changed, and leaves what others have changed since."""

import asyncio
import json
import re
from contextlib import suppress
from random import Random

import pytest

from riverbus.copying import keys, pieces, server
from riverbus.copying.changes import LOST_CHANNEL, LOST_MESSAGES, LOST_STATE, LOST_VALUE
from riverbus.copying.keys import CHANGED
from riverbus.copying.server import TARGET, Interrupted, Server
from riverbus.copying.transactions import UNWATCHED
from riverbus.copying.undoing import CHANGED_SINCE
from tests.copying.sides import Side, after, copy, named, rewrite, stock, undo
from tests.copying.test_command import copy as command
from tests.copying.test_copy import LIBRARY
from tests.core.seeds import seeds
from tests.kit import processes
from tests.kit.waiting import until

pytestmark = pytest.mark.needs("redis-server")
FINAL = {"replaces": True, "deletes": True}


@pytest.fixture
def file(tmp_path):
    return tmp_path / "undo"


@pytest.fixture(params=["to Riverbus", "to Redis"])
def sides(request, old, new):
    return (old, new) if request.param == "to Riverbus" else (new, old)


async def test_a_repeated_final_copy_is_undone_by_the_printed_command(old, new):
    await new.run("RPUSH orders 1", "RPUSH queue job")
    await command(new.url, old.url, "--replace", "--delete")
    await old.run("RPUSH orders 2", "HSET order:2 total 5", "LPOP queue", "SCRIPT FLUSH")
    before = await old.everything()
    said = await command(new.url, old.url, "--replace", "--delete")
    assert "(keys added: 1, overwritten: 1, deleted: 1; libraries: 0)" in said
    words = re.search(r"to reverse this run: riverbus copy (.*)", said)[1].split()
    assert "2 to restore, 1 to remove" in await command(*words, "--dry-run")
    assert await old("EXISTS order:2") == 0
    assert "2 restored, 1 removed" in await command(*words)
    assert await old.everything() == before
    again = json.loads(await command(*words, "--json"))
    assert (again["is_ok"], again["restored"], again["removed"], again["unchanged"]) == (True, 0, 0, 3)


@pytest.mark.parametrize("is_overwritten", [False, True])
async def test_every_kind_is_restored(sides, file, is_overwritten):
    source, target = sides
    await stock(target)
    await source.run("SET a 1", "SELECT 15", "SET a 1", "SELECT 0")
    for name in await target("KEYS *") if is_overwritten else ():
        await source("SET", name, "other")
    for side, name, value in ((target, "gone", 1), (target, "both", 1), (source, "both", 2), (source, "added", 1)):
        await side("FUNCTION LOAD", LIBRARY.format(name, value))
    before = await target.everything()
    assert (await copy(source, target, undo_file=file, **FINAL)).is_equal
    report = await undo(file, target)
    assert (report.is_ok, report.restored, report.removed, report.libraries) == (True, len(before[0]), 2, 3)
    assert await target.everything() == before
    assert (await undo(file, target)).unchanged == len(before[0]) + 2


async def write_random(side, random):
    for _ in range(random.randrange(1, 30)):
        name = b"\xff{%d}" % random.randrange(12)
        words = [random.randbytes(random.randrange(3)) for _ in range(random.choice((2, 4, 24)))]
        await side.run(f"SELECT {random.randrange(3)}")
        await side("DEL", name)
        match verb := random.choice(("SET", "HSET", "SADD", "RPUSH", "ZADD", "XADD")):
            case "SET":
                await side(verb, name, random.choice((b"", b"same", b"".join(words) * 50)))
            case "ZADD":
                await side(verb, name, *(each for word in words for each in (random.uniform(-9, 9), word)))
            case "XADD":
                for number, word in enumerate(words, 1):
                    await side(verb, name, f"{number}-1", "field", word)
                await side("XGROUP CREATE", name, "g", 0)
                await side("XREADGROUP GROUP g ann COUNT", random.randrange(1, 9), "STREAMS", name, ">")
                await side("XDEL", name, f"{random.randrange(1, 9)}-1")
            case _:
                await side(verb, name, *words)
        if random.random() < 0.4:
            await side("EXPIRE", name, random.choice((5000, 9000)))
    for name in random.sample("abc", random.randrange(3)):
        await side("FUNCTION LOAD", LIBRARY.format(name, random.randrange(2)))


class Crash(BaseException):
    """Ends a run as a kill does: nothing more is sent to a server."""


@pytest.mark.parametrize("seed", seeds(6))
async def test_random_copies_are_undone_wherever_they_are_interrupted(sides, tmp_path, monkeypatch, seed):
    async def asking(side, commands):
        nonlocal steps_left
        steps_left -= 1
        if steps_left < 0:
            raise Crash
        return await ask_once(side, commands)

    source, target = sides
    random, ask_once, steps_left = Random(seed), Server.ask_once, 0
    monkeypatch.setattr(Server, "ask_once", asking)
    monkeypatch.setattr(server, "DATABASES", 3)
    monkeypatch.setattr(server, "COPY_BATCH_KEYS", 4)
    for module in (keys, pieces):
        monkeypatch.setattr(module, "COPY_PIECE_ELEMENTS", 5)
        monkeypatch.setattr(module, "COPY_PIECE_BYTES", 500)
    for number in range(4):
        for side in sides:
            await side.run("FLUSHALL", "FUNCTION FLUSH")
            await write_random(side, random)
        before, file = await target.everything(), tmp_path / str(number)
        steps_left = random.randrange(40, 400) if number else 10**9
        with suppress(Crash):
            await copy(source, target, undo_file=file, databases=random.choice((None, {0: 2, 1: 0})), **FINAL)
        if file.exists():
            steps_left = random.randrange(200)
            with suppress(Crash):
                await undo(file, target)
            steps_left = 10**9
            report = await undo(file, target)
            assert (named(report.skipped), named(report.failures)) == ({}, {})
        assert await target.everything() == before


async def test_a_killed_copy_is_undone(old, start_redis):
    async def has_begun():
        return await target("GET 0") == b"1" or await target("DBSIZE") > 5000

    target = await start_redis()
    await old("MSET", *range(100_000))
    await target("MSET", *(word for each in range(0, 10_000, 2) for word in (each, "mine")))
    with processes.started("copy", old.url, target.url, "--replace") as process:
        while not (line := processes.read_line(process)).startswith(b"recording"):
            pass
        await until(has_begun, "the copy has changed keys")
        process.kill()
    assert await target("DBSIZE") < 50_000
    assert "has no end mark" in await command("--undo", line.decode().split()[-1])
    assert await target("DBSIZE") == 5000
    assert set(await target("MGET", *range(0, 10_000, 2))) == {b"mine"}


async def test_keys_that_have_changed_since_are_skipped_and_reported(sides, file):
    source, target = sides
    await source.run("MSET value 1 expiry 1 removed 1 quiet 1 added 1", "XADD log 1-1 a 1", "XGROUP CREATE log g 0")
    await source("RPUSH long", *range(1500))
    await source("FUNCTION LOAD", LIBRARY.format("one", 1))
    await target("MSET value 0 expiry 0 removed 0 quiet 0 deleted 0")
    await copy(source, target, undo_file=file, **FINAL)
    await target.run("MSET value 2 added 2 deleted 2", "EXPIRE expiry 5000", "DEL removed", "LSET long 1400 x")
    await target("XREADGROUP GROUP g ann STREAMS log >")
    await target("FUNCTION LOAD REPLACE", LIBRARY.format("one", 2))
    changed = ["added", "deleted", "expiry", "log", "long", "removed", "value"]
    assert named((await undo(file, target)).skipped) == {CHANGED_SINCE: [*(f"db0 {x}" for x in changed), "library one"]}
    assert await target("MGET value added deleted expiry removed quiet") == [b"2", b"2", b"2", b"1", None, b"0"]


async def test_a_skipped_key_can_be_recovered_at_another_server_or_in_place(old, new, start_redis, file):
    await asyncio.gather(old("SET value 1"), new.run("MSET value 0 deleted 0", "XADD orders 2-1 order paid"))
    before, scratch = await new.everything(), await start_redis()
    saved = await new.contents()
    await command(old.url, new.url, "--replace", "--delete", "--undo-file", file)
    await new.run("MSET value 2 deleted 2", "XADD orders 3-1 order new")
    assert "only in part" in await command("--undo", file, code=1)
    assert "3 restored" in await command("--undo", file, scratch.url, "--replace", "--force")
    assert await scratch.contents() == saved
    assert "3 restored" in await command("--undo", file, "--replace")
    assert await new.everything() == before


async def test_a_write_between_the_check_and_the_change_is_never_lost(sides, file, monkeypatch):
    source, target = sides
    await asyncio.gather(source("MSET a new b new c new"), target("MSET a old b old c old"))
    after(monkeypatch, b"MGET", lambda _: target("SET a newer"), 3)  # the copy has read the values that it saves
    assert (await copy(source, target, undo_file=file, **FINAL)).is_equal
    after(monkeypatch, b"MGET", lambda _: target("SET b mine"))
    report = await undo(file, target)
    assert named(report.skipped) == {CHANGED_SINCE: ["db0 b"]}
    assert await target("MGET a b c") == [b"newer", b"mine", b"old"]


async def test_a_key_that_never_rests_is_not_overwritten(old, new, file, monkeypatch):
    async def asking(side, commands):
        replies = await ask_once(side, commands)
        if any(words[0] == b"WATCH" for words in commands):
            await new("INCR busy")
        return replies

    await asyncio.gather(old("MSET busy 0 quiet 0"), new("MSET busy 1 quiet 1"))
    ask_once = Server.ask_once
    monkeypatch.setattr(Server, "ask_once", asking)
    report = await copy(old, new, undo_file=file, **FINAL)
    assert (named(report.failures), report.replaced) == ({CHANGED: ["db0 busy"]}, 1)
    assert ((await undo(file, new)).is_ok, await new("GET quiet")) == (True, b"1")


@pytest.mark.parametrize("verb", [b"EXEC", b"WATCH", b"RPUSH"])
async def test_lost_connections_do_no_harm(sides, file, monkeypatch, verb):
    async def lose(side):
        side.close()
        if verb != b"WATCH":
            raise Interrupted("lost")

    source, target = sides
    for side, start in ((source, 0), (target, 1)):
        await side("RPUSH jobs", *range(start, 1500))
    before = await target.everything()
    after(monkeypatch, verb, lose)
    assert (await copy(source, target, undo_file=file, **FINAL)).is_equal
    after(monkeypatch, verb, lose)
    for _ in range(2):
        assert (await undo(file, target)).is_ok
        assert await target.everything() == before


async def test_a_key_that_one_run_changes_twice_is_restored(old, new, file, monkeypatch):
    await asyncio.gather(old("SET other 1"), new("SET a before"))
    after(monkeypatch, b"EXEC", lambda _: old("SET a again"))
    report = await copy(old, new, undo_file=file, **FINAL)
    assert (report.deleted, report.copied) == (1, 2)
    for _ in range(2):
        assert (await undo(file, new)).is_ok
        assert await new("MGET a other") == [b"before", None]


async def test_two_runs_are_undone_in_reverse_order(old, new, tmp_path):
    await new("SET a 0 EX 5000")
    before = await new.everything()
    for run in ("1", "2"):
        await old("SET a", run, "EX", 6000 * int(run))
        await copy(old, new, undo_file=tmp_path / run, **FINAL)
    assert [(await undo(tmp_path / run, new)).is_ok for run in "121"] == [False, True, True]
    assert await new.everything() == before


@pytest.mark.parametrize("rule", ["+pexpiretime", "-pexpiretime"])
async def test_an_undo_extends_no_life(old, start_redis, file, rule):
    async def have_expired():
        return await target("EXISTS clock brief") == 0

    target = await start_redis()
    await target.run("SET lasting old EX 5000", "SET brief old", "SET ending old PX 1500", "SET clock 1 PX 1500")
    await old.run("SET lasting new", "SET brief new PX 1500", "SET ending new")
    expires_at = await target("PEXPIRETIME lasting")
    await target(f"ACL SETUSER default {rule}")
    await copy(old, target, undo_file=file, replaces=True)
    await until(have_expired, "the short times to live have passed")
    assert (await undo(file, target)).is_ok
    await target("ACL SETUSER default +pexpiretime")
    assert await target("MGET lasting brief ending") == [b"old", b"old", None]
    assert 0 <= expires_at - await target("PEXPIRETIME lasting") <= (0 if rule.startswith("+") else 1000)


@pytest.mark.parametrize("rule", ["+dump", "-dump"])
async def test_a_type_of_a_module_is_saved_by_dump_or_reported(new, old, file, monkeypatch, rule):
    await asyncio.gather(new("SET a 1"), old.run("SET json {} EX 5000", f"ACL SETUSER default {rule}"))
    before = await old.everything()

    def as_module(side, words, reply):
        return b"ReJSON-RL" if (side.title, words, reply) == (TARGET, (b"TYPE", b"json"), b"string") else reply

    rewrite(monkeypatch, as_module)
    copied, undone = await copy(new, old, undo_file=file, **FINAL), await undo(file, old)
    lost = {} if rule == "+dump" else {LOST_VALUE: ["db0 json"]}
    assert (copied.is_ok, named(copied.not_undoable), named(undone.failures)) == (True, lost, lost)
    assert (await old.everything() == before) == (not lost)


async def test_what_only_riverbus_has_is_reported_as_lost(old, new, file):
    await old("XADD orders 1-1 a 1")
    await new.run(
        "BUS.RULE SET orders STREAMS shared", "PUBLISH orders hello", "XADD closed 1-1 data 1", "BUS.CLOSE closed"
    )
    said = await command(old.url, new.url, "--replace", "--delete-all", "--undo-file", file)
    assert f"db0 closed {LOST_STATE}" in said
    assert f"db0 orders {LOST_CHANNEL}" in said
    said = await command("--undo", file, code=1)
    assert all(words in said for words in (LOST_STATE, LOST_CHANNEL, "only in part"))
    assert await new.run("EXISTS orders", "XLEN closed") == [0, 1]


async def test_an_undo_names_a_channel_with_a_group_whose_messages_do_not_return(old, new, file):
    await old("SET other 1")
    await new.run("BUS.RULE SET shared:* STREAMS shared", "XADD shared:entries * a 1", "XADD apart * message 1")
    await new.run("PUBLISH shared:orders hello", "XGROUP CREATE shared:orders g 0 MKSTREAM")
    lost = {LOST_MESSAGES: ["db0 shared:orders"]}
    assert named((await copy(old, new, undo_file=file, **FINAL)).not_undoable) == lost
    undone = await undo(file, new)
    assert (undone.is_ok, named(undone.failures), undone.restored) == (False, lost, 3)


async def test_pfcount_does_not_change_a_key(sides, file):
    source, target = sides
    await asyncio.gather(source.run("PFADD added a", "PFADD replaced a b"), target("PFADD replaced c"))
    await copy(source, target, undo_file=file, **FINAL)
    await target.run("PFCOUNT added", "PFCOUNT replaced")
    assert (await copy(source, target)).is_ok
    assert (await undo(file, target)).is_ok
    assert await target.run("EXISTS added", "PFCOUNT replaced") == [0, 1]


async def test_an_undo_file_with_the_digest_of_a_cached_count_is_undone(old, new, file, monkeypatch):
    await old.run("PFADD visitors a", "PFCOUNT visitors")
    with monkeypatch.context() as patch:
        patch.setattr(keys.Key, "content", property(lambda key: key.value))  # as in 0.8
        await copy(old, new, undo_file=file)
    assert ((await undo(file, new)).is_ok, await new("DBSIZE")) == (True, 0)


async def test_an_undo_keeps_the_messages_of_channels(old, new, file):
    await asyncio.gather(old("SET added 1"), new.run("BUS.RULE SET * STREAMS shared", "XADD log 1-1 a 1", "SET news 1"))
    await copy(old, new, undo_file=file, **FINAL)
    await new.run("PUBLISH log x", "PUBLISH news x", "PUBLISH added x")
    assert named((await undo(file, new)).skipped) == {CHANGED_SINCE: ["db0 log"]}
    assert await new.run("BUS.LEN log", "BUS.LEN news", "BUS.LEN added", "KEYS *") == [1, 1, 1, [b"news"]]


@pytest.mark.parametrize("target_kind", ["shards", "no WATCH"])
async def test_a_target_that_cannot_watch_a_batch_is_changed_with_a_warning(old, start_bus, file, target_kind):
    new = await start_bus(node={"shards": 4 if target_kind == "shards" else 1})
    await new(f"ACL SETUSER mover on >word ~* +@all {'-watch' if target_kind == 'no WATCH' else ''}")
    mover = Side(new.url.replace("//", "//mover:word@"))
    await asyncio.gather(stock(new), old("MSET h 1 z 1 s 1 long 1 a 1 b 1 c 1"))
    before = await new.everything()
    for report in (await copy(old, mover, undo_file=file, **FINAL), await undo(file, mover)):
        assert (report.is_ok, report.warnings) == (True, [UNWATCHED])
    assert await new.everything() == before


async def test_a_copy_that_has_filled_a_redis_is_undone(old, start_redis, file):
    target = await start_redis("--maxmemory", "6mb")
    await target("SET mine 1")
    await old.run(*(f"SETRANGE {each} 100000 x" for each in range(100)))
    said = await command(old.url, target.url, "--undo-file", file, code=1)
    assert all(words in said for words in ("is full", f"riverbus copy --undo {file}"))
    await target("CONFIG SET maxmemory 1mb")
    await command("--undo", file)
    assert await target("KEYS *") == [b"mine"]


async def test_an_undo_goes_only_to_the_copys_target(old, start_redis, file):
    target = await start_redis()
    await old("SET a 1")
    await target("CONFIG SET requirepass s3cr3t")
    url = target.url.replace("//", "//:s3cr3t@")
    await command(old.url, url, "--undo-file", file)
    assert "needs a password: give it by --password-file" in await command("--undo", file, code=1)
    for words, variables in (([old.url], {}), ([], {"COPY_TARGET_URL": old.url})):
        assert "must be the server that the copy changed" in await command(
            "--undo", file, *words, env=variables, code=1
        )
    for words, variables in (
        (["--password", "s3cr3t"], {}),
        ([old.url, url], {}),
        ([url.replace("127.0.0.1", "localhost")], {"COPY_TARGET_URL": old.url}),
        ([], {"COPY_SOURCE_URL": old.url, "COPY_TARGET_URL": url}),
        ([old.url, "--force"], {}),
    ):
        assert "1 to remove" in await command("--undo", file, "--dry-run", *words, env=variables)
