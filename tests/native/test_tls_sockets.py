"""TLS in the driver of clients' sockets: large output, and clients that hang up early."""

from __future__ import annotations

import os
import socket
import ssl
from contextlib import suppress
from pathlib import Path

import pytest

from riverbus._native import SharedOutput, TlsConfig, write_each
from riverbus.limits import KIB, MIB
from riverbus.runtime.config.users import ClientTls
from riverbus.runtime.security.tls import Certificates
from tests.native.test_sockets import Peer, Rig, rig
from tests.runtime.certificates import Authority
from tests.runtime.security.test_fallback import TLS13, client_of, rare_client_of

__all__ = ["rig"]


class TlsPeer(Peer):
    """A client whose records reach the socket only when the test sends them."""

    def start(self, config: TlsConfig, context: ssl.SSLContext) -> None:
        self.incoming, self.outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self.session = context.wrap_bio(self.incoming, self.outgoing)
        self.cleartext = bytearray()
        self.ours.start_tls(config, b"")

    def on_handshake(self) -> None:
        self.heard.append("handshake")

    def receive(self) -> None:
        self.has_read_all()
        self.incoming.write(self.received)
        self.received.clear()

    def has_shaken_hands(self) -> bool:
        """Continues the handshake. The client's last records stay unsent."""
        self.receive()
        with suppress(ssl.SSLWantReadError):
            self.session.do_handshake()
            return True
        self.theirs.sendall(self.outgoing.read())
        return False

    def has_read_close_notify(self) -> bool:
        self.receive()
        with suppress(ssl.SSLWantReadError):
            while piece := self.session.read(MIB):
                self.cleartext += piece
            return True
        return False


class Port:
    def __init__(self, rig: Rig, path: Path) -> None:
        self.rig, self.authority = rig, Authority(path)
        cert, key = self.authority.issue("server")
        self._config = Certificates("tls", ClientTls(cert=cert, key=key)).accepting

    async def connect(self, make_context=client_of) -> TlsPeer:
        plain = await self.rig.connect()
        peer = TlsPeer(plain.ours, plain.theirs)
        peer.start(self._config, make_context(self.authority, TLS13))
        return peer


@pytest.fixture
def port(rig: Rig, tmp_path: Path) -> Port:
    return Port(rig, tmp_path)


@pytest.mark.parametrize("make_context", [client_of, rare_client_of], ids=["rustls", "openssl"])
async def test_equal_output_waits_as_one_cleartext_and_arrives_before_the_close_notify(
    port: Port, make_context
) -> None:
    shared, large = SharedOutput(), os.urandom(2 * MIB)
    peers = [await port.connect(make_context) for _ in range(3)]
    for peer in peers:
        await port.rig.until(peer.has_shaken_hands)
        peer.theirs.sendall(peer.outgoing.read())
        await port.rig.until(lambda peer=peer: "handshake" in peer.heard)
        peer.ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 64 * KIB)
        peer.ours.share_output(shared)
    write_each([peer.ours for peer in peers], [large, large, bytes(bytearray(large))])
    assert shared.bytes == len(large)
    for peer in peers:
        assert peer.ours.get_write_buffer_size() - peer.ours.shared_bytes() < 128 * KIB
        assert peer.ours.acknowledged_bytes() < MIB
        peer.ours.write(b"end")
        peer.ours.write_eof()
    for peer in peers:
        assert shared.bytes == len(large), "the last holder keeps all of it in memory"
        await port.rig.until(peer.has_read_close_notify)
        assert peer.cleartext == large + b"end"
        await port.rig.until(lambda peer=peer: peer.ours.acknowledged_bytes() == len(large) + 3)
    assert shared.bytes == 0


async def test_a_client_that_finishes_the_handshake_sends_and_hangs_up_at_once_is_served(port: Port) -> None:
    peer = await port.connect()
    await port.rig.until(peer.has_shaken_hands)
    peer.session.write(b"request")
    peer.theirs.sendall(peer.outgoing.read())
    peer.theirs.shutdown(socket.SHUT_WR)
    await port.rig.until(lambda: "eof" in peer.heard)
    peer.ours.write(b"response")
    peer.ours.close()
    await port.rig.until(peer.has_read_close_notify)
    assert (peer.heard[:3], peer.cleartext) == (["handshake", b"request", "eof"], b"response")
