"""Keeps the public keys of the apps' identity providers up to date.

A node fetches the keys from the provider. A gateway (a worker or an edge) requests them from its upstream node. Keys
are cached per source, where a source is the value of an app's `tokens.jwks` setting.

Invariants:

- At most one fetch per source is in flight, and a node starts those fetches at least JWKS_GAP_S apart, no matter which
  tokens clients send.
- A key is considered missing only after a fetch that started after the key was requested.
- A failed fetch changes no keys, and older keys never replace newer keys. An edge can therefore continue to verify its
  users' tokens if its upstream node started during a provider outage, or has not yet seen a key rotation.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from math import inf
from typing import NamedTuple, TypeAlias

import msgspec

from riverbus import limits
from riverbus.core.access.jwks import NO_KEYS, SUPPORTED, KeySet
from riverbus.core.loop.steps import Task
from riverbus.core.sessions.registry import Registry
from riverbus.messages.pusher import App
from riverbus.messages.tokens import FetchedKeys

FAILING_JWKS = "keys of identity providers"  # the subject of a warning
_CURE = "check the app's tokens.jwks, and that this node reaches it"
_NO_SOURCE = "the node has no app with this tokens.jwks"
_SHOWN_MAX = 5  # sources in the warning
_STAGGER_S = 0.01  # between the fetches of sources that are due together
_ANSWER_US = 20

# It gets a source, the `kid` of `ProviderKeys.read`, and a function that it calls once, within a turn.
FetchKeys: TypeAlias = Callable[[str, str | None, Callable[[FetchedKeys], None]], None]


class _KeyRequest(NamedTuple):
    kid: str
    asked_at: float
    done: Callable[[FetchedKeys], None]


class _KeySource(msgspec.Struct, eq=False):
    name: str
    app_id: str = ""  # of one app that uses it
    keys: KeySet = NO_KEYS
    keys_at: float = -inf  # the provider had them at this time, or later
    error: str = ""  # of the last fetch
    began_at: float = -inf  # the last fetch
    due_at: float = inf  # the next one
    is_fetching: bool = False
    waiting: list[_KeyRequest] = []  # for the next one

    @property
    def trouble(self) -> str:
        is_empty = self.keys_at > -inf and not self.keys.keys
        return self.error or (f"it has no key for {SUPPORTED}" if is_empty else "")

    def held(self, asked_at: float) -> FetchedKeys:
        """Returns the keys with their age at the time of a request, which a gateway knows by its own clock."""
        if self.keys_at == -inf:
            return FetchedKeys(error=self.error)
        return FetchedKeys(self.keys.document, max(0.0, asked_at - self.keys_at), self.error)


class ProviderKeys:
    fetch: FetchKeys  # a node's runtime sets it

    def __init__(self, registry: Registry, from_home: FetchKeys | None = None) -> None:
        self._registry = registry
        self._backend = registry.backend
        self._sources: dict[str, _KeySource] = {}
        self._refresh_s = limits.JWKS_REFRESH_S
        self._gap_s = limits.JWKS_GAP_S
        if from_home is not None:  # a gateway's home may be asked far more often than a provider
            self.fetch = from_home
            self._refresh_s = limits.JWKS_HOME_POLL_S
            self._gap_s = limits.TICK_S

    def configure(self, apps: Iterable[App]) -> None:
        """Begins to fetch the keys that these apps need, and forgets all others."""
        old = self._sources
        wanted = {app.provider.jwks: app.id for app in apps if app.provider is not msgspec.UNSET}
        self._sources = {name: old.get(name) or _KeySource(name) for name in wanted}
        for name, app_id in wanted.items():
            self._sources[name].app_id = app_id
        self._plan_all(source for source in self._sources.values() if source.name not in old)
        for source in old.values():
            if source.name not in wanted:
                source.error = _NO_SOURCE
                self._registry.spawn(_answer(source, source.waiting))
                source.waiting = []

    def refresh(self) -> None:
        """Fetches all keys again soon."""
        self._plan_all(self._sources.values())

    def keys_of(self, name: str) -> KeySet:
        source = self._sources.get(name)
        return NO_KEYS if source is None else source.keys

    def read(self, name: str, kid: str | None, done: Callable[[FetchedKeys], None]) -> None:
        """Calls `done` with a source's keys, once they have `kid` or were fetched anew.

        An empty `kid` always needs a fetch, and None never does.
        """
        source = self._sources.get(name)
        if source is None:
            done(FetchedKeys(error=_NO_SOURCE))
        elif kid is None or kid in source.keys.kids:
            done(source.held(self._backend.time()))
        elif len(source.waiting) >= limits.JWKS_WAITING_MAX:
            done(FetchedKeys(error="too many clients wait for them"))
        else:
            source.waiting.append(_KeyRequest(kid, self._backend.time(), done))
            self._plan(source, 0)

    def troubles(self) -> list[str]:
        """Returns a text for each source that can't be fetched, or has no usable key."""
        return [f"app {each.app_id} ({each.trouble})" for each in self._sources.values() if each.trouble]

    def warnings(self) -> dict[str, str]:
        shown = ", ".join(self.troubles()[:_SHOWN_MAX])
        return (
            {FAILING_JWKS: f"this node cannot fetch keys from the identity provider of {shown}: {_CURE}"}
            if shown
            else {}
        )

    # --- fetching -----------------------------------------------------------------------------------------------------

    def _plan_all(self, sources: Iterable[_KeySource]) -> None:
        for number, source in enumerate(sources):
            self._plan(source, number * _STAGGER_S)

    def _plan(self, source: _KeySource, delay_s: float) -> None:
        """Schedules a fetch, unless one is due earlier."""
        due_at = max(self._backend.time() + delay_s, source.began_at + self._gap_s)
        if due_at < source.due_at:
            source.due_at = due_at
            self._backend.schedule(due_at, partial(self._begin, source, due_at))

    def _begin(self, source: _KeySource, due_at: float) -> None:
        if due_at != source.due_at or self._sources.get(source.name) is not source:
            return
        source.due_at = inf
        if source.is_fetching:  # its end plans the next
            return
        requests = source.waiting
        source.waiting = []
        source.is_fetching = True
        source.began_at = self._backend.time()
        self.fetch(source.name, _wanted_kid(requests), partial(self._on_fetched, source, requests))

    def _on_fetched(self, source: _KeySource, requests: list[_KeyRequest], fetched: FetchedKeys) -> None:
        """Takes the keys, and answers the fetch's requests, with the later ones whose key has come."""
        source.is_fetching = False
        source.error = fetched.error
        try:
            _take(source, fetched)
        except ValueError as error:
            source.error = str(error)
        requests += [each for each in source.waiting if each.kid in source.keys.kids]
        source.waiting = [each for each in source.waiting if each.kid not in source.keys.kids]
        if requests:
            self._registry.spawn(_answer(source, requests))
        pause_s = min(self._refresh_s, limits.JWKS_RETRY_S) if source.trouble else self._refresh_s
        self._plan(source, 0 if source.waiting else pause_s)


def _wanted_kid(requests: Sequence[_KeyRequest]) -> str | None:
    """Returns the `kid` for one call of `ProviderKeys.read` at a home that settles all these requests."""
    kids = {each.kid for each in requests}
    return "" if len(kids) > 1 else next(iter(kids), None)


def _take(source: _KeySource, fetched: FetchedKeys) -> None:
    """Stores fetched keys. Raises ValueError if they are malformed, or the source has newer ones."""
    keys_at = source.began_at - fetched.age_s
    if fetched.document is None:
        return
    if fetched.document != source.keys.document:
        if keys_at < source.keys_at:
            raise ValueError(fetched.error or "this gateway's node has older keys, and must fetch them again")
        keys = KeySet(fetched.document)
        if keys.document != source.keys.document:  # tokens are cached for one set
            source.keys = keys
    source.keys_at = max(source.keys_at, keys_at)


def _answer(source: _KeySource, requests: Sequence[_KeyRequest]) -> Task[None]:
    for request in requests:
        request.done(source.held(request.asked_at))
        yield _ANSWER_US
