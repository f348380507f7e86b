"""A `FakeNode` with a budget for history on disk. Its leader does its upkeep, but only the test makes it flush."""

from __future__ import annotations

from dataclasses import replace

from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.model.levels import LEVEL
from riverbus.limits import TICK_S
from tests.core.fakes import FakeNode, ask
from tests.core.state.test_on_disk import PLENTY, make_cold

_TICKS_MAX = 50


class SweepingNode(FakeNode):
    def __init__(self, rules=None, stored=PLENTY, level=LEVEL):
        self.storage = Storage(stored_bytes=stored)
        super().__init__(rules, level=level)
        self._client = self.connect(3)

    def _open_engine(self, settings):
        engine = super()._open_engine(replace(settings, storage=self.storage))
        engine.maintenance.history.cache.on_turn = engine.maintenance.history.on_tick = lambda: None
        return engine

    @property
    def store(self):
        return self.shards[0].store

    def do(self, *lines):
        """The last reply."""
        return [ask(self._client, line) for line in lines][-1]

    def after(self, seconds):
        """A long time has fewer ticks."""
        ticks = min(_TICKS_MAX, round(seconds / TICK_S))
        for _ in range(ticks):
            self.now += seconds / ticks
            self.maintenance.on_tick(is_well=True, is_serving=True, sends_away=False)
            self.mark(0)
            self.settle()
        return self

    def make_cold(self):
        make_cold(self.machines[0])

    def on_disk(self):
        return sorted(channel.name for channel in self.store if channel.is_on_disk)
