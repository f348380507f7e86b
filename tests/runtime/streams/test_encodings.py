"""A stream stores no body that its readers would take for something else."""

import gzip

import pytest

from tests.runtime.streams.streaming import SECRET, streaming

pytestmark = pytest.mark.virtual_time
URL = "/streams/k/other"


@pytest.mark.parametrize(
    ("content_type", "coding", "body"),
    [
        ("text/plain", "gzip", gzip.compress(b"a", mtime=0)),
        ("application/octet-stream", "identity, GZIP", gzip.compress(b"a", mtime=0)),
        ("application/json", "gzip", gzip.compress(b"1", mtime=0)),
        ("application/json; charset=utf-16", "", "1".encode("utf-16")),
        ("text/plain; charset=ISO-8859-1", "", "é".encode("latin-1")),
        ('Text/CSV;header=present;Charset="utf-16le"', "", "a".encode("utf-16-le")),
    ],
)
async def test_an_encoding_that_is_not_decoded_is_refused_and_not_stored(content_type, coding, body):
    headers = SECRET | {"content-type": content_type, "content-encoding": coding}
    async with streaming() as front:
        assert (await front.client.put(URL, headers=headers, content=body)).status_code == 415
        created = await front.client.put(URL, headers=SECRET | {"content-type": content_type.partition(";")[0]})
        assert created.status_code == 201
        assert (await front.client.post(URL, headers=headers, content=body)).status_code == 415
        assert (await front.client.get(URL, headers=SECRET)).content in (b"", b"[]")


@pytest.mark.parametrize(
    ("content_type", "coding", "body"),
    [
        ("text/plain; charset=UTF-8", "Identity", "é".encode()),
        ("text/plain; charset=ISO-8859-1", "UTF-8", b"only ASCII"),
        ("application/json; charset=ISO-8859-1", "", '["é"]'.encode()),
        ("application/xml; charset=utf-16", "", "<a/>".encode("utf-16")),
    ],
)
async def test_a_body_that_needs_no_decoding_is_stored(content_type, coding, body):
    headers = SECRET | {"content-type": content_type, "content-encoding": coding}
    async with streaming() as front:
        assert (await front.client.put(URL, headers=headers, content=body)).status_code == 201
        assert (await front.client.get(URL, headers=SECRET)).content == body
