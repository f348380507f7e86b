"""Schedules the TLS handshakes of a port, so that a reconnecting crowd delays neither health checks nor backends.

Accepting a connection is cheap, and answering its ClientHello is not. If a port accepted only as many connections as it
can answer, a health check would wait in the kernel's queue behind the whole crowd, and the proxy would take a busy node
for a dead one. A port therefore accepts eagerly, reads each client's first record, and then decides:

1. A health check without TLS is answered at once, because it needs no handshake.
2. The handshakes of load balancers and of known backends go first.
3. All other handshakes follow in order of arrival. A client that has left meanwhile costs nothing.

Handshakes take about as much of each turn as all other work, so connected clients are served throughout. A handshake
that has begun is not discarded for a newer one, unless its client stalls: the queue waits instead.
"""

from __future__ import annotations

import asyncio
import re
from collections import deque
from collections.abc import Callable
from functools import partial
from math import inf
from time import perf_counter
from typing import cast

from riverbus import limits
from riverbus._native import Socket
from riverbus.core.access.logins import host_of
from riverbus.runtime.descriptors import NEWCOMERS_RESERVED, Newcomers, are_short
from riverbus.runtime.security import tls
from riverbus.runtime.security.tls import Certificates, FailureLog

_HANDSHAKE_RECORD = 22  # the first byte of a ClientHello (RFC 8446, section 5.1)
_RECORD_HEADER_BYTES = 5
_RECORD_BYTES_MAX = _RECORD_HEADER_BYTES + 16 * limits.KIB  # TLS refuses a longer record
_PLAIN_CHECK = re.compile(rb"(?:GET|HEAD|OPTIONS) /ready(?:\?[\w=-]{1,64})? HTTP/1\.[01]\r\n")
# These replace a check's own headers, so that no other request can follow without TLS.
_CHECK_HEADERS = b"host: health-check\r\nconnection: close\r\n\r\n"

Continuation = Callable[[Socket], None]  # gives a connection its next protocol


class Handshakes:
    """The connections of one port that have not completed their TLS handshake."""

    def __init__(
        self,
        certificates: Certificates,
        on_failure: Callable[[], None],
        is_backend: Callable[[str], bool],
        answers_plain_checks: bool,
    ) -> None:
        """`is_backend` tells whether the handshakes of a host, as `host_of` names it, go first."""
        self.answers_plain_checks = answers_plain_checks
        self._certificates = certificates
        self._on_failure = on_failure
        self._is_backend = is_backend
        self._failures = FailureLog(partial(tls.warn_of_handshake, certificates.name))
        self._loop = asyncio.get_running_loop()
        self._awaited: Newcomers[_Handshake] = Newcomers()  # the port waits for these clients
        self._urgent: deque[_Handshake] = deque()  # and these clients wait for the port
        self._ordinary: deque[_Handshake] = deque()
        self._answered_at: dict[_Handshake, float] = {}  # those of `_awaited` whose hello is answered, oldest first
        self._paused_at = inf  # when the last turn stopped, if it left any waiting
        self._next_turn: asyncio.Handle | None = None

    def __len__(self) -> int:
        return len(self._awaited) + len(self._urgent) + len(self._ordinary)

    def begin(self, client: Socket, then: Continuation, is_check: bool) -> None:
        """Passes a new connection to `then` after its handshake.

        `is_check` marks a load balancer's own connection, which may close early without being reported as a failure.
        """
        if are_short() and len(self) >= NEWCOMERS_RESERVED:
            queue = self._ordinary or self._urgent
            (self._awaited.give_up() if len(self._awaited) >= len(queue) else queue.pop()).refuse(tls.CROWDED)
        self._await_client(_Handshake(self, client, then, is_check))

    def abort(self) -> None:
        """Drops all connections."""
        for handshake in (*self._awaited, *self._urgent, *self._ordinary):
            handshake.client.abort()

    def on_hello(self, handshake: _Handshake) -> None:
        self.leave(handshake)
        is_urgent = handshake.is_check or self._is_backend(handshake.host)
        queue = self._urgent if is_urgent else self._ordinary
        if len(queue) >= limits.TLS_QUEUE_MAX:
            handshake.refuse(tls.CROWDED)
            return
        handshake.client.pause_reading()
        queue.append(handshake)
        self._schedule(0.0)

    def leave(self, handshake: _Handshake) -> None:
        """Stops waiting for a client. Idempotent."""
        handshake.cancel_deadline()
        self._awaited.leave(handshake)
        self._answered_at.pop(handshake, None)

    def on_lost(self, handshake: _Handshake) -> None:
        self.leave(handshake)
        reason = handshake.refusal
        if (failure := handshake.client.tls_failure) is not None:
            reason = tls.explain(*failure, self._certificates.name)
        elif handshake.is_check and reason == tls.WENT_AWAY:
            return
        self._on_failure()
        self._failures.say(handshake.address, reason)

    def answer(self, handshake: _Handshake) -> None:
        """Gives a client's first bytes to TLS, which answers them or ends the connection."""
        handshake.client.resume_reading()
        handshake.client.start_tls(self._certificates.accepting, handshake.take_received())

    def _await_client(self, handshake: _Handshake) -> None:
        if len(self._awaited) >= limits.TLS_HANDSHAKES_MAX:
            self._awaited.give_up().refuse(tls.CROWDED)
        self._awaited.enter(handshake, handshake.host)
        handshake.set_deadline(self._loop)

    def _schedule(self, delay_s: float) -> None:
        if self._next_turn is None:
            self._next_turn = self._loop.call_later(delay_s, self._serve)

    def _serve(self) -> None:
        """Answers as many hellos as the turn's time allows, and at least one unless too many are in progress."""
        self._next_turn = None
        began = perf_counter()
        others_s = min(began - self._paused_at, limits.WEB_TURN_S * limits.WEB_TURN_STRETCH_MAX)
        until = began + max(limits.WEB_TURN_S, others_s)
        self._paused_at = inf
        while self._urgent or self._ordinary:
            if not self._urgent and self._are_many_in_progress():
                self._schedule(limits.WEB_TURN_S)
                return
            handshake = (self._urgent or self._ordinary).popleft()
            if handshake.client.is_hung_up or handshake.client.is_closing():
                handshake.client.abort()
            else:
                self._await_client(handshake)
                self._answered_at[handshake] = self._loop.time()
                self.answer(handshake)
            if perf_counter() >= until:
                self._paused_at = perf_counter()
                self._schedule(0.0)
                return

    def _are_many_in_progress(self) -> bool:
        """True if further handshakes could evict some whose clients are about to finish."""
        stalled_before = self._loop.time() - limits.TLS_STALLED_S
        while self._answered_at and self._answered_at[oldest := next(iter(self._answered_at))] < stalled_before:
            del self._answered_at[oldest]
        return 2 * len(self._answered_at) >= limits.TLS_HANDSHAKES_MAX


