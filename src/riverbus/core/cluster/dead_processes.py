"""Cleans up after a crashed process by removing its presence members and releasing its Pusher clients' offsets."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial

from riverbus.commands import PresenceUpdate, WebClientsLost
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.timers import Timers
from riverbus.core.model.presence import notified_count
from riverbus.limits import DEPARTED_S, MEMBER_CHANGES_MAX, PRESENCE_NOTIFIED_MAX, TABLE_ROWS_PER_STEP, TICK_S

_REMOVALS_PER_TICK = 8  # operations for a dead process's members: 10,000 members a second


class DeadProcessCleanup:
    """Removes the presence entries of a dead node, and releases the offsets of its web clients.

    Both are stored under the node's boot id (`origin`). Once a second the shard's leader checks which of these ids are
    in reach (`Health`). If one has been missing for DEPARTED_S, the leader removes its entries, a bounded number at
    a time. Until then its web clients can reconnect to another node, and nobody sees them leave.

    Only the leader's monotonic clock counts, and only since it began to lead, so a wrong clock cannot remove anybody. A
    node that was only cut off finds the removal in the log when it is back, and announces its presence members again.
    """

    def __init__(self, timers: Timers) -> None:
        self._timers = timers
        self._proposed: dict[int, PresenceUpdate] = {}  # by shard: the last removal, which may be under way
        self._missing_since: dict[tuple[int, int], float] = {}  # by shard and origin
        self.ending: dict[int, int] = {}  # by shard: the origin that `go_on` is ending

    def poll(self, shard: Shard, living: Collection[int], now: float) -> None:
        """Picks a process missing for DEPARTED_S, whose presence members and web clients `go_on` then removes.

        Call it once a second for each shard that this node leads. `living` are the origins in reach.
        """
        self.ending.pop(shard.number, None)
        self._proposed.pop(shard.number, None)  # it may have been dropped
        keyspace = shard.replica.machine.keyspace
        held = {*keyspace.tables.presence.origins, *keyspace.tables.web_clients.held}
        for number, origin in [key for key in self._missing_since if key[0] == shard.number]:
            if origin in living or origin not in held:
                del self._missing_since[number, origin]
        for origin in sorted(held):
            if origin in living:
                continue
            since = self._missing_since.setdefault((shard.number, origin), now)
            if now - since >= DEPARTED_S:
                self.ending[shard.number] = origin
                return

    def go_on(self, shard: Shard) -> None:
        """Proposes to remove more presence members, and then web clients, of a dead process. Call it every tick."""
        if (origin := self.ending.get(shard.number)) is None:
            return
        presence = shard.replica.machine.keyspace.tables.presence
        web_clients = shard.replica.machine.keyspace.tables.web_clients
        if origin in presence.origins:
            self._remove_members(shard)
            for step in range(1, _REMOVALS_PER_TICK):
                at = self._timers.now + TICK_S * step / _REMOVALS_PER_TICK
                self._timers.schedule(at, partial(self._remove_members, shard))
        elif shard.replica.has_submitted:
            return
        elif origin in web_clients.held:
            shard.propose(WebClientsLost(origin, tuple(web_clients.held[origin].between(0, TABLE_ROWS_PER_STEP))))
        else:
            del self.ending[shard.number]

    def _remove_members(self, shard: Shard) -> None:
        """Proposes to remove the next presence members of a dead process, unless a removal is under way."""
        origin = self.ending.get(shard.number)
        if origin is None or not shard.replica.is_leader:
            return
        presence = shard.replica.machine.keyspace.tables.presence
        last = self._proposed.get(shard.number)
        if last is not None and presence.is_held(last.origin, last.gone[0]):
            return
        gone = []
        notified = 0
        for channel, member in presence.held_by(origin, MEMBER_CHANGES_MAX):
            gone.append((channel, member))
            notified += notified_count(presence.members(channel), member, origin)
            if notified > PRESENCE_NOTIFIED_MAX:
                break
        if gone:
            removal = self._proposed[shard.number] = PresenceUpdate(origin, gone=tuple(gone))
            shard.propose(removal)

    def forget(self, shard: Shard) -> None:
        """Stops tracking and cleaning up after dead processes in a shard, because another node leads it."""
        self.ending.pop(shard.number, None)
        for key in [key for key in self._missing_since if key[0] == shard.number]:
            del self._missing_since[key]
