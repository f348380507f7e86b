"""Simulates an administrator who creates Redis users and revokes their access, and checks who loses access.

Each user in turn may use one channel and one key, until ACL DELUSER or ACL SETUSER takes that away. The user's clients
keep trying, on their connections and on new ones. A bystander has the same permissions, which never change. The
administrator publishes numbered messages, also right after each revocation. The rules are those of withdrawals.py:

- A5: After a revocation was acknowledged, the user receives no later message, and no later command of it succeeds.
- A6: A user that nobody has revoked is not refused and misses no message. It is not disconnected while its process has
  been healthy (`HealthyPeriods`) for a while.

Each user is created by a single command, because a repeated one could take effect after the revocation.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from math import inf
from random import Random

from riverbus.sim.clients import command
from riverbus.sim.cluster import SimCluster
from riverbus.sim.process import SimProcess
from riverbus.sim.reconnecting import Asking, Reconnecting

_CHANNEL, _KEY = b"for-tenants", b"of-tenants"
_GRANT = b"on", b"nopass", b"&" + _CHANNEL, b"~" + _KEY, b"+@all"
_REVOCATIONS = (b"DELUSER",), (b"SETUSER", b"reset"), (b"SETUSER", b"resetchannels", b"resetkeys")
_PACE_S = (0.05, 0.4)
_HEALTHY_S = 3.0  # enough for a process to renew its lease, and to stop sending listeners away


@dataclass(eq=False)
class _User:
    name: bytes
    is_created: bool = False  # the command was acknowledged
    is_asked_to_leave: bool = False  # a revocation was sent
    revoked_at: float = inf  # when the first revocation was acknowledged


@dataclass
class _Messages:
    """The times of the administrator's publishes, by their numbers."""

    sent_at: list[float] = field(default_factory=list)
    acknowledged_at: dict[int, float] = field(default_factory=dict)


def revocation_clients(world: SimCluster, seeds: Random) -> list[Reconnecting]:
    revoker = Revoker(world, seeds)
    roles: dict[str, Callable[[], _User]] = {"tenant": lambda: revoker.tenant, "bystander": lambda: revoker.bystander}
    clients: list[Reconnecting] = [revoker]
    for role, user in roles.items():
        clients.append(UserSubscriber(world, f"listening {role}", seeds, user, revoker.messages))
        clients.append(UserCommander(world, f"asking {role}", seeds, user))
    return clients


class Revoker(Asking):
    """The administrator. It sends one command at a time."""

    def __init__(self, world: SimCluster, seeds: Random) -> None:
        super().__init__(world, "revoker", seeds)
        self.messages = _Messages()
        self._users = 0
        self.bystander = _User(f"{world.era}bystander".encode())
        self.tenant = _User(b"")
        self.keep_doing(_PACE_S, self.poll)

    def check_reply(self, *_: object, **__: object) -> None:
        """A revocation waits for other processes, so it has no deadline of a write."""

    def on_idle(self) -> None:
        tenant = self.tenant
        if not self.bystander.is_created:
            self._create(self.bystander)
        elif self.random.random() < 0.5:
            self._publish()
        elif tenant.is_created and tenant.revoked_at == inf:
            tenant.is_asked_to_leave = True
            verb, *rules = self.random.choice(_REVOCATIONS)
            self.ask(partial(self._on_revoked, tenant), (b"ACL", verb, tenant.name, *rules))
        else:
            self._users += 1
            self.tenant = _User(f"{self.world.era}tenant-{self._users}".encode())
            self._create(self.tenant)

    def _create(self, user: _User) -> None:
        def on_reply(reply: object) -> None:
            user.is_created = reply == b"OK"

        self.ask(on_reply, (b"ACL", b"SETUSER", user.name, *_GRANT))

    def _on_revoked(self, user: _User, reply: object) -> None:
        if not isinstance(reply, Exception):
            user.revoked_at = self.world.clock.now
            self.world.tally.revoked_users += 1
            if not self.is_stopped:
                self._publish()

    def _publish(self) -> None:
        number, clock = len(self.messages.sent_at), self.world.clock

        def on_reply(reply: object) -> None:
            if not isinstance(reply, Exception):
                self.messages.acknowledged_at[number] = clock.now

        self.messages.sent_at.append(clock.now)
        self.ask(on_reply, (b"PUBLISH", _CHANNEL, f"{self.world.era}/{number}".encode()))


