"""A state is built while its snapshot arrives. Raft hears of it when both are whole, whatever arrived on the way."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus._native import Volume
from riverbus.core.consensus import snapshot_install
from riverbus.core.consensus.snapshot_install import SnapshotInstall
from riverbus.core.model.rules import Rules
from riverbus.core.state.machine import StateMachine
from riverbus.messages import Kind
from riverbus.messages.peer import PeerMessage, SnapshotStatus
from tests.golden.record import entry_of, slices_of
from tests.golden.story import Messages

INDEX = 9
STATE = StateMachine(Rules())
STATE.apply(INDEX, entry_of(1, Messages(b"news", Kind.PUBLISH, [bytes(300)] * 8)))
SLICES = list(slices_of(STATE))


class Follower:
    """It is the install's replica, the Raft and prefetcher of that, and its snapshots."""

    shard = applied_index = 0
    is_early_paused = is_stepping = False

    def __init__(self) -> None:
        self.raft = self.prefetcher = self
        self.said: list[PeerMessage] = []
        self.arrived: deque[bytes] = deque()
        self.file: list[bytes] | None = None
        self.installed: StateMachine | None = None
        self.done: Callable[[str | None], None]
        self.told: list[int] = []
        self.install = SnapshotInstall(self, None, self, Volume.in_memory(0), self._say, lambda: None)
        self.offer(1)

    def _say(self, peer: int, message: PeerMessage) -> None:
        self.told.append(peer)
        self.said.append(message)

    def offer(self, leader: int) -> None:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(snapshot_install, "Raft", SimpleNamespace(peek_snapshot=lambda _: (INDEX,)))
            self.install.on_raft_snapshot(leader, b"a message")

    def step(self, message: bytes, leader: int) -> None:
        assert self.file is not None, "the file is not on disk yet"

    def advance(self) -> None:
        self.installed = self.install.take_restored(INDEX)

    def indexes(self, shard: int) -> list[int]:
        return []

    def fetch(self, peer: int, shard: int, index: int, done: Callable[[str | None], None]) -> Iterator[bytes]:
        self.done = done
        return self._arriving()

    def _arriving(self) -> Iterator[bytes]:
        taken = 0
        while self.file is None:
            taken += bool(self.arrived)
            yield self.arrived.popleft() if self.arrived else b""
        yield from self.file[taken:]

    def read(self, shard: int, index: int) -> Iterator[bytes]:
        return iter(self.file or ())

    def delete(self, shard: int, index: int) -> None:
        self.file = None

    def tick(self) -> None:
        """And as many turns as there is work for."""
        self.install.on_tick()
        for _ in range(10_000):
            if not self.install.has_work:
                return
            self.install.on_turn()
        raise AssertionError("it spins while it waits")


@given(st.integers(0, len(SLICES)), st.none() | st.integers(0, len(SLICES)), st.booleans())
def test_what_arrives_is_built_at_once_and_installed_when_the_fetch_has_ended_well(
    early: int, damaged: int | None, is_failed: bool
) -> None:
    follower = Follower()
    for at, framed in enumerate(SLICES[:early]):
        follower.arrived.append(framed[:-1] if at == damaged else framed)
        follower.tick()
        assert not follower.arrived or (damaged is not None and at > damaged)
    assert (follower.said, follower.install.is_under_way) == ([], True)
    follower.file = None if is_failed else SLICES
    follower.done("the peer has gone" if is_failed else None)
    follower.tick()
    assert (follower.said, follower.install.is_under_way) == ([SnapshotStatus(0, not is_failed)], False)
    assert (follower.installed and follower.installed.running_hash) == (None if is_failed else STATE.running_hash)


@pytest.mark.parametrize("early", [0, 1, len(SLICES)])
def test_a_snapshot_that_is_damaged_at_the_leader_is_deleted_and_reported_once(early: int) -> None:
    follower, damaged = Follower(), [SLICES[0][:-1], *SLICES[1:]]
    follower.arrived += damaged[:early]
    follower.tick()
    follower.file = damaged
    follower.done(None)
    follower.tick()
    assert (follower.said, follower.installed) == ([SnapshotStatus(0, False)], None)
    assert not follower.file


@pytest.mark.parametrize("is_failed", [False, True])
def test_a_new_leader_that_offers_a_snapshot_during_a_fetch_hears_when_to_try_again(is_failed):
    follower = Follower()
    follower.offer(2)
    assert follower.said == []
    follower.file = None if is_failed else SLICES
    follower.done("the peer has gone" if is_failed else None)
    follower.tick()
    assert (follower.told, follower.said) == ([1, 2], [SnapshotStatus(0, not is_failed), SnapshotStatus(0, False)])
