"""Simulated client connections, whose RESP bytes pass through wire/redis to a session on a simulated node.

Bytes arrive in order and after a delay, in both directions. Connections fail in the same ways as real ones:

- If the node's process dies, the connection ends and the client is notified.
- If a client stops reading, its socket fills up and the session is notified, as in runtime/clients/server.py.
- If a client's machine vanishes, the node notices only when its kernel times out the connection.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable
from random import Random

import hiredis

from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.sessions.session import Session
from riverbus.sim.clock import Clock
from riverbus.sim.process import SimProcess
from riverbus.wire.redis.encoders import Resp2Encoder, Resp3Encoder

SOCKET_BYTES = 16 * 1024  # the buffer of a client that does not read: when it is full, the session is blocked
DELAY_S = (0.0001, 0.001)
_DELAY_LOW_S, _DELAY_SPREAD_S = DELAY_S[0], DELAY_S[1] - DELAY_S[0]
FLUSH_S = 0.05  # a connection may need so long to send what was written before it closes
GIVE_UP_S = 10.0  # a kernel's patience with a peer that vanished

RESP2, RESP3 = Resp2Encoder(), Resp3Encoder()


def command(*args: bytes) -> bytes:
    """One command as RESP."""
    return b"*%d\r\n%b" % (len(args), b"".join([b"$%d\r\n%b\r\n" % (len(arg), arg) for arg in args]))


def parse_reply(data: bytes) -> object:
    """One whole reply, as a client sees it."""
    reader = hiredis.Reader()
    reader.feed(data)
    return reader.gets()


class SimSocket(ABC):
    """One connection of a client to a node or a gateway, whatever it speaks. `on_closed` is called at its end."""

    session: Subscriber  # the node's end of the connection

    def __init__(self, clock: Clock, random: Random, node: SimProcess, on_closed: Callable[[], None]) -> None:
        self._clock = clock
        self._random = random
        self.node = node
        self.boot = node.boot
        self._on_closed = on_closed
        self._arrival = [0.0, 0.0]  # when the last bytes arrive, to the node and from it: a stream keeps its order
        self._unread: list[bytes] = []
        self._unread_bytes = 0
        self._is_blocked = False
        self._is_heard = True
        self._is_shut = False
        self._read_bytes = 0
        self.is_reading = True
        self.is_open = True
        self.last_written = b""  # by the session. If it then closes the connection, this does not arrive
        node.connections.append(self)

    @property
    def has_lost_its_process(self) -> bool:
        return not self.node.is_in(self.boot)

    @abstractmethod
    def on_sent(self, data: bytes) -> None:
        """Called when bytes of the client arrive at the node."""

    @abstractmethod
    def on_received(self, data: bytes) -> None:
        """Called when the client's program reads bytes of the node."""

    # --- the client's side ------------------------------------------------------------------------------------------

    def send(self, data: bytes) -> None:
        self._after_delay(0, lambda: self._arrive_at_node(data))

    def hang_up(self) -> None:
        """The client closes the connection, and its program learns nothing more. What it sent before still arrives."""
        if self.is_open:
            self.is_open = False
            self._after_delay(0, self._node_learns)

    def vanish(self) -> None:
        """The client's machine disappears without closing the connection."""
        if self.is_open:
            self.is_open = self.is_reading = self._is_heard = False
            self._clock.after(GIVE_UP_S, self._node_learns)

    def _node_learns(self) -> None:
        if self.node.boot == self.boot and self._forget():
            self.node.on_hang_up(self.session)

    def _forget(self) -> bool:
        is_known = self in self.node.connections
        if is_known:
            self.node.connections.remove(self)
        return is_known

    def stop_reading(self) -> None:
        self.is_reading = False

    def read_again(self) -> None:
        self.is_reading = True
        unread, self._unread, self._unread_bytes = self._unread, [], 0
        for data in unread:
            if self.is_open:  # else the program has moved on to another connection
                self._parse(data)
        if self._is_blocked and self.is_open and self.node.boot == self.boot:
            self._is_blocked = False
            self.node.on_client_bytes(self.session.on_writable)

    # --- the node's side (core/ports/interfaces.py Output) ------------------------------------------------------------

    def write(self, data: bytes) -> None:
        """Sends the session's output to the client, and blocks the session if too much of it is unread."""
        self.last_written = data
        if self._is_shut:
            return
        if self.is_open:
            self._after_delay(1, lambda: self._arrive_at_client(data))
        if not self.is_reading:
            self._unread_bytes += len(data)
            if self._unread_bytes > SOCKET_BYTES and not self._is_blocked:
                self._is_blocked = True
                self.session.on_blocked()

    def close(self) -> None:
        """The session has written everything and closes the connection."""
        self.session.on_closed()
        self.abort()

    def abort(self) -> None:
        """The session ends the connection at once."""
        self._forget()
        self.on_node_gone()

    def held_bytes(self) -> int:
        return self._unread_bytes

    def shared_bytes(self) -> int:
        return 0

    def unsent_bytes(self) -> int:
        return self._unread_bytes

    def shut(self) -> None:
        """The node closes the connection. What was written arrives, but nothing later. The session learns it later."""
        if not self._is_shut:
            self._is_shut = True
            self._after_delay(1, self._client_learns)
            self._clock.after(self._random.uniform(0.0, FLUSH_S), self._node_learns)

    def _client_learns(self) -> None:
        if self.is_open:
            self.is_open = False
            self._on_closed()

    def acknowledged_bytes(self) -> int:
        """How many bytes the client's program has read."""
        return self._read_bytes

    def on_node_gone(self) -> None:
        if self.is_open:
            self.is_open = False
            self._after_delay(1, self._on_closed)

    def _arrive_at_node(self, data: bytes) -> None:
        def handle() -> None:
            if not self.session.is_closed:
                self.on_sent(data)

        if self._is_heard and self.node.boot == self.boot:
            self.node.on_client_bytes(handle)

    def _arrive_at_client(self, data: bytes) -> None:
        if not self.is_open:
            return
        if self.is_reading:
            self._parse(data)
        else:
            self._unread.append(data)

    def _parse(self, data: bytes) -> None:
        self._read_bytes += len(data)
        self.on_received(data)

    def _after_delay(self, way: int, action: Callable[[], None]) -> None:
        at = self._clock.now + (_DELAY_LOW_S + _DELAY_SPREAD_S * self._random.random())
        self._arrival[way] = max(at, self._arrival[way])
        self._clock.at(self._arrival[way], action)


class SimConnection(SimSocket):
    """The connection of a Redis client. `on_reply` gets each reply and push."""

    session: Session

    def __init__(
        self,
        clock: Clock,
        random: Random,
        node: SimProcess,
        address: str,
        on_reply: Callable[[object], None],
        on_closed: Callable[[], None],
    ) -> None:
        assert node.core is not None
        super().__init__(clock, random, node, on_closed)
        self._on_reply = on_reply
        self._protocol = node.new_protocol()
        self._reader = hiredis.Reader(replyError=hiredis.ReplyError)
        self.session = node.core.registry.open(self, RESP2, RESP3, address, f"node:{node.id}", node.monotonic_s())
        self._protocol.authenticated = self.session.is_authenticated  # as runtime/clients/server.py does

    def on_sent(self, data: bytes) -> None:
        self.node.receive(self.session, self._protocol.receive_data(data))
        while self._protocol.has_more:
            self.node.receive(self.session, self._protocol.receive_data(b""))

    def on_received(self, data: bytes) -> None:
        self._reader.feed(data)
        while (reply := self._reader.gets()) is not False:
            self._on_reply(reply)

    def held_bytes(self) -> int:
        return self._protocol.held_bytes + super().held_bytes()
