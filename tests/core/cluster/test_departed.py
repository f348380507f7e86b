"""When a shard's leader ends the members of a node that is gone."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from riverbus.commands import Attend, Attendee, PageOpen, PagesLost
from riverbus.core.cluster import departed
from riverbus.core.cluster.departed import Departed
from riverbus.core.state.presence import Attendance
from riverbus.core.state.web_offsets import PagePlaces
from riverbus.limits import DEPARTED_S

OURS, THEIRS = 1, 2


class Leader:
    """Of shard 0, in which two nodes hold a member each. What it proposes is applied at once."""

    def __init__(self) -> None:
        self.attendance = Attendance()
        self.pages = PagePlaces()
        self.pages.open(PageOpen(b"p", b"1.1", THEIRS, (1,)), 0)
        for origin in (OURS, THEIRS):
            self.attendance.change(Attend(origin, (Attendee(b"c", b"%d" % origin), Attendee(b"d", b"x"))), 0)
        self.departed = Departed(self._propose)
        self.shard: Any = SimpleNamespace(number=0, replica=SimpleNamespace(machine=SimpleNamespace(keyspace=self)))

    def _propose(self, _: object, noun: Attend | PagesLost) -> None:
        if isinstance(noun, Attend):
            self.attendance.change(noun, 0)
        else:
            self.pages.lose(noun, 1)

    def look(self, now: float, *living: int) -> set[int]:
        """Who holds something then."""
        self.departed.look(self.shard, living, now)
        self.departed.go_on(self.shard)
        return set(self.attendance.origins)


def test_who_is_out_of_reach_for_long_enough_is_ended() -> None:
    leader = Leader()
    assert leader.look(50, OURS) == {OURS, THEIRS}
    assert leader.look(50 + DEPARTED_S - 0.1, OURS) == {OURS, THEIRS}
    assert leader.look(50 + DEPARTED_S, OURS) == {OURS}
    assert [*leader.attendance.members(b"c")] == [b"1"]
    assert (leader.pages.held, leader.pages.away) == ({THEIRS: {b"p": None}}, {})
    leader.look(51 + DEPARTED_S, OURS)
    assert (leader.pages.held, leader.pages.away) == ({}, {b"p": None})


def test_who_was_back_in_between_is_not() -> None:
    leader = Leader()
    leader.look(50, OURS)
    leader.look(55, OURS, THEIRS)
    assert leader.look(50 + DEPARTED_S, OURS) == {OURS, THEIRS}
    assert leader.look(50 + 2 * DEPARTED_S, OURS) == {OURS}


def test_the_time_begins_anew_with_each_leader() -> None:
    leader = Leader()
    leader.look(50, OURS)
    leader.departed.forget(leader.shard)
    assert leader.look(50 + DEPARTED_S, OURS) == {OURS, THEIRS}


def test_many_members_are_ended_in_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(departed, "ATTEND_MAX", 1)
    leader = Leader()
    leader.look(50, OURS)
    assert leader.look(70, OURS) == {OURS, THEIRS}
    assert leader.look(71, OURS) == {OURS}
