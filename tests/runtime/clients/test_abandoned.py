"""A connection that a freeze interrupts before it has a session. tests/faults/test_thawed_node.py freezes processes."""

import asyncio
import select
import socket
import ssl
from contextlib import suppress
from ipaddress import ip_network

import pytest
from structlog.testing import capture_logs

from riverbus import limits
from riverbus.client.connection import encode_command
from riverbus.runtime.clients.balancers import Balancers
from riverbus.runtime.config.users import ClientTls
from riverbus.runtime.security.tls import Certificates
from tests.core.fakes import ask
from tests.kit.programs import need_linux
from tests.kit.proxy_headers import v2
from tests.kit.waiting import until
from tests.runtime.certificates import Authority
from tests.runtime.clients.serving import serving

pytestmark = pytest.mark.uvloop

SET = encode_command(b"SET", b"k", b"v")
BALANCERS = Balancers("resp", [ip_network("127.0.0.1")])
FREEZES = pytest.mark.parametrize("freeze", ["during", "before", "none"])


async def leave_and_check(server, client, last_bytes, freeze):
    """Sends a client's last bytes and closes it while the loop is blocked. `freeze` says when the process froze."""
    need_linux()
    if freeze == "before":
        server.clients.abandoned.on_thaw(limits.FROZEN_S)
        block_the_loop()
    client.sendall(last_bytes)
    client.shutdown(socket.SHUT_WR)
    block_the_loop()
    if freeze == "during":
        server.clients.abandoned.on_thaw(limits.FROZEN_S)
    dropped = server.node.registry.counters.dropped
    with capture_logs() as logs:
        await server.until(lambda: bool(dropped["commands_abandoned"] or ask(server.node.connect(), "EXISTS k")))
        await asyncio.sleep(0)
    expected = (1, 0) if freeze == "during" else (0, 1)
    assert (dropped["commands_abandoned"], ask(server.node.connect(), "EXISTS k")) == expected
    assert not logs
    assert not dropped["tls_failed"]


def block_the_loop():
    """Lets several ticks of the kernel's clock pass."""
    select.select([], [], [], 0.03)


@FREEZES
@pytest.mark.parametrize("has_balancer", [False, True])
async def test_a_connection_in_the_accept_queue(freeze, has_balancer):
    async with serving(balancers=BALANCERS if has_balancer else None) as server:
        with socket.create_connection(server.address) as client:
            await leave_and_check(server, client, v2("203.0.113.7", 4711) * has_balancer + SET, freeze)


@FREEZES
async def test_a_connection_whose_command_follows_the_end_of_its_tls_handshake(tmp_path, freeze):
    authority = Authority(tmp_path)
    cert, key = authority.issue("server")
    incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
    tls = ssl.create_default_context(cafile=authority.ca).wrap_bio(incoming, outgoing, server_hostname="localhost")
    async with serving(tls=Certificates("tls", ClientTls(cert=cert, key=key))) as server:
        with socket.create_connection(server.address) as client:

            def has_finished():
                with suppress(BlockingIOError):
                    incoming.write(client.recv(65536, socket.MSG_DONTWAIT))
                try:
                    tls.do_handshake()
                except ssl.SSLWantReadError:
                    client.sendall(outgoing.read())
                    return False
                return True

            await until(has_finished, "the client has only its last message of the handshake left to send")
            tls.write(SET)
            await leave_and_check(server, client, outgoing.read(), freeze)
