"""Simulates one HTTP request to a stream. It replaces runtime/streams/, and calls core/streams/ in the same way.

Requests and responses are passed as objects. Their bodies and events are encoded by wire/streams/, and are parsed as a
real client would parse them. Every simulated stream contains JSON, and each message is a number.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Literal

import msgspec

from riverbus import limits
from riverbus.core.engine import Engine
from riverbus.core.gateway.gateway import Gateway
from riverbus.core.pusher.session import WebSession
from riverbus.core.streams.ports import Shared
from riverbus.core.streams.reading import LiveReader, StreamRead
from riverbus.core.streams.writing import Change, Outcome, PendingWrite, Writes
from riverbus.messages import BusError, MessageId, NotAccepted
from riverbus.messages.http_streams import LeaseRequest, StreamPage
from riverbus.sim.clients import SimSocket
from riverbus.sim.cluster import SimCluster
from riverbus.sim.process import SimProcess
from riverbus.sim.stream_checker import Page
from riverbus.wire.streams.pages import PageEncoder, body_of
from riverbus.wire.streams.requests import offset_in, read_offset

Mode = Literal["page", "long-poll", "sse"]
_ENCODER = PageEncoder("streams")


class Exchange(SimSocket):
    """One simulated HTTP request about a stream, on a connection of its own.

    `on_response` gets a `StreamWritten`, `LeaseNews`, an error, the status of a missing page, or each `Page`.

    `on_closed` follows, unless the client has hung up.
    """

    def __init__(
        self,
        world: SimCluster,
        random: Random,
        server: SimProcess,
        on_response: Callable[[Any], None],
        on_closed: Callable[[], None],
    ) -> None:
        super().__init__(world.clock, random, server, on_closed)
        self._on_response = on_response
        self._reader: LiveReader | None = None
        self._has_session = False
        self._text = b""  # an event that has not ended
        self._values: list[int] = []  # of a data event, until its control event

    # --- the client's side ------------------------------------------------------------------------------------------

    def change(self, command: Change) -> None:
        self._request(partial(self._change, command))

    def read(self, read: StreamRead, mode: Mode) -> None:
        self._request(partial(self._read, read, mode))

    def renew(self, key: bytes, request: LeaseRequest) -> None:
        self._request(lambda: self.node.input().streams.source.renew_lease(key, request, self._respond))

    def _request(self, handle: Callable[[], None]) -> None:
        def serve() -> None:
            try:
                if self in self.node.connections:
                    handle()
            except NotAccepted as error:
                self.fail(error)

        self._after_delay(0, partial(self.node.on_client_bytes, serve))

    def on_received(self, data: bytes) -> None:
        *events, self._text = (self._text + data).split(b"\n\n")
        for event in events:
            fields = dict(line.partition(b":")[::2] for line in event.split(b"\n"))
            if fields.get(b"event") == b" data":
                self._values = msgspec.json.decode(fields[b"data"])
            elif b"event" in fields and self.is_open:
                assert fields[b"event"] == b" control", (
                    f"a bug in Riverbus: a stream's reader got the unknown event {event!r}"
                )
                control, values, self._values = msgspec.json.decode(fields[b"data"]), self._values, []
                offset = control["streamNextOffset"]
                self._on_response(_page(values, offset, "upToDate" in control, "streamClosed" in control))

    # --- the server's side --------------------------------------------------------------------------------------------

    def on_sent(self, data: bytes) -> None:
        raise AssertionError("a bug in Riverbus' simulator: a stream request was sent as bytes, not as an object")

    def _change(self, command: Change) -> None:
        writes = Writes[None](self.node.input().registry, self._on_written)
        writes.add(command, None)
        writes.submit()

    def _on_written(self, attempts: list[PendingWrite[None]], outcomes: list[Outcome]) -> None:
        self._respond(outcomes[0])

    def _read(self, read: StreamRead, mode: Mode) -> None:
        core = self.node.input()
        if mode == "page":
            core.streams.read(read, self)
        else:
            self._follow(core, read, mode, give_up_at=core.time() + core.wait_s)

    def _follow(self, core: Engine | Gateway, read: StreamRead, mode: Mode, give_up_at: float) -> None:
        """Starts a live read once the process has its access lease, as runtime/streams/routes.py does."""

        def on_renewed(error: BusError | None) -> None:
            if error is not None and core.time() >= give_up_at:
                self.fail(error)
            else:
                delay_s = 0.0 if error is None else limits.STREAM_RETRY_S
                core.schedule(core.time() + delay_s, partial(self._follow, core, read, mode, give_up_at))

        if not self.is_waiting():
            return
        if not core.registry.access_lease.use():
            core.registry.access_lease.renew(on_renewed)
            return
        try:
            self._reader = core.streams.follow(read, self, as_events=mode == "sse")
        except NotAccepted as error:
            self.fail(error)

    def is_waiting(self) -> bool:
        return self in self.node.connections

    def answer(self, page: StreamPage, shared: Shared) -> None:
        if page.status != "found" or (facts := page.facts) is None:
            self._respond(page.status)
        else:
            is_last = page.cursor == facts.tail
            values = msgspec.json.decode(body_of(page))
            response = _page(values, offset_in(facts, page.cursor), is_last, is_last and facts.is_closed)
            self._respond(response._replace(attempt=facts.attempt))

    def fail(self, error: Exception) -> None:
        self._respond(error)

    def open_events(self, page: StreamPage) -> tuple[Exchange, PageEncoder] | None:
        return (self, _ENCODER) if self in self.node.connections else None

    def on_session(self, session: WebSession) -> None:
        self.session, self._has_session = session, True

    def _respond(self, response: object) -> None:
        def arrive() -> None:
            if self.is_open:
                self._on_response(response)

        if not self._is_shut:
            self._after_delay(1, arrive)
        self._finish()

    def close(self) -> None:
        """Ends the session and the response. What was written arrives first: it may be the stream's end."""
        self.session.on_closed()
        self._finish()

    def _finish(self) -> None:
        self._reader = None
        if self._forget():
            self._after_delay(1, self._client_learns)

    def _node_learns(self) -> None:
        if self.node.boot == self.boot and self._forget():
            self.node.on_client_bytes(self._on_hang_up)

    def _on_hang_up(self) -> None:
        if self._has_session:
            self.node.on_hang_up(self.session)
        elif self._reader is not None:
            self._reader.hurry()


def _page(values: list[int], offset: str, is_up_to_date: bool, is_end: bool) -> Page:
    id_, mark = read_offset(offset, "the next offset")
    assert isinstance(id_, MessageId)
    return Page(values, id_, is_up_to_date, is_end, mark)
