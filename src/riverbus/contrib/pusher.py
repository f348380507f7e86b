"""Lets a Python backend talk to browsers that use pusher-js or Laravel Echo: it sends events, and lets them subscribe.

    app = App("the app's key", "its secret", prefix="1@riverbus:")
    async with riverbus.connect(url) as bus:
        await app.trigger(bus, "private-orders", "paid", {"order": 7})

pusher-js asks the backend for leave to subscribe to private channels. `app.authorize(...)` is the answer, and
`app.token(...)` answers for many channels at once.
See docs/use/browsers.md and tokens.md, and examples/pusher_*.py.
"""

from __future__ import annotations

import asyncio
import hmac
import inspect
import time
from base64 import b64encode
from collections.abc import Callable, Iterable, Mapping
from functools import wraps
from hashlib import sha256
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from ssl import SSLContext
from typing import Any, Literal, TypeVar, cast, overload
from urllib.parse import quote, urlencode, urlsplit

import msgspec

import riverbus
from riverbus.certificates import client_context
from riverbus.client.stream_json import json_of
from riverbus.client.streams import PREFIX
from riverbus.client.web_events import checked_data
from riverbus.limits import HISTORY_PAGE_EVENTS
from riverbus.messages import MessageId, NotAccepted, OutcomeUnknown
from riverbus.messages.pusher import ENCRYPTED, SOCKET_ID, Event
from riverbus.messages.tokens import Rights, issue

_REASON_BYTES = 1000  # a proxy's error may be a whole web page
_ANSWER_S = 30.0  # a node waits through a failover before it answers

F = TypeVar("F", bound=Callable[..., Any])


def _rejects_sync_bus(method: F) -> F:
    """Make an async method reject a sync bus when it is called, because a caller with a sync bus will never await it.

    The result is still a coroutine function for `inspect`, so that frameworks and mocks know to await it.
    """

    @wraps(method)
    def checked(self: App, bus: riverbus.Bus | riverbus.sync.Bus, *arguments: Any, **keywords: Any) -> Any:
        if isinstance(bus, riverbus.sync.Bus):
            raise TypeError("bus must come from riverbus.connect(), got a sync bus: use SyncApp with that one")
        return method(self, bus, *arguments, **keywords)

    return cast(F, inspect.markcoroutinefunction(checked))


