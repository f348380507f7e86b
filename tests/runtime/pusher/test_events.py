"""`POST /events`: its parameters, and its deadlines."""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable
from urllib.parse import parse_qsl, urlencode

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from riverbus import limits
from riverbus._native import parse_query
from riverbus.commands import Publish
from riverbus.core.engine import Engine
from riverbus.core.model.counters import Counters
from riverbus.core.ports.writes import Write, hand_out
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.pusher import dispatch
from tests.kit.deadlines import within
from tests.kit.waiting import until
from tests.runtime.pusher.edges import serving
from tests.runtime.pusher.serving import Backend
from tests.runtime.pusher.test_api import EVENT, http_api


def divert_events(monkeypatch: pytest.MonkeyPatch, take: Callable[[Write], None]) -> None:
    """The node's own writes go their usual way."""
    submit = Engine.submit

    def divert(engine: Engine, write: Write) -> None:
        return take(write) if isinstance(write.commands[0], Publish) else submit(engine, write)

    monkeypatch.setattr(Engine, "submit", divert)


@pytest.mark.uvloop
async def test_each_request_without_an_outcome_has_its_own_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    async with http_api() as (_, backend):
        waiting: asyncio.Queue[Write] = asyncio.Queue()
        divert_events(monkeypatch, waiting.put_nowait)
        requests, writes = [], []
        for seconds in (0.3, 0.3, 0.5, 30):
            monkeypatch.setattr(dispatch, "ANSWER_S", seconds - limits.FAILOVER_WAIT_S)
            requests.append(asyncio.create_task(backend.post("/events", EVENT)))
            writes.append(await waiting.get())
        assert [(await each).status_code for each in requests[:3]] == [504] * 3
        for write in writes:  # too late for all but the last one
            hand_out([write], [b"1-0"], [1], Counters())
        assert (await requests[3]).status_code == 200


@pytest.mark.uvloop
@pytest.mark.parametrize("more", [{}, {"info": "subscription_count"}], ids=["in a batch", "in a task"])
@pytest.mark.parametrize("status", [200, 504])
async def test_a_deadline_moves_while_the_wait_of_commands_grows(monkeypatch, more, status) -> None:
    async with http_api() as (_, backend):
        writes, waits, is_busy = [], [0.0], True

        def wait_s(_: Engine) -> float:
            waits.append(waits[-1] + 0.01 * is_busy)
            return waits[-1]

        divert_events(monkeypatch, writes.append)
        monkeypatch.setattr(dispatch, "ANSWER_S", 0.0)
        monkeypatch.setattr(Engine, "wait_s", property(wait_s))
        request = asyncio.create_task(backend.post("/events", EVENT | more))
        await until(lambda: request.done() or len(waits) > 5, "several deadlines have passed")
        assert not request.done()
        if status == 200:
            hand_out(writes, [b"1-0"], [1], Counters())
        else:
            is_busy = False
        assert (await request).status_code == status


@given(st.lists(st.sampled_from([*"aZ_0==&&%+; é", "%41", "%C3", "%a9", "%4", "auth_key=", "&x=y"])).map("".join))
@example("auth_key=a&auth_version=1.0&auth_key=")
def test_parameters_are_read_as_the_standard_library_does(text: str) -> None:
    expected = {name.lower(): value for name, value in parse_qsl(text, keep_blank_values=True)}
    assert parse_query(text, "channels[]") == expected


@pytest.mark.uvloop
async def test_the_events_of_one_poll_are_one_write_and_each_gets_its_id(monkeypatch: pytest.MonkeyPatch) -> None:
    body, sizes, submit = json.dumps(EVENT).encode(), [], Engine.submit
    query = urlencode(Backend(None, BUILT_IN).signed("POST", "/apps/1/events", {}, body))
    request = f"POST /apps/1/events?{query} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}\r\n\r\n".encode()
    async with within(30), serving() as front:
        clients = [await asyncio.open_connection(*front.address) for _ in range(8)]
        await until(lambda: len(front.server.http.connections) == 8, "all are accepted")
        divert_events(monkeypatch, lambda write: (sizes.append(len(write.commands)), submit(front.node.engine, write)))
        for _, writer in clients:
            writer.write(request + body)
        responses = [await reader.readuntil(b"{}") for reader, _ in clients]
        for _, writer in clients:
            writer.close()
        assert sizes == [8]
        assert len({re.findall(rb"riverbus-ids: (\S+)", each)[0] for each in responses}) == 8
