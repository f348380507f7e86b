"""`Groups` must do what a driver does that asks each `Raft` by itself: the same messages, elections and entries."""

from collections import defaultdict
from random import Random

import pytest

from riverbus._native import LEADER, BadMessage, Groups, Log, Raft, Ready
from riverbus.messages.peer import Health, PeerMessage, RaftMessage
from tests.native.raft.cluster import BOOTSTRAP_INDEX, make_raft

NODES, GROUPS = [1, 2, 3], 5
MSG_HEARTBEAT_RESPONSE = 9


class OneByOne:
    def __init__(self, number: int, seed: int) -> None:
        self.log = Log.in_memory(seed)
        for group in range(GROUPS):
            Raft.bootstrap(self.log, group, NODES)
        self.rafts = [make_raft(self.log, number, group=at, seed=seed, applied=BOOTSTRAP_INDEX) for at in range(GROUPS)]
        self.sent: list[tuple[int, RaftMessage]] = []
        self.roles = dict.fromkeys(range(GROUPS), (0, 0, 0))
        self.learned: dict[int, list[object]] = defaultdict(list)

    def step(self, peer: int, messages: list[RaftMessage]) -> None:
        for group, data in messages:
            self.rafts[group].step(data, peer)

    def tick(self, resting: set[int]) -> None:
        for group in set(range(GROUPS)) - resting:
            self.rafts[group].tick()

    def sync(self) -> None:
        self.log.flush()
        self.persisted(self.log.sync())

    def persisted(self, batch: int) -> None:
        for group, raft in enumerate(self.rafts):
            self.sent += [(to, RaftMessage(group, data)) for to, data in raft.persisted(batch)]

    def use(self, group: int) -> None:
        if self.roles[group][0] == LEADER:
            self.rafts[group].propose(b"entry")
        else:
            self.rafts[group].read_index(b"%d" % len(self.learned[group]))

    def advance(self) -> None:
        for group, raft in enumerate(self.rafts):
            while (ready := raft.ready()) is not None:
                self.act_on(group, ready)

    def act_on(self, group: int, ready: Ready) -> None:
        self.sent += [(to, RaftMessage(group, data)) for to, data in ready.send_now]
        self.roles[group] = ready.role, ready.term, ready.leader
        for each in (*ready.committed, *ready.read_states):
            self.learned[group].append(each)
        if ready.committed:
            self.rafts[group].applied(ready.committed[-1][0])

    def take(self) -> list[tuple[int, RaftMessage]]:
        self.advance()
        sent, self.sent = self.sent, []
        return sorted(sent, key=lambda each: each[1].shard)


class Together(OneByOne):
    def __init__(self, number: int, seed: int) -> None:
        super().__init__(number, seed)
        self.groups = Groups(self.rafts)
        self.tick(set(range(GROUPS)))

    def step(self, peer: int, messages: list[RaftMessage]) -> None:
        rest = iter(messages)
        while isinstance(rare := self.groups.step(peer, rest), RaftMessage):
            super().step(peer, [rare])
            self.groups.touch(rare.shard)

    def tick(self, resting: set[int]) -> None:
        self.groups.tick(resting)

    def persisted(self, batch: int) -> None:
        for group, index in self.groups.persisted(batch):
            assert index == self.rafts[group].status()["persisted"]

    def use(self, group: int) -> None:
        super().use(group)
        self.groups.touch(group)

    def advance(self) -> None:
        while (work := self.groups.take()) is not None:
            self.sent += work[0]
            assert [group for group, _ in work[1]] == sorted(dict(work[1]))
            for group, ready in work[1]:
                has_changed = self.roles[group] != (ready.role, ready.term, ready.leader)
                assert has_changed or ready.committed or ready.read_states, "Python is not called for nothing"
                self.act_on(group, ready)


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(20))
def test_the_same_seed_gives_the_same_messages_elections_and_entries(seed: int) -> None:
    dice = Random(seed)
    twins = {number: (OneByOne(number, seed), Together(number, seed)) for number in NODES}
    wires: dict[tuple[int, int], list[RaftMessage]] = defaultdict(list)
    for step in range(3000):
        (number, peer), group, what = dice.sample(NODES, 2), dice.randrange(GROUPS), dice.random()
        chunk = wires.pop((peer, number), []) if what < 0.6 else []
        is_cut = step // 500 in (number, peer)
        for node in twins[number]:
            if what < 0.6:
                node.step(peer, [] if is_cut else chunk)
            elif what < 0.7:
                node.use(group)
            elif what < 0.85:
                node.tick(set() if node.roles[group][0] == LEADER else {group})
            else:
                node.sync()
        plain, together = twins[number]
        sent, theirs = together.take(), plain.take()
        if what >= 0.85 and sent != theirs:  # a slow disk: answers to old heartbeats are left out
            theirs = [each for each in theirs if Raft.peek(each[1].data)[0] != MSG_HEARTBEAT_RESPONSE]
            assert [each for each in sent if Raft.peek(each[1].data)[0] != MSG_HEARTBEAT_RESPONSE] == theirs
        else:
            assert sent == theirs
        assert (together.roles, together.learned) == (plain.roles, plain.learned)
        for to, message in sent:
            wires[number, to].append(message)
    assert all(len(together.learned[group]) > 5 and together.roles[group][1] > 5 for group in range(GROUPS))


