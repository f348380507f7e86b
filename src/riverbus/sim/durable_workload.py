"""Simulated Redis clients with a durable name. Some have a twin: another client with the same name."""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.limits import DURABLE_KEEP_MS_DEFAULT
from riverbus.messages import ID_MAX, ID_MIN
from riverbus.sim.checkers import TWIN
from riverbus.sim.clients import command
from riverbus.sim.workload import Listener, value_of

if TYPE_CHECKING:
    from riverbus.core.state.machine import StateMachine
    from riverbus.sim.cluster import SimCluster


class DurableSubscriber(Listener):
    """A Redis client with a durable name. Its connections are one session, and every gap in it must be announced.

    It subscribes to a channel, or to a pattern that matches only this channel. One of two twins has a session for each
    connection: what it missed in between, the other one may have (C22).
    """

    def __init__(self, world: SimCluster, name: str, channel: str, has_pattern: bool, twin: int | None) -> None:
        self._twin = twin
        self._has_pattern = has_pattern
        self._opened_ms: int | None = None  # time of the log when its subscription was last confirmed
        self._forgotten = 0
        self.is_confirmed = False
        self.received = 0  # messages and gaps, since it was confirmed
        super().__init__(world, name, channel)
        self.name = name  # unchanged in a restored cluster, which has its offset
        self.wander((3.0, 20.0), vanishing=0.3)

    @property
    def must_stay(self) -> bool:
        """A durable name pins the connection to its gateway's home."""
        return False

    def on_connected(self) -> None:
        self.is_confirmed = False
        if self._twin is not None:
            self.last_value = None
        name = self.channel.encode()
        subscribe = (b"PSUBSCRIBE", name + b"*") if self._has_pattern else (b"SUBSCRIBE", name)
        self.send(command(b"CLIENT", b"SETNAME", b"durable:" + self.name.encode()) + command(*subscribe))
        self._record("subscribe", None, None, None)

    def on_reply(self, reply: object) -> None:
        if not isinstance(reply, list):
            assert reply == b"OK", f"a subscriber got {reply!r}"
        elif reply[0].endswith(b"message"):
            self.received += 1
            super().on_reply(reply)
        else:
            self._on_confirmed()

    def _on_confirmed(self) -> None:
        """A cluster whose time leapt, as one or two clocks can make it, forgot the name: a new session begins."""
        self.is_confirmed, self.received = True, 0
        now_ms = self.world.log_ms(self.channel)
        if self._opened_ms is not None and now_ms - self._opened_ms > DURABLE_KEEP_MS_DEFAULT:
            self._forgotten += 1
            self.last_value = None
        self._opened_ms = now_ms

    def has_all(self, machine: StateMachine) -> bool:
        """It has the newest retained message, or never got one: then it may have subscribed too late."""
        newest = machine.range(self.channel.encode(), ID_MIN, ID_MAX, 1, reverse=True)
        return self.last_value is None or not newest or value_of(newest[0].body) == self.last_value

    def _session(self) -> str:
        session = f"{self.name}, forgotten {self._forgotten} times" if self._forgotten else self.name
        if self._twin is not None:
            session += f"{TWIN}{self.world.era}{self._twin}.{self.connections}"
        return session
