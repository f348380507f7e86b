"""Frames and requests in the forms that Pusher's libraries send, and the forgeries that resemble them."""

from __future__ import annotations

import gzip
import json
import time
from contextlib import asynccontextmanager
from hashlib import md5
from urllib.parse import urlencode

import pytest

from riverbus.core.pusher.signatures import sign
from riverbus.runtime.config.apps import BUILT_IN
from tests.kit.deadlines import within
from tests.kit.edges import with_edges
from tests.kit.half_close import half_closed
from tests.runtime.pusher.edges import serving

pytestmark = [pytest.mark.uvloop, pytest.mark.usefixtures("no_loop_errors")]

EVENTS = "/apps/1/events"
EVENT = {"name": "news", "channel": "chat", "data": "hello"}
DELIVERED = {"event": "news", "channel": "chat", "data": "hello"}
SUCCEEDED, FAILED = "pusher_internal:subscription_succeeded", "pusher:subscription_error"


@asynccontextmanager
async def server():
    async with within(30), serving() as front:
        yield front


# --- WebSocket clients ------------------------------------------------------------------------------------------------


@asynccontextmanager
async def client_of(front):
    """`ask` sends an event, and returns the reply. `auth` signs the socket id followed by a text."""
    async with front.page() as socket:
        socket_id = json.loads(json.loads(await socket.recv())["data"])["socket_id"]

        async def ask(event, data):
            await socket.send(json.dumps({"event": f"pusher:{event}", "data": data}))
            return json.loads(await socket.recv())

        yield ask, lambda text: f"{BUILT_IN.key}:{sign(BUILT_IN.secret, socket_id + text)}"


async def test_a_subscription_needs_a_signature_of_exactly_the_channel_data_that_it_has() -> None:
    member = '{"user_id": 7}'
    async with server() as front:
        for channel, channel_data, signed, reply in (
            ("news", None, None, SUCCEEDED),  # the Ruby gem
            ("private-a", None, "", SUCCEEDED),
            ("private-a", "", "", SUCCEEDED),  # authorizers in Flutter and React Native apps
            ("private-a", "", ":", SUCCEEDED),
            ("private-a", member, f":{member}", SUCCEEDED),
            ("presence-a", json.loads(member), f":{member}", SUCCEEDED),  # clients that format their own JSON
            ("private-a", None, None, FAILED),
            ("private-a", "", None, FAILED),
            ("private-a", "", f":{member}", FAILED),
            ("presence-a", "", "", FAILED),
            ("presence-a", member, "", FAILED),
            ("presence-a", {"user_id": 8}, f":{member}", FAILED),
        ):
            async with client_of(front) as (ask, auth):
                signature = None if signed is None else auth(f":{channel}{signed}")
                answer = await ask("subscribe", {"channel": channel, "auth": signature, "channel_data": channel_data})
                assert answer["event"] == reply, (channel, channel_data, signed)


async def test_user_info_may_be_any_json_and_a_user_id_a_number() -> None:
    async with server() as front, client_of(front) as (ask, auth):
        for number, info in enumerate((True, None, [], "Ann", 1.5, {"name": "Ann"})):
            channel, member = f"presence-{number}", json.dumps({"user_id": number, "user_info": info})
            data = {"channel": channel, "auth": auth(f":{channel}:{member}"), "channel_data": member}
            answer = await ask("subscribe", json.dumps(data))
            assert json.loads(answer["data"])["presence"]["hash"] == {f"{number}": info}


async def test_a_user_with_null_fields_signs_in_and_joins_with_empty_channel_data() -> None:
    user = '{"id":"ann","watchlist":null,"user_info":null}'
    async with server() as front, client_of(front) as (ask, auth):
        answer = await ask("signin", {"auth": auth(f"::user::{user}"), "user_data": user})
        assert answer["event"] == "pusher:signin_success"
        answer = await ask("subscribe", {"channel": "presence-a", "auth": auth(":presence-a"), "channel_data": ""})
        assert json.loads(answer["data"])["presence"]["ids"] == ["ann"]


# --- backends ---------------------------------------------------------------------------------------------------------


def target(path, body=b"", *fields, signed_path=None, digest=None):
    """The signed target of a POST. `fields` are further pairs of the query."""
    pairs = [("auth_key", BUILT_IN.key), ("auth_timestamp", f"{time.time():.0f}"), ("auth_version", "1.0"), *fields]
    if body or digest:
        pairs.append(("body_md5", digest or md5(body).hexdigest()))
    text = "&".join(f"{name}={value}" for name, value in sorted(pairs, key=lambda pair: pair[0]))
    signature = sign(BUILT_IN.secret, f"POST\n{signed_path or path}\n{text}")
    return f"{path}?{urlencode([*pairs, ('auth_signature', signature)])}"


async def test_optional_fields_of_an_event_may_be_null_or_empty() -> None:
    async with server() as front, front.page("chat") as client:
        for more in (
            {"channels": None, "socket_id": None},  # Pusher's Swift library
            {"socket_id": "", "info": ""},  # Pusher's Node.js library passes these on
            {"channel": "", "channels": ["chat"]},
            {"channels": ["chat"]},
        ):
            for path, document in ((EVENTS, EVENT | more), ("/apps/1/batch_events", {"batch": [EVENT | more]})):
                body = json.dumps(document).encode()
                response = await front.client.post(target(path, body), content=body)
                assert response.status_code == 200, response.text
                assert json.loads(await client.recv()) == DELIVERED


