"""The disk of a simulated node: its identity, its log (the native crate's log in memory), snapshots and trees.

It outlives a crash of the node. At a power loss, the log keeps what was synced. The rest survives only where torn
sectors of 512 bytes leave it whole (native/src/log/torn.rs). A snapshot file becomes visible when it is committed, as
with a rename. `rot` damages the log or a snapshot: it flips a durable bit or loses a sector. It may also put back an
old log, as it was at the last power loss.
"""

from __future__ import annotations

from random import Random

from riverbus._native import Log, SimTrees
from riverbus.core.model.membership import Membership
from riverbus.sim.identity import SimIdentity

SECTOR_BYTES = 512
FAST_S = (0.0001, 0.002)


class Disk:
    def __init__(self, node: int, random: Random) -> None:
        self.identity = SimIdentity(node, random)
        self.is_caught_up = True  # like the flag of `Identity` in runtime/disk/identity.py
        self.membership: Membership | None = (
            None  # as the node knew it last; None while nobody has changed the founders
        )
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

    def join(self, founded: SimIdentity, membership: Membership) -> None:
        """Its node was let into a cluster."""
        self.identity.record = dict(founded.record)
        self.membership = membership
        self.is_caught_up = False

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
