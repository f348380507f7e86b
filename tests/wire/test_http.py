"""An HTTP connection: bytes in, requests and bytes out. tests/runtime/test_http_server.py has the statuses."""

from __future__ import annotations

import re

import pytest

from riverbus import limits
from tests.kit.http import SETTINGS, Client, read

POST = b"POST /a HTTP/1.1\r\n"
CHUNKED = POST + b"transfer-encoding: chunked\r\n\r\n"


def test_a_request_is_shown_with_its_head_and_again_as_its_body_arrives() -> None:
    client = Client()
    for data in (b"\r\n", b"PO", b"ST http://host/a%20b?c=?"):
        client.send(data)
    assert not client.shown
    client.send(b" HTTP/1.1\r\nContent-Length: 3 \r\n\r\nx")
    (request,) = client.shown
    assert (request.method, request.path, request.query) == ("POST", "/a%20b", "c=?")
    assert (request.headers, request.body, request.is_complete) == ({b"content-length": b"3"}, b"x", False)
    client.send(b"yz")
    assert (client.shown, request.body, request.is_complete) == ([request, request], b"xyz", True)
    assert (client.service.body_bytes, client.connection.held_bytes) == (3, 0)
    client.answer(request)
    assert (client.service.body_bytes, client.connection.is_idle) == (0, True)


def test_a_list_that_repeats_is_joined_and_of_other_headers_the_last_counts() -> None:
    (request,), _ = read(POST + b"X-Forwarded-For: a\r\nOrigin: a\r\n" * 40 + b"Origin: b\r\n\r\n")
    assert request.headers == {b"x-forwarded-for": b",".join([b"a"] * 40), b"origin": b"b"}


def test_a_pipeline_is_parsed_as_it_is_answered_and_nothing_more_is_read_meanwhile() -> None:
    client = Client()
    client.send(b"".join(b"GET /%d HTTP/1.1\r\n\r\n" % number for number in range(1000)))
    for number in range(1000):
        assert (len(client.shown), client.is_paused) == (1, number < 999)
        request = client.shown.pop()
        client.answer(request, request.path.encode())
    assert re.findall(rb"\r\n/(\d+)", client.received) == [b"%d" % number for number in range(1000)]


def test_a_body_is_read_no_faster_than_it_is_taken() -> None:
    client = Client(SETTINGS._replace(body_bytes=2))
    client.send(POST + b"content-length: 9\r\n\r\nabc")
    assert client.is_paused
    assert (client.shown[0].take_body(), client.is_paused, client.service.body_bytes) == (b"abc", False, 0)


@pytest.mark.parametrize(("method", "body"), [(b"GET", b"first"), (b"HEAD", b"")])
def test_only_the_first_response_to_a_request_is_written(method: bytes, body: bytes) -> None:
    client = Client()
    client.send(method + b" / HTTP/1.1\r\n\r\n")
    (request,) = client.shown
    client.service.respond([(request, 404, ("a: \xe4",), b"first"), (request, 200, (), b"second")])
    client.answer(request, b"third")
    head = rb"HTTP/1.1 404 Not Found\r\ndate: [\w, :]{25} GMT\r\na: \xe4\r\ncontent-length: 5\r\n\r\n"
    assert re.fullmatch(head + body, client.received)


def test_a_header_line_with_a_line_break_is_not_written() -> None:
    client = Client()
    client.send(POST + b"\r\n")
    with pytest.raises(ValueError, match="a header must be one line of Latin-1"):
        client.service.respond([(client.shown[0], 200, ("a: b\r\nc: d",), b"")])
    assert (client.received, client.shown[0].is_answered) == (b"", False)


def test_a_request_that_waits_is_shown_again_when_its_client_has_gone() -> None:
    client = Client()
    client.send(POST + b"content-length: 1\r\n\r\nx")
    request = client.shown.pop()
    request.state = object()
    client.connection.connection_lost(None)
    assert (client.shown, request.fault, request.state) == ([request], (400, "the client has gone"), None)
    client.answer(request)
    assert (client.received, client.service.body_bytes) == (b"", 0)


@pytest.mark.parametrize("start", [POST, CHUNKED + b"0\r\n"])
def test_a_long_block_of_headers_may_arrive_byte_by_byte(start: bytes) -> None:
    (request,), _ = read(start + b"a: %b\r\n\r\n" % (b"b" * 3000), piece_bytes=1)
    assert request.is_complete


@pytest.mark.parametrize(
    "data",
    [
        b"POST /a HTTP/1.1\n\n",
        POST + b"a: b\ncontent-length: 1\r\n\r\n",
        POST + b"a: b\r\n content-length: 1\r\n\r\n",
        POST + b"content-length : 1\r\n\r\n",
        POST + b"content-length: +1\r\n\r\n",
        POST + b"content-length: 1\r\ncontent-length: 1\r\n\r\n",
        POST + b"content-length: 18446744073709551616\r\n\r\n",
        POST + b"transfer-encoding: chunked, chunked\r\n\r\n",
        CHUNKED + b"\r\n\r\n",
        CHUNKED + b"0 \r\n\r\n",
        CHUNKED + b"0;a\nb\r\n\r\n",
        CHUNKED + b'0;a="\r\n\r\n',
        CHUNKED + b"1\r\nab\r\n0\r\n\r\n",
        CHUNKED + b"0\r\n\n",
        CHUNKED + b"0\r\nContent-Length: 1\r\n\r\n",
    ],
)
def test_a_request_whose_end_a_proxy_might_see_elsewhere_is_refused(data: bytes) -> None:
    requests, refusal = read(data + b"GET / HTTP/1.1\r\n\r\n")
    assert refusal.status == 400
    assert not any(request.is_complete for request in requests)


@pytest.mark.parametrize("start", [b"", POST, CHUNKED + b"1;", CHUNKED + b"0\r\n"])
def test_what_never_ends_is_refused_at_the_limit_of_a_head(start: bytes) -> None:
    endless = (b"a" if start else b"\n") * (limits.HTTP_HEAD_BYTES_MAX + 1)
    assert read(start + endless)[-1].status == 431


@pytest.mark.parametrize("last", [b"connection: close", b"connection: keep-alive, Upgrade\r\nupgrade: WebSocket"])
def test_nothing_is_read_behind_the_last_request(last: bytes) -> None:
    (request,), _ = read(b"GET / HTTP/1.1\r\n%b\r\n\r\n" % last + POST + b"\r\n")
    assert (request.keep_alive, request.is_websocket) == (False, b"upgrade" in last)


@pytest.mark.parametrize("authority", [b"`", b"a\\b", b"a#b", b"a@b@c"])
def test_an_absolute_url_needs_a_valid_authority(authority: bytes) -> None:
    requests, refusal = read(b"GET http://%b/a HTTP/1.1\r\n\r\n" % authority)
    assert (requests, refusal.status) == ([], 400)
    [request], _ = read(b"GET http://ann:x%20y@[::1]:80/a?b=` HTTP/1.1\r\n\r\n")
    assert request.path == "/a"
