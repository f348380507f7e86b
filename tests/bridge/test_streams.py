"""Streams between a real redis-server and a real node: history, new entries of both sides, trimming and groups."""

from __future__ import annotations

import asyncio
from typing import Any
from unittest.mock import AsyncMock

import pytest
import redis.asyncio as redis

from riverbus import limits
from riverbus.bridge import mirror
from riverbus.bridge.streams import REDIS, RIVERBUS, TRIMMED, Stream, Streams
from riverbus.client.values import error_from_reply
from tests.bridge.scene import DEADLINE_S, Scene
from tests.kit.deadlines import deadline
from tests.kit.plugin import variation
from tests.kit.waiting import until

pytestmark = pytest.mark.needs("redis-server")


async def entries(client: Any, key: str) -> list[Any]:
    found: list[Any] = await client.xrange(key)
    return found


async def until_equal(there: Scene, key: str, count: int) -> list[Any]:
    """Until both sides have the same so many entries."""
    found: list[list[Any]] = []

    async def look() -> bool:
        found[:] = [await entries(there.old, key), await entries(there.new, key)]
        return found[0] == found[1] and len(found[0]) == count

    await until(look, f"{count} equal entries in {key}: {found}")
    return found[0]


@pytest.mark.parametrize("shards", [variation(1), 2])
async def test_history_and_new_entries_keep_their_ids_on_both_sides(there: Scene) -> None:
    ids = [await there.old.xadd("s.a", {"n": f"{number}", b"\xff": b"\x00"}) for number in range(1000)]
    async with there.bridge(streams=(b"s.*",)) as bridge:
        await until_equal(there, "s.a", 1000)
        ids.append(await there.old.xadd("s.a", {"from": "redis"}))
        await until_equal(there, "s.a", 1001)
        ids.append(await there.new.xadd("s.a", {"from": "riverbus"}))
        await there.new.xadd("s.b", {"from": "riverbus"})
        assert [id_ for id_, _ in await until_equal(there, "s.a", 1002)] == ids
        await until_equal(there, "s.b", 1)
    assert bridge.report()["streams"]["renumbered"] == 0
    await there.old.xadd("s.a", {"while": "no bridge is there"})
    async with there.bridge(streams=(b"s.*",)) as bridge:
        await until_equal(there, "s.a", 1003)
        await until(lambda: all(bridge._streams._streams[b"s.a"].first), "the bridge knows the oldest ids")
        await there.old.xtrim("s.a", maxlen=10, approximate=False)
        await until_equal(there, "s.a", 10)
    assert bridge.report()["streams"]["to_riverbus"] == 1
    assert bridge.report()["is_clean"]


async def test_an_entry_that_comes_too_late_for_its_id_gets_a_new_one(there: Scene) -> None:
    await there.old.xadd("late", {"n": "1"}, id="1-1")
    async with there.bridge(streams=(b"late",)) as bridge:
        await until_equal(there, "late", 1)
        await there.new.xadd("late", {"n": "far ahead"}, id="9999999999999-1")
        await until_equal(there, "late", 2)
    await there.new.xadd("late", {"n": "riverbus"}, id="9999999999999-5")
    await there.old.xadd("late", {"n": "redis"}, id="9999999999999-3")
    async with there.bridge(streams=(b"late",)) as bridge:
        await until(lambda: bridge.report()["streams"]["renumbered"] > 0, "an entry has got another id")
        await until(lambda: sum(bridge.report()["streams"][way] for way in ("to_redis", "to_riverbus")) == 2, "both")
    for client in (there.old, there.new):
        assert {fields[b"n"] for _, fields in await entries(client, "late")} >= {b"redis", b"riverbus"}


async def test_both_sides_write_while_links_break_and_each_entry_is_on_both_sides(there: Scene) -> None:
    count = 0

    async def write(client: redis.Redis, side: str) -> None:
        for number in range(count, count + 100):
            await client.xadd("both", {"n": f"{side} {number}"})

    await there.old.xadd("both", {"n": "old -1"}, id="1-1")
    await there.new.xadd("both", {"n": "new -1"}, id="1-1")
    async with there.bridge(streams=(b"both",)) as bridge:
        for client in (there.old, there.new, there.old, there.new):
            writing = [asyncio.create_task(write(*each)) for each in ((there.old, "old"), (there.new, "new"))]
            await asyncio.wait(writing, return_when=asyncio.FIRST_COMPLETED)
            await there.break_links(client)
            await asyncio.gather(*writing)
            count += 100
    for client in (there.old, there.new):
        found = {fields[b"n"] for _, fields in await entries(client, "both")}
        assert found == {b"%b %d" % (side, number) for side in (b"old", b"new") for number in range(-1, count)}
    assert TRIMMED not in str(bridge.report())


