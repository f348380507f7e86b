"""What the console and `riverbus explain` report about subscribers of each protocol that stop reading."""

import asyncio
import json
import re
import socket
from contextlib import ExitStack, contextmanager
from random import Random

import pytest
from websockets.client import ClientProtocol
from websockets.extensions.permessage_deflate import ClientPerMessageDeflateFactory
from websockets.uri import parse_uri

from tests.browser.chromium import CHROMIUM, chromium
from tests.browser.test_console import shows
from tests.kit.cluster import KEEP_EVERYTHING, operate, running
from tests.kit.deadlines import deadline

pytestmark = pytest.mark.needs(CHROMIUM)

TOKEN = "token-for-operators"
CONFIG = f'{KEEP_EVERYTHING}\n[http]\ncompression = true\n[admin]\noperator_token = "{TOKEN}"\n'
EVENTS, READ = 400, 200
END = b"the end of an event"


class Reader:
    """A subscriber with a small receive buffer, so that its machine acknowledges little more than it has read."""

    def __init__(self, port, request, ready):
        self.socket = socket.socket()
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        self.socket.settimeout(deadline(30))
        self.socket.connect(("127.0.0.1", port))
        self.address = "{}:{}".format(*self.socket.getsockname())
        self.received = b""
        self.socket.sendall(request)
        self.read(ready)

    def decode(self, data):
        return data

    def read(self, text, times=1):
        while self.received.count(text) < times:
            data = self.socket.recv(4096)
            assert data
            self.received += self.decode(data)


class Page(Reader):
    def __init__(self, port, *extensions):
        self.protocol = ClientProtocol(
            parse_uri(f"ws://127.0.0.1:{port}/app/app-key?protocol=7"), extensions=extensions
        )
        self.protocol.send_request(self.protocol.connect())
        super().__init__(port, b"".join(self.protocol.data_to_send()), b"connection_established")
        assert len(self.protocol.extensions) == len(extensions)
        self.protocol.send_text(json.dumps({"event": "pusher:subscribe", "data": {"channel": "news"}}).encode())
        self.socket.sendall(b"".join(self.protocol.data_to_send()))
        self.read(b"subscription_succeeded")

    def decode(self, data):
        self.protocol.receive_data(data)
        return b"".join(event.data for event in self.protocol.events_received() if hasattr(event, "opcode"))


@contextmanager
def readers(redis_port, web_port):
    found = [
        Reader(redis_port, b"SUBSCRIBE news\r\n", b":1\r\n"),
        Reader(web_port, b"GET /sse/app-key/news HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n", b"\nid: "),
        Page(web_port),
        Page(web_port, ClientPerMessageDeflateFactory()),
        Reader(redis_port, b"PSUBSCRIBE news*\r\n", b":1\r\n"),
    ]
    with ExitStack() as stack:
        for reader in found:
            stack.enter_context(reader.socket)
        yield found


@pytest.mark.parametrize(("is_burst", "workers"), [(False, 0), (True, 1)])
async def test_subscribers_that_stop_reading_are_reported_with_what_they_lack(tmp_path, is_burst, workers):
    random = Random(1)
    events = [json.dumps({"event": "said", "data": random.randbytes(1000).hex() + END.decode()}) for _ in range(EVENTS)]
    async with (
        running(tmp_path, 1, config=CONFIG, workers=workers) as cluster,
        cluster.connect() as bus,
        bus.subscribe("news") as quick,
    ):
        [node] = cluster.nodes
        with readers(node.resp_port, node.http_port) as slow:
            if is_burst:
                await asyncio.gather(*[bus.publish("news", event) for event in events])
            else:
                for event in events:
                    await bus.publish("news", event)
                    await bus.publish("news.other", "only for the pattern")
            for _ in events:
                await anext(quick)
            for reader in slow:
                reader.read(END, READ)
                said = await operate(node, "explain", "news", "--missing", reader.address)
                assert abs(int(re.search(rf"got (\d+) of {EVENTS}", said)[1]) - READ) <= 20, slow.index(reader)
            await see_in_the_console(f"http://127.0.0.1:{node.admin_port}/#token={TOKEN}", tmp_path / "profile", slow)


async def see_in_the_console(console, profile, slow):
    async with chromium(profile) as browser, browser.tab(console, 1280, 1020) as tab:
        await tab.until(shows("is up"))
        await tab.run("location.hash = '#/clients?sort=late'")
        await tab.until(shows(f"{len(slow)} clients are behind."))
        for text in await tab.run("[...document.querySelectorAll('.clients .when')].map((each) => each.innerText)"):
            age, unread = re.fullmatch(r"([\d.]+) s behind\s*([\d.]+) KiB unread", text).groups()
            assert float(age) >= 2
            assert 200 < float(unread) < 500
        for reader in slow:
            reader.read(END, EVENTS)
        await tab.until(shows("No client is behind."))
        assert tab.errors == []
