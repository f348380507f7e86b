"""A Raft group in memory whose members change under faults, and what must hold of it. All follows from a seed.

Nodes crash and lose what was not synced, links break, messages are lost, repeated and late, disks are slow or lost for
ever, and wishes change halfway. Only a disk is never lost that some voters in force need for their majority.
"""

from __future__ import annotations

import random

from riverbus._native import LEADER, NotLeader, ProposalDropped
from riverbus.core.consensus.conf_change import CatchUpTracker, ConfChange, RaftGroup, Want, next_step, read_group
from tests.native.raft.cluster import BOOTSTRAP_INDEX, GROUP, Node

PLACES = range(1, 8)
LIFE = 1 << 32
LOOK_ROUNDS = 4  # between two steps of a leader


class Replica(Node):
    """Its disk may be slow, and it starts again from what the disk has."""

    def __init__(self, number: int, voters: list[int] | None, world: World) -> None:
        self.world = world
        super().__init__(number, voters, world.draw.randrange(1 << 30))
        self.log.sync()  # a founder that loses its first record has lost its disk
        self.ripeness = CatchUpTracker()
        self.is_up = True

    def flush(self) -> int:
        self.log.flush()
        if self.world.is_healed or self.world.draw.random() < 0.7:
            self.log.sync()
        return self.log.completed()

    def apply_conf(self, index: int, kind: int, data: bytes) -> None:
        super().apply_conf(index, kind, data)
        if self.raft.conf_state(index) is not None:
            self.world.on_members(index, self.members())

    def members(self) -> tuple[frozenset[int], ...]:
        """Voters, outgoing voters, learners."""
        group = read_group(self.raft)
        return group.voters, group.voters_outgoing, group.learners

    def crash(self, seed: int = 0) -> None:
        self.log = self.log.crash(seed)
        saved = int(self.log.get_meta(GROUP, b"snapshot") or 0)
        self.applied = self.saved_applied = max(saved, self.log.first_index(GROUP) - 1)
        self.entries.clear()
        self.start()

    def save_and_compact(self) -> None:
        is_on_disk = self.raft.status()["applied"] == self.applied
        if is_on_disk and self.applied and self.raft.conf_state(self.applied) is not None:
            assert self.members() == self.world.members_at(self.applied)
            self.save()
            self.raft.compact(self.world.draw.randint(self.log.first_index(GROUP) - 1, self.applied))


