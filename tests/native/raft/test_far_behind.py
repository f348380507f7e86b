"""However much a follower lacks, its leader sends it in pieces that a link carries, and a few at a time."""

import pytest

from riverbus._native import Log, Raft
from riverbus.limits import KIB, MESSAGE_BYTES_MAX, MIB, PEER_FRAME_BYTES_MAX
from tests.native.raft.cluster import BOOTSTRAP_INDEX, Cluster, make_raft


@pytest.mark.sampled
@pytest.mark.parametrize("is_link_lost", [True, False])
@pytest.mark.parametrize(
    ("sizes", "burst_bytes_max"),
    [
        ([200 * KIB] * 200, 4 * MIB),
        ([1] * 70 + [MESSAGE_BYTES_MAX] * 10, 64 * MIB),
        ([1] * 70 + [16 * MIB] * 6, 6 * 16 * MIB + MIB),
    ],
    ids=["many", "large", "larger"],
)
def test_a_follower_that_was_away_catches_up_piece_by_piece(
    sizes: list[int], burst_bytes_max: int, is_link_lost: bool
) -> None:
    cluster = Cluster()
    leader, follower = cluster.elect(1), cluster.nodes[3]
    if is_link_lost:
        leader.raft.report(3, "unreachable")
    cluster.cut = {3}
    for size in sizes:
        leader.raft.propose(bytes(size))
        cluster.deliver()
    for _ in range(50):
        leader.raft.tick()
        burst = [data for to, data in leader.take() if to == 3]
        assert max(map(len, burst)) < PEER_FRAME_BYTES_MAX
        assert sum(map(len, burst)) < burst_bytes_max
        for data in burst:
            follower.raft.step(data, 1)
        for _, data in follower.take():
            leader.raft.step(data, 3)
    assert list(map(len, cluster.payloads(3))) == sizes


def test_large_entries_of_one_turn_are_not_joined_to_one_message() -> None:
    leader = Cluster().elect(1)
    for _ in range(3):
        leader.raft.propose(bytes(MESSAGE_BYTES_MAX))
    assert max(len(data) for _, data in leader.take()) < 3 * MESSAGE_BYTES_MAX


def test_only_the_leader_keeps_entries_in_memory_and_only_while_a_peer_lacks_them() -> None:
    cluster = Cluster()
    leader = cluster.elect(1)

    def cached_after(entries: int) -> list[int]:
        for _ in range(entries):
            leader.raft.propose(bytes(256 * KIB))
            leader.raft.tick()
            cluster.deliver()
        return [node.log.statistics()["cache_bytes"] // MIB for node in cluster.nodes.values()]

    assert cached_after(40) == [0, 0, 0]
    cluster.cut = {3}
    assert cached_after(80) == [20, 0, 0]
    cluster.cut = set()
    assert cached_after(1)[0] >= 15, "it is freed in steps"
    assert cached_after(10) == [0, 0, 0]
    assert len(cluster.payloads(3)) == 131


def test_a_new_leader_reads_from_its_disk_what_the_other_follower_lacks() -> None:
    cluster = Cluster()
    leader = cluster.elect(1)
    cluster.cut = {3}
    for number in range(40):
        leader.raft.propose(bytes([number]) * 256 * KIB)
        cluster.deliver()
    assert cluster.nodes[2].log.statistics()["cache_bytes"] <= MIB
    cluster.cut = {1}
    for number in (2, 3):
        cluster.nodes[number].raft.report(1, "unreachable")
    cluster.elect(2)
    assert [data[0] for data in cluster.payloads(3)] == list(range(40))


class Shards:
    """Three nodes with many groups in one log each. Node 1 leads all of them."""

    def __init__(self, count: int) -> None:
        self.logs = {node: Log.in_memory(node) for node in (1, 2, 3)}
        self.rafts: dict[int, list[Raft]] = {node: [] for node in self.logs}
        for node, log in self.logs.items():
            for group in range(count):
                Raft.bootstrap(log, group, [1, 2, 3])
                self.rafts[node].append(make_raft(log, node, group=group, applied=BOOTSTRAP_INDEX))
        for raft in self.rafts[1]:
            raft.campaign()
        for _ in range(4):
            self.round_trip((1, 2, 3))

    def round_trip(self, linked: tuple[int, ...]) -> int:
        """Each of these nodes has a turn. Returns the bytes that node 3 got."""
        got = 0
        for node in linked:
            log = self.logs[node]
            for group, raft in enumerate(self.rafts[node]):
                sent = []
                while (ready := raft.ready()) is not None:
                    sent += ready.send_now
                    if ready.committed:
                        raft.applied(ready.committed[-1][0])
                log.flush()
                log.sync()
                for to, data in [*sent, *raft.persisted(log.completed())]:
                    if to in linked:
                        self.rafts[to][group].step(data, node)
                        got += len(data) * (to == 3)
        return got


@pytest.mark.parametrize("entries", [40, 60], ids=["less than a window each", "more"])
def test_the_shards_of_a_node_share_its_window_to_a_peer_and_its_cache(entries: int) -> None:
    shards = Shards(32)
    for _ in range(entries):
        for raft in shards.rafts[1]:
            raft.report(3, "unreachable")
            raft.propose(bytes(64 * KIB))
        shards.round_trip((1, 2))
    shards.round_trip((1, 2))
    assert shards.logs[1].statistics()["cache_bytes"] < 70 * MIB
    bursts = []
    for _ in range(60):
        for raft in shards.rafts[1]:
            raft.tick()
        bursts.append(shards.round_trip((1, 2, 3)))
    assert max(bursts) < 16 * MIB
    assert [shards.logs[3].last_index(group) for group in range(32)] == [BOOTSTRAP_INDEX + 1 + entries] * 32
    assert shards.logs[1].crash(0).statistics()["cache_bytes"] <= 64 * MIB


def test_a_follower_that_applies_nothing_keeps_the_entries_on_its_disk() -> None:
    cluster = Cluster((1, 2))
    leader, follower = cluster.elect(1), cluster.nodes[2]
    follower.raft.pause_apply(True)
    for number in range(80):
        leader.raft.propose(bytes([number]) * MIB)
        cluster.deliver()
    assert not cluster.payloads(2)
    assert follower.log.statistics()["cache_bytes"] <= 64 * MIB
    follower.raft.pause_apply(False)
    cluster.deliver()
    assert [payload[0] for payload in cluster.payloads(2)] == list(range(80))
