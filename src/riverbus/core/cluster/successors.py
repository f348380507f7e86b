"""Finds the peers that could take over a shard that this node leads.

Every node reports its `Health` once a second. A peer is *settled* if it has been healthy for SETTLED_S and is not
leaving. A settled peer is *fit* to lead a shard if it also votes in that shard and has nearly all of the log, so that
leadership can move without a pause.

The health report also lists the nodes to which the peer is connected, which helps in a partial partition. For example,
if only the link between leader A and node B is down, node C reaches more members than A does, and could serve all of
them as the leader.

Clients notice whenever a node unexpectedly loses leadership. A node that loses its shards repeatedly is therefore put
on *probation*, and waits longer each time before the shards are transferred back.
"""

from __future__ import annotations

from collections.abc import Collection
from math import inf

from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.conf_change import CAUGHT_UP_ENTRIES, read_group
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.timers import Timers
from riverbus.messages.peer import Health, Stage

SETTLED_S = 3.0
_SILENT_S = 2.5  # a node that hangs keeps its links for longer
_REPORT_DELAY_S = 0.3  # allows for the time that a `Health` spends on its way
_MISSED_S = 5.0  # a dead node is silent to the others as well, and by then they have said so
_LATE_S = 1.8  # if the last `Health` is so old, one did not come
_PROBATION_S_MAX = 300.0
_FORGIVEN_S = 900.0  # so long after its last trouble, a node is forgiven
_CLOSE_ENTRIES = 16  # under way at any time while clients publish


