"""Interfaces between the Pusher service and its environment: event encoding, webhook requests and log writes.

`WebSessions` is the interface through which a client's session uses the service.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, TypeAlias

from msgspec import Struct

from riverbus.core.model.shares import Shares
from riverbus.core.ports.interfaces import ReplyEncoder
from riverbus.core.ports.writes import submit_one
from riverbus.messages import BusError, MessageId
from riverbus.messages.pusher import App, Failure, Notice, Said

if TYPE_CHECKING:
    from riverbus.commands import Command
    from riverbus.core.access.tokens import Tokens
    from riverbus.core.ports.interfaces import Backend, Done
    from riverbus.core.pusher.debug_log import DebugLog
    from riverbus.core.pusher.keepalives import Keepalives
    from riverbus.core.pusher.session import WebSession
    from riverbus.core.pusher.user_connections import AccessHolders
    from riverbus.core.sessions.registry import Registry


Handlers: TypeAlias = Mapping[type[Said], Callable[["WebSession", Any], None]]
# Returns why an app's settings refuse the origin of one client's request, or None.
OriginCheck: TypeAlias = Callable[[App], Failure | None]


class WebEncoder(ReplyEncoder, Protocol):
    """Encodes events, notices and errors for one transport of web clients.

    wire/pusher/encoder.py has the one for WebSocket.
    """

    def notice(self, notice: Notice) -> bytes: ...

    def gap(
        self, space: str, channel: bytes, pattern: bytes | None, after: MessageId, until: MessageId, reason: str = ""
    ) -> bytes:
        """See `ReplyEncoder`. `reason` is the error code of a gap whose events exist, but are withheld."""

    def keepalive(self) -> bytes:
        """Returns the transport's own keepalive: a WebSocket ping frame, or a comment in an event stream."""

    def pong(self) -> bytes:
        """Returns the event `pusher:pong`. Unlike `keepalive`, it is visible to a browser's scripts."""

    def fail(self, failure: Failure) -> bytes:
        """Encodes the error, and the end of the connection if the code asks for it."""


class HookAnswer(NamedTuple):
    """How a request to a webhook has ended: with a status and the start of a body, or else with an error."""

    status: int = 0
    body: bytes = b""
    error: str = ""

    @property
    def is_taken(self) -> bool:
        return 200 <= self.status < 300


class Poster(Protocol):
    """Sends requests to webhooks."""

    def post(self, url: str, headers: Mapping[str, str], body: bytes, done: Callable[[HookAnswer], None]) -> None:
        """Sends a POST request to a webhook. `done` is always called once, in a later turn."""


class AppTraffic(Struct):
    """An app's traffic at this node, for its metrics and its connection limit.

    `connected` is the current number of connections. The others are totals since the node's start.
    """

    connected: int = 0
    opened: int = 0
    received_messages: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0
    api_requests: int = 0
    stream_reads: int = 0
    stream_messages: int = 0


class MessageGate(Protocol):
    """Holds back the messages of clients. core/pusher/token_waits.py implements this."""

    def holds(self, session: WebSession, said: Said) -> bool:
        """True if it keeps the message, and passes it to `WebSession.handle_one` later."""


class JoinGate(Protocol):
    """Delays what clients repeat too often. core/pusher/join_pace.py implements this."""

    def delays(
        self, session: WebSession, channel: bytes, start: Callable[[], None], new_member: bytes = b""
    ) -> bool: ...

    def after_pace(self, session: WebSession, name: bytes, start: Callable[[], None]) -> None: ...


class WebSessions(Protocol):
    """What a web client's session needs from the Pusher service. core/pusher/service.py implements this."""

    registry: Registry
    by_id: dict[str, App]
    app_count: int
    events_in_flight: Shares
    debug: DebugLog
    handlers: Handlers
    holders: AccessHolders
    keepalives: Keepalives
    tokens: Tokens
    traffic: defaultdict[str, AppTraffic]

    @property
    def token_waits(self) -> MessageGate: ...

    @property
    def join_pace(self) -> JoinGate: ...

    def forget(self, session: WebSession) -> None: ...

    def check_grants(self, session: WebSession) -> None:
        """Ends the session if one of its tokens has expired or was revoked."""

    def expel(self, session: WebSession, channel: bytes) -> None: ...

    def on_writable(self, session: WebSession) -> None: ...

    def on_subscribed(self, session: WebSession, channel: bytes) -> None: ...

    def on_cache_miss(self, session: WebSession, channel: bytes) -> None: ...


def write(backend: Backend, shard: int, command: Command, done: Done = lambda error: None) -> None:
    """Submits a command, and calls `done` once: with None if it was applied, or else with the error of the bus."""
    submit_one(backend, shard, command, lambda result: done(result if isinstance(result, BusError) else None))
