"""Known Raft bugs that `riverbus sim --plant` introduces on purpose, to show that the simulator detects them.

Each bug changes only the simulator's network or disks, so that a correct node behaves as if it had the bug. The
server's code is never patched here. The test suite plants many more bugs, most of them in the server
(tests/sim/mutants.py).
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import NamedTuple
from unittest.mock import patch

from riverbus._native import Raft
from riverbus.messages.peer import PeerMessage, RaftMessage
from riverbus.sim.disk import Disk
from riverbus.sim.network import SimLinks

_VOTE_RESPONSES = (6, 18)  # MsgRequestVoteResponse, MsgRequestPreVoteResponse
_REJECTED = b"\x50\x01"  # the protobuf encoding of a Raft message's field `reject` when it is true

# Overrides for the fields of `Swarm` that turn off all optional workloads. Such runs are the quickest to search.
PLAIN_CLUSTER: dict[str, object] = {
    "stored_bytes": 0,
    "shards": 1,
    "browsers": 0,
    "members": 0,
    "producers": 0,
    "transactors": 0,
    "durable_subscribers": 0,
    "lease_share": 0.0,
    "has_twin": False,
    "has_administrator": False,
    "has_operator": False,
    "has_upgrade": False,
}


@contextmanager
def unchecked_vote() -> Iterator[None]:
    """Turns every rejected vote into a granted one. That breaks sections 5.2 and 5.4.1 of the Raft paper."""
    send = SimLinks.send

    def send_granted(links: SimLinks, peer: int, message: PeerMessage) -> None:
        if type(message) is RaftMessage and Raft.peek(message.data)[0] in _VOTE_RESPONSES:
            message = RaftMessage(message.shard, message.data.replace(_REJECTED, b""))
        send(links, peer, message)

    with patch.object(SimLinks, "send", send_granted):
        yield


@contextmanager
def skipped_fsync() -> Iterator[None]:
    """Makes every third fsync report success without persisting anything."""
    sync = Disk.sync
    calls = 0

    def sync_sometimes(disk: Disk) -> None:
        nonlocal calls
        calls += 1
        if calls % 3:
            sync(disk)
        else:
            disk.durable_batch = disk.log.flush()

    with patch.object(Disk, "sync", sync_sometimes):
        yield


class PlantedBug(NamedTuple):
    """A bug, and the kinds of fault that expose it. A run with the bug injects only those kinds."""

    description: str
    plant: Callable[[], AbstractContextManager[None]]
    fault_kinds: tuple[str, ...]


BUGS = {
    "unchecked-vote": PlantedBug(
        "A node grants every vote request, even if it has already voted or the candidate's log is behind.",
        unchecked_vote,
        ("crash", "pause", "isolate", "halves"),
    ),
    "skipped-fsync": PlantedBug(
        "A node sometimes acknowledges log entries that it has not persisted.",
        skipped_fsync,
        ("crash", "crash_all"),
    ),
}
