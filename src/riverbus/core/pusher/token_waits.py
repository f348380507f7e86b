"""Holds a client's request until its token from an identity provider can be verified.

Verification may have to wait for a new public key, or for an event loop iteration with enough CPU time left. The result
is then cached, so the code that uses the token never has to wait.

pusher-js never retries a failed subscription, so a WebSocket message whose token is not ready is held instead of
rejected. Later messages from the same client are held too, to preserve their order. If the keys cannot be fetched, the
connection is closed with code 4100, which makes the client reconnect and subscribe again.

Messages also wait here while the access lease is lapsed (core/sessions/access_lease.py), if they present a credential
or change the subscriptions of a client whose output is withheld.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING

import msgspec

from riverbus import limits
from riverbus.core.access.tokens import Tokens
from riverbus.core.loop.steps import Task
from riverbus.core.model.shares import Shares, room_of
from riverbus.core.pusher import grants
from riverbus.core.pusher.provider_keys import ProviderKeys
from riverbus.core.pusher.subscribing import is_private
from riverbus.core.sessions.registry import Registry
from riverbus.messages.pusher import App, ClientEvent, Join, Ping, Pong, Quit, Renew, Said, SignIn, failure_of
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.tokens import FetchedKeys

if TYPE_CHECKING:
    from riverbus.core.pusher.session import WebSession

_VERIFY_US = 500
_MESSAGE_US = 200
_MESSAGE_BYTES = 300  # the memory of a held message, beside its text


class _HeldMessages(msgspec.Struct):
    messages: deque[Said] = msgspec.field(default_factory=deque)
    size: int = 0  # of all that were added


class TokenWaits:
    def __init__(self, registry: Registry, tokens: Tokens, keys: ProviderKeys) -> None:
        self._registry = registry
        self._tokens = tokens
        self._keys = keys
        self._held: dict[WebSession, _HeldMessages] = {}
        self._shares = Shares()
        self._lease = registry.access_lease
        self._awaiting_lease: dict[WebSession, None] = {}

    @property
    def held_bytes(self) -> int:
        return self._shares.total

    def is_ready(self, app: App, token: str) -> bool:
        """True if a token can be judged now. It verifies a new one, if the turn has time for that."""
        if not self._tokens.is_of_provider(app, token):
            return True
        has_time = self._registry.queue.left > 0 or self._tokens.is_cached(app, token)
        return has_time and self._missing_kid(app, token) is None

    def wait(self, app: App, token: str, done: Callable[[Reason | None], None]) -> None:
        """Waits for a token that is not ready. `done` gets None if it can be judged, or else why not."""
        self._registry.spawn(self._wait(app, token, done))

    def _wait(self, app: App, token: str, done: Callable[[Reason | None], None]) -> Task[None]:
        def on_keys(fetched: FetchedKeys) -> None:
            is_missing = self._missing_kid(app, token) is not None
            done(Cause.PROVIDER_UNAVAILABLE(problem=fetched.error) if is_missing and fetched.error else None)

        assert app.provider is not msgspec.UNSET
        kid = self._missing_kid(app, token)
        if kid is None:
            done(None)
        else:
            self._keys.read(app.provider.jwks, kid, on_keys)
        yield _MESSAGE_US

    def _missing_kid(self, app: App, token: str) -> str | None:
        if not self._tokens.is_cached(app, token):
            self._registry.queue.spend(_VERIFY_US)
        return self._tokens.missing_kid(app, token)

    # --- WebSockets ---------------------------------------------------------------------------------------------------

    def holds(self, session: WebSession, said: Said) -> bool:
        """Keeps a client's message for later and returns True, if its token or an earlier one has to wait."""
        if session not in self._held:
            if self._lease.is_lapsed and self._needs_lease(session, said):
                self._awaiting_lease[session] = None
            elif session.app.provider is msgspec.UNSET or self.is_ready(session.app, _token_of(said)):
                return False
            else:
                self._wait_for(session, _token_of(said))
            self._held[session] = _HeldMessages()
        elif isinstance(said, Ping | Pong):
            return False
        self._add(session, said)
        return True

    def _needs_lease(self, session: WebSession, said: Said) -> bool:
        """True if the message must wait for the lease. A renewal must not, because the present token could expire."""
        if not isinstance(said, Join | SignIn | Quit):
            return False
        return session.is_withheld or (bool(_token_of(said)) and self._lease.has_lapsed_since(session.began_at))

    def awaits_lease(self, session: WebSession) -> bool:
        return session in self._awaiting_lease

    def on_lease_regained(self) -> None:
        sessions, self._awaiting_lease = self._awaiting_lease, {}
        for session in sessions:
            self._on_waited(session, "", None)

    def forget(self, session: WebSession) -> None:
        """Drops a client's held messages."""
        self._awaiting_lease.pop(session, None)
        if (held := self._held.pop(session, None)) is not None:
            self._shares.add(session.app.id, -held.size)
            held.messages.clear()

    def _add(self, session: WebSession, said: Said) -> None:
        if isinstance(said, ClientEvent):  # or its data would keep the whole frame in memory
            said = msgspec.structs.replace(said, data=said.data.copy())
        size = _MESSAGE_BYTES + len(msgspec.json.encode(said))
        held = self._held[session]
        held.messages.append(said)
        held.size += size
        shares, app_id = self._shares, session.app.id
        room = room_of(shares.held_by(app_id), shares.total, limits.JWKS_HELD_BYTES_MAX, session.pusher.app_count)
        shares.add(app_id, size)
        if held.size > limits.JWKS_CLIENT_BYTES_MAX or size > room:
            self.forget(session)
            session.fail(failure_of(Cause.PROVIDER_UNAVAILABLE(problem="too many messages wait for them")), "token")

    def _wait_for(self, session: WebSession, token: str) -> None:
        self.wait(session.app, token, partial(self._on_waited, session, token))

    def _on_waited(self, session: WebSession, token: str, error: Reason | None) -> None:
        self._registry.spawn(self._release(session, token, error))

    def _release(self, session: WebSession, awaited: str, error: Reason | None) -> Task[None]:
        """Handles a client's held messages, up to the next token that has to wait."""
        held = self._held.get(session, _HeldMessages())
        while held.messages and not session.is_closing and not session.is_cut_off:
            if self._needs_lease(session, held.messages[0]):
                self._awaiting_lease[session] = None
                return
            token = _token_of(held.messages[0])
            if token != awaited and not self.is_ready(session.app, token):
                self._wait_for(session, token)
                return
            said = held.messages.popleft()
            if token != awaited or not error:
                session.handle_one(said)
            elif isinstance(said, Renew):  # its present token still holds
                grants.refuse(session, error, "token")
            else:
                session.fail(failure_of(error), "token")
            yield _MESSAGE_US
        self.forget(session)


def _token_of(said: Said) -> str:
    """Returns the part of a message that may be a token, or an empty text."""
    if isinstance(said, SignIn) or (isinstance(said, Join) and is_private(said.channel)):
        return said.auth
    return said.token if isinstance(said, Renew) else ""