async def test_a_group_goes_on_at_riverbus_where_it_stopped_at_redis(there: Scene) -> None:
    ids = [await there.old.xadd("jobs", {"n": f"{number}"}) for number in range(6)]
    await there.old.xgroup_create("jobs", "workers", id="0")
    await there.old.xreadgroup("workers", "a", {"jobs": ">"}, count=2)
    await there.old.xack("jobs", "workers", ids[0])
    async with there.bridge(streams=(b"jobs",)) as bridge:
        await there.old.xreadgroup("workers", "a", {"jobs": ">"}, count=2)

        async def has_moved() -> bool:
            groups = await there.new.xinfo_groups("jobs") if await there.new.exists("jobs") else []
            return [group["last-delivered-id"] for group in groups] == [ids[3]]

        await until(has_moved, "the group's place is at Riverbus")
        ((_, handed_out),) = await there.new.xreadgroup("workers", "b", {"jobs": ">"}, count=1)
        assert [id_ for id_, _ in handed_out] == [ids[4]]
        await there.old.xreadgroup("workers", "a", {"jobs": ">"})
        ((_, handed_out),) = await there.new.xreadgroup("workers", "b", {"jobs": ">"})
        assert [id_ for id_, _ in handed_out] == [ids[5]]
        (pending,) = bridge.report()["streams"]["pending_at_redis"]
        assert (pending["stream"], pending["group"]) == ("jobs", "workers")
        assert pending["entries"] >= 3


async def test_a_group_that_was_read_at_riverbus_is_not_set_back_when_its_consumers_leave(there: Scene) -> None:
    async def offsets():
        groups = await there.new.xinfo_groups("bills") if await there.new.exists("bills") else []
        return {group["name"]: group["last-delivered-id"] for group in groups}

    async def until_unread_is_at(offset):
        async def has_moved():
            return (await offsets()).get(b"unread") == offset

        await until(has_moved, "the unread group follows Redis")

    ids = [await there.old.xadd("bills", {"n": f"{number}"}) for number in range(3)]
    await there.old.xgroup_create("bills", "read", id="0")
    await there.old.xgroup_create("bills", "unread", id="$")
    async with there.bridge(streams=(b"bills",)):
        await until_equal(there, "bills", 3)
        await until_unread_is_at(ids[2])
        await there.new.xreadgroup("read", "worker", {"bills": ">"}, noack=True)
        await there.new.xgroup_delconsumer("bills", "read", "worker")
        await there.old.xgroup_setid("bills", "unread", ids[0])
        await until_unread_is_at(ids[0])
        assert (await offsets())[b"read"] == ids[2]


async def test_a_key_of_another_type_is_named_and_holds_up_no_stream(there: Scene) -> None:
    await there.new.set(b"t.string\xff", "x")
    await there.old.xadd(b"t.string\xff", {"n": "1"})
    await there.old.xadd("t.stream", {"n": "1"})
    async with there.bridge(streams=(b"t.*",)) as bridge:
        await until_equal(there, "t.stream", 1)
        (refused,) = bridge.report()["streams"]["refused"]
    assert refused["stream"] == "t.string\\xff"
    assert "WRONGTYPE" in refused["reason"]


async def test_redis_cannot_go_while_it_has_a_stream_that_is_not_mirrored(there: Scene) -> None:
    await there.new.set("jobs", "x")
    await there.old.xadd("jobs", {"n": "1"})
    await there.old.ping()  # its last command is no publish
    async with there.bridge(streams=(b"jobs",), quiet_s=0.0) as bridge:
        await until(lambda: not bridge.report()["problems"], "the bridge has looked at the streams")
        await until(lambda: not bridge.report()["at_redis"]["problem"], "the bridge has looked at the clients")
        assert not bridge.report()["redis_can_go"]


