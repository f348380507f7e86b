"""The disk of a simulated node: its identity, its log (the native crate's log in memory), snapshots and trees.

It outlives a crash of the node. At a power loss, the log keeps what was synced. The rest survives only where torn
sectors of 512 bytes leave it whole (native/src/log/torn.rs). A snapshot file becomes visible when it is committed, as
with a rename. `rot` damages the log or a snapshot: it flips a durable bit or loses a sector. It may also put back an
old log, as it was at the last power loss.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from itertools import islice
from random import Random
from typing import TYPE_CHECKING

from riverbus._native import Export, HistoryDamaged, Import, Log, SimTrees, Tree
from riverbus.core.roster import Roster
from riverbus.core.state.snapshot.trees import archive_of, trees_in
from riverbus.sim.clock import Clock
from riverbus.sim.identity import SimIdentity

if TYPE_CHECKING:
    from riverbus.sim.node import SimNode

SECTOR_BYTES = 512
FAST_S = (0.0001, 0.002)
_COMMIT_S = 0.005
_TREES_KEPT_S = 1.0
_FETCH_S = (0.01, 0.5)


class Disk:
    def __init__(self, node: int, random: Random) -> None:
        self.identity = SimIdentity(node, random)
        self.is_seated = True  # like Identity.is_seated in runtime/disk/identity.py
        self.roster: Roster | None = None  # as the node knew it last; None while nobody has changed the founders
        self.log = Log.in_memory(random.getrandbits(64))
        self.snapshots: dict[tuple[int, int], list[bytes]] = {}
        self.trees = SimTrees()
        self.rotten: set[int] = set()  # ids of trees
        self.are_trees_failing = False  # writing one ends with an I/O error
        self.sync_s = FAST_S
        self.is_stuck = False
        self.is_full = False
        self.is_failing = False  # the next sync fails, and with it the process
        self.is_damaged = False  # bits were flipped: its node may refuse to go on, and no more than that
        self.durable_batch = 0

    def join(self, founded: SimIdentity, roster: Roster) -> None:
        """Its node was let into a cluster."""
        self.identity.record = dict(founded.record)
        self.roster = roster
        self.is_seated = False

    def heal(self) -> None:
        """The device works again. Damaged data stays damaged."""
        self.is_stuck = self.is_full = self.is_failing = self.are_trees_failing = False
        self.sync_s = FAST_S

    def sync(self) -> None:
        self.durable_batch = self.log.sync()

    def power_loss(self, seed: int) -> None:
        self.log = self.log.crash(seed)

    def rot(self, random: Random) -> str:
        """Damage durable data. Returns what was damaged."""
        self.is_damaged = True
        keys = sorted(self.snapshots)
        if keys and random.random() < 0.3:
            key = random.choice(keys)
            slices = list(self.snapshots[key])
            at = random.randrange(len(slices))
            damaged = bytearray(slices[at])
            bit = random.randrange(len(damaged) * 8)
            if random.random() < 0.2:
                damaged[bit // 8 : bit // 8 + SECTOR_BYTES] = bytes(len(damaged[bit // 8 : bit // 8 + SECTOR_BYTES]))
            damaged[bit // 8] ^= 1 << (bit % 8)
            slices[at] = bytes(damaged)
            self.snapshots[key] = slices
            return f"snapshot {key[1]} of shard {key[0]}"
        self.log.flip_bit(random.getrandbits(64))
        return "the log"

    def rot_tree(self, random: Random) -> str:
        if not (ids := self.trees.ids()):
            return "no tree"
        self.is_damaged = True
        self.rotten.add(id_ := random.choice(ids))
        self.trees.rot(id_, random.getrandbits(32))
        return f"tree {id_:016x}"


class SimSnapshotFile:
    """`SnapshotFile` of core/ports.py."""

    def __init__(self, disk: Disk, clock: Clock, key: tuple[int, int], is_current: Callable[[], bool]) -> None:
        self._disk = disk
        self._clock = clock
        self._key = key
        self._is_current = is_current
        self._slices: list[bytes] = []
        self.backlog_bytes = 0

    def write(self, framed_slice: bytes) -> None:
        self._slices.append(framed_slice)

    def commit(self, done: Callable[[str | None], None]) -> None:
        def finish() -> None:
            if not self._is_current():
                return
            if self._disk.is_full:
                done("no space left on device")
                return
            self._disk.snapshots[self._key] = self._slices
            done(None)

        self._clock.after(_COMMIT_S, finish)

    def abort(self) -> None:
        self._slices = []


class SimSnapshots:
    """`Snapshots` of core/ports.py over the simulated disk, for one life of a node."""

    def __init__(self, node: SimNode) -> None:
        self._node = node
        self._life = node.life

    def _is_current(self) -> bool:
        return self._node.life == self._life and self._node.is_alive

    def create(self, shard: int, index: int) -> SimSnapshotFile:
        return SimSnapshotFile(self._node.disk, self._node.clock, (shard, index), self._is_current)

    def indexes(self, shard: int) -> list[int]:
        return sorted(index for number, index in self._node.disk.snapshots if number == shard)

    def read(self, shard: int, index: int) -> Iterator[bytes]:
        slices = self._node.disk.snapshots.get((shard, index))
        if slices is None:
            raise FileNotFoundError(f"snapshot {index} of shard {shard}")
        return iter(list(slices))

    def delete(self, shard: int, index: int) -> None:
        self._node.disk.snapshots.pop((shard, index), None)

    def fetch(self, peer: int, shard: int, index: int, done: Callable[[str | None], None]) -> Iterator[bytes]:
        """None of the slices, some or all arrive before the fetch ends, whether it ends well or not."""
        node = self._node
        offered = node.others[peer].disk.snapshots.get((shard, index), [])
        early, is_over = offered[: len(offered) * (index % 3) // 2], False

        def arriving() -> Iterator[bytes]:
            yield from early
            while not is_over:
                yield b""
            yield from islice(self.read(shard, index), len(early), None)

        def tell(outcome: str | None) -> None:
            nonlocal is_over
            node.input()
            is_over = True
            done(outcome)

        def finish() -> None:
            if not self._is_current():
                return
            source = node.others[peer]
            if not source.is_running or node.network.is_cut(peer, node.id) or node.network.is_cut(node.id, peer):
                outcome: str | None = "the peer cannot be reached"
            elif (slices := source.disk.snapshots.get((shard, index))) is None:
                outcome = "not found"
            elif node.disk.is_full:
                outcome = "no space left on device"
            elif (outcome := self._copy_trees(source, slices)) is None:
                node.disk.snapshots[shard, index] = list(slices)
            node.while_running(lambda: tell(outcome))

        node.clock.after(node.random.uniform(*_FETCH_S), finish)
        return arriving()

    def _copy_trees(self, source: SimNode, slices: list[bytes]) -> str | None:
        """As runtime/peers/tree_intake.py does. Returns why it failed."""
        node, held = self._node, list[Tree | None]()
        if source.engine is None or node.engine is None:
            return "the peer is starting"
        volume = node.engine.settings.storage.volume
        try:
            for is_segment, tree in trees_in(archive_of(slices, source.engine.settings.storage.volume)):
                try:
                    held.append(volume.open_tree(tree.id, tree.flushes))
                except HistoryDamaged:
                    held.append(Import(volume).tree(is_segment, tree.flushes, Export.whole(tree), tree.id))
        except OSError as error:
            return str(error)
        finally:
            if held:
                node.clock.after(_TREES_KEPT_S, held.clear)
        return None
