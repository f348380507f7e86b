"""One RESP3 connection to a node, with pipelined calls and pushes. It also decides when the node is dead.

It is an asyncio protocol, so its transport may be a socket or memory. The commands of one turn of the event loop are
written together. Replies come in the order of the calls. The answer to a subscribe command is a push of one of the
`CONFIRMATIONS`, which takes its place in that order. Every other push goes to `on_push`, but for MOVING: the node is
about to stop, and the connection retires.

A connection never reconnects and never sends a command again: `Commander` and `Subscription` do that. When it ends,
each waiting call raises `ConnectionLost`, which says whether the command had been given to the transport.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from typing import Any, cast

import hiredis

from riverbus.client.values import ConnectionLost, error_from_reply

STOPPING = "the node is about to stop"  # why a connection ended, if the node had said so
CONFIRMATIONS = frozenset({b"bus.subscribe", b"bus.unsubscribe", b"subscribe", b"psubscribe", b"punsubscribe"})
STALL_RECHECK_S = 0.1  # this process may itself have been paused, so it first reads the data that waits

_INCOMPLETE = object()

PushHandler = Callable[[list[Any]], None]


class _ErrorText(Exception):
    """hiredis returns an error reply as this exception."""


def reply_error(error: Exception) -> Exception:
    """The client's error for an error reply inside an array."""
    return error_from_reply(str(error)) if isinstance(error, _ErrorText) else error


def encode_command(*parts: bytes) -> bytes:
    return b"*%d\r\n%b" % (len(parts), b"".join([b"$%d\r\n%b\r\n" % (len(part), part) for part in parts]))


