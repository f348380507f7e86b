"""A Redis client that sends a long pipeline and closes its sending side receives every reply, also over TLS."""

import pytest

from riverbus.client.connection import encode_command
from tests.kit.half_close import half_closed
from tests.runtime.clients.serving import serving
from tests.runtime.test_http_server import tls_of

COUNT = 3000  # about 120 KiB of commands


@pytest.mark.uvloop
@pytest.mark.parametrize("end", ["fin", "fin under tls", "close_notify"])
async def test_the_whole_pipeline_is_executed_and_answered(end, tmp_path):
    certificates, tls = (None, None) if end == "fin" else tls_of(tmp_path)
    pipeline = (encode_command(b"INCR", b"count") + encode_command(b"EXISTS", b"other")) * COUNT
    async with serving(tls=certificates) as front:
        replies = await half_closed(front.address, pipeline, tls, notifies=end == "close_notify")
    assert replies == b"".join(b":%d\r\n:0\r\n" % (number + 1) for number in range(COUNT))
