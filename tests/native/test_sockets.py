"""The driver of clients' sockets, on real connections of this machine. The tests call `poll` themselves."""

from __future__ import annotations

import asyncio
import os
import resource
import socket
import struct
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack, suppress
from typing import Any

import pytest

from riverbus._native import Intake, Socket, SocketOutput, Sockets, write_each
from riverbus.limits import KIB, MIB
from tests.kit.polling import wait_readable

RESET = struct.pack("ii", 1, 0)  # SO_LINGER: closing sends RST
ROUNDS_MAX = 5000


class Peer(asyncio.Protocol):
    """Both ends of a connection, and what the driver has said about it."""

    def __init__(self, ours: Socket, theirs: socket.socket) -> None:
        self.ours, self.theirs = ours, theirs
        self.heard: list[bytes | str] = []
        self.received = bytearray()
        ours.set_protocol(self)

    def data_received(self, data: bytes) -> None:
        self.heard.append(data)

    def eof_received(self) -> bool:
        self.heard.append("eof")
        return True

    def pause_writing(self) -> None:
        self.heard.append("full")

    def resume_writing(self) -> None:
        self.heard.append("writable")

    def connection_lost(self, error: Exception | None) -> None:
        self.heard.append("lost")

    def has_read_all(self) -> bool:
        """The client reads what has arrived. True at the end of the connection."""
        with suppress(BlockingIOError):
            while piece := self.theirs.recv(MIB, socket.MSG_DONTWAIT):
                self.received += piece
            return True
        return False


class Words:
    has_more = False

    def receive_data(self, data: bytes) -> list[bytes]:
        self.has_more = data.endswith(b"...")
        return data.decode().encode().split()


class Rig:
    def __init__(self, opened: ExitStack) -> None:
        self.opened = opened
        self.sockets = Sockets(asyncio.get_running_loop())
        self.accepted: list[Socket] = []
        listening = socket.create_server(("127.0.0.1", 0))
        self.address = listening.getsockname()
        opened.callback(self.sockets.stop_listening, self.sockets.listen(listening.detach(), self.accepted.append, 4))
        self.batches: list[tuple[list[Any], list[Any], int]] = []
        self.intake = Intake(lambda *batch: self.batches.append(batch), 100)

    def dial(self) -> socket.socket:
        return self.opened.enter_context(socket.create_connection(self.address))

    async def connect(self) -> Peer:
        theirs = self.dial()
        await self.until(lambda: self.accepted)
        self.opened.callback(self.accepted[0].abort)
        return Peer(self.accepted.pop(), theirs)

    def is_ready(self, wait_s: float = 0.0) -> bool:
        return wait_readable(self.sockets, wait_s)

    async def until(self, condition: Callable[[], object]) -> None:
        """Polls only if the descriptor says so, as an event loop does."""
        for _ in range(ROUNDS_MAX):
            if condition():
                return
            if self.is_ready(0.002):
                self.sockets.poll()
            await asyncio.sleep(0)
        raise AssertionError("it never happened")


@pytest.fixture
async def rig() -> AsyncIterator[Rig]:
    with ExitStack() as opened:
        yield Rig(opened)


# --- input ------------------------------------------------------------------------------------------------------------


@pytest.mark.linux  # where a packet of loopback has arrived when `send` returns
async def test_the_input_of_all_sockets_with_a_reader_comes_in_one_call_and_nothing_is_left_to_do(rig: Rig) -> None:
    peers = [await rig.connect() for _ in range(20)]
    for number, peer in enumerate(peers):
        peer.ours.set_reader(Words(), number, rig.intake)
        peer.theirs.send(b"a %02d" % number if number else b" ")
    rig.sockets.poll()
    [(owners, lists, size)] = rig.batches
    assert dict(zip(owners, lists, strict=True)) == {number: [b"a", b"%02d" % number] for number in range(1, 20)}
    assert size == 1 + 19 * 4
    write_each([peer.ours for peer in peers], [b"reply"] * 20)
    assert not any(peer.heard for peer in peers)
    assert not rig.is_ready()


@pytest.mark.parametrize("why", ["large", "off", "too much", "cleared"])
async def test_unusual_input_goes_to_the_protocol(rig: Rig, why: str) -> None:
    peer = await rig.connect()
    peer.ours.set_reader(Words(), peer, rig.intake, 10 if why == "too much" else MIB)
    peer.theirs.send(b"usual")
    await rig.until(lambda: rig.batches)
    rig.intake.is_on = why != "off"
    if why == "cleared":
        assert peer.ours.clear_reader() == 5
    peer.theirs.send(piece := b"x" * (100 if why == "large" else 5))
    await rig.until(lambda: peer.heard)
    assert (peer.heard, rig.batches) == ([piece], [([peer], [[b"usual"]], 5)])


async def test_the_protocol_goes_on_with_a_reader_that_has_more(rig: Rig) -> None:
    peer = await rig.connect()
    peer.ours.set_reader(Words(), peer, Intake(lambda *_: peer.heard.append("batch"), 100))
    peer.theirs.send(b"a ...")
    await rig.until(lambda: peer.heard)
    assert peer.heard == ["batch", b""]


async def test_an_exception_of_a_reader_ends_only_its_connection(rig: Rig) -> None:
    errors: list[BaseException] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.append(context["exception"]))
    bad, good = await rig.connect(), await rig.connect()
    for peer, data in ((bad, b"\xff"), (good, b"a")):
        peer.ours.set_reader(Words(), peer, rig.intake)
        peer.theirs.send(data)
    await rig.until(lambda: bad.heard and rig.batches)
    assert (bad.heard, rig.batches) == (["lost"], [([good], [[b"a"]], 1)])
    assert [type(error) for error in errors] == [UnicodeDecodeError]


