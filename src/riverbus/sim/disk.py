"""The disk of a simulated node, which holds the node's identity, Raft log, snapshots and LSM trees.

The log is the real log of the Rust extension, kept in memory. The disk survives a crash of the node. After a power
loss, the log retains everything that was synced. Unsynced data survives only if none of its 512-byte sectors was torn
(native/src/log/torn.rs). A snapshot file becomes visible atomically when it is committed, as with a rename.

`rot` injects damage into the log or a snapshot, by flipping a persisted bit or losing a sector. It may also revert the
log to its state at the last power loss.

The identity is a model of runtime/disk/identity.py:

- A data directory chooses a random *incarnation* number when it is created. The directory is *fresh* until it has
  recorded the incarnations of all members.
- The member with the lowest ID founds the cluster once it is linked to all other members and all of them are fresh.
- A fresh node adopts a peer's record of incarnations only if the record contains its own incarnation. A wiped node is
  therefore refused permanently, because no record contains its new incarnation.
"""

from __future__ import annotations

from random import Random

from riverbus._native import Log, SimTrees
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import Membership, founded

SECTOR_BYTES = 512
FAST_S = (0.0001, 0.002)


class SimIdentity:
    """The identity of one directory. `record` has the incarnations of all members, and is empty while it is fresh.

    `level` is the one that its cluster began with.
    """

    def __init__(self, node: int, random: Random) -> None:
        self.node = node
        self.level = LEVEL
        self.incarnation = random.getrandbits(128)
        self.record: dict[int, int] = {}

    @property
    def is_founded(self) -> bool:
        return bool(self.record)

    def found(self, others: list[SimIdentity]) -> None:
        assert not any(each.is_founded for each in (self, *others)), (
            "a bug in Riverbus' simulator: the cluster is founded a second time"
        )
        self.record = {each.node: each.incarnation for each in (self, *others)}


def founders(identity: SimIdentity) -> Membership:
    """The members until somebody changes them."""
    return founded({node: f"{incarnation:032x}" for node, incarnation in identity.record.items()}, {}, identity.level)


def are_members(one: SimIdentity, other: SimIdentity, peers: tuple[int, int], membership: Membership) -> bool:
    """Like `may_link`, once the members have changed: the newer membership that they know has both directories.

    One that was removed still votes until all shards can do without it. Then the simulated operator ends it.
    """
    known = {each.peer: each.incarnation for each in membership.listed}
    if any(known.get(peer) != f"{each.incarnation:032x}" for peer, each in zip(peers, (one, other), strict=True)):
        return False
    for fresh, member in ((one, other), (other, one)):
        if not fresh.is_founded:
            fresh.record = dict(member.record)
    return True


def may_link(one: SimIdentity, other: SimIdentity) -> bool:
    """The decision of both ends of a handshake. A fresh node adopts the other's record if it is in it."""
    for fresh, member in ((one, other), (other, one)):
        if not fresh.is_founded and member.is_founded and member.record[fresh.node] == fresh.incarnation:
            fresh.record = dict(member.record)
    if not one.is_founded and not other.is_founded:
        return True  # strangers, until one of them founds
    return one.record == other.record and one.record.get(other.node) == other.incarnation


class Disk:
    def __init__(self, node: int, random: Random) -> None:
        self.identity = SimIdentity(node, random)
        self.is_caught_up = True  # like the flag of `Identity` in runtime/disk/identity.py
        self.membership: Membership | None = None  # as the node knew it last; None until the founders change
        self.log = Log.in_memory(random.getrandbits(64))
        self.snapshots: dict[tuple[int, int], list[bytes]] = {}
        self.trees = SimTrees()
        self.rotten: set[int] = set()  # ids of trees
        self.are_trees_failing = False  # writing one ends with an I/O error
        self.sync_s = FAST_S
        self.is_in_slow_sync = False  # it goes on even if the disk is healed
        self.is_stuck = False
        self.is_full = False
        self.is_failing = False  # the next sync fails, and with it the process
        self.is_damaged = False  # bits were flipped: its node may refuse to go on, and no more than that
        self.durable_batch = 0

    def join(self, founded: SimIdentity, membership: Membership) -> None:
        """Stores the founders and the membership of the cluster that has let this disk's node in."""
        self.identity.record = dict(founded.record)
        self.membership = membership
        self.is_caught_up = False

    def heal(self) -> None:
        """Ends all faults of the device. Damaged data stays damaged."""
        self.is_stuck = self.is_full = self.is_failing = self.are_trees_failing = False
        self.sync_s = FAST_S

    @property
    def is_slow(self) -> bool:
        return self.sync_s != FAST_S or self.is_in_slow_sync

    def sync(self) -> None:
        self.is_in_slow_sync = False
        self.durable_batch = self.log.sync()

    def power_loss(self, seed: int) -> None:
        self.is_in_slow_sync = False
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
