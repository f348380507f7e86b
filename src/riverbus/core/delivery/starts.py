"""Decides at which point of the log a new Redis subscription starts, and confirms the subscription after that point.

A process may lag behind the node that acknowledges a publish. If a subscription started at once, it could receive a
message whose PUBLISH had returned before the client subscribed, such as an old `stop`. A subscription is therefore
counted at once, but ignores each shard's messages and keyspace events until the process reaches the *start point* in
that shard (`Backend.await_start_point`). The start point is the earliest of these:

- A read index that was requested after the SUBSCRIBE had arrived.
- This process's first write that was sent after the SUBSCRIBE had arrived, or the first entry that it has proposed as
  the leader since then (consensus/milestones.py). Many libraries do not wait for the confirmation, so this rule keeps
  a program that subscribes and then publishes from missing its own message, even if an election delays the read index.

The confirmation is sent when all start points have been reached, so no message that is published after the confirmation
is ignored. A message that arrives earlier, from another shard or with durability `none`, waits behind the confirmation.
Until then, the connection's established subscriptions are served as usual.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.core.delivery.losses import may_receive_events
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.journal.journal import Key
from riverbus.core.model.counters import NODE_UNFIT
from riverbus.core.model.rules import NONE
from riverbus.core.ports.interfaces import Backend, Done
from riverbus.messages import BusError, Reply

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber


def shards_of(backend: Backend, space: str, name: bytes) -> Sequence[int]:
    """Returns the shards from whose logs a subscription receives messages. Durability `none` uses no log."""
    view = backend.view
    if space == "pattern" or may_receive_events(space, name):
        return view.shards
    if view.has_special_rules and view.rule_of(name).durability == NONE:
        return ()
    return (backend.shard_of(name),)


def keep_asking(session: Subscriber, ask: Callable[[Done], None], then: Callable[[], None]) -> None:
    """Calls `then` after `ask`, which waits for a read index, has succeeded. Does nothing once the client is gone.

    Libraries ignore an error in reply to a subscriber's command, so a subscriber keeps waiting until the process sends
    its listeners away (sessions/listeners.py). Any other client is disconnected when a read would have failed.
    """
    if not session.is_closed:
        ask(partial(_on_answer, session, ask, then))


def _on_answer(
    session: Subscriber, ask: Callable[[Done], None], then: Callable[[], None], error: BusError | None
) -> None:
    if session.is_closed:
        return
    if error is None:
        then()
    elif session.is_subscriber:
        session.backend.schedule(session.backend.time() + limits.TICK_S, partial(keep_asking, session, ask, then))
    else:
        session.disconnect(NODE_UNFIT)


@dataclass(eq=False, slots=True)
class _Start:
    """One unconfirmed SUBSCRIBE command, and the subscriptions that it has added."""

    pending: PendingReply
    space: str
    names: list[bytes] = field(default_factory=list)
    shards: set[int] = field(default_factory=set)  # those whose start point has not been reached
    confirmation: Reply = None  # None while the command is still adding names
    moment: int | None = None  # the journal's moment at the latest start point


class Starts:
    """The unconfirmed SUBSCRIBE commands of one connection. It exists only while there are any.

    A command calls `open`, then `add` for its new names, and then `seal`.
    """

    __slots__ = ("_by_name", "_session", "_starts")

    def __init__(self, session: Subscriber) -> None:
        self._session = session
        self._starts: deque[_Start] = deque()
        self._by_name: dict[tuple[str, bytes], _Start] = {}

    def __len__(self) -> int:
        return len(self._starts)

    def open(self, pending: PendingReply, space: str) -> None:
        self._starts.append(_Start(pending, space))

    def add(self, name: bytes) -> None:
        """Makes a new subscription ignore logged messages until its start points."""
        start = self._starts[-1]
        start.names.append(name)
        start.shards.update(shards_of(self._session.backend, start.space, name))
        self._by_name[start.space, name] = start

    def seal(self, confirmation: Reply) -> None:
        """Requests the start points of the newest command, which is answered with `confirmation` afterwards."""
        session, start = self._session, self._starts[-1]
        start.confirmation = confirmation
        for shard in sorted(start.shards):
            ask = partial(session.backend.await_start_point, shard)
            keep_asking(session, ask, partial(self._on_start_point, start, shard))
        if not start.shards:
            session.want_turn()

    def _on_start_point(self, start: _Start, shard: int) -> None:
        """Lets the shard's messages through from here on. The run queue confirms, because a crowd may start at once."""
        registry = self._session.registry
        registry.fanout.spill()
        start.shards.remove(shard)
        start.moment = registry.journal.moment
        if not start.shards:
            self._session.want_turn()

    def has_started(self, key: Key, shard: int | None) -> bool:
        """True if the subscription is to receive the messages that come from this shard now, or from no log (None).

        Later deliveries then wait behind the subscription's confirmation, if that has not been sent yet.
        """
        space, channel, pattern = key
        start = self._by_name.get((space, channel if pattern is None else pattern))
        if start is None:
            return True
        if shard in start.shards:
            return False
        self._session.hold_behind(start.pending.slot)
        return True

    def confirm(self) -> None:
        """Answers the commands that have reached all their start points, in order."""
        session, starts = self._session, self._starts
        while starts and not starts[0].shards and starts[0].confirmation is not None and not session.is_closed:
            start = starts.popleft()
            held = session.subscribed[start.space]
            for name in start.names:
                self._by_name.pop((start.space, name), None)
                if name in held and start.moment is not None:
                    held[name] = start.moment
            start.pending.resolve(start.confirmation)
