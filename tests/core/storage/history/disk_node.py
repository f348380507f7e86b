"""A node of one whose trees, snapshots and jobs the test controls."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

from riverbus._native import SimTrees
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.model.rules import Rules
from riverbus.core.storage.history.maintenance import HistoryMaintenance
from riverbus.limits import GIB, KIB, TICK_S
from riverbus.messages import ID_MAX, ID_MIN
from riverbus.sim.ports import OpenAccess
from tests.core.churn import Client
from tests.core.lone_node import LoneNode
from tests.faults.churn import request


class HeldStorage(Storage):
    """Jobs run in a later turn, unless their lane is held."""

    def __init__(self, volume, cache_bytes):
        super().__init__(volume, GIB)
        self.cache_bytes = cache_bytes
        self.jobs, self.held, self.begun = [], set(), Counter()

    def run(self, job, lane, done):
        self.begun[lane] += 1
        self.jobs.append((job, lane, done))

    def work(self):
        for each in [each for each in self.jobs if each[1] not in self.held]:
            self.jobs.remove(each)
            super().run(*each)


class KeptSnapshots:
    def __init__(self):
        self.files, self.open = {}, None

    def create(self, shard, index):
        def commit(done):
            self.files[shard, index] = slices
            done(None)

        slices = []
        self.open = SimpleNamespace(write=slices.append, commit=commit, abort=slices.clear, backlog_bytes=0)
        return self.open

    def indexes(self, shard):
        return sorted(index for each, index in self.files if each == shard)

    def read(self, shard, index):
        return iter(self.files[shard, index])

    def delete(self, shard, index):
        del self.files[shard, index]


class DiskNode(LoneNode):
    def __init__(self, cache_bytes=256 * KIB, shards=1, **settings):
        self.trees, self.kept, self.cache_bytes = SimTrees(), KeptSnapshots(), cache_bytes
        self.cached_peak, self.counts = 0, Counter()
        super().__init__(Rules(), shards, OpenAccess({}), **settings)
        self.until(lambda: all(each.keyspace.store.stored_max for each in self.engine.machines))

    def _open_engine(self, settings):
        self.snapshots = self.kept
        self.storage = HeldStorage(self.trees.volume(settings.origin << 32), self.cache_bytes)
        return super()._open_engine(replace(settings, storage=self.storage))

    def sync_log(self):
        self.cached_peak = max(self.cached_peak, self.status.cached_bytes)
        self.storage.work()
        super().sync_log()

    @property
    def status(self):
        return self.engine.maintenance.history.status()

    @property
    def archive(self):
        return self.engine.machines[0].catalog.archive

    def tick(self, seconds=TICK_S):
        self.now += seconds
        self.engine.on_tick()
        for _ in range(6):
            self.now += 0.002
            self.engine.timers.fire()
            self.engine.do_work()
            self.engine.registry.flush()
            self.sync_log()

    def until(self, condition, tick_s=0.5):
        for _ in range(300):
            if condition():
                return
            self.tick(tick_s)
        raise AssertionError(self.status)

    def rest(self, seconds):
        for _ in range(seconds):
            self.tick(1)

    def send(self, *commands):
        """Returns the error replies."""
        client, said = Client(self), bytearray()
        client.output.write = said.extend
        client.send(b"".join(request(*each) for each in (*commands, ["PING"])))
        self.until(lambda: said.endswith(b"+PONG\r\n"), TICK_S)
        client.session.on_closed()
        return [line.decode() for line in said.split(b"\r\n") if line.startswith(b"-")]

    def add(self, names, size=KIB):
        return self.send(*[("XADD", name, "*", "f", "x" * size) for name in names])

    def read(self, name):
        machine = self.engine.machine(name.encode())
        return machine.range(machine.shown_log(name.encode()), ID_MIN, ID_MAX)

    def snapshot(self):
        told = []
        self.engine.shards[0].keeper.take(told.append)
        self.until(lambda: told == [None])


def is_settled(history: HistoryMaintenance) -> bool:
    """Nothing is under way, and the disk has only the trees of the present states."""
    if history.is_erasing or any(each.catalog.is_flushing for each in history.cache.flushers) or history._unused():
        return False
    return not any(
        each._sampled != each._basis or each.retired_bytes or worker.job is not None
        for each in history._compactors
        for worker in (each._sampler, *each.workers.values())
    )
