"""The interfaces of the Pusher service: its encoder, its poster of webhooks, and what a session needs from it."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Protocol, TypeAlias

from riverbus.core.ports.interfaces import ReplyEncoder
from riverbus.core.pusher.traffic import AppTraffic
from riverbus.messages.pusher import Failure, Notice, Said

if TYPE_CHECKING:
    from riverbus.core.pusher.session import WebSession
    from riverbus.core.sessions.registry import Registry

Handlers: TypeAlias = Mapping[type[Said], Callable[["WebSession", Any], None]]


class WebEncoder(ReplyEncoder, Protocol):
    """wire/pusher/encoder.py has the one for WebSocket."""

    def notice(self, notice: Notice) -> bytes: ...

    def keepalive(self) -> bytes:
        """The transport's own keepalive: a WebSocket ping frame, or a comment in an event stream."""
        ...

    def fail(self, failure: Failure) -> bytes:
        """The error, and the end of the connection if the code asks for it."""
        ...


class Poster(Protocol):
    """Sends requests to webhooks."""

    def post(self, url: str, headers: Mapping[str, str], body: bytes, done: Callable[[bool], None]) -> None:
        """`done` is called once, in a turn and within HOOK_ANSWER_S: was the answer one of 200 to 299?"""
        ...


class WebSessions(Protocol):
    """core/pusher/service.py implements this."""

    registry: Registry
    handlers: Handlers
    traffic: defaultdict[str, AppTraffic]

    def forget(self, session: WebSession) -> None: ...

    def on_writable(self, session: WebSession) -> None: ...

    def on_subscribed(self, session: WebSession, channel: bytes) -> None: ...

    def on_cache_miss(self, session: WebSession, channel: bytes) -> None: ...
