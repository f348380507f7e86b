"""Detects damage in a node's on-disk history, and repairs it with a copy from a peer.

The *scrub* verifies each LSM tree once a day, so that damage is found while other nodes still have the data. The time
of day is derived from the tree's ID, which spreads the work out and means that a restart neither repeats nor delays a
verification.

A tree also remembers damage that any read has encountered. That tree is verified immediately, because the read may have
failed even though the file is intact.

To repair a damaged replica, the node fetches a copy of the shard's state, and keeps its own Raft log and vote. The node
asks one peer after another. A peer with an intact replica takes a new snapshot and offers it, and
consensus/snapshot_install.py fetches the snapshot.

In the meantime, the damaged replica serves all data that is still readable. The replica halts only if a log entry needs
the damaged part (consensus/prefetch.py).
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from zlib import crc32

from riverbus._native import HistoryDamaged, Tree
from riverbus.commands import Sweep
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.disk_jobs import Storage, Worker
from riverbus.core.loop.timers import Timers
from riverbus.core.ports.interfaces import Links
from riverbus.core.ports.writes import Write
from riverbus.core.storage.history.compactor import trees_of
from riverbus.limits import SCRUB_S
from riverbus.messages.peer import StateCopy

_PERIOD_S = 1.0  # between two polls of the trees. A halted replica does not wait for that
_PAUSE_S_MIN, _PAUSE_S_MAX = 2.0, 60.0  # between two requests: each costs the peer a snapshot
_WARNING_S = 600.0  # after a repair, which may be too quick for anyone to see the damage


class Scrub:
    """Verifies each tree once a day, and at once after a read has found it damaged."""

    def __init__(self, storage: Storage, timers: Timers) -> None:
        self._worker = Worker(storage, "scrub", timers)
        self._timers = timers
        self._due_at: dict[int, float] = {}
        self._confirmed: set[int] = set()  # the damaged trees that it has verified

    def poll(self, trees: Mapping[int, Tree]) -> None:
        """Updates when each tree is due, and starts to verify the one that is most overdue."""
        now = self._timers.now
        wall_s = self._timers.wall_ms / 1000
        due_at = {each: self._due_at.get(each) or now + (crc32(b"%d" % each) - wall_s) % SCRUB_S for each in trees}
        damaged = [each for each, tree in trees.items() if tree.damage]
        self._confirmed.intersection_update(damaged)
        self._due_at = due_at = due_at | {each: now for each in damaged if each not in self._confirmed}
        if not trees or not self._worker.is_free:
            return
        first = min(due_at, key=due_at.__getitem__)
        if due_at[first] <= now:
            self._verify(trees[first])

    def _verify(self, tree: Tree) -> None:
        id_ = tree.id

        def on_verified(_: object) -> None:
            self._due_at[id_] = self._timers.now + SCRUB_S

        def on_failed(error: OSError) -> None:
            if isinstance(error, HistoryDamaged):
                self._confirmed.add(id_)
                on_verified(None)

        self._worker.run(tree.verify(), on_verified, on_failed)


def damage_of(shard: Shard) -> str:
    """Returns a description of a shard's damage, which names a file.

    Empty if none is known to be damaged, and the state is that of the other replicas.
    """
    catalog = shard.store.catalog
    known = shard.replica.prefetcher.halt or ("" if catalog.quarantine is None else catalog.quarantine.damage)
    return known or next(filter(None, (tree.damage for tree in trees_of(catalog.archive).values())), "")


class Repair:
    """Asks peers for a copy of each damaged shard, and serves their requests for one."""

    def __init__(self, shards: Sequence[Shard], members: Members, links: Links, timers: Timers) -> None:
        self._shards = shards
        self._members = members
        self._links = links
        self._timers = timers
        self._asked: dict[int, tuple[int, float]] = {}  # by shard: how often, and when it may ask again
        self._poll_at = 0.0
        self._last_damage = ""
        self._warn_until = 0.0

    @property
    def is_halted(self) -> bool:
        return any(shard.replica.prefetcher.halt for shard in self._shards)

    def on_tick(self) -> None:
        if is_due := self._timers.now >= self._poll_at:
            self._poll_at = self._timers.now + _PERIOD_S
        for shard in self._shards:
            if not (is_due or shard.replica.prefetcher.halt):
                continue
            if not (damage := damage_of(shard)):
                self._asked.pop(shard.number, None)
                continue
            self._last_damage = damage
            self._warn_until = self._timers.now + _WARNING_S
            if shard.replica.is_alone:
                shard.replica.apply_rest()  # its last peer may have left while it was halted
            elif not shard.install.is_under_way:
                self._maybe_ask(shard)

    def _maybe_ask(self, shard: Shard) -> None:
        """Asks the next linked peer for a copy of the shard, if the pause since the last request is over."""
        peers = sorted(filter(self._links.is_up, shard.replica.electorate.peers - {self._members.node}))
        count, due_at = self._asked.get(shard.number, (0, 0.0))
        if peers and self._timers.now >= due_at:
            self._links.send(peers[count % len(peers)], StateCopy(shard.number, 0))
            pause_s = min(_PAUSE_S_MIN * (1 + count // len(peers)), _PAUSE_S_MAX)
            self._asked[shard.number] = count + 1, self._timers.now + pause_s

    def on_message(self, peer: int, shard: Shard, index: int) -> None:
        """Handles a peer's request for a copy if `index` is 0, and else its offer of the snapshot at `index`."""
        if not index:
            self._on_request(peer, shard)
        elif index > shard.keeper.last_index and not shard.keeper.is_replacing and damage_of(shard):
            shard.install.on_copy_offered(peer, index)
        shard.mark()

    def _on_request(self, peer: int, shard: Shard) -> None:
        """Logs an empty sweep, takes a snapshot and offers it to a damaged peer, unless this replica is damaged too.

        A snapshot is named by its index. After a new entry, that is above the index of the peer's own snapshot.
        """

        def offer(failure: str | None) -> None:
            if failure is None:
                self._links.send(peer, StateCopy(shard.number, shard.keeper.last_index))

        def take(_: object) -> None:
            shard.keeper.take(offer)
            shard.mark()

        if not damage_of(shard):
            shard.route.submit(Write([Sweep()], take), self._timers.now)

    def warnings(self) -> dict[str, str]:
        for shard in self._shards:
            if damage := damage_of(shard):
                return {"damaged history": f"history on this node's disk is damaged: {damage}. {self._advice(shard)}"}
        if self._timers.now < self._warn_until:
            return {
                "repaired history": f"history was damaged, and has been repaired. Check the disk: {self._last_damage}"
            }
        return {}

    def _advice(self, shard: Shard) -> str:
        if shard.replica.is_alone:
            return (
                "Commands that need it are refused. Stop the node, and put the file back from a copy, "
                "restore a backup, or run `riverbus salvage`"
            )
        return "The node copies the shard from another node that has no damage. Check its disk"
