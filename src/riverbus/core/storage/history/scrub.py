"""Verifies each tree once a day, so that damage is found while other nodes still have the data.

A tree's time of day follows from its id. So the work is spread out, and restarts neither repeat nor put off any of it.
A tree remembers its damage, whichever read has met it. Such a tree is verified at once: only the read may have failed.
"""

from __future__ import annotations

from collections.abc import Mapping
from zlib import crc32

from riverbus._native import HistoryDamaged, Tree
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.loop.timers import Timers
from riverbus.core.storage.history.worker import Worker
from riverbus.limits import SCRUB_S


class Scrub:
    def __init__(self, storage: Storage, timers: Timers) -> None:
        self._worker = Worker(storage, "scrub", timers)
        self._timers = timers
        self._due_at: dict[int, float] = {}
        self._confirmed: set[int] = set()  # the damaged trees that it has verified

    def poll(self, trees: Mapping[int, Tree]) -> None:
        now, wall_s = self._timers.now, self._timers.wall_ms / 1000
        due_at = {each: self._due_at.get(each) or now + (crc32(b"%d" % each) - wall_s) % SCRUB_S for each in trees}
        damaged = [each for each, tree in trees.items() if tree.damage]
        self._confirmed.intersection_update(damaged)
        self._due_at = due_at = due_at | {each: now for each in damaged if each not in self._confirmed}
        if trees and self._worker.is_free and due_at[first := min(due_at, key=due_at.__getitem__)] <= now:
            self._verify(trees[first])

    def _verify(self, tree: Tree) -> None:
        id_ = tree.id

        def on_verified(_: object) -> None:
            self._due_at[id_] = self._timers.now + SCRUB_S

        def on_failed(error: OSError) -> None:
            if isinstance(error, HistoryDamaged):
                self._confirmed.add(id_)
                on_verified(None)

        self._worker.run(tree.verify(), on_verified, on_failed)
