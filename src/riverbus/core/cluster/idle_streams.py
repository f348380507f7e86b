"""Abandons open streams that have no writer and have received no append for their app's `stream_idle` period.

A shard's leader finds candidate streams with one scan, when its term begins or when an app enables the setting. After
the scan, the leader keeps its timers current by observing the applied entries.

The timers are not replicated, so a new leader restarts the timer of every stream. As with writer leases, only time
during which the leader is serving counts (expired_leases.py).

A stream with a timer is only a candidate, and its key is checked again when the timer fires. The memory for timers is
limited. When that memory is full, the scan pauses, and a later scan finds the streams that were skipped.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice, takewhile
from typing import TypeGuard

from riverbus import limits
from riverbus._native import GlobIndex
from riverbus.commands import StreamIdle, split_name
from riverbus.core.cluster.expired_leases import ServedTime
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.glob import literal
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.pusher.service import PusherService
from riverbus.core.state.keys.key import OF_XADD, Key, StreamKey
from riverbus.core.state.scanning import Page, Scanner
from riverbus.messages.pusher import App

_CHECKS_PER_TICK = 256  # at a node
_NAME_COST = 200  # the memory of a timed name, without its bytes
_RESERVE_PART = 4  # of the room: so much more is divided among the apps, so that none can fill it for the others
_REST_AFTER_FAILURE_S = 10.0
_ARRIVALS = ("xcreate", "xgroup-create", "rename_to", "restore")  # by these a stream appears without an append


class IdleStreams:
    """Keeps a watch for each shard that this node leads, while any app has the setting."""

    def __init__(self, shards: Sequence[Shard], pusher: PusherService) -> None:
        self.watches: dict[int, IdleWatch] = {}  # by shard
        self._shards = shards
        self._pusher = pusher
        self._apps: Mapping[str, App] = {}
        self._idle_s: dict[bytes, float] = {}  # by an app's stream prefix

    def on_tick(self, monotonic: float) -> None:
        if self._apps is not self._pusher.apps:
            self._follow_apps()
        if not self._idle_s:
            return
        self._follow_leaders()
        serving = [watch for watch in self.watches.values() if watch.advance(monotonic)]
        scanning = next((watch for watch in serving if watch.wants_page), None)
        for watch in serving:
            checks = max(1, _CHECKS_PER_TICK // len(serving))
            self._pusher.registry.reads.drive(watch.step(checks, may_scan=watch is scanning))

    def _follow_apps(self) -> None:
        self._apps = self._pusher.apps
        self._idle_s = {app.stream_prefix: app.stream_idle_s for app in self._apps.values() if app.stream_idle_s}
        for watch in self.watches.values():
            watch.configure(self._idle_s)
        if not self._idle_s:
            self.watches = {}

    def _follow_leaders(self) -> None:
        self.watches = {number: watch for number, watch in self.watches.items() if watch.is_valid}
        for shard in self._shards:
            if shard.is_in_charge and shard.number not in self.watches:
                watch = IdleWatch(shard, self._pusher, limits.IDLE_STREAMS_BYTES // len(self._shards))
                watch.configure(self._idle_s)
                self.watches[shard.number] = watch


class IdleWatch:
    """Times the streams of one shard, during one term of its leader."""

    def __init__(self, shard: Shard, pusher: PusherService, room: int) -> None:
        self._shard = shard
        self._pusher = pusher
        self._room = room  # in bytes. A page of the scan may overdraw it, and so may the reserve
        self._reserved_names = room // _RESERVE_PART // _NAME_COST
        self._term = shard.replica.term
        self._machine = shard.replica.machine
        self._time = ServedTime()
        self._idle_s: Mapping[bytes, float] = {}
        self._prefixes: GlobIndex[bytes] = GlobIndex(())
        self._queues: dict[bytes, OrderedDict[bytes, float]] = {}  # by prefix: since when, the longest silence first
        self._scanner: Scanner[list[Key]] | None = None
        self._needs_scan = False
        self._scan_rests_until = 0.0
        self._is_stepping = False

    @property
    def is_valid(self) -> bool:
        replica = self._shard.replica
        return replica.is_leader and replica.term == self._term and replica.machine is self._machine

    @property
    def wants_page(self) -> bool:
        has_more = self._needs_scan or self._scanner is not None
        return has_more and self._room > 0 and self._time.now >= self._scan_rests_until

    def configure(self, idle_s: Mapping[bytes, float]) -> None:
        """Takes the apps' settings. The streams that are timed already keep their times."""
        for prefix in self._idle_s.keys() - idle_s.keys():
            names = self._queues.pop(prefix)
            self._room += _NAME_COST * len(names) + sum(map(len, names))
        for prefix in sorted(idle_s.keys() - self._idle_s.keys()):
            self._queues[prefix] = OrderedDict()
            self._needs_scan = True
        self._idle_s = idle_s
        self._prefixes = GlobIndex((literal(prefix) + b"*", prefix) for prefix in idle_s)

    def advance(self, monotonic: float) -> bool:
        """Moves the clock, and returns True if a step may begin."""
        return self._time.advance(self._shard, monotonic) and not self._is_stepping

    def on_applied(self, entry: AppliedEntry) -> None:
        """Times the streams that an entry has made or appended to, and forgets those that it has ended."""
        names = [name for batch in entry.results for name, _ in batch.appended.counts()]
        appended = dict.fromkeys(filter(self._prefixes.matching, names))
        for name in appended:
            self._forget(name)
            self._admit(name)
        for _, event, name in entry.changes:
            if event in ("del", "xclose", "xcreate"):
                self._forget(name)
            may_be_made_by_xadd = name in appended and (event == "del" or entry.has_flushed)
            if event in _ARRIVALS or may_be_made_by_xadd:
                self._admit(name)

    def step(self, checks: int, may_scan: bool) -> Task[None]:
        """Checks up to so many names that are due, and scans one page. It may wait for the disk."""
        self._is_stepping = True
        try:
            for name in self._due_names(checks):
                yield from self._check(name)
            if may_scan:
                yield from self._scan_page()
        except OSError as error:
            self._pusher.registry.reads.report(error)
            self._scan_rests_until = self._time.now + _REST_AFTER_FAILURE_S
        self._is_stepping = False

    def _scan_page(self) -> Task[None]:
        if self._scanner is None:
            replica = self._shard.replica
            self._scanner = Scanner(lambda: replica.machine.keyspace, Page.keys)
            self._needs_scan = False
        for key in (yield from self._scanner.next_page()):
            if _may_be_abandoned(key):
                self._add(key.name)
        if not self._scanner.has_more:
            self._scanner = None

    def _due_names(self, count: int) -> list[bytes]:
        due: list[bytes] = []
        for queue in filter(None, self._queues.values()):
            due += islice(takewhile(self._is_due, queue), count - len(due))
        return due

    def _check(self, name: bytes) -> Task[None]:
        """Proposes a stream's end, unless it got an append while its key was read from the disk."""
        try:
            command = yield from fetching(self._shard.store.volume, partial(self._end_of, name))
        except OSError:
            self._forget(name)
            self._add(name)  # behind the others, which must not wait for a repair
            raise
        if not self.is_valid or not self._is_due(name):
            return
        self._forget(name)
        if command is not None:
            self._shard.propose(command)
            self._add(name)  # until it is closed: a busy leader may drop the proposal

    def _end_of(self, name: bytes) -> StreamIdle | None:
        machine = self._shard.replica.machine
        key = machine.keyspace.see(name, machine.time_ms)
        if not _may_be_abandoned(key):
            return None
        return StreamIdle(name, key.created, machine.last_id(key.log_name), self._pusher.hook_channel_of(name))

    # --- the timed names ----------------------------------------------------------------------------------------------

    def _prefix_of(self, name: bytes) -> bytes | None:
        """Returns the stream prefix of the name's app, if that has the setting."""
        for prefix in self._prefixes.matching(name):
            database, _ = split_name(name)
            return None if database else prefix
        return None

    def _is_due(self, name: bytes) -> bool:
        prefix = self._prefix_of(name)
        if prefix is None or name not in self._queues[prefix]:
            return False
        silent_s = self._time.now - self._queues[prefix][name] - limits.TICK_S  # it has the time of the tick before
        return silent_s >= self._idle_s[prefix]

    def _admit(self, name: bytes) -> None:
        """Times a name if there is room, and otherwise leaves it to a later scan."""
        if self._room > 0 or self._fits_reserve(name):
            self._add(name)
        elif self._prefix_of(name) is not None:
            self._needs_scan = True

    def _fits_reserve(self, name: bytes) -> bool:
        prefix = self._prefix_of(name)
        if prefix is None or len(name) - len(prefix) > limits.STREAM_NAME_BYTES_MAX:
            return False
        return len(self._queues[prefix]) < self._reserved_names // len(self._queues)

    def _add(self, name: bytes) -> None:
        prefix = self._prefix_of(name)
        if prefix is not None and name not in self._queues[prefix]:
            self._queues[prefix][name] = self._time.now
            self._room -= _NAME_COST + len(name)

    def _forget(self, name: bytes) -> None:
        prefix = self._prefix_of(name)
        if prefix is not None and name in self._queues[prefix]:
            del self._queues[prefix][name]
            self._room += _NAME_COST + len(name)


def _may_be_abandoned(key: Key | None) -> TypeGuard[StreamKey]:
    return isinstance(key, StreamKey) and key.writer is None and not (key.http or OF_XADD).is_closed
