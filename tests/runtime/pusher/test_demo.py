"""The built-in app's page and its small backend, which only this machine's pages may use."""

from __future__ import annotations

import json
from typing import Any

import pytest

from riverbus import limits
from riverbus.core.pusher.signatures import signer_of
from riverbus.messages import ID_MAX, ID_MIN
from riverbus.runtime.config.apps import BUILT_IN
from riverbus.runtime.pusher import demo_answer
from tests.kit.deadlines import within
from tests.runtime.pusher.edges import serving
from tests.runtime.pusher.test_server import OWN

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]

SAID = {"page": "p", "number": 1, "name": "Ann", "text": "hi"}


async def test_only_pages_of_this_machine_get_the_built_in_apps() -> None:
    async with within(30):
        async with serving(OWN) as front:
            assert (await front.client.get("/")).text == "OK"
            assert (await front.client.get("/answer")).status_code == 404
            script = await front.client.get("/resume.js")
            assert "export function resumable" in script.text
            assert script.headers["content-type"].startswith("text/javascript")
            assert "resumable" in (await front.client.get("/resume.d.ts")).text
        async with serving() as front:
            assert "<title>Riverbus chat" in (await front.client.get("/")).text
            form = {"socket_id": "1.1", "channel_name": "private-a"}
            for headers in ({"host": "evil.example.org"}, {"origin": "https://evil.example.org"}):
                assert (await front.client.get("/", headers=headers)).text == "OK"
                assert (await front.client.post("/chat", json=SAID, headers=headers)).status_code == 404
                assert (await front.client.post("/answer/0123abcd", headers=headers)).status_code == 404
                assert (await front.client.post("/pusher/auth", data=form, headers=headers)).status_code == 404
            answer = await front.client.post("/pusher/auth", data=form, headers={"origin": "http://localhost:8000"})
            assert answer.headers["access-control-allow-origin"] in ("*", "http://localhost:8000")


@pytest.mark.parametrize("path", ["/pusher/auth", "/broadcasting/auth"])
async def test_channels_and_users_are_signed(path: str) -> None:
    async def signed(front: Any, path: str, **form: str) -> dict[str, str]:
        answer: dict[str, str] = (await front.client.post(path, data={"socket_id": "1.1", **form})).json()
        return answer

    async with within(30), serving() as front:
        private = await signed(front, path, channel_name="private-a")
        assert signer_of(BUILT_IN, private["auth"], "1.1:private-a")
        member = await signed(front, path, channel_name="presence-a", user_id="7", name="Ann")
        assert json.loads(member["channel_data"]) == {"user_id": "7", "user_info": {"name": "Ann"}}
        assert signer_of(BUILT_IN, member["auth"], "1.1:presence-a:" + member["channel_data"])
        user = await signed(front, "/pusher/user-auth", user_id="7")
        assert signer_of(BUILT_IN, user["auth"], "1.1::user::" + user["user_data"])


async def test_what_is_said_again_with_the_same_number_is_there_once() -> None:
    async with within(30), serving() as front:
        for _ in range(3):
            assert (await front.client.post("/chat", json=SAID)).status_code == 200
        assert (await front.client.post("/chat", json={**SAID, "number": 2})).status_code == 200
        assert front.node.engine is not None
        machine = front.node.engine.machine(b"presence-chat")
        assert len(machine.range(b"presence-chat", ID_MIN, ID_MAX)) == 2
        for wrong in (b"", b"[]", b'{"page":1}', b"\xff"):
            assert (await front.client.post("/chat", content=wrong)).status_code == 400
        assert (await front.client.post("/chat", content=b"x" * 20_000)).status_code == 413


async def test_an_answer_is_written_once_however_often_it_is_asked_for_and_goes_on_after_a_writer(monkeypatch):
    monkeypatch.setattr(demo_answer, "_WORD_S", 0)
    words = [{"number": number, "text": text} for number, text in enumerate(demo_answer.WORDS)]
    url, producer = "/streams/app-key/answers/0123abcd", {"producer-id": "demo", "producer-epoch": "0"}
    async with within(30), serving() as front:
        await front.client.put(url, headers={"content-type": "application/json", "stream-ttl": "3600"})
        for number, word in enumerate(words[:3]):
            await front.client.post(url, json=word, headers={**producer, "producer-seq": str(number)})
        while "stream-closed" not in (read := await front.client.get(url)).headers:
            assert (await front.client.post("/answer/0123abcd")).status_code == 200
        assert [{"number": word["number"], "text": word["text"]} for word in read.json()] == words
        assert "stream-attempt" in read.headers
        assert (await front.client.post("/answer/0123abcd")).status_code == 200
        assert (await front.client.post("/answer/other")).status_code == 400
        monkeypatch.setattr(limits, "DEMO_ANSWERS_MAX", 0)
        assert (await front.client.post("/answer/00000000")).status_code == 429