class _BaseApp:
    """What `App` and `SyncApp` have in common: all but the way in which they wait."""

    def __init__(self, key: str, secret: str, *, prefix: str, encryption_key: bytes | None = None) -> None:
        """Create a client for the app with this `key` and `secret`.

        `prefix` must match the prefix of the app's channels on the bus, which `riverbus app show` prints. A generated
        app has the prefix `ID@riverbus:`, and the built-in app has `""`.

        `encryption_key` is a 32-byte key for encrypted channels. It stays in your backend and is never sent to the
        nodes.
        """
        self._key = key
        self._secret = secret
        self._prefix = prefix
        self._encryption_key = encryption_key

    @overload
    def stream(self, bus: riverbus.Bus, name: str, *, ttl: float | None = None) -> riverbus.Stream: ...

    @overload
    def stream(self, bus: riverbus.sync.Bus, name: str, *, ttl: float | None = None) -> riverbus.sync.Stream: ...

    def stream(
        self, bus: riverbus.Bus | riverbus.sync.Bus, name: str, *, ttl: float | None = None
    ) -> riverbus.Stream | riverbus.sync.Stream:
        """Return the stream that browsers read at `/streams/KEY/NAME`, by calling `bus.stream` with the app's prefix.

        If the app has a custom `stream_prefix`, call `bus.stream` with that prefix instead.
        """
        return bus.stream(name, prefix=self._prefix + PREFIX, ttl=ttl)

    def authorize(self, socket_id: str, channel: str, member: Mapping[str, Any] | None = None) -> dict[str, str]:
        """Sign a browser's request to subscribe to a channel, and return the response to send as JSON.

        Call this method only after you have checked that the user may subscribe.

        `member` identifies the user, as in `{"user_id": ...}`. In a presence channel, other members see this value,
        including its `"user_info"`. Pass `member` for private channels too. Otherwise `terminate_connections`
        and `remove_user` must make the subscriber authorize again, whichever user they name.

        Raises `ValueError` if the socket ID is invalid, if the channel name contains a colon, or if the channel is
        encrypted and the app has no `encryption_key`.
        """
        _check(socket_id, channel)
        answer = {}
        text = f"{socket_id}:{channel}"
        if member is not None:
            answer["channel_data"] = json_of(member).decode()
            text += f":{answer['channel_data']}"
        if channel.startswith(ENCRYPTED):
            if self._encryption_key is None:
                raise ValueError(f"the app must be given an encryption_key to authorize {channel[:200]!r}")
            answer["shared_secret"] = b64encode(sha256(channel.encode() + self._encryption_key).digest()).decode()
        return {"auth": self._sign(text), **answer}

    def sign_in(self, socket_id: str, user: Mapping[str, Any]) -> dict[str, str]:
        """Return the response for a browser's `pusher.signin()` request. `user` must contain an `id`.

        Raises `ValueError` if the socket ID is invalid.
        """
        _check(socket_id)
        user_data = json_of(user).decode()
        return {"auth": self._sign(f"{socket_id}::user::{user_data}"), "user_data": user_data}

    def token(
        self,
        user: str | int | None = None,
        *,
        read: Iterable[str] = (),
        write: Iterable[str] = (),
        subscribe: Iterable[str] = (),
        stop: Iterable[str] = (),
        history: Iterable[str] = (),
        info: Any = None,
        ttl: float = 3600,
    ) -> str:
        """Return a token that grants a browser access to streams and channels for `ttl` seconds.

        `read` and `write` list streams, and `subscribe` lists channels. `stop` lists streams that the browser may stop
        without being allowed to write to them. `history` lists channels in which the browser may also read the
        events from before it subscribed. Each item is either a name or a prefix followed by `*`.

        `user` is required for presence channels, for signing in and for revoking the token. Other members of a presence
        channel see `info`.

        Raises `ValueError` if the token would exceed a limit.
        """
        # A lone string is one right. Its characters would be many, and its `*` would allow everything.
        given = read, write, subscribe, stop, history
        rights = [(names,) if isinstance(names, str) else tuple(names) for names in given]
        about = None if info is None else msgspec.Raw(json_of(info))
        return issue(self._secret, Rights(*rights), user, about, time.time(), ttl)

    def _end_access(self, url: str, path: str, tls: SSLContext | None) -> dict[str, str]:
        """Post a request that takes access away."""
        self._request("POST", url, path, {}, tls)
        return {}

    def _history(
        self, url: str, channel: str, limit: int, direction: str, cursor: MessageId | str | None, tls: SSLContext | None
    ) -> dict[str, Any]:
        params = {"limit": str(limit), "direction": direction, "cursor": str(cursor or "")}
        return self._request("GET", url, f"{_channel_path(channel)}/history", params, tls)

    def _request(
        self, method: str, url: str, path: str, params: Mapping[str, str], tls: SSLContext | None
    ) -> dict[str, Any]:
        """Send a signed request to the HTTP API, and return its JSON. It blocks."""
        query = {**params, "auth_key": self._key, "auth_timestamp": str(int(time.time())), "auth_version": "1.0"}
        signed = "&".join(f"{name}={query[name]}" for name in sorted(query))
        query["auth_signature"] = self._digest(f"{method}\n{path}\n{signed}")
        status, body = _send(method, url, f"{path}?{urlencode(query)}", tls)
        if status != 200:
            kind = ValueError if status < 500 else NotAccepted if status in (501, 503, 507) else OutcomeUnknown
            raise kind(f"{status} {body[:_REASON_BYTES].decode(errors='replace').strip()}")
        return msgspec.json.decode(body, type=dict[str, Any])

    def _sign(self, text: str) -> str:
        return f"{self._key}:{self._digest(text)}"

    def _digest(self, text: str) -> str:
        return hmac.new(self._secret.encode(), text.encode(), sha256).hexdigest()


class App(_BaseApp):
    """A backend client for one `[[app]]` in the nodes' configuration. If you don't use asyncio, use `SyncApp`."""

    @_rejects_sync_bus
    async def trigger(
        self,
        bus: riverbus.Bus,
        channel: str,
        event: str,
        data: Any,
        *,
        socket_id: str | None = None,
        key: str | None = None,
        traceparent: str | None = None,
    ) -> MessageId:
        """Send an event to all browsers that subscribe to a channel, except the browser with `socket_id`.

        `data` is a string, or any value that `StreamWriter.append` accepts. `traceparent` is passed on to the browsers.
        `key`, the returned ID and the errors are the same as for `Bus.publish`.

        The app's settings apply as they do in the HTTP API. Raises `RateLimited` if the app exceeds its
        `events_per_second`, `Refused` if the app is disabled or the event exceeds its `data`, and `OutOfMemory` if the
        app has no room to store the event.

        Also raises `ValueError` if a name is not valid for browsers, or if the channel is encrypted and `data` lacks
        `nonce` and `ciphertext`. Raises `TypeError` if `App` is given a sync bus, or `SyncApp` an async bus.
        """
        payload = _encode_event(channel, event, data, socket_id, traceparent)
        return await bus._trigger(self._prefix + channel, payload, key)

    async def revoke_tokens(self, url: str, user: str | int, *, tls: SSLContext | None = None) -> None:
        """Revoke the user's tokens that were issued up to the current second, and close the connections that use them.

        `url` is the address of the port that serves browsers, such as `https://bus.example.com`.

        Raises `ValueError` if the node rejects the request. Raises `NotAccepted` or `OutcomeUnknown` after a failure
        that you can retry.
        """
        await asyncio.to_thread(self._end_access, url, f"{_user_path(user)}/revoke_tokens", tls)

    async def terminate_connections(
        self, url: str, user: str | int, *, tls: SSLContext | None = None
    ) -> dict[str, str]:
        """Close all of a user's connections, SSE streams and live stream reads, and revoke the user's tokens.

        When the call returns, no later event reaches the user. The result is always an empty dictionary. See
        `revoke_tokens` for `url` and the errors.
        """
        return await asyncio.to_thread(self._end_access, url, f"{_user_path(user)}/terminate_connections", tls)

    async def remove_user(
        self, url: str, channel: str, user: str | int, *, tls: SSLContext | None = None
    ) -> dict[str, str]:
        """Remove a user from a private or presence channel.

        Signatures and tokens that were issued earlier no longer give the user access to the channel. See
        `terminate_connections` for the result and the errors.
        """
        return await asyncio.to_thread(self._end_access, url, f"{_channel_path(channel)}{_user_path(user)}/remove", tls)

    async def history(
        self,
        url: str,
        channel: str,
        *,
        limit: int = HISTORY_PAGE_EVENTS,
        direction: Literal["newest_first", "oldest_first"] = "newest_first",
        cursor: MessageId | str | None = None,
        tls: SSLContext | None = None,
    ) -> dict[str, Any]:
        """Return one page of a channel's events.

        The page contains the events as `items`, a `next_cursor` for the next page, and the `last_id` from which
        browsers can resume. docs/reference/resuming.md describes all fields. See `revoke_tokens` for `url` and the
        errors.
        """
        return await asyncio.to_thread(self._history, url, channel, limit, direction, cursor, tls)


