"""Names, offsets and headers of the Durable Streams protocol."""

from datetime import UTC, datetime, timedelta, timezone
from random import Random
from urllib.parse import quote

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.messages import MessageId
from riverbus.messages.pusher import BadRequest
from riverbus.runtime.config.apps import BUILT_IN as APP
from riverbus.wire.streams.requests import OFFSET, read_append, read_create, read_name, read_query, read_reading

TEXT = {b"content-type": b"text/plain"}
PRODUCER = {b"producer-id": b"p", b"producer-epoch": b"0", b"producer-seq": b"0"}


@pytest.mark.parametrize("name", ["runs/7", "a.b/.c", "é ü/{x}", "%2F", "__dsx", "a" * 512, "é" * 256, "a+b"])
def test_a_name_is_decoded_once_with_or_without_an_escaped_slash(name):
    for escaped in (quote(name, safe="/+"), quote(name, safe="")):
        assert read_name(APP, escaped) == (name, b"stream:" + name.encode())


@pytest.mark.parametrize(
    ("escaped", "cause"),
    [
        *((name, "segment") for name in ("", "a/", "/a", "a//b", ".", "a/../b", "a%2F%2e%2e")),
        *((name, "control") for name in ("a%00", "a%0A", "%7f", "%c2%85")),
        *((name, "512 bytes") for name in ("a" * 513, "%c3%a9" * 257)),
        *((name, "subscriptions") for name in ("__ds", "__ds/subscriptions/a", "%5f_ds/a")),
        ("%ff", "UTF-8"),
        ("__riverbus__:db1:a", "the bus's own"),
    ],
)
def test_a_bad_name_is_refused_with_its_cause(escaped, cause):
    with pytest.raises(BadRequest, match=cause):
        read_name(replace(APP, own_stream_prefix=b""), escaped)


def test_offsets_sort_as_their_ids_and_are_read_back():
    random = Random(1)
    ids = sorted(MessageId(*(random.getrandbits(random.choice([1, 8, 64])) for _ in "ms")) for _ in range(500))
    assert [read_reading({"offset": text}, "").after for text in sorted(OFFSET % each for each in ids)] == ids


@pytest.mark.parametrize(
    ("query", "cause"),
    [
        ("offset=-1&offset=-1", "offset must be in the query once"),
        ("token=a&token=b", "token must be in the query once"),
        (f"offset={OFFSET % (1, 1)}%0A", "offset must"),
        *[(f"offset={bad}", "offset must") for bad in ("1", "1-", f"1-{2**64}", "from:now", "last:", "last:-1")],
        (f"offset=last:{'9' * 19}", "last:COUNT"),
        ("offset=-1&live=true", "live must"),
        ("live=sse", "offset must be given"),
        (f"offset=-1&cursor={'9' * 19}", "cursor must"),
    ],
)
def test_a_bad_query_is_refused_with_its_cause(query, cause):
    with pytest.raises(BadRequest, match=cause):
        read_reading(read_query(query), "")


def test_dates_agree_with_the_standard_library():
    random, start = Random(1), datetime(1970, 1, 1, tzinfo=UTC)
    for _ in range(500):
        ms, zone = random.randrange(2 * 10**14), timezone(timedelta(minutes=random.randint(-1439, 1439)))
        text = (start + timedelta(milliseconds=ms)).astimezone(zone).isoformat()
        assert read_create(APP, b"k", {b"stream-expires-at": text.encode()}, b"").expire_ms == ms


@pytest.mark.parametrize(
    ("headers", "cause"),
    [
        *(
            ({b"stream-expires-at": date}, "Stream-Expires-At must")
            for date in (b"2030-02-30T00:00:00Z", b"2030-13-01T00:00:00Z", b"0000-01-01T00:00:00Z", b"2030-01-01")
        ),
        ({b"stream-expires-at": b"1969-12-31T23:59:59Z"}, "from 1970"),
        ({b"stream-expires-at": b"9999-12-31T23:59:59-01:00"}, "to 9999"),
        ({b"stream-ttl": b"%d" % (limits.STREAM_TTL_S_MAX + 1)}, "Stream-TTL must"),
        ({b"stream-ttl": b"9" * 5000}, "Stream-TTL must"),
        ({b"content-type": b"text"}, "a type and a subtype"),
        ({b"content-type": b"text/" + b"a" * 252}, "256 printable"),
        ({b"content-type": b"text/\xe9"}, "256 printable"),
        ({b"stream-forked-from": b"/a"}, "forks"),
    ],
)
def test_a_bad_put_is_refused_with_its_cause(headers, cause):
    with pytest.raises(BadRequest, match=cause):
        read_create(APP, b"k", headers, b"")


@pytest.mark.parametrize(
    "header",
    [
        {b"producer-id": b"p" * 257},
        {b"producer-seq": b"%d" % 2**53},
        {b"producer-epoch": b"9" * 5000},
        {b"stream-seq": b"s" * 257},
        {b"stream-seq": b""},
    ],
)
def test_a_bad_header_of_an_append_is_named(header):
    with pytest.raises(BadRequest, match=f"(?i){next(iter(header)).decode()} must"):
        read_append(APP, b"k", TEXT | PRODUCER | header, b"x")


def test_the_ttl_of_the_app_is_only_for_a_put_without_an_expiry():
    app, asked = (
        replace(APP, stream_ttl_s=60),
        [{}, {b"stream-ttl": b"0"}, {b"stream-expires-at": b"1970-01-01T00:00:01Z"}],
    )
    commands = [read_create(app, b"k", headers, b"") for headers in asked]
    found = [(each.ttl_s, each.expire_ms, each.is_default_ttl) for each in commands]
    assert found == [(60, None, True), (0, None, False), (None, 1000, False)]