async def test_an_event_may_be_in_the_query_as_far_as_that_is_signed() -> None:
    fields = (("name", "news"), ("data", "a+b & é"), ("channels[]", "other"), ("channels[]", "chat"))
    async with server() as front, front.page("chat", "other") as client:
        url = target(EVENTS, b"", *fields)
        for forged in (url.replace("?", "?channels[]=more&"), url + "&channel=more", url + "&NAME=more"):
            assert (await front.client.post(forged)).status_code == 401
        refused = await front.client.post(url, content=b'{"name":"more"}')
        assert refused.text == "the query has no body_md5: the request must be signed\n"
        assert (await front.client.post(url)).status_code == 200
        heard = [json.loads(await client.recv()) for _ in range(2)]
        assert {(each["channel"], each["data"]) for each in heard} == {("chat", "a+b & é"), ("other", "a+b & é")}
        body = b'{"channel":"chat","data":"hello"}'
        assert (await front.client.post(target(EVENTS, body, fields[0]), content=body)).status_code == 200
        assert json.loads(await client.recv()) == DELIVERED
        assert "`data`" in (await front.client.post(target(EVENTS, b"", fields[0]))).text


async def test_the_deprecated_route_of_a_channel_takes_the_body_as_data() -> None:
    path, name = "/apps/1/channels/chat/events", ("name", "news")
    async with server() as front, front.page("chat") as client:
        assert (await front.client.post(target(path, b"hello", name), content=b"other")).status_code == 401
        assert (await front.client.post(target(path, b"\xff", name), content=b"\xff")).status_code == 400
        assert (await front.client.post(target(path, b"hello"), content=b"hello")).status_code == 400
        response = await front.client.post(target(path, b"hello", name), content=b"hello")
        assert (response.status_code, response.text) == (202, "202 ACCEPTED\n")
        assert json.loads(await client.recv()) == DELIVERED


async def test_a_path_may_be_signed_with_or_without_its_escapes_and_its_prefix() -> None:
    path = "/apps/1/users/{}/terminate_connections"
    escaped, plain = path.format("auth0%7C5"), path.format("auth0|5")
    async with server() as front:
        for signed, status in ((escaped, 200), (plain, 200), ("/ws" + escaped, 200), (path.format("auth0"), 401)):
            response = await front.client.post(target("/ws" + escaped, b"{}", signed_path=signed), content=b"{}")
            assert response.status_code == status, signed


async def test_a_digest_may_be_in_upper_case_or_of_an_empty_body() -> None:
    body, terminate = json.dumps(EVENT).encode(), "/apps/1/users/ann/terminate_connections"
    async with server() as front:
        url = target(EVENTS, body, digest=md5(body).hexdigest().upper())
        assert (await front.client.post(url, content=body)).status_code == 200
        assert (await front.client.post(target(terminate, digest=md5(b"").hexdigest()))).status_code == 200


async def test_a_refusal_of_the_api_names_its_cause() -> None:
    body = json.dumps(EVENT).encode()
    packed = gzip.compress(body)
    async with server() as front:
        for line, rest, status, cause in (
            (f"POST {EVENTS}", b"\r\n", 401, "the query has no auth_key"),
            ("GET /nothing", b"\r\n", 404, "no such path"),
            (f"GET {EVENTS}", b"\r\n", 405, "allow: POST"),
            ("POST /app/app-key", b"\r\n", 405, "allows only GET"),
            (f"POST {target(EVENTS, body)}", b"\r\n" + body, 411, "Content-Length"),
            (
                f"POST {target(EVENTS, packed)}",
                b"content-encoding: gzip\r\ncontent-length: %d\r\n\r\n%b" % (len(packed), packed),
                415,
                "Content-Encoding",
            ),
        ):
            response = await half_closed(front.address, f"{line} HTTP/1.0\r\nhost: localhost\r\n".encode() + rest)
            assert (int(response.split()[1]), cause in response.decode()) == (status, True), response


def event_request():
    body = json.dumps(EVENT).encode()
    head = f"POST {target(EVENTS, body)} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {len(body)}\r\n\r\n"
    return head.encode() + body


async def test_a_half_closed_backend_learns_that_its_events_are_published() -> None:
    async with server() as front, front.page("chat") as client:
        for count in (1, 16):
            responses = await half_closed(front.address, event_request() * count)
            assert responses.count(b"HTTP/1.1 200 ") == count
            assert [json.loads(await client.recv()) for _ in range(count)] == [DELIVERED] * count


@pytest.mark.full
async def test_an_edge_answers_a_half_closed_backend(tmp_path) -> None:
    async with with_edges(tmp_path, nodes=1) as (_, [pusher]):
        responses = await half_closed(("127.0.0.1", pusher.http_port), event_request() * 16)
        assert responses.count(b"HTTP/1.1 200 ") == 16
