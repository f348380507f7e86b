"""Finds a home for an edge: the node with the fewest edges, among those that answer quickly.

The homes are tried in a random order, and the last one last. Writes wait during a change of home, so the next home is
tried as soon as one has failed, has other edges, or has been silent for HEAD_START_S. The slow attempt goes on, because
the home may just be far away. Once any home has answered, the others have another HEAD_START_S to prove better.

A home that the edge has recently left ranks last, because it may have few edges for the same reason.
A home that fails, or whose link ends at once, is left alone for a time that doubles.
"""

from __future__ import annotations

import asyncio
import secrets
import ssl
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from random import Random
from typing import cast

import structlog

from riverbus import limits
from riverbus.messages.feed import VERSION
from riverbus.runtime import outgoing
from riverbus.runtime.config.units import Address, words_of
from riverbus.runtime.feeds.link import Link
from riverbus.runtime.feeds.login import NONCE_BYTES, ClientPorts, EdgeLogin, Hello, Load, LoginError, Unfinished
from riverbus.runtime.security.tls import reason_of

log = structlog.get_logger("riverbus.edge")

HEAD_START_S = 0.1
PAUSE_S_MIN, PAUSE_S_MAX = 0.05, 1.0
STEADY_S = 2.0  # a link that ends sooner counts as a failure
SHUNNED_S = 10.0  # how long a home that the edge has left ranks last
FIRST_CHOICE_S = 3.0  # a new edge has no clients yet, so it can wait for nodes that start at the same time
_SAID_S = 60.0  # the same trouble with a home is logged once in this time


@dataclass
class _Home:
    address: Address
    pause_s: float = 0.0
    not_before: float = 0.0
    shunned_until: float = 0.0
    trouble: str = ""
    said_at: float = 0.0


