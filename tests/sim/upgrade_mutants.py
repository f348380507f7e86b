"""Seeded bugs of a rolling upgrade: something new is used while a node of the old release is there."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch

from riverbus.core.model.membership import Membership
from tests.sim.mutants import Mutant


@contextmanager
def finished_without_asking() -> Iterator[None]:
    """The level is raised though a member can't work at it."""
    with patch.object(Membership, "obstacles", lambda *_: []):
        yield


_UPGRADE = {"has_upgrade": True, "nodes": 3, "fault_kinds": ("crash", "leave"), "fault_pace_s": 3.0}

UPGRADE_MUTANTS: dict[str, Mutant] = {
    "upgrade finished without asking": Mutant(finished_without_asking, ("M8",), _UPGRADE),
}
