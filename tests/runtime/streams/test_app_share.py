"""The readers and writers of one app's streams, after another app has used up a resource."""

import asyncio
from contextlib import AsyncExitStack
from unittest.mock import Mock

from riverbus import limits
from riverbus.runtime.http_server import Unread
from tests.kit.virtual_time import advance
from tests.runtime.streams.streaming import APP
from tests.runtime.streams.test_shares import (
    OTHER,
    TAKE,
    Caller,
    _seed_and_disk,  # noqa: F401 - a fixture
    in_virtual_time,
    small_node,
    used,
)


@in_virtual_time
async def test_a_user_keeps_a_quota_of_its_apps_share_after_another_app_has_filled_the_disk():
    async with small_node(APP, OTHER) as front:
        bob = Caller(front.client, OTHER, "bob")
        assert (await bob.create(0)).is_success
        _, refusal = await Caller(front.client).fill(Caller.append)
        assert f"app {APP.id} has used up its share of the cluster's disk" in refusal
        assert used(front, "stored") >= 1
        assert (await bob.append(1)).is_success
        await advance(3)  # the process learns how full the disk is
        count, refusal = await bob.fill(lambda caller, number: caller.append(1 + number))
        assert "this user has its share" in refusal
        assert 15 <= count <= 20, "nine tenths of a third of the disk"
        assert (await Caller(front.client, OTHER, "carl").take(0)).is_success


@in_virtual_time
async def test_a_long_poll_of_the_largest_app_makes_room_for_each_reader_of_another(monkeypatch):
    monkeypatch.setattr(limits, "SHARE_SLOTS_MIN", 1)
    async with small_node(APP, OTHER, web_clients_max=6) as front, AsyncExitStack() as stack:
        greedy, bob = Caller(front.client), Caller(front.client, OTHER, "bob")
        await greedy.create(0)
        url = f"{greedy.url}0?offset=now&live=long-poll"
        polls = [asyncio.create_task(front.client.get(url, headers=greedy.headers)) for _ in range(6)]
        await advance(1)
        assert [await bob.follow(stack) for _ in range(4)] == [200, 200, 200, 429]
        await greedy.append(1)
        assert sorted(answer.status_code for answer in await asyncio.gather(*polls)) == [200] * 3 + [429] * 3


@in_virtual_time
async def test_the_renewals_of_one_app_leave_room_for_another_to_wait(monkeypatch):
    async def count_waiting(caller):
        await caller.take(0)
        renew = TAKE | {"stream-writer": "renew"}
        renew |= {"writer-after": str((await caller.post(0, renew)).json()["index"]), "writer-wait": "4000"}
        _, waiting = await asyncio.wait([tasks.create_task(caller.post(0, renew)) for _ in range(5)], timeout=1)
        return len(waiting)

    monkeypatch.setattr(limits, "LEASE_WAITS_MAX", 4)
    async with small_node(APP, OTHER) as front, asyncio.TaskGroup() as tasks:
        assert [await count_waiting(Caller(front.client, app)) for app in (APP, OTHER)] == [4, 2]


def test_the_app_with_the_most_unread_bytes_loses_its_oldest_responses(monkeypatch):
    monkeypatch.setattr(limits, "HTTP_UNREAD_BYTES_MAX", 80)
    unread, apps = Unread(), ["quiet"] + ["loud"] * 8
    connections = [Mock(**{"transport.get_write_buffer_size.return_value": 10}) for _ in apps]
    closed = [it for connection, app in zip(connections, apps, strict=True) for it in unread.add(connection, app)]
    assert closed == connections[1:3]
