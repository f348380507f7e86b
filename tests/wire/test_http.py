"""An HTTP connection's bytes, and the items that they become. tests/runtime/test_http_server.py has the statuses."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.wire.http import HttpRefusal, MoreBody, Request, http_reader

POST = b"POST /a HTTP/1.1\r\n"
CHUNKED = POST + b"transfer-encoding: chunked\r\n\r\n"


def read(data: bytes) -> list[object]:
    return list(http_reader(limits.HTTP_HEAD_BYTES_MAX).receive_data(data))


def test_a_request_is_announced_with_its_first_byte_and_its_body_follows_its_head() -> None:
    reader = http_reader(limits.HTTP_HEAD_BYTES_MAX)
    assert (reader.receive_data(b"\r\n"), reader.is_in_request) == ([], False)
    assert reader.receive_data(b"PO") == [None]
    assert reader.receive_data(b"ST http://host/a%20b?c=?") == []
    request = Request("POST", "/a%20b", "c=?", {b"content-length": b"3"}, True, bytearray(b"x"), False, False)
    assert reader.receive_data(b" HTTP/1.1\r\nContent-Length: 3 \r\n\r\nx") == [request]
    assert reader.receive_data(b"yz") == [MoreBody(bytearray(b"yz"), True)]
    assert (reader.is_in_request, reader.held_bytes) == (False, 0)


def test_a_list_that_repeats_is_joined_and_of_other_headers_the_last_counts() -> None:
    (request,) = read(POST + b"X-Forwarded-For: a\r\nOrigin: a\r\n" * 40 + b"Origin: b\r\n\r\n")
    assert request.headers == {b"x-forwarded-for": b",".join([b"a"] * 40), b"origin": b"b"}


def test_a_call_reads_one_piece_of_a_pipeline() -> None:
    reader, request = http_reader(limits.HTTP_HEAD_BYTES_MAX), b"GET /" + b"a" * 14 + b" HTTP/1.1\r\n\r\n"
    counts = [len(reader.receive_data(request * 1000))]
    while reader.has_more:
        counts.append(len(reader.receive_data(b"")))
    assert (max(counts), sum(counts), reader.held_bytes) == (limits.HTTP_PIECE_BYTES // len(request), 1000, 0)


@pytest.mark.parametrize("start", [POST, CHUNKED + b"0\r\n"])
def test_a_long_block_of_headers_may_arrive_byte_by_byte(start: bytes) -> None:
    reader, data = http_reader(limits.HTTP_HEAD_BYTES_MAX), start + b"a: %b\r\n\r\n" % (b"b" * 3000)
    *_, last = [item for at in range(len(data)) for item in reader.receive_data(data[at : at + 1])]
    assert last.is_complete if start is POST else last.is_last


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
    *requests, refusal = read(data + b"GET / HTTP/1.1\r\n\r\n")
    assert (type(refusal), refusal.status) == (HttpRefusal, 400)
    assert not any(request.is_complete for request in requests)


@pytest.mark.parametrize("start", [b"", POST, CHUNKED + b"1;", CHUNKED + b"0\r\n"])
def test_what_never_ends_is_refused_at_the_limit_of_a_head(start: bytes) -> None:
    endless = (b"a" if start else b"\n") * (limits.HTTP_HEAD_BYTES_MAX + 1)
    assert read(start + endless)[-1].status == 431


@pytest.mark.parametrize("last", [b"connection: close", b"connection: keep-alive, Upgrade\r\nupgrade: WebSocket"])
def test_nothing_is_read_behind_the_last_request(last: bytes) -> None:
    (request,) = read(b"GET / HTTP/1.1\r\n%b\r\n\r\n" % last + POST + b"\r\n")
    assert (request.keep_alive, request.is_websocket) == (False, b"upgrade" in last)