class _Handshake(asyncio.Protocol):
    """Stands in as a connection's protocol until the TLS handshake completes."""

    __slots__ = ("_deadline", "_port", "_received", "_then", "address", "client", "host", "is_check", "refusal")

    def __init__(self, port: Handshakes, client: Socket, then: Continuation, is_check: bool) -> None:
        self._port = port
        self.client = client
        self._then = then
        self.is_check = is_check
        peer = client.getpeername()
        self.address = "?" if peer is None else f"{peer[0]}:{peer[1]}"
        self.host = host_of(self.address)
        self.refusal = tls.WENT_AWAY
        self._received = b""
        self._deadline: asyncio.TimerHandle | None = None
        client.set_protocol(self)

    def data_received(self, data: bytes) -> None:
        """Collects the client's first record. Once TLS has started, the socket keeps the input to itself."""
        received = self._received = self._received + data
        record_bytes = _RECORD_HEADER_BYTES + int.from_bytes(received[3:_RECORD_HEADER_BYTES])
        if received[0] == _HANDSHAKE_RECORD and max(record_bytes, len(received)) <= _RECORD_BYTES_MAX:
            if len(received) >= record_bytes:
                self._port.on_hello(self)
        elif self._port.answers_plain_checks and (check := _PLAIN_CHECK.match(received)):
            self.on_handshake()
            cast(asyncio.Protocol, self.client.get_protocol()).data_received(check[0] + _CHECK_HEADERS)
        else:
            self._port.answer(self)

    def take_received(self) -> bytes:
        received, self._received = self._received, b""
        return received

    def set_deadline(self, loop: asyncio.AbstractEventLoop) -> None:
        self._deadline = loop.call_later(limits.TLS_HANDSHAKE_S, self._on_deadline)

    def cancel_deadline(self) -> None:
        if self._deadline is not None:
            self._deadline.cancel()  # otherwise the timer would keep this object in a reference cycle
            self._deadline = None

    def _on_deadline(self) -> None:
        self.refuse(tls.explain("late", "", ""))

    def refuse(self, reason: str) -> None:
        self.refusal = reason
        self.client.abort()

    def on_handshake(self) -> None:
        self._port.leave(self)
        self._then(self.client)

    def connection_lost(self, error: Exception | None) -> None:
        self._port.on_lost(self)
