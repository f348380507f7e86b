"""What a node and its worker say to each other beside the feed, and the Unix socket on which they say it.

A client's socket travels with its `Deal` (SCM_RIGHTS). Neither end queues descriptors, and both send nothing that can
wait while `has_backlog`, so a stalled process costs the other little. Both ends are of one version.
"""

from __future__ import annotations

import asyncio
import io
import os
import socket
import sys
from collections import deque
from collections.abc import Callable

import msgspec

from riverbus import limits
from riverbus.core.pusher.shared_limits import Row
from riverbus.runtime.clients.passive_checks import Observation
from riverbus.runtime.feeds.link import Frames, framed

_READ_BYTES = 16 * limits.KIB


class _Message(msgspec.Struct, tag=True, array_like=True): ...


class Configure(_Message):
    """The first message, and that of each reload. `config` is pickled."""

    version: str
    workers: int
    config: bytes


class Deal(_Message):
    """Passes the socket of a new client to a worker."""

    is_http: bool


class News(_Message):
    """What the other workers have counted (core/pusher/shared_limits.py)."""

    rows: list[Row]


class Drain(_Message):
    """Asks a worker to send its clients to these hosts and ports. It is sent again when they change."""

    addresses: list[tuple[str, int]]


class Stop(_Message): ...


class Report(_Message):
    """The worker's only message. It also shows that the worker is alive."""

    is_ready: bool
    is_drained: bool
    taken: int  # of all sockets that it was dealt
    connections: int
    rows: list[Row]
    shortage: str = ""  # the warning about its clients' memory
    observation: Observation = Observation()  # of its HTTP requests, because the node owns the ports


Message = Configure | Deal | News | Drain | Stop | Report
_encode = msgspec.msgpack.Encoder().encode
_decode: Callable[[bytes], Message] = msgspec.msgpack.Decoder(Message).decode


def write_whole_lines() -> None:
    """Makes standard error write whole lines, because a node and its workers share one log.

    With PYTHONUNBUFFERED, a line and its end would be two writes, and lines would mix.
    """
    if isinstance(sys.stderr, io.TextIOWrapper):
        sys.stderr.reconfigure(line_buffering=True, write_through=False)


class Control:
    """One end of the Unix socket on which a node and its worker exchange messages and clients' sockets.

    `on_end` is called once if the other end goes away. The loop's pass reads at most `reads_max` sockets.
    """

    def __init__(
        self, end: socket.socket, on_message: Callable[[Message], None], on_end: Callable[[], None], reads_max: int
    ) -> None:
        self.on_message = on_message
        self.reads_max = reads_max
        self._on_end = on_end
        self._socket = end
        self._loop = asyncio.get_running_loop()
        self._frames = Frames()
        self._unsent = bytearray()
        self._descriptors: deque[int] = deque()  # received ahead of their messages
        self._is_open = True
        end.setblocking(False)
        self._loop.add_reader(end.fileno(), self.read)

    @property
    def has_backlog(self) -> bool:
        return bool(self._unsent)

    def send(self, message: Message) -> None:
        if self._is_open:
            self._write(framed(_encode(message)))

    def deal(self, deal: Deal, client: socket.socket) -> bool:
        """Sends a client's socket to the worker, or returns False if that is not possible now.

        The caller closes its own descriptor.
        """
        if self._unsent or not self._is_open:
            return False
        data = framed(_encode(deal))
        try:
            sent = socket.send_fds(self._socket, [data], [client.fileno()])
        except OSError:  # also if this user has too many descriptors on their way
            return False
        if sent < len(data):
            self._write(data[sent:])
        return True

    def take_socket(self) -> socket.socket | None:
        """The socket of the `Deal` that has just come. None if this process could open no more files."""
        descriptor = self._descriptors.popleft()
        return None if descriptor < 0 else socket.socket(fileno=descriptor)

    def read(self) -> None:
        """Take what has arrived."""
        for _ in range(self.reads_max):
            if not self._is_open:
                return
            try:
                data, descriptors, flags, _ = socket.recv_fds(self._socket, _READ_BYTES, 1)
            except BlockingIOError:
                return
            except ConnectionError:
                data = b""
            if not data:
                self.close()
                self._on_end()
                return
            self._descriptors += descriptors or ([-1] if flags & socket.MSG_CTRUNC else [])
            for frame in self._frames.split(data):
                self.on_message(_decode(frame))
            if not descriptors and len(data) < _READ_BYTES:  # else the read has ended early
                return

    def close(self) -> None:
        """Closes the socket, and the received descriptors that nobody has taken. Idempotent."""
        if self._is_open:
            self._is_open = False
            self._loop.remove_reader(self._socket.fileno())
            self._loop.remove_writer(self._socket.fileno())
            self._socket.close()
            self._unsent.clear()
            while self._descriptors:
                if (descriptor := self._descriptors.pop()) >= 0:
                    os.close(descriptor)

    def _write(self, data: bytes) -> None:
        is_waiting = bool(self._unsent)
        self._unsent += data
        if not is_waiting and not self._flush():
            self._loop.add_writer(self._socket.fileno(), self._on_writable)

    def _on_writable(self) -> None:
        if self._flush():
            self._loop.remove_writer(self._socket.fileno())

    def _flush(self) -> bool:
        """Sends as much of the backlog as the socket takes. Returns True if nothing is left."""
        try:
            del self._unsent[: self._socket.send(self._unsent)]
        except BlockingIOError:
            pass
        except ConnectionError:  # `read` sees the end
            self._unsent.clear()
        return not self._unsent
