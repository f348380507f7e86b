"""A connection outlives the number of records for which rustls would use one key of AES-GCM."""

import ssl

import pytest

from tests.runtime.clients.serving import serving
from tests.runtime.clients.test_send_queue import certificates_of

RECORDS = 1 << 24
BURST = 1 << 19


@pytest.mark.long
@pytest.mark.uvloop
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3], ids=["1.2", "1.3"])
async def test_a_connection_takes_more_than_16_777_216_writes(tmp_path, monkeypatch, version):
    monkeypatch.setattr("tests.runtime.clients.serving.DEADLINE_S", 400)
    certificates, context = certificates_of(tmp_path)
    context.maximum_version = version
    async with serving(tls=certificates) as front:
        client = await front.connect(context)
        assert await client.ask(b"PING") == b"+PONG"
        assert "GCM" in client.writer.get_extra_info("cipher")[0]
        [connection] = front.clients.connections
        for _ in range(RECORDS // BURST):
            for _ in range(BURST):
                connection.transport.write(b"x")
            assert await client.reader.readexactly(BURST) == b"x" * BURST
        assert await client.ask(b"PING") == b"+PONG"