class Dialer:
    """Connects an edge to one of its homes.

    Call `find`, then `on_lost` when that link has ended, and `find` again. `tls` returns a home's context, or None.
    """

    def __init__(
        self, name: str, client_ports: ClientPorts, tls: Callable[[Address], ssl.SSLContext | None], random: Random
    ) -> None:
        self.cluster_id = ""  # that of the first home. Positions in the log mean nothing in another cluster
        self._name = name
        self._client_ports = client_ports
        self._tls = tls
        self._random = random
        self._loop = asyncio.get_running_loop()
        self._secret = b""
        self._homes: list[_Home] = []  # the next to try is the first
        self._linked: _Home | None = None
        self._linked_at = 0.0

    @property
    def home(self) -> Address | None:
        return None if self._linked is None else self._linked.address

    def configure(self, homes: Sequence[Address], secret: bytes) -> None:
        """Sets the homes and the secret for the next call of `find`."""
        known = {home.address: home for home in self._homes}
        self._homes = [known.get(address) or _Home(address) for address in dict.fromkeys(homes)]
        self._random.shuffle(self._homes)
        self._secret = secret

    def troubles(self) -> list[str]:
        return sorted(f"{home.address}: {home.trouble}" for home in self._homes if home.trouble)

    async def find(self) -> Link:
        """Dials the homes until one lets this edge log in, and returns that link.

        The feed begins with the login's `rest`. Open the link before the loop goes on.
        """
        patient_until = None
        while True:
            link, home, is_best = await self._race()
            patient_until = patient_until or self._loop.time() + (0 if self.cluster_id else FIRST_CHOICE_S)
            if not link.is_open:  # its login was some turns of the loop ago
                self._on_failure(home, "the upstream node closed the connection")
            elif is_best or self._loop.time() >= patient_until:
                break
            else:
                link.drop("other upstream nodes may be starting")
                await asyncio.sleep(self._random.uniform(PAUSE_S_MIN, 4 * PAUSE_S_MIN))
        login = link.login
        assert isinstance(login, EdgeLogin)
        login.accept()
        self.cluster_id, self._linked, self._linked_at = login.cluster_id, home, self._loop.time()
        return link

    def on_lost(self, reason: str) -> None:
        home, self._linked = self._linked, None
        assert home is not None
        home.shunned_until = self._loop.time() + SHUNNED_S
        self._homes.sort(key=lambda each: each is home)
        if self._loop.time() < self._linked_at + STEADY_S:
            self._on_failure(home, reason)
        else:
            home.pause_s, home.trouble = 0.0, ""
            log.warning("lost the link to the upstream node", home=str(home.address), reason=reason)

    async def _race(self) -> tuple[Link, _Home, bool]:
        """Logs in at the best home that answers. Also returns whether no other could be better, even in a moment."""
        turns = [asyncio.Event() for _ in range(len(self._homes) + 1)]
        turns[0].set()
        tries = {
            self._loop.create_task(self._keep_trying(home, turns[at], turns[at + 1])): home
            for at, home in enumerate(self._homes)
        }
        try:
            best = await self._choose(tries)
            link, home = best.result(), tries.pop(best)
            are_all_fit = all(task.done() and not _load_of(task.result()).is_unfit for task in tries)
            return link, home, are_all_fit or _load_of(link) == Load()
        finally:
            for task in tries:
                if not task.cancel() and not task.cancelled() and task.exception() is None:
                    task.result().drop("another upstream node was chosen")

    async def _choose(self, tries: dict[asyncio.Task[Link], _Home]) -> asyncio.Task[Link]:
        """Waits for the first login, and briefly for any that could be better. Of equals, the first in order wins."""
        await asyncio.wait(tries, return_when=asyncio.FIRST_COMPLETED)
        until = self._loop.time() + HEAD_START_S
        while True:
            best = min((task for task in tries if task.done()), key=lambda task: self._rank(tries[task], task.result()))
            rank = self._rank(tries[best], best.result())
            hopeful = [task for task, home in tries.items() if not task.done() and self._rank(home, None) < rank]
            if not hopeful or (left_s := until - self._loop.time()) <= 0:
                return best
            await asyncio.wait(hopeful, timeout=left_s, return_when=asyncio.FIRST_COMPLETED)

    def _rank(self, home: _Home, link: Link | None) -> tuple[bool, Load]:
        """Returns a home's rank, of which the lowest is the best. Before its login, that is the best possible one."""
        return home.shunned_until > self._loop.time(), Load() if link is None else _load_of(link)

    async def _keep_trying(self, home: _Home, turn: asyncio.Event, next_turn: asyncio.Event) -> Link:
        await turn.wait()
        head_start = self._loop.call_later(HEAD_START_S, next_turn.set)
        try:
            while True:
                if (pause_s := home.not_before - self._loop.time()) > 0:
                    next_turn.set()
                    await asyncio.sleep(pause_s)
                try:
                    link = await self._log_in(home.address)
                except (LoginError, OSError, UnicodeError) as error:  # the last one: a name that can't be in the DNS
                    self._on_failure(home, _reason(error))
                    next_turn.set()
                else:
                    if self._rank(home, link) > (False, Load()):
                        next_turn.set()
                    return link
        finally:
            head_start.cancel()

    async def _log_in(self, address: Address) -> Link:
        hello = Hello(VERSION, secrets.token_bytes(NONCE_BYTES), self._name, self.cluster_id, self._client_ports)
        ended: asyncio.Future[LoginError | None] = self._loop.create_future()

        def on_end(_: Link, error: LoginError | None) -> None:
            with suppress(asyncio.InvalidStateError):  # the attempt was cancelled
                ended.set_result(error)

        secret, tls = self._secret, self._tls(address)
        link = Link(lambda send: EdgeLogin(hello, secret, send), on_end)
        async with asyncio.timeout(limits.HANDSHAKE_DEADLINE_S):
            await outgoing.connect(link, *address, tls)
        try:
            error = await ended
        except asyncio.CancelledError:
            link.drop("another upstream node was chosen")
            raise
        if isinstance(error, Unfinished) and not link.login.theirs.nonce:
            hint = (
                "check that the address is its gateway.listen, and that it has TLS enabled"
                if tls is None
                else "check whether it requires a client certificate"
            )
            raise LoginError(f"the upstream node closed the connection without a reply: {hint}")
        if error is not None:
            raise LoginError(f"refused: {error}" if error.is_theirs else str(error))
        return link

    def _on_failure(self, home: _Home, reason: str) -> None:
        now = self._loop.time()
        home.pause_s = min(PAUSE_S_MAX, max(PAUSE_S_MIN, 2 * home.pause_s))
        home.not_before = now + home.pause_s * self._random.uniform(0.5, 1.0)
        if reason != home.trouble or now >= home.said_at + _SAID_S:
            log.warning("cannot connect to an upstream node", home=str(home.address), reason=reason)
            home.trouble, home.said_at = reason, now


def _load_of(link: Link) -> Load:
    return cast(EdgeLogin, link.login).load


def _reason(error: Exception) -> str:
    if isinstance(error, ssl.SSLError):
        return f"TLS: {reason_of(error, 'gateway.tls')}"
    if isinstance(error, TimeoutError):
        return f"no connection within {limits.HANDSHAKE_DEADLINE_S:g} s"
    return (words_of(error) if isinstance(error, OSError) else str(error)) or "the upstream node closed the connection"
