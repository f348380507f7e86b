"""Taking access away over real sockets: the routes, the Python client, event streams and live reads."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator

import pytest

from riverbus.core.pusher.withdrawals import withdraw
from riverbus.messages import NotAccepted
from riverbus.messages.revocations import EVERYTHING, ONLY_TOKENS
from riverbus.messages.tokens import Rights, issue
from riverbus.runtime.config.apps import AppSection
from tests.core.state.shard import limit_table
from tests.kit.deadlines import within
from tests.runtime.pusher.edges import serving
from tests.runtime.pusher.test_tokens import APP, BACKEND
from tests.runtime.streams import streaming

USER = "a/b ü"


async def next_event(lines: AsyncIterator[str]) -> str:
    while not (line := await anext(lines)).startswith("event: "):
        pass
    return line.removeprefix("event: ")


async def test_an_event_stream_loses_one_channel_and_then_all_and_cannot_resume_them() -> None:
    query = f"?since=0&token={BACKEND.token(USER, subscribe='private-*', history='private-*')}"
    one, both = f"/sse/key/private-a{query}", f"/sse/key/private-a,private-b{query}"
    async with within(30), serving(APP) as front, front.stream(one) as single, front.stream(both) as early:
        url = f"http://{front.address}"
        assert await BACKEND.remove_user(url, "private-a", USER) == {}
        front.publish(b"1:private-a", b"secret")
        front.publish(b"1:private-b", b"open")
        assert [line async for line in single if line.startswith("event")] == ["event: riverbus:removed"]
        assert (await front.client.get(one)).status_code == 403
        async with front.stream(both) as late:
            for lines in (early, late):
                assert await next_event(lines) == "private-a:riverbus:removed"
                assert await next_event(lines) == "private-b:message"
            assert await BACKEND.terminate_connections(url, USER) == {}
            for lines in (early, late):
                assert "ended all connections" in [line async for line in lines][-1]
        assert (await front.client.get(both)).status_code == 401


async def test_a_bad_removal_is_refused_with_its_cause() -> None:
    async with within(30), serving(APP) as front:
        for channel, user, cause in [("news", 7, "is public"), ("*", 7, "name must"), ("private-a", "x" * 129, "128")]:
            with pytest.raises(ValueError, match=f"400 .*{cause}"):
                await BACKEND.remove_user(f"http://{front.address}", channel, user)
        assert (await front.client.post("/apps/1/channels/private-a/users/7/remove")).status_code == 401


@pytest.mark.virtual_time
@pytest.mark.parametrize("scope", [EVERYTHING, ONLY_TOKENS])
async def test_a_ban_or_a_revocation_ends_live_reads_at_once(scope) -> None:
    async with streaming.streaming() as front:
        pusher, query = front.server.pusher, f"offset=now&token={streaming.token(read=('*',))}"
        poll = asyncio.create_task(front.client.get(f"{streaming.URL}?live=long-poll&{query}"))
        async with streaming.events(front, query) as read:
            await anext(read)
            assert await front.node.turn.call(withdraw, pusher, streaming.APP, "ann", scope, 0) is None
            await streaming.append(front, "later")
            assert [each async for each in read] == []
        assert (await poll).status_code == 401
        assert (await front.client.get(f"{streaming.URL}?{query}")).status_code == 401
        assert not any(pusher.holders._holders.values())


@pytest.mark.virtual_time
@pytest.mark.parametrize(("user", "status"), [("ann", 403), (None, 401)])
async def test_a_removal_ends_the_reads_of_a_stream_that_is_the_channel(user, status) -> None:
    async with streaming.streaming(own_stream_prefix=b"1:") as front:
        pusher, url, rights = front.server.pusher, "/streams/k/private-a", Rights(("*",), (), ("*",), (), ("*",))
        assert (await front.client.put(url, headers=streaming.WRITER)).status_code == 201
        query = f"offset=now&token={issue(streaming.APP.secret, rights, user, None, time.time_ns() / 1e9, 600)}"
        async with streaming.events(front, query, url) as read:
            await anext(read)
            await front.node.turn.call(withdraw, pusher, pusher.by_id["1"], "ann", "private-a", 0)
            await streaming.append(front, "later", url=url)
            assert [each async for each in read] == []
        assert (await front.client.get(f"{url}?{query}")).status_code == status
        assert (await front.client.get(f"{streaming.URL}?{query}")).status_code == 200


async def test_a_ban_without_room_in_the_table_fails(monkeypatch) -> None:
    limit_table(monkeypatch, "REVOCATIONS", 1)
    path = f"/sse/key/private-a?token={BACKEND.token(USER, subscribe='private-*')}"
    async with within(30), serving(APP) as front, front.stream(path) as lines:
        url = f"http://{front.address}"
        await BACKEND.revoke_tokens(url, "bob")
        with pytest.raises(NotAccepted, match=r"507 .*limits.retained"):
            await BACKEND.terminate_connections(url, USER)
        assert "ended all connections" in [line async for line in lines][-1]


async def test_a_ban_that_does_not_wait_revokes_tokens() -> None:
    app = AppSection(id=APP.id, key=APP.key, secret=APP.secret, ban_waits=False).app()
    assert app.ban_waits is False
    path = f"/sse/key/private-a?token={BACKEND.token(USER, subscribe='private-*')}"
    async with within(30), serving(app) as front:
        assert await BACKEND.terminate_connections(f"http://{front.address}", USER) == {}
        assert (await front.client.head(path)).status_code == 401
