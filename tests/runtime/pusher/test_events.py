"""`POST /events`: its parameters, and its deadlines."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from urllib.parse import parse_qsl

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from riverbus import limits
from riverbus._native import parse_query
from riverbus.core.pusher import publishing
from riverbus.runtime.pusher import dispatch
from tests.runtime.pusher.test_api import EVENT, http_api


@pytest.mark.uvloop
async def test_each_request_without_an_outcome_has_its_own_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    async with http_api() as (_, backend):
        waiting: asyncio.Queue[Callable[[object], None]] = asyncio.Queue()
        monkeypatch.setattr(publishing.Publications, "add", lambda *asked: waiting.put_nowait(asked[-1]))
        requests, tells = [], []
        for seconds in (0.3, 0.3, 0.5, 30):
            monkeypatch.setattr(dispatch, "ANSWER_S", seconds - limits.FAILOVER_WAIT_S)
            requests.append(asyncio.create_task(backend.post("/events", EVENT)))
            tells.append(await waiting.get())
        assert [(await each).status_code for each in requests[:3]] == [504] * 3
        for tell in tells:  # too late for all but the last one
            tell([b"0-0"])
        assert (await requests[3]).status_code == 200


@given(st.lists(st.sampled_from([*"aZ_0==&&%+; é", "%41", "%C3", "%a9", "%4", "auth_key=", "&x=y"])).map("".join))
@example("auth_key=a&auth_version=1.0&auth_key=")
def test_parameters_are_read_as_the_standard_library_does(text: str) -> None:
    expected = {name.lower(): value for name, value in parse_qsl(text, keep_blank_values=True)}
    assert parse_query(text, "channels[]") == expected
