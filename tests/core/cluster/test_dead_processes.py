"""When a shard's leader ends the members of a node that is gone."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from riverbus.commands import PresenceMember, PresenceUpdate, WebClientOpen, WebClientsLost
from riverbus.core.cluster import dead_processes
from riverbus.core.cluster.dead_processes import DeadProcessCleanup
from riverbus.core.loop.timers import Timers
from riverbus.core.state.presence import PresenceState
from riverbus.core.state.web_offsets import WebOffsets
from riverbus.limits import DEPARTED_S, TICK_S

OURS, THEIRS = 1, 2


class Leader:
    """Of shard 0, in which two nodes hold a member each. What it proposes is applied at once."""

    def __init__(self) -> None:
        self.presence = PresenceState()
        self.web_clients = WebOffsets()
        self.web_clients.open(WebClientOpen(b"p", b"1.1", THEIRS, (1,)), 0)
        for origin in (OURS, THEIRS):
            self.presence.change(
                PresenceUpdate(origin, (PresenceMember(b"c", b"%d" % origin), PresenceMember(b"d", b"x")))
            )
        self.timers = Timers()
        self.departed = DeadProcessCleanup(self.timers)
        machine = SimpleNamespace(keyspace=SimpleNamespace(tables=self))
        replica = SimpleNamespace(machine=machine, is_leader=True, has_submitted=False)
        self.shard: Any = SimpleNamespace(number=0, replica=replica, propose=self._propose)

    def _propose(self, command: PresenceUpdate | WebClientsLost) -> None:
        if isinstance(command, PresenceUpdate):
            self.presence.change(command)
        else:
            self.web_clients.lose(command, 1)

    def poll(self, now: float, *living: int) -> set[int]:
        """Who holds something then."""
        self.departed.poll(self.shard, living, now)
        self.departed.go_on(self.shard)
        return set(self.presence.origins)


def test_who_is_out_of_reach_for_long_enough_is_ended() -> None:
    leader = Leader()
    assert leader.poll(50, OURS) == {OURS, THEIRS}
    assert leader.poll(50 + DEPARTED_S - 0.1, OURS) == {OURS, THEIRS}
    assert leader.poll(50 + DEPARTED_S, OURS) == {OURS}
    assert [*leader.presence.members(b"c")] == [b"1"]
    assert (leader.web_clients.held, leader.web_clients.away) == ({THEIRS: {b"p": 1}}, {})
    leader.poll(51 + DEPARTED_S, OURS)
    assert (leader.web_clients.held, leader.web_clients.away) == ({}, {b"p": 2})


def test_who_was_back_in_between_is_not() -> None:
    leader = Leader()
    leader.poll(50, OURS)
    leader.poll(55, OURS, THEIRS)
    assert leader.poll(50 + DEPARTED_S, OURS) == {OURS, THEIRS}
    assert leader.poll(50 + 2 * DEPARTED_S, OURS) == {OURS}


def test_the_time_begins_anew_with_each_leader() -> None:
    leader = Leader()
    leader.poll(50, OURS)
    leader.departed.forget(leader.shard)
    assert leader.poll(50 + DEPARTED_S, OURS) == {OURS, THEIRS}


def test_many_members_are_ended_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dead_processes, "MEMBER_CHANGES_MAX", 1)
    leader = Leader()
    leader.poll(50, OURS)
    assert leader.poll(70, OURS) == {OURS, THEIRS}
    assert leader.poll(71, OURS) == {OURS}


def test_parts_follow_each_other_within_a_tick_at_a_busy_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dead_processes, "MEMBER_CHANGES_MAX", 1)
    leader = Leader()
    leader.shard.replica.has_submitted = True
    leader.poll(50, OURS)
    assert leader.poll(70, OURS) == {OURS, THEIRS}
    leader.timers.now += TICK_S / 2
    leader.timers.fire()
    assert set(leader.presence.origins) == {OURS}


def test_a_removal_that_is_not_applied_is_repeated_only_at_the_next_poll() -> None:
    leader, proposed = Leader(), []
    leader.shard.propose = proposed.append
    leader.poll(50, OURS)
    leader.poll(70, OURS)
    leader.timers.now += TICK_S
    leader.timers.fire()
    leader.departed.go_on(leader.shard)
    assert len(proposed) == 1
    leader.poll(71, OURS)
    assert len(proposed) == 2