def led() -> tuple[Together, Together]:
    """The first node leads all groups, the second one follows, and the third one is away."""
    leader, follower = Together(1, 1), Together(2, 1)
    for group, raft in enumerate(leader.rafts):
        raft.campaign()
        leader.groups.touch(group)
    for _ in range(12):
        follower.step(1, for_node(2, leader))
        leader.step(2, for_node(1, follower))
        leader.sync()
        follower.sync()
    return leader, follower


def for_node(number: int, sender: Together) -> list[RaftMessage]:
    return [message for to, message in sender.take() if to == number]


def test_a_chunk_goes_on_behind_what_is_handed_out_or_bad() -> None:
    leader, follower = led()
    leader.tick(set())
    beats = for_node(2, leader)
    bad = [
        RaftMessage(GROUPS, beats[0].data),
        RaftMessage(0, b"\xff"),
        RaftMessage(0, b"\x3a\x7f"),
        RaftMessage(1, b""),
    ]
    chunk: list[PeerMessage] = [beats[0], Health(True), beats[1], *bad, *beats[2:]]
    rest = iter(chunk)
    assert follower.groups.step(1, rest) == Health(True)
    assert [each.shard for each in for_node(1, follower)] == [0]
    for _ in bad:
        with pytest.raises(BadMessage):
            follower.groups.step(1, rest)
    assert follower.groups.step(1, rest) is None
    assert [each.shard for each in for_node(1, follower)] == [1, 2, 3, 4]
    with pytest.raises(ValueError, match="no group 5"):
        follower.groups.touch(GROUPS)


def test_a_resting_leader_sends_heartbeats_and_does_not_step_down() -> None:
    leader, _ = led()
    for _ in range(50):
        leader.tick(set(range(GROUPS)))
        assert [message.shard for message in for_node(2, leader)] == list(range(GROUPS))
    assert {role for role, _, _ in leader.roles.values()} == {LEADER}


def test_only_groups_that_wait_for_the_disk_hear_of_it_and_they_say_nothing_before() -> None:
    leader, follower = led()
    groups, batch = follower.groups, follower.log.flush() + 1
    leader.use(3)
    leader.use(1)
    for _ in range(20):
        leader.rafts[3].tick()
        leader.step(2, [RaftMessage(3, b"\x08\x09\x10\x01\x18\x02\x20\x06")])  # it hears of its follower, and leads on
    follower.step(1, for_node(2, leader))
    assert follower.take() == []
    assert groups.in_batch(batch) == [(1, False), (3, True)]
    assert follower.log.flush() == batch == groups.awaited_batch(1) > groups.awaited_batch(0)
    assert groups.in_batch(batch + 1) == []
    groups.persisted(batch)  # handed over is not durable
    assert follower.take() == []
    assert groups.persisted(follower.log.sync()) == [(1, BOOTSTRAP_INDEX + 2), (3, BOOTSTRAP_INDEX + 2)]
    assert [Raft.peek(each.data)[0] for each in for_node(1, follower)].count(MSG_HEARTBEAT_RESPONSE) == 1
    assert groups.persisted(batch) == []
