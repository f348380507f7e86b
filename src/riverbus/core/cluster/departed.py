"""Removes the presence entries of a dead node, and releases the offsets of its web clients.

Both are stored under the node's boot id (`origin`). Once a second the shard's leader checks which of these ids are in
reach (`Health`). If one has been missing for DEPARTED_S, the leader removes its entries, a bounded number in each tick.
Until then its web clients can reconnect to another node, and nobody sees them leave.

Only the leader's monotonic clock counts, and only since it began to lead, so a wrong clock cannot remove anybody. A
node that was only cut off finds the removal in the log when it is back, and announces its presence members again.
"""

from __future__ import annotations

from collections.abc import Collection
from itertools import islice

from riverbus.commands import PresenceUpdate, WebClientsLost
from riverbus.core.consensus.shard import Shard
from riverbus.core.model.presence import notified_count
from riverbus.limits import DEPARTED_S, PRESENCE_NOTIFIED_MAX, PRESENCE_UPDATE_MAX


class Departed:
    def __init__(self) -> None:
        self._missing_since: dict[tuple[int, int], float] = {}  # by shard and origin
        self._ending: dict[int, int] = {}  # by shard: the origin that is being ended

    @property
    def has_work(self) -> bool:
        """`go_on` has something to do in some shard."""
        return bool(self._ending)

    def poll(self, shard: Shard, living: Collection[int], now: float) -> None:
        """Call it once a second for each shard that this node leads. `living` are the origins of nodes in reach."""
        self._ending.pop(shard.number, None)
        keyspace = shard.replica.machine.keyspace
        held = {*keyspace.presence.origins, *keyspace.web_clients.held}
        for number, origin in [key for key in self._missing_since if key[0] == shard.number]:
            if origin in living or origin not in held:
                del self._missing_since[number, origin]
        for origin in sorted(held):
            if origin in living:
                continue
            since = self._missing_since.setdefault((shard.number, origin), now)
            if now - since >= DEPARTED_S:
                self._ending[shard.number] = origin
                return

    def go_on(self, shard: Shard) -> None:
        """Call it every tick, where nothing that this leader proposed is under way."""
        if (origin := self._ending.get(shard.number)) is None:
            return
        presence, web_clients = shard.replica.machine.keyspace.presence, shard.replica.machine.keyspace.web_clients
        gone, notified = [], 0
        for pair in islice(presence.origins.get(origin, ()), PRESENCE_UPDATE_MAX):
            gone.append(pair)
            notified += notified_count(presence.members(pair[0]), pair[1], origin)
            if notified > PRESENCE_NOTIFIED_MAX:
                break
        if gone:
            shard.propose(PresenceUpdate(origin, gone=tuple(gone)))
        elif origin in web_clients.held:
            shard.propose(WebClientsLost(origin, tuple(islice(web_clients.held[origin], PRESENCE_UPDATE_MAX))))
        else:
            del self._ending[shard.number]

    def forget(self, shard: Shard) -> None:
        """Another node leads the shard."""
        self._ending.pop(shard.number, None)
        for key in [key for key in self._missing_since if key[0] == shard.number]:
            del self._missing_since[key]
