"""Simulates a backend that removes users from a channel and then bans them, and checks that their access ends.

The backend stops signing subscriptions for a user before it withdraws the user's access. The user's browser keeps
trying the credentials that it already has: its token on any process, and its signatures on the socket for which they
were issued. It also requests history. Half of the published events bypass the Raft log. Each user has four browsers,
of which two have credentials that name no user. A ban does not concern those two.

- A5: An event that is published after a confirmed withdrawal does not reach the user.
- A6: A client loses only the access that the backend asked to withdraw from its user. Only a client that names no user
  is made to authorize again because of another user, and only after a removal from its channel. Bystanders with each
  kind of credential check this in a channel from which nobody is removed.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from functools import partial
from itertools import product
from math import inf
from random import Random
from typing import Any

import msgspec

from riverbus import limits
from riverbus.commands import Publish
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.signatures import TIMESTAMP_APART_S
from riverbus.core.pusher.user_connections import TERMINATED
from riverbus.core.pusher.withdrawals import Outcome, withdraw
from riverbus.messages import Kind
from riverbus.messages.refusals import Cause
from riverbus.messages.revocations import EVERYTHING
from riverbus.messages.tokens import Rights, issue
from riverbus.sim.browsers import OTHER_APP, PusherJs, WebClients, WebSocketClient
from riverbus.sim.clock import EPOCH_MS
from riverbus.sim.process import SimProcess

_CHANNELS = ("private-team", "private-board", "private-inbox")
_LOBBY = "private-lobby"
_WITHDRAWN = Cause.AUTH_OUTDATED, Cause.ACCESS_CHANGED, Cause.TOKEN_REVOKED, Cause.USER_BANNED, Cause.USER_REMOVED
_USERS = 3
_CALL_PACE_S, _EVENT_PACE_S, _RETRY_PACE_S = (0.1, 0.9), (0.02, 0.2), (0.3, 2.0)
_LINGER_S = 4.0  # a banned user's clients try for so long, and then become those of a new user


@dataclass(eq=False)
class _Account:
    name: str
    asked: set[str] = field(default_factory=set)  # the scopes that the backend no longer signs for
    # By scope: the number of the last event before the first answer.
    confirmed: dict[str, int] = field(default_factory=dict)


class Moderator:
    """The backend. It publishes numbered events, takes access away, and judges what the clients hear."""

    def __init__(self, web_clients: WebClients, random: Random) -> None:
        self._web_clients = web_clients
        self._world = web_clients.world
        self._random = random
        self._events = 0
        self._users = 0
        self.accounts: list[_Account] = []

    def begin(self) -> None:
        if not self._world.swarm.has_withdrawals:
            return
        self.accounts = [self._new_account() for _ in range(_USERS)]
        for seat in range(_USERS):
            for has_token, is_named in product((False, True), repeat=2):
                random = Random(self._random.getrandbits(64))
                StubbornClient(self._web_clients, self, seat, random, has_token=has_token, is_named=is_named)
        for has_token, is_named in product((False, True), repeat=2):
            random = Random(self._random.getrandbits(64))
            Bystander(self._web_clients, self, random, has_token=has_token, is_named=is_named)
        self._publish_some()
        self._world.clock.after(1.0, self._call_some)

    @property
    def now_s(self) -> int:
        return (EPOCH_MS - self._world.swarm.behind_ms) // 1000 + int(self._world.clock.now)

    def _new_account(self) -> _Account:
        self._users += 1
        return _Account(f"{self._world.era}account-{self._users}")

    def _publish_some(self) -> None:
        if not self._web_clients.is_stopped:
            self._world.clock.after(self._random.uniform(*_EVENT_PACE_S), self._publish_some)
            self._publish(self._random.choice(_CHANNELS))

    def _publish(self, name: str) -> None:
        if not (servers := self._world.servers()):
            return
        server = self._random.choice(servers)
        self._events += 1
        is_logged = self._random.random() < 0.5
        event = {"event": "logged" if is_logged else "relayed", "data": f"{self._world.era}/{self._events}"}
        command = Publish(OTHER_APP.prefix + name.encode(), Kind.PUBLISH, [msgspec.json.encode(event)])
        submit = submit_one if is_logged else partial(submit_one, ack=NONE)
        server.while_running(lambda: submit(server.input(), None, command))

    # --- calls --------------------------------------------------------------------------------------------------------

    def _call_some(self) -> None:
        if self._web_clients.is_stopped:
            return
        self._world.clock.after(self._random.uniform(*_CALL_PACE_S), self._call_some)
        if servers := self._world.servers():
            server = self._random.choice(servers)
            server.while_running(partial(self._call, server, self._random.choice(self.accounts)))

    def _call(self, server: SimProcess, account: _Account) -> None:
        core = server.input()
        if abs(core.wall_ms() / 1000 - self.now_s) > TIMESTAMP_APART_S:  # the API would refuse the request
            return
        scope = EVERYTHING if account.confirmed else self._random.choice(_CHANNELS)
        account.asked.add(scope)
        withdraw(core.pusher, OTHER_APP, account.name, scope, self.now_s, partial(self._on_answer, account, scope))

    def _on_answer(self, account: _Account, scope: str, answer: Outcome) -> None:
        if answer is not None:
            return
        account.confirmed.setdefault(scope, self._events)
        self._world.tally.withdrawals += 1
        if self._web_clients.is_stopped:
            return
        for name in _CHANNELS:
            self._world.clock.after(0.0, partial(self._publish, name))
        if scope == EVERYTHING:
            self._world.clock.after(_LINGER_S, partial(self._replace, account))

    def _replace(self, account: _Account) -> None:
        if account in self.accounts:
            self.accounts[self.accounts.index(account)] = self._new_account()

    # --- the checker --------------------------------------------------------------------------------------------------

    def on_heard(self, account: _Account, is_named: bool, server: SimProcess, message: dict[str, Any]) -> None:
        era, _, number = message["data"].rpartition("/")
        ends = account.confirmed
        last = min(ends.get(message["channel"], inf), ends.get(EVERYTHING, inf) if is_named else inf)
        if era == self._world.era and int(number) > last:
            self._world.say("A5", account.name, f"got {message} at {server}, and lost its access after event {last}")

    def on_withdrawn(self, account: _Account, scope: str) -> None:
        if scope not in account.asked:
            self._world.say("A6", account.name, f"lost {scope}, and the backend has taken {sorted(account.asked)}")

    def on_bystander_disturbed(self, name: str, error_code: str) -> None:
        self._world.say("A6", name, f"got {error_code} because of another user")


class _Subscriber(PusherJs):
    """A web client with a token or with signatures, which may name its user."""

    def __init__(self, web_clients: WebClients, backend: Moderator, name: str, random: Random, has_token: bool) -> None:
        super().__init__(web_clients, name, random, OTHER_APP)
        self._backend = backend
        self._has_token = has_token
        self._issued_s = backend.now_s - TIMESTAMP_APART_S - 1  # older than any call, by any clock that takes one

    def choose(self, socket: WebSocketClient) -> None:
        self.do(self.random.choice(("reload", "doze", "stay")), socket)

    def _join_as(self, user: str | None, socket: WebSocketClient, name: str) -> None:
        if self.socket is not socket or self.web_clients.is_stopped:
            return
        if self._has_token:
            rights = Rights(subscribe=("*",), history=("*",))
            token = issue(self.app.secret, rights, user, None, self._issued_s, limits.TOKEN_TTL_S_MAX)
            socket.say("pusher:subscribe", {"channel": name, "auth": token, "since": "-2"})
        elif user is None:
            self.subscribe(socket, name, since="-2")
        else:
            data = msgspec.json.encode({"user_id": user}).decode()
            self.subscribe(socket, name, f":{data}", channel_data=data, since="-2")


class Bystander(_Subscriber):
    """A web client whose user and whose channel the backend never names in a call."""

    def __init__(
        self, web_clients: WebClients, backend: Moderator, random: Random, *, has_token: bool, is_named: bool
    ) -> None:
        super().__init__(web_clients, backend, "a bystander", random, has_token)
        self._user = "bystander" if is_named else None

    def on_message(self, socket: WebSocketClient, message: dict[str, Any], data: Any) -> None:
        if message["event"] == "pusher:connection_established":
            self.clock.after(self.random.choice((0.0, 1.0)), partial(self._join_as, self._user, socket, _LOBBY))
        elif message["event"] == "pusher:subscription_error" and data["error_code"] in [it.code for it in _WITHDRAWN]:
            self._backend.on_bystander_disturbed(self.name, data["error_code"])

    def on_closed(self, socket: WebSocketClient) -> None:
        for cause in _WITHDRAWN:
            if _was_closed_for(socket, cause):
                self._backend.on_bystander_disturbed(self.name, cause.code)
        super().on_closed(socket)


def _was_closed_for(socket: WebSocketClient, cause: Cause) -> bool:
    """True if the last bytes that the server has written are this error, which need not have arrived."""
    return f'"error_code":"{cause.code}"'.encode() in socket.last_written


class StubbornClient(_Subscriber):
    """A web client that comes back after any close code, and subscribes again after any refusal."""

    def __init__(
        self, web_clients: WebClients, backend: Moderator, seat: int, random: Random, *, has_token: bool, is_named: bool
    ) -> None:
        super().__init__(web_clients, backend, f"stubborn client {seat}", random, has_token)
        self._seat = seat
        self._is_named = is_named
        self._account = backend.accounts[seat]

    def on_code(self, code: int) -> None:
        """Ignores the close code."""

    def on_closed(self, socket: WebSocketClient) -> None:
        if self.socket is not socket:
            return
        if socket.sent_code == TERMINATED.code:
            self._backend.on_withdrawn(self._account, EVERYTHING)
        foreign = Cause.AUTH_OUTDATED if self._is_named else Cause.USER_BANNED
        if _was_closed_for(socket, foreign):
            self._backend.on_bystander_disturbed(self._account.name, foreign.code)
        self._lose(self.random.uniform(0.0, 0.5))

    def on_message(self, socket: WebSocketClient, message: dict[str, Any], data: Any) -> None:
        match message["event"]:
            case "pusher:connection_established":
                self._log_in(socket)
            case "pusher:subscription_error":
                if data["type"] == "Removed":
                    self._backend.on_withdrawn(self._account, message["channel"])
                self.clock.after(self.random.uniform(*_RETRY_PACE_S), partial(self._join, socket, message["channel"]))
            case "logged" | "relayed":
                self._backend.on_heard(self._account, self._is_named, socket.node, message)

    def _log_in(self, socket: WebSocketClient) -> None:
        """Gets the credentials for a new connection, and uses them now or later."""
        if self.socket is not socket or self.web_clients.is_stopped:
            return
        if not socket.session.pusher.registry.access_lease.is_held:  # a real process admits nobody until then
            self.clock.after(limits.TICK_S, partial(self._log_in, socket))
            return
        self._account = account = self._backend.accounts[self._seat]
        delay_s = self.random.choice((0.0, 0.0, 1.0))
        for name in _CHANNELS:
            if self._has_token or account.asked.isdisjoint((name, EVERYTHING)):
                self.clock.after(delay_s, partial(self._join, socket, name))
        if EVERYTHING in account.asked:
            self.clock.after(self.random.uniform(*_RETRY_PACE_S), partial(self._move_on, socket))

    def _move_on(self, socket: WebSocketClient) -> None:
        if self.socket is socket and not self.web_clients.is_stopped:
            self.do("reload", socket)

    def _join(self, socket: WebSocketClient, name: str) -> None:
        self._join_as(self._account.name if self._is_named else None, socket, name)
