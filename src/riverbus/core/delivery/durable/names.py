"""Manages a node's connections with durable names, and saves their progress in the Raft log.

While messages are in transit to a client, `poll` checks every `save_ms` which of them have arrived. The progress of all
names is saved together, in one `DurableSave` per shard. When a connection ends, all of its progress is saved
immediately.

A cursor that does not advance is saved again before it would expire. UNSUBSCRIBE deletes a cursor, but only after a
delay of several seconds.

Messages are never skipped, but they can be delivered twice. If a node crashes, the messages after its last save may be
repeated. If a connection breaks, the messages that the client's kernel had not acknowledged may be repeated.
docs/reference/durable-names.md states the full guarantee.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import islice, product

from riverbus import limits
from riverbus.commands import Command, DurableCursor, DurableSave, DurableTarget
from riverbus.core.delivery.checkpoints import SPACING_S, Checkpoints
from riverbus.core.delivery.durable.connection import DurableConnection, DurableProgress, Opened, Opening
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.delivery.subscriber import Delivery, Subscriber
from riverbus.core.model.counters import CURSORS_UNSAVED
from riverbus.core.ports.queries import CursorCount
from riverbus.limits import (
    DURABLE_CURSORS_MAX,
    DURABLE_LEAVE_CURSORS_MAX,
    DURABLE_LEAVE_S,
    DURABLE_LEFT_MAX,
    DURABLE_NAME_BYTES_MAX,
    DURABLE_SAVE_BYTES_TARGET,
)
from riverbus.messages import ID_MIN, ErrorReply

PREFIX = b"durable:"
BAD_NAME = ErrorReply(f"ERR a durable name must be 'durable:' followed by 1 to {DURABLE_NAME_BYTES_MAX} characters")
NAME_IN_USE = ErrorReply("ERR the name of a connection with subscriptions cannot become, or cease to be, a durable one")

_REFRESHES = 4  # a cursor that does not move is saved so many times within its lifetime
_CURSOR_BYTES = 64
_LEFT_PER_TURN = 1024  # offsets given up in a turn: 2 ms

Left = tuple[tuple[bytes, bytes], int, DurableTarget, int]  # an offset's owner, token, target and shard


class DurableNames(Checkpoints[DurableProgress]):
    """Tracks a node's connections with a durable name, and saves their progress.

    Each node has one, in its `Registry`. The code that puts the node together sets the configuration.
    """

    def __init__(self, registry: Delivery) -> None:
        super().__init__(registry, limits.DURABLE_SAVE_MS_DEFAULT)
        self.keep_ms = limits.DURABLE_KEEP_MS_DEFAULT
        self.is_state_ahead = False  # a snapshot has brought messages for which no subscriber has a cursor yet
        self.marker = b""  # marks a gap in the subscriber's own channel; empty: it gets gaps like other subscribers
        self._connections: dict[DurableConnection, None] = {}
        self._left: dict[Left, float] = {}  # offsets left by UNSUBSCRIBE, and when each is given up, earliest first

    # --- names --------------------------------------------------------------------------------------------------------

    def rename(self, session: Subscriber, name: bytes) -> ErrorReply | None:
        """Handles CLIENT SETNAME and HELLO SETNAME, whether the name is durable or not."""
        is_durable = name.startswith(PREFIX)
        if is_durable and not 0 < len(name) - len(PREFIX) <= DURABLE_NAME_BYTES_MAX:
            return BAD_NAME
        if name != session.name and (is_durable or session.durable is not None):
            if session.is_subscriber:
                return NAME_IN_USE
            if session.durable is not None:
                session.durable.give_back()
            if is_durable:
                self._join(session, name.removeprefix(PREFIX))
        session.name = name
        return None

    def _join(self, session: Subscriber, name: bytes) -> None:
        token = (self._backend.topology().node << 40 | session.id) % 2**63
        session.durable = DurableConnection(self, session, name, token)
        self._connections[session.durable] = None
        self._plan(self._refresh, self._refresh_s)

    def leave(self, connection: DurableConnection) -> None:
        del self._connections[connection]
        self.save_soon()

    def subscribe(
        self, connection: DurableConnection, targets: Sequence[DurableTarget], pending: PendingReply, opened: Opened
    ) -> None:
        """Opens the targets' cursors in the log, and calls `opened` with the offsets from which they resume."""
        self._registry.fanout.spill()
        for other in self._connections:  # one may be the client's old connection, whose end is not known yet
            if other.name == connection.name:
                other.poll()
        if self._left:  # this connection may have left the target: then it goes on where it was
            shards = self._backend.view.shards
            for left in product([connection.owner], [connection.token], targets, shards):
                self._left.pop(left, None)
        self._flush()
        Opening(connection, targets, pending, opened).start()

    # --- UNSUBSCRIBE --------------------------------------------------------------------------------------------------

    def give_up_later(self, progress: DurableProgress) -> None:
        """Gives up a cursor after DURABLE_LEAVE_S, or at once if there are too many.

        Clients of a cluster move a subscription like this: UNSUBSCRIBE here, then SUBSCRIBE on another connection. That
        may be at another node. But only the connection that opened a cursor last can give it up, so this node need not
        know. What it must know is whether the same connection subscribes again (`subscribe`).
        """
        self.save_soon()
        backend = self._backend
        cursors = backend.query(progress.shard, CursorCount(progress.owner))
        if cursors > DURABLE_LEAVE_CURSORS_MAX or len(self._left) >= DURABLE_LEFT_MAX:
            progress.is_given_up = True
            return
        left = (progress.owner, progress.token, progress.target, progress.shard)
        self._left[left] = backend.time() + DURABLE_LEAVE_S
        self._plan(self._give_up, DURABLE_LEAVE_S)

    def _give_up(self) -> None:
        """Has the log drop some saved cursors of durable subscriptions whose grace period after UNSUBSCRIBE is over."""
        now = self._backend.time()
        for left, due in list(islice(self._left.items(), _LEFT_PER_TURN)):
            if due > now:
                break
            del self._left[left]
            self.want_saved(DurableProgress(*left, ID_MIN, {}, is_given_up=True))
            self.save_soon()
        if self._left:
            self._plan(self._give_up, max(next(iter(self._left.values())) - now, SPACING_S))

    # --- saving -------------------------------------------------------------------------------------------------------

    def poll_later(self) -> None:
        """Schedules a `poll`, because something is on its way to a client."""
        self._plan(self.poll, self.save_ms / 1000)

    def poll(self) -> None:
        """Saves the progress of all clients that have received something since the last poll."""
        self._registry.fanout.spill()
        for connection in self._connections:
            connection.poll()
        self._flush()

    @property
    def _refresh_s(self) -> float:
        return self.keep_ms / 1000 / _REFRESHES

    def _refresh(self) -> None:
        """Saves the cursors of all connections again, so that they don't expire."""
        self._registry.fanout.spill()
        for connection in self._connections:
            connection.save_again()
            self._plan(self._refresh, self._refresh_s)
        self._flush()

    def _encode(self, checkpoints: Iterable[DurableProgress]) -> list[tuple[Command, list[DurableProgress]]]:
        size = 0
        taken: list[DurableProgress] = []
        cursors: list[DurableCursor] = []
        for progress in checkpoints:
            said = progress.cursors(self.keep_ms)
            size += sum(map(_size_of, said))
            if taken and size > DURABLE_SAVE_BYTES_TARGET:
                break
            taken.append(progress)
            cursors += said
        return [(DurableSave(tuple(cursors)), taken)]

    def _on_saved(self, progress: DurableProgress, command: Command) -> None:
        progress.is_set_back = False

    def _on_unsaved(self, progress: DurableProgress, command: Command) -> None:
        if len(self._unsaved[progress.shard]) < DURABLE_CURSORS_MAX:
            self.want_saved(progress)
        else:
            self._registry.counters.dropped[CURSORS_UNSAVED] += 1

    # --- what the log did ---------------------------------------------------------------------------------------------

    def on_saves_applied(self, command: DurableSave) -> None:
        """Saves again the cursors that an applied command has given up, if a connection here still needs them."""
        given_up: dict[tuple[bytes, bytes], list[DurableTarget]] = {}
        for cursor in command.cursors:
            if cursor.offset is None:
                given_up.setdefault((cursor.user, cursor.durable), []).append(cursor.target)
        if given_up:
            self._registry.fanout.spill()  # messages that wait in the fan-out are not delivered yet
        for connection in self._connections if given_up else ():
            if targets := given_up.get(connection.owner):
                connection.save_again(targets)
                self.save_soon()

    def on_state_replaced(self) -> None:
        """Saves all cursors again after a snapshot, since the entries that it replaced may have given some up."""
        self.is_state_ahead = False
        for connection in self._connections:
            connection.save_again()
            self.save_soon()

    # --- for people ---------------------------------------------------------------------------------------------------

    def status(self) -> dict[str, object]:
        return {
            "connections": len(self._connections),
            "saves": self.saves,
            "unsaved": sum(map(len, self._unsaved.values())),
        }


def _size_of(cursor: DurableCursor) -> int:
    exact = () if cursor.offset is None else cursor.offset.exact
    names = (cursor.user, cursor.durable, cursor.target.name, *[name for name, _ in exact])
    return sum(map(len, names)) + _CURSOR_BYTES * (1 + len(exact))