class World:
    def __init__(self, seed: int) -> None:
        self.draw = random.Random(seed)
        self.is_healed = False
        founders = list(PLACES)[: self.draw.choice([1, 3])]
        self.wants: dict[int, Want] = dict.fromkeys(founders, "voter")
        self.sequence: dict[int, tuple[frozenset[int], ...]] = {
            BOOTSTRAP_INDEX: (frozenset(founders), frozenset(), frozenset())
        }
        self.applied: dict[int, tuple[int, bytes]] = {}
        self.leaders: dict[int, int] = {}  # by term
        self.proposed_index = 0  # of the last membership change
        self.lives = {place: 0 if place in founders else -1 for place in PLACES}
        self.queue: list[tuple[int, int, bytes]] = []
        self.cut: set[int] = set()
        self.replicas = {peer: Replica(peer, founders, self) for peer in founders}

    # --- what must hold ---------------------------------------------------------------------------------------------

    def on_members(self, index: int, members: tuple[frozenset[int], ...]) -> None:
        """All replicas go through the same memberships, from an odd number of voters to an odd one."""
        if index not in self.sequence:
            assert index > max(self.sequence)
            before = len(self.sequence[max(self.sequence)][0])
            moves_only_voter = len(members[0]) == 2 and before <= 2
            assert len(members[0]) % 2 or moves_only_voter, f"{before} voters become {len(members[0])}"
            self.sequence[index] = members
        assert self.sequence[index] == members

    def members_at(self, index: int) -> tuple[frozenset[int], ...]:
        return self.sequence[max(at for at in self.sequence if at <= index)]

    def check(self, replica: Replica) -> None:
        """What one replica has applied, no other finds different. A term has one leader, which has a vote."""
        for index, term, data in replica.entries:
            assert self.applied.setdefault(index, (term, data)) == (term, data), f"entry {index} was lost"
        replica.entries.clear()
        group = read_group(replica.raft)
        if replica.raft.status()["role"] == LEADER:
            assert self.leaders.setdefault(group.term, group.node) == group.node
            assert group.node in group.voters | group.voters_outgoing

    def may_lose(self, victim: int) -> bool:
        """Whether all voters in force, and all that may come into force, can do without this node's disk."""
        last = self.sequence[max(self.sequence)]
        if last[1] or self.proposed_index > max(self.applied, default=0):
            return False
        halves = [last[0]]
        for peer, replica in self.replicas.items():
            if peer != victim and peer in last[0] | last[2]:
                halves += replica.members()[:2]
        return all(2 * len(half - (self.replicas.keys() - {victim})) < len(half) for half in halves if half)

    # --- what happens -----------------------------------------------------------------------------------------------

    def round(self) -> None:
        draw = self.draw
        for peer, replica in list(self.replicas.items()):
            if not replica.is_up:
                continue
            if self.is_healed or draw.random() < 0.9:
                replica.raft.tick()
            self.queue += [(peer, target, data) for target, data in replica.take()]
            self.check(replica)
            if replica.raft.status()["role"] == LEADER:
                self.lead(replica)
            if replica.raft.snapshot_wanted() is not None or draw.random() < 0.02:
                replica.save_and_compact()
        self.deliver()

    def deliver(self) -> None:
        draw, queue = self.draw, self.queue
        self.queue = []
        if not self.is_healed:
            draw.shuffle(queue)
        for source, target, data in queue:
            chance = 0.5 if self.is_healed else draw.random()
            replica = self.replicas.get(target)
            if replica is None or not replica.is_up or source in self.cut or target in self.cut or chance < 0.05:
                continue
            if chance > 0.9:
                self.queue.append((source, target, data))  # late, or twice
            if chance < 0.95:
                replica.raft.step(data, source)

    def lead(self, leader: Replica) -> None:
        draw = self.draw
        if draw.random() < 0.5 and not self.is_healed:
            try:
                leader.raft.propose(draw.randbytes(8))
            except ProposalDropped:
                pass
        if draw.randrange(LOOK_ROUNDS):
            return
        group = read_group(leader.raft)
        for peer, progress in group.progress.items():
            if progress.state == "snapshot" and draw.random() < 0.5:
                leader.raft.report(peer, draw.choice(["snapshot_ok", "snapshot_failed"]))
        fit = {peer for peer, replica in self.replicas.items() if replica.is_up and peer not in self.cut}
        self.follow_wishes(leader, group, leader.ripeness.poll(group, fit))

    def follow_wishes(self, leader: Replica, group: RaftGroup, ripe: frozenset[int]) -> None:
        step = next_step(group, self.wants, ripe)
        try:
            if isinstance(step, ConfChange):
                index, _ = leader.raft.propose_conf(step.changes, b"")
                self.proposed_index = max(self.proposed_index, index)
            elif step is not None:
                leader.raft.transfer(step.peer)
        except NotLeader, ProposalDropped:
            pass

    def disturb(self) -> None:
        draw = self.draw
        choice, peer = draw.random(), draw.choice(list(self.replicas))
        replica = self.replicas[peer]
        if choice < 0.3:
            replica.is_up = not replica.is_up
            if not replica.is_up:
                replica.crash(draw.randrange(1000))
        elif choice < 0.4:  # the power fails everywhere
            for other in self.replicas.values():
                other.crash(draw.randrange(1000))
        elif choice < 0.6:
            self.cut = set(draw.sample(list(self.replicas), draw.randint(0, len(self.replicas) // 2)))
        elif choice < 0.8:
            self.role()
        elif self.may_lose(peer):
            self.lose(peer)

    def role(self) -> None:
        """Some places are to vote, and perhaps others to learn."""
        voters, learners = self.draw.choice([1, 3, 3, 5]), self.draw.randint(0, 2)
        peers = [self.disk_number_of(place) for place in self.draw.sample(PLACES, voters + learners)]
        self.wants = {peer: "voter" if at < voters else "learner" for at, peer in enumerate(peers)}

    def disk_number_of(self, place: int) -> int:
        """A place that was not wanted returns as it was, or with another disk."""
        peer = self.lives[place] * LIFE + place
        if peer not in self.replicas or (peer not in self.wants and self.draw.random() < 0.3):
            self.lives[place] += 1
            peer += LIFE
            self.replicas[peer] = Replica(peer, None, self)
        return peer

    def lose(self, peer: int) -> None:
        """A disk is gone. If its place is still wanted, the next life takes it."""
        del self.replicas[peer]
        want = self.wants.pop(peer, None)
        if want is not None:
            self.wants[self.disk_number_of(peer % LIFE)] = want

    def heal(self) -> None:
        self.is_healed, self.cut = True, set()
        for replica in self.replicas.values():
            replica.is_up = True

    def is_as_wished(self) -> bool:
        """Every node that is wanted knows the wanted membership, and has applied all."""
        voters = frozenset(peer for peer, want in self.wants.items() if want == "voter")
        wished = (voters, frozenset[int](), frozenset(self.wants.keys() - voters))
        wanted = [self.replicas[peer] for peer in self.wants]
        return all(replica.members() == wished and replica.applied == max(self.applied) for replica in wanted)
