"""Event streams of several channels over real sockets: their URL, who may read them, and a node that is killed."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx2
import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.core.pusher.signatures import sign
from riverbus.messages import MessageId
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.wire.event_stream import encoder_for
from tests.kit.cluster import Cluster, Node, make_cluster, supervised
from tests.kit.deadlines import deadline, within
from tests.kit.edges import home_of, new_edge, take_edges
from tests.runtime.pusher.edges import Front, serving
from tests.runtime.pusher.test_tokens import APP, BACKEND

EXPIRES = 2**40
WITH_HISTORY = replace(APP, open_history=("*",))


def signed(*channels: str) -> str:
    signatures = [f"&auth=key:{sign(APP.secret, f'sse:{EXPIRES}:{channel}')}" for channel in channels]
    return f"expires={EXPIRES}{''.join(signatures)}"


async def heard(front: Front, path: str, count: int, **headers: str) -> list[str]:
    """The names and data of the first events of a stream that begins with its history."""
    found = []
    async with front.stream(f"/sse/key/{path}&since=-9", **headers) as lines:
        while sum(line.startswith("data") for line in found) < count:
            found.append(await anext(lines))
    return [line.partition(": ")[2] for line in found if line.startswith(("event", "data"))]


def numbered(count: int, name: str = "c") -> str:
    return ",".join(f"{name}{number}" for number in range(count))


async def test_a_bad_list_is_refused_with_its_cause() -> None:
    large = replace(APP, id="2", key="large", prefix=b"2:", channels_max=4096)
    async with within(30), serving(replace(APP, channels_max=3), large) as front:
        for path, status, cause in [
            ("key/a,b,a", 400, "a is in the list twice"),
            ("key/a,,b", 400, "channel 2 of the list has no name"),
            ("key/a,", 400, "channel 2 of the list has no name"),
            ("key/a,b%20c", 400, "_-=@,.; but got 'b c'"),
            ("key/a,b/c", 400, "a channel's name must have"),
            ("key/a,b?since=~no", 400, "since or Last-Event-ID must be"),
            ("key/a?envelope=yes", 400, "envelope must be 0 or 1"),
            ("key/a,b,c,d", 400, "3 channels, got 4: raise the app's setting channels_per_connection"),
            (f"large/{numbered(limits.SSE_CHANNELS_MAX + 1)}", 400, f"at most {limits.SSE_CHANNELS_MAX} channels"),
            (f"large/{numbered(300, 'x' * 30)}", 414, "room for Last-Event-ID"),
        ]:
            answer = await front.client.get(f"/sse/{path}")
            assert (answer.status_code, cause in answer.text) == (status, True), answer.text
        assert not front.server.pusher.sessions
        for path in ("key/a,b,c", "key/a%2C%2Ca", f"large/{numbered(limits.SSE_CHANNELS_MAX)}"):
            assert (await front.client.head(f"/sse/{path}")).status_code == 200


async def test_private_channels_need_a_token_or_a_signature_each_and_one_refusal_refuses_all() -> None:
    token, both = BACKEND.token(subscribe=["private-a*", "presence-b"], history="*"), "private-a,c,presence-b"
    events = ["private-a:message", "1", "c:message", "2", "presence-b:message", "3"]
    async with within(30), serving(WITH_HISTORY) as front:
        for number, name in enumerate(both.split(","), 1):
            front.publish(f"1:{name}".encode(), b"%d" % number)
        for query in (f"token={token}", f"auth={token}", signed("private-a", "presence-b")):
            assert await heard(front, f"{both}?{query}", 3) == events
        assert await heard(front, f"{both}?", 3, authorization=f"Bearer {token}") == events
        for path, status, cause in [
            ("c,private-a", 401, "private-a: auth is missing: it must be the signature of sse:EXPIRES:private-a"),
            (f"{both}?{signed('private-a')}", 401, "presence-b: auth is missing"),
            (f"{both}?{signed('presence-b', 'private-a')}", 401, "private-a: auth is not"),
            (f"private-a,private-x?token={token}", 403, "private-x: the token's rights"),
            (f"c,private-a?token={BACKEND.token(subscribe='*', write='*')}", 401, "must not be in a URL"),
        ]:
            answer = await front.client.get(f"/sse/key/{path}")
            assert (answer.status_code, cause in answer.text) == (status, True), answer.text


@pytest.mark.parametrize("path", ["private-a", "c,private-a"])
async def test_a_signed_url_resumes_but_reads_nothing_from_before_its_first_request(path) -> None:
    url = f"/sse/key/{path}?{signed('private-a')}"
    async with within(30), serving(APP) as front:
        front.publish(b"1:private-a", b"earlier")
        async with front.stream(f"{url}&since=0") as lines:
            while "history_not_granted" not in (line := await anext(lines)):
                assert "earlier" not in line
            front.publish(b"1:private-a", b"live")
            seen = []
            while seen[-1:] != ["data: live"]:
                seen.append(await anext(lines))
        assert "data: earlier" not in seen
        last_id = [line for line in seen if line.startswith("id: ")][-1].removeprefix("id: ")
        front.publish(b"1:private-a", b"missed")
        async with front.stream(url, **{"last-event-id": last_id}) as lines:
            assert await anext(line async for line in lines if line.startswith("data: ") and "{" not in line) == (
                "data: missed"
            )


async def test_the_right_to_a_name_with_a_comma_opens_that_channel_and_none_of_its_parts() -> None:
    name = "private-a,private-b"
    async with within(30), serving(WITH_HISTORY) as front:
        for channel in ("private-a", "private-b", name):
            front.publish(f"1:{channel}".encode(), channel.encode())
        for query in (signed(name), f"token={BACKEND.token(subscribe=name, history=name)}"):
            assert await heard(front, f"{name.replace(',', '%2C')}?{query}", 1) == [name]
            assert (await front.client.get(f"/sse/key/{name}?{query}")).status_code in (401, 403)


async def test_a_revoked_token_ends_a_stream_of_several_channels(monkeypatch) -> None:
    monkeypatch.setattr(limits, "WEB_POLL_S", 2)
    path = f"/sse/key/a,private-b?token={BACKEND.token('ann', subscribe='private-b')}"
    async with within(30), serving(APP) as front, front.stream(path) as lines:
        await BACKEND.revoke_tokens(f"http://{front.address}", "ann")
        assert "revoked" in [line async for line in lines][-1]


async def next_envelope(lines) -> tuple[dict, str]:
    """The next message of a stream with envelopes, and the last id up to it."""
    last_id = ""
    while not (line := await anext(lines)).startswith("data: "):
        assert not line.startswith("event")
        last_id = line.removeprefix("id: ") if line.startswith("id: ") else last_id
    return json.loads(line.removeprefix("data: ")), last_id


@pytest.mark.parametrize("names", ["a", "b,a,c"])
async def test_envelopes_have_the_frames_after_a_confirmation_at_each_connect(names) -> None:
    path, subscribed = f"/sse/key/{names}?envelope=1", {"event": "riverbus:subscribed"}
    frame = {"event": "paid", "channel": "a", "data": "x\ny", "outbox_row": "4:9:shop"}
    async with within(30), serving(APP) as front:
        async with front.stream(path) as lines, front.stream(f"/sse/key/{names}?since=-1") as plain:
            first, start = await next_envelope(lines)
            assert first == subscribed
            front.publish(b"1:a", rb'{"event": "paid", "data": "x\ny", "outbox_row": "4:9:shop"}')
            assert (await next_envelope(lines))[0] == frame
            assert await anext(line async for line in plain if line.startswith("data")) == "data: x"
        async with front.stream(path, **{"last-event-id": start}) as lines:
            assert [(await next_envelope(lines))[0] for _ in range(2)] == [subscribed, frame]


@pytest.mark.parametrize("channels", [1, 2])
def test_a_gap_has_an_envelope_too(channels) -> None:
    sent = encoder_for(APP, channels, has_envelopes=True).gap("bus", b"1:a", None, MessageId(1, 0), MessageId(2, 0))
    gap = {"event": "pusher:gap", "channel": "a", "data": '{"after":"1-0","until":"2-0"}'}
    assert json.loads(sent.partition(b"data: ")[2]) == gap


def test_a_reader_of_envelopes_sees_the_keepalive() -> None:
    assert encoder_for(APP, 2, has_envelopes=True).keepalive() == b'data: {"event":"pusher:ping"}\n\n'
    assert encoder_for(APP, 2).keepalive() == b":\n\n"


class Reader:
    """It has the data of each channel's events, and the id of the last."""

    def __init__(self, names: list[str]) -> None:
        self.events: dict[str, list[str]] = {name: [] for name in names}
        self.last_id = ""

    @asynccontextmanager
    async def at(self, node: Node) -> AsyncIterator[None]:
        url = f"http://127.0.0.1:{node.http_port}/sse/{BUILT_IN.key}/{','.join(self.events)}"
        async with (
            httpx2.AsyncClient(trust_env=False, timeout=deadline(60)) as client,
            client.stream("GET", url, headers={"last-event-id": self.last_id}) as answer,
        ):
            assert answer.status_code == 200
            self._lines = answer.aiter_lines()
            await self.read(0)
            yield

    async def read(self, count: int) -> None:
        """Until it has an id, and so many events in all."""
        fields: dict[str, str] = {}
        while not self.last_id or sum(map(len, self.events.values())) < count:
            if line := await anext(self._lines):
                fields.update([line.partition(": ")[::2]])
                continue
            self.last_id = fields.get("id", self.last_id)
            if "data" in fields:
                self.events[fields["event"].removesuffix(":message")].append(fields["data"])
            fields = {}


@pytest.mark.full
async def test_a_stream_goes_from_a_killed_node_to_a_worker_and_an_edge_and_has_each_event_once(tmp_path) -> None:
    cluster, names = make_cluster(tmp_path, shards=4), numbered(8).split(",")
    killed, with_worker, home = cluster.nodes
    with_worker.arguments += ["--workers", "1"]
    take_edges(home)
    edge, reader = new_edge(tmp_path, 101, [home_of(home)]), Reader([*names, "quiet"])
    async with supervised(Cluster([*cluster.nodes, edge])), cluster.connect(60) as bus, within(120):

        async def publish(number: int) -> None:
            await asyncio.gather(*(bus.publish(name, str(number)) for name in names))

        async with reader.at(killed):
            await publish(0)
            await reader.read(5)
            await killed.kill()
        await publish(1)
        async with reader.at(with_worker):
            await publish(2)
            await reader.read(19)
        await publish(3)
        await edge.wait_ready()
        async with reader.at(edge):
            await bus.publish("quiet", "at last")
            await publish(4)
            await reader.read(41)
    assert reader.events == {name: list("01234") for name in names} | {"quiet": ["at last"]}