async def test_data_and_its_end_that_arrive_during_a_pause_are_read_after_it(rig: Rig) -> None:
    peer = await rig.connect()
    peer.ours.pause_reading()
    peer.theirs.send(b"last")
    peer.theirs.shutdown(socket.SHUT_WR)
    await rig.until(lambda: not rig.is_ready(0.01))
    assert peer.heard == []
    peer.ours.resume_reading()
    await rig.until(lambda: "eof" in peer.heard)
    peer.ours.write(bytearray(b"answer"))
    peer.ours.close()
    await rig.until(lambda: peer.has_read_all() and "lost" in peer.heard)
    assert (peer.heard, peer.received) == ([b"last", "eof", "lost"], b"answer")


async def test_a_poll_reads_one_piece_of_a_flood_and_the_rest_follows(rig: Rig) -> None:
    loud = await rig.connect()
    sent = loud.theirs.send(bytes(8 * MIB), socket.MSG_DONTWAIT)
    assert rig.is_ready(5)
    rig.sockets.poll()
    assert len(loud.heard) == 1
    await rig.until(lambda: sum(map(len, loud.heard)) == sent)
    assert max(map(len, loud.heard)) <= 256 * KIB


# --- output -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("count", "size"), [(3, 10), (100, 10), (7, 40_000)])  # the last two need the second thread
async def test_each_socket_gets_its_own_bytes_in_order(rig: Rig, count: int, size: int) -> None:
    peers = [await rig.connect() for _ in range(count)]
    expected = [b""] * count
    for turn in range(10):
        pieces = [bytes([turn, number]) * (size + turn) for number in range(count)]
        write_each([peer.ours for peer in peers] * 2, pieces + [b"|"] * count)
        expected = [before + piece + b"|" for before, piece in zip(expected, pieces, strict=True)]
    for peer in peers:
        peer.ours.close()
    await rig.until(lambda: sum(peer.has_read_all() for peer in peers) == count)
    assert [peer.received for peer in peers] == expected


async def test_python_hears_only_of_outputs_that_are_full_broken_or_no_sockets(rig: Rig) -> None:
    class Output(SocketOutput):
        def __init__(self, direct: Socket | None) -> None:
            self.direct, self.unsent_bytes_min = direct, KIB
            self.calls: list[bytes | int] = []
            self.write = self.on_unsent = self.calls.append

    quick, slow, gone = [await rig.connect() for _ in range(3)]
    gone.ours.pause_reading()
    gone.theirs.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
    gone.theirs.close()
    await rig.until(lambda: not rig.is_ready(0.01))
    outputs, large = [Output(quick.ours), Output(slow.ours), Output(gone.ours), Output(None)], os.urandom(16 * MIB)
    write_each(outputs, [b"a", large, b"c", b"d"])
    assert [each.calls for each in outputs] == [[], [slow.ours.get_write_buffer_size()], [], [b"d"]]
    small = [b"%d;" % number for number in range(10_000)]
    for piece in small:
        slow.ours.write(piece)
    slow.ours.write_eof()
    await rig.until(slow.has_read_all)
    assert slow.received == large + b"".join(small)
    assert (quick.heard, slow.heard, gone.heard) == ([], ["full", "writable"], ["lost"])
    with pytest.raises(ValueError, match="one piece"):
        write_each(outputs, [])


async def test_only_what_has_arrived_counts_as_acknowledged_also_after_a_reset(rig: Rig) -> None:
    peer = await rig.connect()
    assert peer.ours.acknowledged_bytes() == 0
    peer.ours.write(b"hello")
    await rig.until(lambda: peer.ours.acknowledged_bytes() == 5)
    peer.ours.write(bytes(16 * MIB))
    sent = 5 + 16 * MIB - peer.ours.get_write_buffer_size()
    await rig.until(lambda: peer.ours.acknowledged_bytes() > 5)
    arrived = peer.ours.acknowledged_bytes()
    peer.theirs.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, RESET)
    peer.theirs.close()
    await rig.until(lambda: "lost" in peer.heard)
    assert arrived <= peer.ours.acknowledged_bytes() < sent


# --- the beginning and the end ----------------------------------------------------------------------------------------


@pytest.mark.parametrize("is_within_limit", [True, False])
async def test_a_lingering_socket_drops_input_until_the_client_closes_or_sends_too_much(
    rig: Rig, is_within_limit: bool
) -> None:
    peer = await rig.connect()
    peer.ours.pause_reading()
    peer.ours.write(b"reason")
    peer.ours.linger(10)
    peer.theirs.send(b"0123456789")
    await rig.until(lambda: peer.has_read_all() and not rig.is_ready(0.01))
    assert (peer.received, peer.heard) == (b"reason", [])
    if is_within_limit:
        peer.theirs.close()
    else:
        peer.theirs.send(b"x")
    await rig.until(lambda: peer.heard)
    assert (peer.heard, peer.ours.get_protocol()) == (["lost"], None)


async def test_a_poll_accepts_a_few_connections_and_the_next_ones_the_rest(rig: Rig) -> None:
    names = [rig.dial().getsockname() for _ in range(10)]
    rig.sockets.poll()
    assert len(rig.accepted) <= 4
    await rig.until(lambda: len(rig.accepted) == 10)
    assert [each.get_extra_info("peername") for each in rig.accepted] == names
    assert {each.get_extra_info("sockname") for each in rig.accepted} == {rig.address}


async def test_a_connection_for_which_there_was_no_file_is_accepted_later(rig: Rig) -> None:
    rig.dial()
    assert rig.is_ready(5)
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, before[1]))
    try:
        rig.sockets.poll()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, before)
    assert not rig.accepted
    assert not rig.is_ready(), "it does not spin"
    await rig.until(lambda: rig.accepted)
