"""A `FakeNode` with history on disk and no cache, whose readers wait until the test lets the disk answer."""

from dataclasses import replace

import msgspec

from riverbus._native import SimTrees
from riverbus.commands import StoredShare
from riverbus.console.reports import add_reports
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.ports.writes import Write
from tests.core.fakes import FakeNode
from tests.core.state.test_on_disk import PLENTY, make_cold

RULES = Rules((ChannelRule("*news*", storage="disk"), ChannelRule("apart*", streams="apart")))


class SlowStorage(Storage):
    def __init__(self, volume):
        super().__init__(volume)
        self.fetches = []

    def run(self, job, lane, done):
        if lane == "read":
            self.fetches.append((job, done))
        else:
            super().run(job, lane, done)


class ColdNode(FakeNode):
    def __init__(self, shards=1, rules=RULES):
        self.trees = SimTrees()
        self.storage = SlowStorage(self.trees.volume(1))
        self.is_disk_stuck = False
        self.fetched = 0
        super().__init__(rules, shards)
        add_reports(self.registry)
        for queue in self.queues:
            queue.append(Write([StoredShare(PLENTY)], lambda _: None))
        self.settle()

    def _open_engine(self, settings):
        return super()._open_engine(replace(settings, storage=self.storage))

    def cool(self):
        for machine in self.machines:
            make_cold(machine)
            machine.catalog.archive.limit_cache(0)

    def answer_fetches(self):
        """All that can be is evicted first, as it may be while a reader waits."""
        fetches, self.storage.fetches = self.storage.fetches, []
        for machine in self.machines if fetches else ():
            machine.catalog.evict(0, PLENTY)
        for job, done in fetches:
            self.fetched += 1
            job.run()
            done()

    def end_turn(self):
        if not self.is_disk_stuck:
            self.answer_fetches()
        self.run_engine()
        self.registry.flush()
        self.registry.invariants()
        assert self.storage.volume.may_block

    @property
    def is_busy(self):
        return super().is_busy or bool(self.storage.fetches and not self.is_disk_stuck)

    def told(self, topic, **given):
        answers = []
        self.registry.ask_this(topic, given, answers.extend)
        self.settle()
        return answers[0].refusal or msgspec.json.decode(answers[0].json)