class _UserClient(Reconnecting):
    """Logs in as the current user of its role, and moves on to the next user a while after that one was created."""

    def __init__(self, world: SimCluster, name: str, seeds: Random, current: Callable[[], _User]) -> None:
        super().__init__(world, name, seeds)
        self._current = current
        self._user = current()
        self._server: SimProcess | None = None  # set while it is logged in
        self._boot = 0
        self.now_and_then((0.2, 1.0), self._follow_user)

    def _follow_user(self) -> None:
        if self._server is None or self._user is not self._current() or self.random.random() < 0.05:
            self._server = None
            self.leave()

    def on_connected(self) -> None:
        self._user = self._current()
        self.send(command(b"AUTH", self._user.name, b"any"))

    def on_reply(self, reply: object) -> None:
        if self._server is not None:
            if str(reply).startswith(("NOPERM", "NOAUTH")) and not self._user.is_asked_to_leave:
                self.say("A6", f"got {reply!r}")
            self.on_answer(reply)
        elif reply == b"OK" and self.connection is not None:
            self._server, self._boot = self.connection.node, self.connection.boot
            self.on_logged_in()

    def on_closed(self) -> None:
        server = self._server
        if server is not None and not self._user.is_asked_to_leave and self.must_be_served(server):
            self.say("A6", "was disconnected")
        self._server = None

    def must_be_served(self, server: SimProcess) -> bool:
        return server.is_in(self._boot) and server.takes_clients and self.world.calm.lasted_s(server) > _HEALTHY_S

    def say(self, rule: str, text: str) -> None:
        self.world.say(rule, self._user.name.decode(), f"{self.name} at {self._server} {text}")

    def on_logged_in(self) -> None: ...

    def on_answer(self, reply: object) -> None: ...


class UserSubscriber(_UserClient):
    def __init__(
        self, world: SimCluster, name: str, seeds: Random, current: Callable[[], _User], messages: _Messages
    ) -> None:
        super().__init__(world, name, seeds, current)
        self._messages = messages
        self._due_from = 0  # the number of the first message that was sent after the confirmation
        self._received: set[int] = set()

    def on_logged_in(self) -> None:
        self._received = set()
        self.send(command(b"SUBSCRIBE", _CHANNEL))

    def on_answer(self, reply: object) -> None:
        if not isinstance(reply, list):
            return
        if reply[0] == b"subscribe":
            self._due_from = len(self._messages.sent_at)
            return
        number = int(reply[2].rpartition(b"/")[2])
        sent_at, acknowledged_at = self._messages.sent_at[number], self._messages.acknowledged_at
        if sent_at >= self._user.revoked_at:
            self.say("A5", f"got message {number}, and lost its access at {self._user.revoked_at:.3f}")
        due = [each for each in range(self._due_from, number) if acknowledged_at.get(each, inf) <= sent_at]
        if missed := [each for each in due if each not in self._received]:
            self.say("A6", f"got message {number}, but not {missed}")
        self._received.add(number)


class UserCommander(_UserClient):
    """Reads and writes the users' key, one command at a time."""

    def __init__(self, world: SimCluster, name: str, seeds: Random, current: Callable[[], _User]) -> None:
        super().__init__(world, name, seeds, current)
        self._sent_at: deque[float] = deque()
        self.now_and_then(_PACE_S, self._ask)

    def on_logged_in(self) -> None:
        self._sent_at.clear()

    def _ask(self) -> None:
        if self._server is not None and not self._sent_at:
            self._sent_at.append(self.world.clock.now)
            self.send(command(*self.random.choice(((b"GET", _KEY), (b"SET", _KEY, b"v")))))

    def on_answer(self, reply: object) -> None:
        if self._sent_at.popleft() >= self._user.revoked_at and not isinstance(reply, Exception):
            self.say("A5", f"got the reply {reply!r}, and lost its access at {self._user.revoked_at:.3f}")
