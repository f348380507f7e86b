"""However much a follower lacks, its leader sends it in pieces that a link carries, and a few at a time."""

import pytest

from riverbus.limits import COMMAND_BYTES_MAX, KIB, MESSAGE_BYTES_MAX, MIB, PEER_FRAME_BYTES_MAX, PEER_OUTBOX_BYTES_MAX
from tests.native.raft.cluster import Cluster


@pytest.mark.parametrize("is_link_lost", [True, False])
@pytest.mark.parametrize(
    ("sizes", "burst_bytes_max"),
    [
        ([200 * KIB] * 200, 4 * MIB),
        ([1] * 70 + [MESSAGE_BYTES_MAX] * 10, 64 * MIB),
        ([1] * 70 + [COMMAND_BYTES_MAX] * 6, PEER_OUTBOX_BYTES_MAX),
    ],
    ids=["many", "large", "longest commands"],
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
    assert max(len(data) for _, data in leader.take()) < PEER_FRAME_BYTES_MAX
