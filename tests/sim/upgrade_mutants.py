"""Seeded bugs of a rolling upgrade: something new is used while a node of the old release is there."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from riverbus.core.cluster import changes, drain, maintenance
from riverbus.core.model.membership import Membership
from tests.sim.mutants import Mutant


@contextmanager
def roster_before_its_level() -> Iterator[None]:
    """A node that stops, or an operator, changes the roster whatever the level."""
    with patch.object(changes, "MEMBERSHIP", 0), patch.object(drain, "MEMBERSHIP", 0):
        yield


@contextmanager
def stage_before_its_level() -> Iterator[None]:
    """A node tells nodes of the old release in which stage of its life it is."""
    with patch.object(maintenance, "MEMBERSHIP", 0):
        yield


@contextmanager
def finished_without_asking() -> Iterator[None]:
    """The level is raised though a member can't work at it."""
    with patch.object(Membership, "obstacles", lambda *_: []):
        yield


_UPGRADE = {"has_upgrade": True, "old_level": 1, "nodes": 3, "fault_kinds": ("crash", "leave"), "fault_pace_s": 3.0}

UPGRADE_MUTANTS: dict[str, Mutant] = {
    "roster before its level": Mutant(roster_before_its_level, ("M8",), _UPGRADE),
    "stage before its level": Mutant(stage_before_its_level, ("M8",), _UPGRADE),
    "upgrade finished without asking": Mutant(finished_without_asking, ("M8",), _UPGRADE),
}