@pytest.mark.parametrize("shards", [variation(1), 2])
async def test_a_stream_that_becomes_a_string_does_not_stop_the_others(there: Scene) -> None:
    for key in ("typed.a", "typed.b"):
        await there.old.xadd(key, {"n": "1"})
    async with there.bridge(streams=(b"typed.*",)) as bridge:
        for key in ("typed.a", "typed.b"):
            await until_equal(there, key, 1)
        await there.old.set("typed.a", "no stream")

        async def is_refused() -> bool:
            return [each["stream"] for each in bridge.report()["streams"]["refused"]] == ["typed.a"]

        await until(is_refused, "the bridge gives the stream up")
        await there.old.xadd("typed.b", {"n": "2"})
        await until_equal(there, "typed.b", 2)


@pytest.mark.parametrize("at_redis", [True, False], ids=["at Redis", "at Riverbus"])
@pytest.mark.parametrize("kept", [0, 3])
async def test_entries_that_are_gone_before_the_bridge_reads_them_are_counted_as_missing(
    there: Scene, at_redis: bool, kept: int
) -> None:
    key, client = f"short.{at_redis}.{kept}", there.old if at_redis else there.new
    for number in range(20):
        await client.xadd(key, {"before": number}, maxlen=5, approximate=False)
    async with there.bridge(streams=(key.encode(),)) as bridge:
        await until_equal(there, key, 5)
        async with client.pipeline(transaction=True) as together:
            for number in range(10):
                together.xadd(key, {"n": number})
            await together.xtrim(key, maxlen=kept, approximate=False).execute()
    report = bridge.report()
    lacking, other = ("to_riverbus", "to_redis") if at_redis else ("to_redis", "to_riverbus")
    assert report[lacking]["differences"] == [{"channel": key, "reasons": {TRIMMED: 10 - kept}}]
    assert (report[other]["missing"], report["is_clean"], report["streams"]["refused"]) == (0, False, [])


async def test_trimming_spares_what_the_other_side_has_and_is_not_copied_yet() -> None:
    trimmed: list[tuple[int, bytes]] = []

    async def call(side: int, name: bytes, *arguments: bytes) -> Any:
        if name == b"XTRIM":
            trimmed.append((side, arguments[-1]))
        return [[b"9-0" if side == REDIS else b"1-0", [b"n", b"1"]]]

    nobody: Any = None
    streams, stream = Streams(nobody, 0, (), nobody), Stream(b"3-0")
    streams._call = call
    stream.first = [b"1-0", b"1-0"]
    for read in (b"3-0", b"12-0", b"13-0"):
        stream.read[RIVERBUS] = read
        await streams._trim(b"s", stream)
    assert trimmed == [(RIVERBUS, b"3-1"), (RIVERBUS, b"9-0")]


@pytest.mark.parametrize("form", ["{}", "EXECABORT Transaction discarded because of: {}"])
async def test_a_stream_of_an_app_at_its_quota_holds_up_no_other_and_is_tried_again(form: str) -> None:
    nobody: Any = None
    streams, full = Streams(nobody, 0, (b"*",), nobody), {b"shop:s"}

    async def copy(key: bytes, *_: object) -> None:
        if key in full:
            raise error_from_reply(form.format("OOM app shop has reached its own limit for stored data (storage)"))
        copied.append(key)

    async def begin(key: bytes) -> None:
        streams._streams[key] = Stream(b"0-0")

    copied: list[bytes] = []
    entries = {key: [[b"1-0", [b"n", b"1"]]] for key in (b"shop:s", b"blog:s")}
    streams._call, streams._copy, streams._begin = AsyncMock(return_value=(b"0", list(entries))), copy, begin
    for refused in (["shop:s"], []):
        await streams._find()
        await streams._read(REDIS, AsyncMock(**{"call.return_value": entries}), dict(streams._streams), 10)
        assert [each["stream"] for each in streams.report()["refused"]] == refused
        full.clear()
    assert copied == [b"blog:s", b"shop:s", b"blog:s"]


async def test_entries_that_are_too_large_for_one_reply_are_mirrored(there: Scene, monkeypatch) -> None:
    monkeypatch.setattr(mirror, "FINISH_S", deadline(DEADLINE_S))  # before it ends, the bridge reads all 88 MiB back
    value = bytes(limits.OUTBOX_REPLIES_BYTES_MAX // 10)
    for _ in range(11):
        await there.new.xadd("s.large", {"value": value})
    await there.new.xadd("s.small", {"n": "1"})
    async with there.bridge(streams=(b"s.*",)) as bridge:
        await until(lambda: bridge.report()["streams"]["to_redis"] == 12, "all entries are mirrored")
    assert [await there.old.xlen(key) for key in ("s.large", "s.small")] == [11, 1]
    assert not bridge.report()["streams"]["refused"]
