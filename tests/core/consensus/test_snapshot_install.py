"""A state is built while its snapshot arrives. Raft hears of it when both are whole, whatever arrived on the way."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus._native import ENTRY_CONF_CHANGE, Volume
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


def test_a_snapshot_that_raft_no_longer_wants_is_not_reported_as_installed():
    follower = Follower()
    follower.advance = lambda: None
    follower.file = SLICES
    follower.done(None)
    follower.tick()
    assert follower.said == [SnapshotStatus(0, False)]


def test_the_end_of_an_abandoned_fetch_does_not_complete_the_next_fetch():
    follower = Follower()
    abandoned = follower.done
    abandoned("the peer has gone")
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(snapshot_install, "Raft", SimpleNamespace(peek_snapshot=lambda _: (INDEX + 1,)))
        follower.install.on_raft_snapshot(1, b"a message")
    abandoned(None)
    assert not follower.install.is_restoring


def test_a_snapshot_that_is_not_newer_than_the_state_is_not_fetched(monkeypatch):
    monkeypatch.setattr(snapshot_install, "Raft", SimpleNamespace(peek_snapshot=lambda _: (INDEX,)))
    replica = Mock(applied_index=INDEX)
    install = SnapshotInstall(replica, Mock(), Mock(indexes=lambda _: []), Volume.in_memory(0), Mock(), Mock())
    install.on_raft_snapshot(1, b"a message")
    assert not install.is_under_way


def replica_after_copy(applied=INDEX - 1, early=0, commit=INDEX, persisted=INDEX, conf_state=b"members"):
    """Offers a replica a peer's copy of the state at INDEX, where its own log has a membership change."""
    raft = Mock(status=lambda: {"commit": commit, "persisted": persisted}, conf_state=lambda _: conf_state)
    replica = Mock(raft=raft, applied_index=applied, logged_bytes=0, is_early_paused=False)
    replica.machine.applied_index, replica.prefetcher.is_stepping = applied + early, False
    log = Mock(entry=lambda *_: (7, ENTRY_CONF_CHANGE, b"change"))
    install = SnapshotInstall(replica, log, Mock(fetch=lambda *_: iter(SLICES)), Volume.in_memory(0), Mock(), Mock())
    install.on_copy_offered(2, INDEX)
    for _ in range(len(SLICES) + 2):
        install.on_turn()
    return replica


def test_a_copy_comes_with_the_membership_changes_that_it_skips():
    copy, changes = replica_after_copy().take_copy.call_args.args
    assert (copy.running_hash, changes) == (STATE.running_hash, [(INDEX, ENTRY_CONF_CHANGE, b"change")])


@pytest.mark.parametrize(
    "obstacle",
    [{"commit": INDEX - 1}, {"persisted": INDEX - 1}, {"applied": INDEX, "early": 1}, {"conf_state": None}],
    ids=["not_committed", "not_on_disk", "behind_early_entries", "membership_has_changed"],
)
def test_a_copy_does_not_replace_the_state_too_early(obstacle):
    replica_after_copy(**obstacle).take_copy.assert_not_called()