class SyncApp(_BaseApp):
    """A blocking version of `App`, for programs that don't use asyncio."""

    def trigger(
        self,
        bus: riverbus.sync.Bus,
        channel: str,
        event: str,
        data: Any,
        *,
        socket_id: str | None = None,
        key: str | None = None,
        traceparent: str | None = None,
    ) -> MessageId:
        if isinstance(bus, riverbus.Bus):
            raise TypeError("bus must come from riverbus.sync.connect(), got an async bus: use App with that one")
        return bus._trigger(self._prefix + channel, _encode_event(channel, event, data, socket_id, traceparent), key)

    def revoke_tokens(self, url: str, user: str | int, *, tls: SSLContext | None = None) -> None:
        self._end_access(url, f"{_user_path(user)}/revoke_tokens", tls)

    def terminate_connections(self, url: str, user: str | int, *, tls: SSLContext | None = None) -> dict[str, str]:
        return self._end_access(url, f"{_user_path(user)}/terminate_connections", tls)

    def remove_user(self, url: str, channel: str, user: str | int, *, tls: SSLContext | None = None) -> dict[str, str]:
        return self._end_access(url, f"{_channel_path(channel)}{_user_path(user)}/remove", tls)

    def history(
        self,
        url: str,
        channel: str,
        *,
        limit: int = HISTORY_PAGE_EVENTS,
        direction: Literal["newest_first", "oldest_first"] = "newest_first",
        cursor: MessageId | str | None = None,
        tls: SSLContext | None = None,
    ) -> dict[str, Any]:
        return self._history(url, channel, limit, direction, cursor, tls)


def _encode_event(channel: str, event: str, data: Any, socket_id: str | None, traceparent: str | None) -> bytes:
    """Returns the payload that browsers get as this event. Raises ValueError and TypeError."""
    encoded = checked_data(channel, event, data)
    return json_of(Event(event, msgspec.Raw(encoded), socket_id, traceparent=traceparent))


def _channel_path(channel: str) -> str:
    return f"/channels/{quote(channel, safe='')}"


def _user_path(user: str | int) -> str:
    return f"/users/{quote(str(user), safe='')}"


def _send(method: str, url: str, target: str, tls: SSLContext | None) -> tuple[int, bytes]:
    """Send a request, and return the response's status and body. It blocks. Raises OutcomeUnknown."""
    parts = urlsplit(url)
    if parts.scheme not in ("http", "https") or not parts.hostname:
        raise ValueError("url must begin with http:// or https:// and a host, as in http://127.0.0.1:6001")
    if parts.scheme == "https":
        connection: HTTPConnection = HTTPSConnection(parts.netloc, timeout=_ANSWER_S, context=tls or client_context())
    else:
        connection = HTTPConnection(parts.netloc, timeout=_ANSWER_S)
    try:
        connection.request(method, parts.path.rstrip("/") + target)
        response = connection.getresponse()
        return response.status, response.read()
    except (OSError, HTTPException) as error:
        raise OutcomeUnknown(f"no answer from {parts.hostname}: {error}") from error
    finally:
        connection.close()


def _check(socket_id: str, channel: str = "") -> None:
    """With a colon more, the signature would be good for another channel."""
    if SOCKET_ID.fullmatch(socket_id) is None:
        raise ValueError(f"socket_id must be two numbers joined by a dot, such as 123.456, got {socket_id[:50]!r}")
    if ":" in channel:
        raise ValueError(f"channel must not contain a colon, got {channel[:200]!r}")