class Connection(asyncio.Protocol):
    def __init__(self, reply_timeout: float, on_push: PushHandler | None = None, node: str = "a node") -> None:
        """`node` is its name for people, such as host:port."""
        self.node = node
        self._loop = asyncio.get_running_loop()
        self.reply_timeout = reply_timeout
        self._on_push = on_push
        self.on_data: Callable[[int], None] | None = None  # gets the size of what arrives, before it is parsed
        self._reader = hiredis.Reader(replyError=_ErrorText, notEnoughData=_INCOMPLETE)
        self._transport: asyncio.Transport | None = None
        self._waiting: deque[asyncio.Future[Any]] = deque()  # one per command, in order
        self._gathered: list[bytes] = []  # commands of this turn, which the transport does not have yet
        self._retired = ""  # why it accepts no more calls
        self.is_paused = False
        self.on_silent: Callable[[], None] | None = None  # called before it closes because the node does not answer
        self.heard_at = self._loop.time()  # when the node last sent something, or the oldest waiting call began
        self._stall_timer: asyncio.TimerHandle | None = None
        self.closed: asyncio.Future[str] = self._loop.create_future()  # its result is the reason

    @property
    def is_usable(self) -> bool:
        return self._transport is not None and not self._retired and not self.closed.done()

    # --- what its owner does ------------------------------------------------------------------------------------------

    def call(self, command: bytes) -> asyncio.Future[Any]:
        """Send a command. The future has the reply, or raises BusError for an error reply, or ConnectionLost."""
        future = self._loop.create_future()
        if not self.is_usable:
            future.set_exception(ConnectionLost(self.end_reason or "the connection is closed", is_sent=False))
            return future
        if not self._gathered:
            self._loop.call_soon(self._flush)
        if not self._waiting:
            self.heard_at = self._loop.time()
        self._gathered.append(command)
        self._waiting.append(future)
        return future

    @property
    def end_reason(self) -> str:
        """Why it ended, or why it accepts no more calls."""
        return self.closed.result() if self.closed.done() else self._retired

    def mention(self, *parts: bytes) -> None:
        """Send a command whose reply does not matter, even if it is an error."""
        self.call(encode_command(*parts)).add_done_callback(lambda answer: answer.cancelled() or answer.exception())

    def pause_reading(self) -> None:
        if self.is_usable and not self.is_paused:
            self.is_paused = True
            cast(asyncio.Transport, self._transport).pause_reading()

    def resume_reading(self) -> None:
        if self.is_usable and self.is_paused:
            self.is_paused = False
            self.heard_at = self._loop.time()
            cast(asyncio.Transport, self._transport).resume_reading()

    def retire(self, reason: str) -> None:
        """Accept no more calls, and close when those in flight are answered."""
        self._retired = reason
        if not self._waiting:
            self.close(reason)

    def close(self, reason: str) -> None:
        """End the connection now. Calls in flight fail."""
        transport, self._transport = self._transport, None
        if transport is not None:
            transport.abort()
        self._end(reason)

    # --- what the transport does --------------------------------------------------------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._stall_timer = self._loop.call_later(self.reply_timeout, self._check_stall, False)

    def data_received(self, data: bytes) -> None:
        self.heard_at = self._loop.time()
        if self.on_data is not None:
            self.on_data(len(data))
        reader = self._reader
        try:
            reader.feed(data)
            while not self.closed.done():
                reply = reader.gets()
                if reply is _INCOMPLETE:
                    break
                self._on_reply(reply)
        except hiredis.ProtocolError as error:
            self.close(f"the node broke the protocol: {error}")
        if self._retired and not self._waiting:
            self.close(self._retired)

    def connection_lost(self, error: Exception | None) -> None:
        self._transport = None
        self._end(str(error) if error is not None else "closed by the node")

    # --- inside -------------------------------------------------------------------------------------------------------

    def _flush(self) -> None:
        if self._transport is not None and self._gathered:
            self._transport.write(b"".join(self._gathered))
        self._gathered.clear()

    def _on_reply(self, reply: Any) -> None:
        if type(reply) is hiredis.PushNotification:
            if reply and reply[0] in CONFIRMATIONS and self._waiting:
                self._answer(reply)
            elif reply and reply[0] == b"MOVING":
                self._retired = STOPPING  # `data_received` closes it when all is answered
            elif self._on_push is not None:
                self._on_push(reply)
        elif self._waiting:
            self._answer(reply)
        elif isinstance(reply, _ErrorText):  # the reason for which the node ends the connection
            self.close(str(reply))
        else:
            self.close("the node answered what was not asked")

    def _answer(self, reply: Any) -> None:
        future = self._waiting.popleft()
        if future.done():  # its caller was cancelled
            return
        if isinstance(reply, _ErrorText):
            future.set_exception(error_from_reply(str(reply)))
        else:
            future.set_result(reply)

    def _check_stall(self, is_recheck: bool) -> None:
        """A node that says nothing for so long is dead, or waits for a leader that another node may reach."""
        if self._transport is None:
            return
        silent_for = self._loop.time() - self.heard_at
        if not self._waiting or self.is_paused or silent_for < self.reply_timeout:
            wait = self.reply_timeout - silent_for if self._waiting and not self.is_paused else self.reply_timeout
            self._stall_timer = self._loop.call_later(max(wait, 0.01), self._check_stall, False)
        elif not is_recheck:
            self._stall_timer = self._loop.call_later(STALL_RECHECK_S, self._check_stall, True)
        else:
            if self.on_silent is not None:
                self.on_silent()
            self.close(f"no answer for {silent_for:.1f} s")

    def _end(self, reason: str) -> None:
        if self.closed.done():
            return
        self.closed.set_result(reason)
        if self._stall_timer is not None:
            self._stall_timer.cancel()
        unsent = len(self._gathered)  # these are the last of the waiting calls
        self._gathered.clear()
        while self._waiting:
            is_sent = len(self._waiting) > unsent
            future = self._waiting.popleft()
            if not future.done():
                future.set_exception(ConnectionLost(reason, is_sent))
                future.exception()  # its caller may have been cancelled before it could ask


def handshake(user: str | None, password: str | None, name: str | None) -> bytes:
    """HELLO 3, with the credentials and the name if there are any."""
    parts: list[bytes] = [b"HELLO", b"3"]
    if password is not None:
        parts += [b"AUTH", (user or "default").encode(), password.encode()]
    if name is not None:
        parts += [b"SETNAME", name.encode()]
    return encode_command(*parts)


def push_text(items: Sequence[Any], at: int) -> bytes:
    """One item of a push, which must be bytes. Raises ValueError if it is not."""
    if at >= len(items) or not isinstance(items[at], bytes):
        raise ValueError(f"unexpected push from the server, which must be Riverbus or Redis: {items!r:.200}")
    return cast(bytes, items[at])