class Successors:
    """Tracks the health of the peers, to say which of them can lead or vote."""

    def __init__(self, members: Members, timers: Timers, clocks: Clocks) -> None:
        self._members = members
        self._timers = timers
        self._clocks = clocks
        self._health: dict[int, Health] = {}  # by peer
        self._heard_at: dict[int, float] = {}  # by peer
        self._linked_since: dict[int, float] = {}  # by peer
        self._well_since: dict[int, float] = {}  # by peer
        self._unwritable_at: dict[int, float] = {}  # by peer: when it last said so, after its start
        self._lost: dict[int, tuple[float, float]] = {}  # by peer that lost shards: its last trouble, and its probation

    def on_health(self, peer: int, health: Health) -> None:
        """Records a peer's report of its health. A late report restarts its probation."""
        now = self._timers.now
        probation_s = self._probation_s(peer)
        is_late = now - self._heard_at.get(peer, now) > _LATE_S
        if health.stage == Stage.LEAVES:
            self._lost.pop(peer, None)  # somebody restarts it, and wants its shards back soon
        elif probation_s and is_late:
            self._lost[peer] = (now, probation_s)  # it begins anew
        self._health[peer] = health
        self._heard_at[peer] = now
        self._linked_since.setdefault(peer, now)
        if health.is_writable and health.stage != Stage.STARTS:
            self._well_since.setdefault(peer, now)
        else:
            self._well_since.pop(peer, None)
        if not health.is_writable and health.stage != Stage.STARTS:
            self._unwritable_at[peer] = now

    def on_peer_down(self, peer: int) -> None:
        self._health.pop(peer, None)
        self._linked_since.pop(peer, None)
        self._well_since.pop(peer, None)

    def on_lost(self, peer: int) -> None:
        """Delays handing shards back to a peer that has lost leadership unasked, twice as long as last time."""
        if self.is_trusted(peer):  # otherwise it is one of several shards that it has lost together
            self._lost[peer] = (self._timers.now, min(2 * self._probation_s(peer), _PROBATION_S_MAX) or SETTLED_S)

    def is_trusted(self, peer: int) -> bool:
        """True if the peer is not on probation: the wait to get shards back after it has lost leadership unasked."""
        return peer not in self._lost or self._timers.now - self._lost[peer][0] >= self._probation_s(peer)

    def _probation_s(self, peer: int) -> float:
        """Returns the length of the peer's last probation. 0 if there was none, or the peer is forgiven."""
        trouble_at, probation_s = self._lost.get(peer, (0.0, 0.0))
        return probation_s if self._timers.now - trouble_at < _FORGIVEN_S else 0.0

    def at(self, stage: Stage) -> list[int]:
        """Returns the peers in reach that report this stage."""
        return [peer for peer, health in sorted(self._health.items()) if health.stage == stage]

    @property
    def origins(self) -> set[int]:
        """The boot ids of the other nodes that are in reach."""
        return {health.origin for health in self._health.values()}

    @property
    def linked(self) -> tuple[int, ...]:
        """The peers that have been linked for some seconds.

        Others may link up later with a node that has just started.
        """
        return tuple(peer for peer in self._members.peers if self._is_linked(peer))

    def reach(self, shard: Shard, peer: int) -> int:
        """Returns how many of the shard's members the peer is linked to, itself included.

        A peer that does not say so counts like this node.
        """
        said = self._health[peer].linked if peer in self._health else ()
        return len(shard.replica.electorate.peers & ({peer, *said} if said else {self._members.node, *self.linked}))

    def reach_lately(self, shard: Shard) -> int:
        """Returns how many of the shard's members this node has heard in the last seconds."""
        heard = {peer for peer, at in self._heard_at.items() if self._timers.now - at < _MISSED_S}
        return len(shard.replica.electorate.peers & {self._members.node, *heard})

    def is_heard_by_others(self, peer: int, silent_s: float) -> bool:
        """True if a serving node has heard from a peer since that peer fell silent here, `silent_s` ago.

        A report lists a peer for up to _SILENT_S after its last message, so only a later report proves anything.
        """
        proven_from = self._timers.now - silent_s + _SILENT_S + _REPORT_DELAY_S
        return any(peer in self._health[it].linked and self.has_heard(it, proven_from) for it in self.at(Stage.SERVES))

    def has_heard(self, peer: int, since: float) -> bool:
        """True if the peer has reported its health lately, and not before `since`."""
        return self._heard_at.get(peer, -1.0) >= max(since, self._timers.now - _SILENT_S)

    def is_ready_for(self, peer: int, seconds: float) -> bool:
        """True if the peer serves, and has done so for `seconds`, though it may have been asked to stop."""
        since = self._well_since.get(peer)
        return since is not None and self._timers.now - since >= seconds and self.has_heard(peer, since)

    def is_settled(self, peer: int) -> bool:
        """True if the peer has been well for SETTLED_S, and is not leaving."""
        return self.is_ready_for(peer, SETTLED_S) and self._health[peer].stage == Stage.SERVES

    def serves(self, peer: int) -> bool:
        """True if the peer is in reach, and has not said that it leaves."""
        return peer in self._health and self._health[peer].stage == Stage.SERVES and self.has_heard(peer, 0.0)

    def can_vote(self, peer: int) -> bool:
        """True if the peer has been in reach for some seconds, and its disk has room.

        It may still wait for some shards.
        """
        return self._is_linked(peer) and self._health[peer].is_writable

    def _is_linked(self, peer: int) -> bool:
        since = self._linked_since.get(peer)
        return since is not None and self._timers.now - since >= SETTLED_S and self.has_heard(peer, since)

    def is_fit(self, peer: int, shard: Shard) -> bool:
        """True if the peer is settled, votes in the shard, and has nearly all of its log."""
        return self.is_settled(peer) and peer in self._behind(shard)

    @property
    def with_room(self) -> list[int]:
        """The other voters that serve, and whose disks have not been full or hanging in the last SETTLED_S."""
        serving = [peer for peer in self._members.voters if self.serves(peer) and self.is_ready_for(peer, 0.0)]
        return [peer for peer in serving if self._timers.now - self._unwritable_at.get(peer, -inf) >= SETTLED_S]

    def best(self, shard: Shard, among: Collection[int] | None = None) -> int | None:
        """Returns the peer that should take the shard over now, or None if none can. By default all are considered."""
        peers = self.at(Stage.SERVES) if among is None else among
        behind = self._behind(shard)
        able = [peer for peer in peers if peer in behind and self.is_ready_for(peer, 0.0)]
        preferred = self._members.preferred_leader(shard.number)

        def cost(peer: int) -> tuple[bool, bool, int, bool]:
            is_wrong = not self._clocks.may_lead(peer)
            return is_wrong, not self.is_settled(peer), behind[peer] // _CLOSE_ENTRIES, peer != preferred

        return min(able, key=cost, default=None)

    def _behind(self, shard: Shard) -> dict[int, int]:
        """Returns how many entries each voter lacks, for the voters that have nearly all of this leader's log."""
        group = read_group(shard.replica.raft)
        voters = group.voters & set(self._members.voters)
        behind = {peer: group.last - its.matched for peer, its in group.progress.items() if peer in voters}
        return {peer: entries for peer, entries in behind.items() if entries <= CAUGHT_UP_ENTRIES}
