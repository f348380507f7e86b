"""Verifies each tree once a day, so that damage is found while other nodes still have the data.

A tree's time of day follows from its id. So the work is spread out, and restarts neither repeat nor put off any of it.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from functools import partial
from zlib import crc32

from riverbus._native import HistoryDamaged, Tree
from riverbus.core.consensus.history.worker import Worker
from riverbus.core.storage import Storage
from riverbus.core.timers import Timers
from riverbus.limits import SCRUB_S


class Scrub:
    def __init__(self, storage: Storage, timers: Timers) -> None:
        self._worker = Worker(storage, "scrub", timers)
        self._timers = timers
        self._due_at: dict[int, float] = {}
        self.damage: dict[int, str] = {}  # by tree. The text names the file

    def suspect(self, ids: Iterable[int]) -> None:
        """These trees are verified next."""
        self._due_at.update((each, self._timers.now) for each in ids if each not in self.damage)

    def look(self, trees: Mapping[int, Tree]) -> None:
        now, wall_s = self._timers.now, self._timers.wall_ms / 1000
        due_at = {each: self._due_at.get(each) or now + (crc32(b"%d" % each) - wall_s) % SCRUB_S for each in trees}
        self._due_at, self.damage = due_at, {each: text for each, text in self.damage.items() if each in trees}
        if trees and self._worker.is_free and due_at[first := min(due_at, key=due_at.__getitem__)] <= now:
            self._worker.run(trees[first].verify(), lambda _: self._on_sound(first), partial(self._on_failed, first))

    def _on_sound(self, tree: int) -> None:
        self.damage.pop(tree, None)
        self._due_at[tree] = self._timers.now + SCRUB_S

    def _on_failed(self, tree: int, error: OSError) -> None:
        if isinstance(error, HistoryDamaged):
            self.damage[tree] = str(error)
            self._due_at[tree] = self._timers.now + SCRUB_S
