"""Base classes for simulated Redis clients. Each workload defines what its clients send and how they record replies.

- `Reconnecting` connects to a node, and switches to another node when the connection fails.
- `Asking` also matches replies to requests, and passes them to wait_checker.py.
- `Subscribing` records the messages that a subscriber receives.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Callable, Sequence
from math import inf
from random import Random

from riverbus.core.engine import Engine
from riverbus.messages import MessageId
from riverbus.sim.checkers import Event, Operation, Result
from riverbus.sim.clients import SimConnection, command
from riverbus.sim.cluster import SimCluster
from riverbus.sim.process import SimProcess
from riverbus.sim.subscriber_checker import PLAIN

# Without a reply a client goes elsewhere: sooner than redis-py, or after the longest wait.
PATIENCE_S = (4.0, 16.0)
_UNREADABLE = "can't read its history"  # a subscriber that gets this error is disconnected

Pause = tuple[float, float]  # the shortest and the longest, in seconds
OnReply = Callable[[object], None]


def ignore(reply: object) -> None: ...


def result_of(error: object) -> Result:
    """Returns the result to record for an error reply: "info" if the outcome is unknown, and otherwise "fail"."""
    return "info" if str(error).startswith("UNKNOWN") else "fail"


class Reconnecting:
    """Keeps a connection to a running node or gateway. Unless a subclass handles them, it ignores the replies."""

    must_stay = False  # G1: a running gateway closes this connection only if the client has missed messages

    def __init__(self, world: SimCluster, name: str, seeds: Random | None = None) -> None:
        """Makes a client that connects soon.

        With `seeds` of its own, it takes nothing from the world's random stream.
        """
        self.world = world
        self.name = f"{world.era}{name}"
        self.random = Random((seeds or world.random).getrandbits(64))
        self.patience_s = Random(f"{name} of {world.options.seed}").choice(PATIENCE_S)
        self.connection: SimConnection | None = None
        self.connections = 0
        self.is_stopped = False
        world.clock.after(self.random.uniform(0.0, 0.5), self.connect)

    @property
    def node_id(self) -> int:
        return 0 if self.connection is None else self.connection.node.id

    def stop(self) -> None:
        self.is_stopped = True

    def servers(self) -> Sequence[SimProcess]:
        return self.world.servers()

    def connect(self) -> None:
        serving = self.servers()
        if not serving or self.connection is not None:
            self.world.clock.after(0.2, self.connect)
            return
        self.connect_to(self.random.choice(serving))

    def connect_to(self, node: SimProcess) -> None:
        self.connections += 1
        connection: SimConnection
        since, recorded = self.world.clock.now, len(self.world.history)

        def on_closed() -> None:
            if self.connection is connection:
                is_unreadable = node.may_be_unreadable and _UNREADABLE.encode() in connection.last_written
                is_excused = connection.has_lost_its_process or is_unreadable
                if self.must_stay and not is_excused and not self.has_missed(node, since, recorded):
                    node.on_sent_away(self.name)
                self._leave()

        address = f"{self.name}:{self.connections}"
        connection = SimConnection(self.world.clock, self.random, node, address, self.on_reply, on_closed)
        self.connection = connection
        self.on_connected()

    def send(self, data: bytes) -> None:
        assert self.connection is not None
        self.connection.send(data)

    def maybe_send(self, *words: bytes) -> None:
        """Sends one command, if there is a connection."""
        if self.connection is not None:
            self.send(command(*words))

    def leave(self, vanishing: float = 0.0) -> None:
        """Hang up and go to another node. With the probability `vanishing`, the connection is not closed."""
        if self.connection is not None:
            if vanishing and self.random.random() < vanishing:
                self.connection.vanish()
            self.connection.hang_up()
            self._leave()

    def _leave(self) -> None:
        self.connection = None
        self.on_closed()
        self.world.clock.after(self.random.uniform(0.05, 0.5), self.connect)

    def now_and_then(self, pause_s: Pause, action: Callable[[], None], first_s: Pause | None = None) -> None:
        """Calls `action` after each pause, until the client is stopped. The first pause may have another length."""

        def act() -> None:
            if not self.is_stopped:
                action()
                self.now_and_then(pause_s, action)

        self.world.clock.after(self.random.uniform(*(first_s or pause_s)), act)

    def keep_doing(self, pause_s: Pause, action: Callable[[], None]) -> None:
        """Like `now_and_then`, but the first call is at once."""
        if not self.is_stopped:
            self.world.clock.after(self.random.uniform(*pause_s), lambda: self.keep_doing(pause_s, action))
            action()

    def check_reply(
        self, reply: object, invoked: float, blocks_s: float = 0.0, is_forwarded: bool = True, not_before: float = 0.0
    ) -> None:
        """Has the reply judged by wait_checker.py. Until `not_before`, the command may have been held back."""
        if self.connection is not None:
            self.world.waits.on_reply(self.connection.node, invoked, reply)
            self.world.waits.on_answered(self.connection.node, max(invoked, not_before), blocks_s, is_forwarded)

    def has_missed(self, server: SimProcess, since: float, recorded: int) -> bool:
        """True if the connection lacks messages that it can no longer receive, which excuses its end (G1).

        The connection began at `since`, when the world's history had `recorded` events.
        """
        return False

    def on_connected(self) -> None: ...

    def on_reply(self, reply: object) -> None: ...

    def on_closed(self) -> None: ...


class Asking(Reconnecting):
    """Sends commands, and passes each reply to the function that waits for it. A lost connection cancels them."""

    def __init__(self, world: SimCluster, name: str, seeds: Random | None = None) -> None:
        super().__init__(world, name, seeds)
        self.awaited: deque[OnReply] = deque()
        self._sent_at: deque[float] = deque()  # for each of them
        self._asked_at = self._blocks_s = 0.0

    def ask(self, then: OnReply, *commands: Sequence[bytes], earlier: OnReply = ignore, blocks_s: float = inf) -> None:
        """`then` gets the reply to the last command, and `earlier` gets the others.

        The replies may take `blocks_s` longer than P4 allows. By default that is for ever: a pop blocks, a script waits
        for reserved keys, and an erasure waits for the disk.
        """
        self.awaited += [*[earlier] * (len(commands) - 1), then]
        self._asked_at, self._blocks_s = self.world.clock.now, blocks_s
        self._sent_at += [self._asked_at] * len(commands)
        self.send(b"".join(command(*words) for words in commands))

    def poll(self) -> None:
        """Calls `on_idle` if no reply is awaited. Goes to another node if one has been awaited for too long."""
        if self.connection is None:
            return
        if not self.awaited:
            self.on_idle()
        elif self.world.clock.now - self._asked_at > self.patience_s:
            self.leave()

    def on_idle(self) -> None: ...

    def on_reply(self, reply: object) -> None:
        assert self.awaited, f"a bug in Riverbus: a client got a reply that it did not ask for: {reply!r}"
        self.check_reply(reply, self._sent_at.popleft(), self._blocks_s, not_before=self._asked_at)
        self.awaited.popleft()(reply)

    def on_closed(self) -> None:
        self.awaited.clear()
        self._sent_at.clear()


class Subscribing(Reconnecting):
    """Records what it gets. For the checkers, each of its connections is a session."""

    must_stay = True

    def session(self) -> str:
        return f"{self.name}/{self.connections}"

    def has_missed(self, server: SimProcess, since: float, recorded: int) -> bool:
        session = self.session()
        events = [event for event in self.world.history[recorded:] if event.client == session]
        subscriptions = [event for event in events if event.operation == "subscribe"]
        if any(event.value != PLAIN for event in subscriptions):
            return False  # it has asked for gap notifications
        channels = [event.channel for event in subscriptions] or self.world.channels  # it has read no confirmation
        counts = Counter(event.channel for event in events if event.operation == "deliver")
        received = {channel.encode(): counts[channel] for channel in channels}
        return self.world.gateway_checker.has_missed(server, since, received, keeps_order=True)

    def has_all(self, engine: Engine) -> bool:
        """True if this subscriber has got the newest messages of the engine's replicas, as far as it must."""
        return True

    def record(
        self,
        operation: Operation,
        channel: str,
        value: str | None,
        id_: MessageId | None,
        after: MessageId | None = None,
    ) -> None:
        now = self.world.clock.now
        event = (now, now, self.session(), operation, channel, value, "ok", id_, self.node_id, after, None, False)
        self.world.record(tuple.__new__(Event, event))  # in half the time of `Event(...)`

    def on_gap(self, channel: str, after: MessageId, until: MessageId, pattern: str | None = None) -> None:
        self.world.on_gap(channel, until, after)
        self.record("gap", channel, pattern, until, after)

    def is_unreadable(self, reply: object) -> bool:
        """True if the reply says that history can't be read, and a damaged tree excuses that."""
        is_rotten = self.connection is not None and self.connection.node.may_be_unreadable
        return is_rotten and isinstance(reply, Exception) and _UNREADABLE in str(reply)
