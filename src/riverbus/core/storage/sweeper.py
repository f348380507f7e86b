"""Scans the channels of each shard that this node leads, and proposes a `Sweep` for the channels that need one.

core/state/sweeping.py describes what a sweep does. Scanning the disk is expensive, so a scan starts only if the
counters suggest that it may find something, and never just for streams. Each scan also records when the next channel
will be overdue.

A node runs one scan step at a time, regardless of how many shards it leads. The steps speed up only while clients may
be waiting for free space, or while channels are being moved to disk.

A scan continues only after its previous `Sweep` has been applied and flushes have caught up. A scan ends when the
leader's term ends.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from itertools import pairwise

from riverbus import limits
from riverbus._native import Channel
from riverbus.commands import Sweep
from riverbus.core.consensus.clocks import Clocks
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.cold_reads import Fetch
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.loop.steps import Task
from riverbus.core.loop.timers import Timers
from riverbus.core.model.rules import DISK, MEMORY, UNLIMITED
from riverbus.core.state.quarantine import Quarantine
from riverbus.core.state.scanning import Page, Scanner
from riverbus.core.state.sweeping import belongs_on_disk, excess_bytes, is_short, planned_cuts
from riverbus.core.storage.history.repair import damage_of

_HURRIED_STEP_S = 0.005
_PROPOSE_AGAIN_S = 2.0
_REST_S, _REST_AFTER_FAILURE_S = 1.0, 60.0
_MOVE_AGAIN_S = 60.0  # for channels that found no room, or got their name by RENAME
_UNPIN_AGAIN_S = 60.0
_SLACK_PARTS = 8
_CUT_READ_BYTES = limits.MIB  # about what a long cut reads: it skips the rest by summaries
_WAITED, _WORKED = 0, 1  # the cost of a step: only whether there was any matters
_AGE_BITS = 6  # the significant bits of an age in `Ages`, so it is rounded by at most 3 %


class Sweeper:
    """Runs the scans of all shards that this node leads, one step at a time."""

    def __init__(self, shards: Sequence[Shard], storage: Storage, timers: Timers, clocks: Clocks) -> None:
        self.shards = shards
        self.storage = storage
        self.timers = timers
        self.clocks = clocks
        self.scanned = 0  # channels, since the start
        self._by_shard: dict[int, _ShardSweeper] = {}  # by shard
        self._busy: deque[_ShardSweeper] = deque()
        self._is_scheduled = False

    @property
    def flushes_keep_up(self) -> bool:
        """True if so little history waits for a flush that a sweep may go on.

        The bound is above where a flush begins, and below where clients' writes wait (storage/history/cache.py).
        """
        unwritten = sum(shard.store.catalog.unwritten_bytes for shard in self.shards)
        return unwritten <= max(limits.UNFLUSHED_BYTES_MIN // 2, self.storage.cache_bytes // 8 * 3)

    def on_tick(self) -> None:
        self._by_shard = {number: sweeper for number, sweeper in self._by_shard.items() if sweeper.is_valid}
        for shard in self.shards:
            if shard.is_in_charge and shard.store.stored_max:
                if (sweeper := self._by_shard.get(shard.number)) is None:
                    sweeper = self._by_shard[shard.number] = _ShardSweeper(self, shard)
                if sweeper.maybe_begin():
                    self._busy.append(sweeper)
        if self._busy and not self._is_scheduled:
            self._step()

    def _step(self) -> None:
        for _ in range(len(self._busy)):
            sweeper = self._busy.popleft()
            if (step := sweeper.step()) is not None:
                self._busy.append(sweeper)
            if step:
                break
        self._is_scheduled = any(sweeper.is_hurried for sweeper in self._busy)
        if self._is_scheduled:
            self.timers.schedule(self.timers.now + _HURRIED_STEP_S, self._step)


class _ShardSweeper:
    """Scans one shard's channels and proposes their sweeps, during one term of its leader."""

    def __init__(self, node: Sweeper, shard: Shard) -> None:
        self._node = node
        self._shard = shard
        self._store = shard.store
        self._term = shard.replica.term
        self._task: Task[None] | None = None
        self._rests_until = 0.0
        self._due_ms = 0  # before this time no disk channel is overdue, under the rules of `_generation`
        self._generation = self._store.generation
        self._move_at = 0.0
        self._unpin_at = node.timers.now + _UNPIN_AGAIN_S
        self._is_urgent = False  # this scan has moved channels to the disk, or makes room

    @property
    def is_valid(self) -> bool:
        shard = self._shard
        return shard.is_in_charge and shard.replica.term == self._term and shard.store is self._store

    @property
    def is_hurried(self) -> bool:
        return self._is_urgent or self._needs_room

    @property
    def _needs_room(self) -> bool:
        return self._store.has_deleted or is_short(self._store)

    @property
    def _now_ms(self) -> int:
        return self._node.clocks.time_ms(self._shard.number)

    def maybe_begin(self) -> bool:
        """Begins the most urgent due scan for channels to trim or to move to disk. True if it began one.

        None begins while another runs, or during the pause after one.
        """
        store = self._store
        now = self._node.timers.now
        if self._task is not None or now < self._rests_until:
            return False
        if self._generation != store.generation:
            self._generation = store.generation
            self._due_ms = 0
            self._move_at = 0.0
        self._is_urgent = False
        if self._needs_room:
            self._task = self._make_room()
        elif now >= self._move_at and self._may_have_misplaced():
            self._task = self._move()
        elif store.catalog.pinned and now >= self._unpin_at:
            self._task = self._unpin()
        elif store.past_cuts.changes or (store.cuttable_bytes and self._now_ms >= self._due_ms):
            self._task = self._tidy()
        return self._task is not None

    def step(self) -> int | None:
        """Takes one step of the scan for channels to trim or move. Returns its cost, or None if the scan has ended."""
        if self._store.is_midway and self.is_valid:
            return _WAITED
        reads = self._node.storage.reads
        step = None
        try:
            if self._task is not None and self.is_valid:
                step = next(self._task, None)
        except OSError as error:
            reads.report(error)
            self._rest(_REST_AFTER_FAILURE_S)
        if type(step) is Fetch:
            step.is_patient = True
            reads.parks(step, None)
        elif step is None:
            self._task = None
        return step

    def _rest(self, seconds: float) -> None:
        self._rests_until = self._node.timers.now + seconds

    def _carry_out(self, sweep: Sweep) -> Task[None]:
        """Proposes a sweep, and waits until it is applied.

        It proposes again after a while, because a leader may drop a proposal if too much is waiting.
        """
        node = self._node
        store = self._store
        again_at = 0.0
        while not node.flushes_keep_up:
            yield _WAITED
        before = store.last_sweep
        while store.last_sweep is before or store.last_sweep != sweep:
            is_due = node.timers.now >= again_at and not self._shard.replica.is_transferring
            if is_due:
                if again_at:  # it was proposed before, and may have been refused
                    sweep = self._readable(sweep)
                    if not sweep.names:
                        return
                again_at = node.timers.now + _PROPOSE_AGAIN_S
                self._shard.propose(sweep)
            yield _WORKED if is_due else _WAITED

    def _readable(self, sweep: Sweep) -> Sweep:
        """Returns the sweep without the channels that need a damaged file.

        A lone node refuses a sweep that needs a damaged file. The other channels must not wait for that.
        """
        if not damage_of(self._shard):
            return sweep
        singles = [sweep._replace(names=(name,)) for name in sweep.names]
        found = Quarantine.of(self._shard.replica.machine).damage_for(singles, self._now_ms)
        return sweep._replace(names=tuple(name for name, damage in zip(sweep.names, found, strict=True) if not damage))

    # --- disk channels ------------------------------------------------------------------------------------------------

    def _scan(self, picks: Callable[[Channel, int], bool], cuts_ms: Mapping[int, int] | None = None) -> Task[None]:
        """Sweeps the streams that FLUSHALL or FLUSHDB has deleted, and the other channels for which `picks` is true.

        `cuts_ms` has the time up to which a tenant's channels are cut, by its number.
        """
        store = self._store
        space = self._shard.replica.machine.keyspace

        def take(page: Page) -> list[Sweep]:
            channels = [it for it in page.channels() if it.is_on_disk]
            now_ms = self._now_ms
            self._node.scanned += len(channels)
            by_cut = defaultdict[int, list[Channel]](list)
            for channel in channels:
                if store.is_deleted(channel) if channel.is_explicit else picks(channel, now_ms):
                    by_cut[cuts_ms.get(self._tenant_of(channel), 0) if cuts_ms else 0].append(channel)
            return [Sweep(names, cut_ms) for cut_ms, picked in by_cut.items() for names in _batches(picked)]

        scanner = Scanner(lambda: space, take)
        while scanner.has_more and (store.has_deleted or store.cuttable_bytes):
            for sweep in (yield from scanner.next_page(limits.SWEEP_NAMES_MAX)):
                yield from self._carry_out(sweep)

    def _tenant_of(self, channel: Channel) -> int:
        return self._store.accounts.number_of(channel.name, True)

    def _tidy(self, ages: defaultdict[int, Ages] | None = None) -> Task[None]:
        """Sweeps the disk channels that hold more than their rules allow. `ages` gets all but streams, by tenant."""
        store = self._store
        replica = self._shard.replica
        if store.past_cuts.changes and store.past_cuts.changes[-1].time_ms == replica.machine.time_ms:
            index = replica.applied_index  # a scan covers only the changes of rules before its millisecond
            while replica.applied_index == index:
                replica.want_clock_entry()
                yield _WAITED
        began_ms = replica.machine.time_ms
        ages_ms = [window.age_ms for window in store.windows if window.rule.storage == DISK]
        ages_ms += [app.age_ms for app in store.rules.of_apps or () if ages_ms and app.age_ms is not None]
        age_ms = min(ages_ms, default=UNLIMITED)
        due_ms = self._now_ms + age_ms + age_ms // _SLACK_PARTS  # of channels that are made from now on

        def picks(channel: Channel, now_ms: int) -> bool:
            nonlocal due_ms
            age_ms = store.window_for(channel.name).age_ms
            is_due = self._is_overdue(channel, now_ms)
            expiry_ms = now_ms if is_due else store.restore_gaps.due_ms(_oldest_ms(channel), age_ms)
            due_ms = min(due_ms, expiry_ms + age_ms // _SLACK_PARTS)
            if ages is not None:
                ages[self._tenant_of(channel)].add(_oldest_ms(channel), channel.last_ms, channel.stored())
            return is_due

        yield from self._scan(picks)
        self._due_ms = max(due_ms, self._now_ms + int(1000 * _REST_S))
        if damage_of(self._shard):
            self._rest(_REST_AFTER_FAILURE_S)  # it may have left channels out
        elif store.past_cuts.changes:
            self._shard.propose(Sweep(scanned_ms=began_ms))
            self._rest(_REST_S)

    def _is_overdue(self, channel: Channel, now_ms: int) -> bool:
        """True if a channel needs a sweep: it is well past its rule's age, or does not fit a changed rule."""
        store = self._store
        window = store.window_for(channel.name)
        if _oldest_ms(channel) <= store.cut_ms(channel, now_ms - window.age_ms // _SLACK_PARTS):
            return True
        if not channel.length:
            return not store.keeps_on_disk(channel.name, False)
        is_over = channel.length > window.count or channel.retained_bytes > window.bytes
        return is_over and bool(store.past_cuts.changes)  # under unchanged rules, appends trim

    def _make_room(self) -> Task[None]:
        """Frees disk space until the shard is within its share.

        One scan frees what nobody misses, and finds how far history must be cut. A second one cuts.
        """
        store = self._store
        ages = defaultdict[int, Ages](partial(Ages, self._now_ms))
        began = self._node.timers.now
        yield from self._tidy(ages)
        if store.has_deleted or not is_short(store):
            return
        self._is_urgent = True
        cuts_ms = {tenant: ages[tenant].cut_ms(size) for tenant, size in planned_cuts(store).items()}

        def picks(channel: Channel, _: int) -> bool:
            is_old = _oldest_ms(channel) <= cuts_ms.get(self._tenant_of(channel), -1)
            return is_old and excess_bytes(store, channel.name) > 0

        yield from self._scan(picks, cuts_ms)
        if store.cuttable_bytes < store.stored_bytes // _SLACK_PARTS:  # nearly all is streams: scans gain little
            self._rest(min(_REST_AFTER_FAILURE_S, self._node.timers.now - began))

    def _unpin(self) -> Task[None]:
        """Sweeps the streams whose IDMP producers have all expired, so that their keys can leave memory."""
        catalog = self._store.catalog
        names = list(self._store.catalog.pinned)
        for at in range(0, len(names), limits.SWEEP_NAMES_MAX):
            if self._needs_room:
                break
            channels = filter(None, map(catalog.peek, names[at : at + limits.SWEEP_NAMES_MAX]))
            now_ms = self._now_ms
            if idle := tuple(it.name for it in channels if it.stream and it.stream.producers.have_expired(now_ms)):
                yield from self._carry_out(Sweep(idle))
            else:
                yield _WORKED
        self._unpin_at = self._node.timers.now + _UNPIN_AGAIN_S

    # --- memory channels ----------------------------------------------------------------------------------------------

    def _may_have_misplaced(self) -> bool:
        """True if channels in memory may belong on disk. It also puts off the next such check."""
        store = self._store
        self._move_at = self._node.timers.now + _MOVE_AGAIN_S
        classes = {window.rule.storage for window in store.windows}
        has_streams = store.explicit_bytes > self._shard.replica.machine.keyspace.memory
        return store.channels > store.catalog.channels and (DISK in classes or (has_streams and classes != {MEMORY}))

    def _move(self) -> Task[None]:
        """Moves the channels to the disk that are in memory against their rules.

        Channels stay in memory if they would fill over 3/4 of the disk's budget: a move must cut nothing.
        """
        node = self._node
        store = self._store
        partitions = iter(store.partitions)
        waiting = deque[Channel]()
        began = node.timers.now
        while not self._needs_room:
            while len(waiting) < limits.SWEEP_NAMES_MAX and (partition := next(partitions, None)) is not None:
                waiting.extend(partition.values())
            if not waiting:
                break
            room = store.stored_budget // 4 * 3 - sum(shard.store.stored_bytes for shard in node.shards)
            room = min(room, store.stored_max // 4 * 3 - store.stored_bytes)
            names, size = [], 0
            for _ in range(min(len(waiting), limits.SWEEP_NAMES_MAX)):
                node.scanned += 1
                channel = waiting.popleft()
                if not belongs_on_disk(store, channel):
                    continue
                cost = channel.disk_cost()
                if size + cost <= room:
                    names.append(channel.name)
                    size += cost
                    if size >= limits.SWEEP_BYTES_MAX:
                        break
            if names:
                self._is_urgent = True
                self._due_ms = 0
                yield from self._carry_out(Sweep(tuple(names)))
            else:
                yield _WORKED
        self._move_at = node.timers.now + _MOVE_AGAIN_S + _SLACK_PARTS * (node.timers.now - began)


def _batches(channels: Iterable[Channel]) -> Iterator[tuple[bytes, ...]]:
    """Yields the channels' names in groups, one for each `Sweep`. What its cuts read has to fit into the prefetch."""
    names, size = [], 0
    for channel in channels:
        names.append(channel.name)
        size += 0 if channel.is_explicit else min(channel.stored(), _CUT_READ_BYTES)
        if len(names) == limits.SWEEP_NAMES_MAX or size >= limits.PREFETCH_BYTES_MAX // 2:
            yield tuple(names)
            names, size = [], 0
    if names:
        yield tuple(names)


def _oldest_ms(channel: Channel) -> int:
    return channel.first_id.ms if channel.length else channel.last_ms


class Ages:
    """A histogram of stored bytes by age, in bounded memory. It takes a channel's bytes as spread evenly in time."""

    def __init__(self, now_ms: int) -> None:
        self._now_ms = now_ms
        self._steps: dict[int, float] = defaultdict(float)  # by age: how the bytes per millisecond change there

    def add(self, first_ms: int, last_ms: int, size: int) -> None:
        oldest, newest = self._rounded(first_ms), self._rounded(last_ms) - 1
        self._steps[oldest] += size / (oldest - newest)
        self._steps[newest] -= size / (oldest - newest)

    def _rounded(self, ms: int) -> int:
        age = max(0, self._now_ms - ms)
        shift = max(0, age.bit_length() - _AGE_BITS)
        return age >> shift << shift

    def cut_ms(self, size: int) -> int:
        """Returns the time up to which about `size` bytes were stored.

        If there are fewer, it is the time of the newest; or 0.
        """
        ages = sorted(self._steps, reverse=True)
        rate = 0.0
        left = float(max(1, size))
        for older, newer in pairwise(ages):
            rate += self._steps[older]
            if rate * (older - newer) >= left:
                return self._now_ms - older + int(left / rate)
            left -= rate * (older - newer)
        return self._now_ms - ages[-1] if ages else 0
