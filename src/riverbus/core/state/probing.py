"""Predicts what log entries will read from the on-disk history, and builds one disk job that prefetches the data.

A cache miss while applying an entry blocks the event loop. To find misses in advance, a *probe* performs each command's
reads without changing the state: trims and deletions run on copies. A probe cannot continue past a miss, so the probe
is repeated after the disk job has finished.

The prediction is approximate. A probe starts from the state before the entries, and simulates only their appends, trims
and consumer group reads. A wrong prediction costs a blocking read, but never changes a result.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import repeat
from operator import itemgetter
from typing import Any, NamedTuple
from zlib import crc32

from riverbus import commands, limits
from riverbus._native import Channel, ChannelStore, Excerpt, HistoryDamaged, Job, NotYet, Run
from riverbus.commands import APART_PREFIX, FACTS, Transaction, Trim, XAdd, touched_by, types_taken_by
from riverbus.core.model.levels import WHOLE_COMMANDS
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.channels.catalog import Catalog
from riverbus.core.state.channels.history import read_range
from riverbus.core.state.channels.windows import Window
from riverbus.core.state.drafts.listing_stamps import is_listing_name
from riverbus.core.state.execute import query
from riverbus.core.state.keys.key import NO_EXPIRY, StreamKey
from riverbus.core.state.keys.keyspace import EXPIRE_STEPS, Keyspace
from riverbus.core.state.streams import steps
from riverbus.core.state.streams.ack_retention import read_done
from riverbus.core.state.streams.deliveries import candidates, foresee, measure
from riverbus.core.state.streams.ends import reported_failure
from riverbus.core.state.streams.trimming import one_by_one
from riverbus.core.state.sweeping import count_to_cut
from riverbus.messages import ID_MAX, ID_MIN, XADD, MessageId

Use = tuple[bytes, Any]  # a name, and an operation on it or None

_PAGES_AHEAD = 3  # in one job. It doubles with each of the first tries
_DOUBLINGS_MAX = 4
_ASK_FOR_LOGS = (Transaction, commands.DurableOpen)
_NAMES_OF: dict[type, Callable[[Any], Iterable[bytes]]] = {kind: facts.keys_of for kind, facts in FACTS.items()}
_NAMES_OF[commands.Move] = _NAMES_OF[commands.CopyKey] = touched_by
_NAMES_OF[commands.Sweep] = lambda it: it.names
_NAMES_OF[commands.DurableOpen] = lambda it: [target.name for target in it.targets]


def uses_of(ops: Sequence[Any]) -> list[Use]:
    """Returns each name that the operations use, paired with its operation."""
    uses: list[Use] = []
    for op in ops:
        if (kind := type(op)) is Run:
            uses.append((op.channel, op))
        elif kind is Transaction:
            uses += [(name, op) for name, _ in (*op.watched, *op.stamps)]
            uses += uses_of(op.commands)
        elif kind is commands.PublishRuns:
            uses += uses_of(
                [commands.PublishRun(name, b"", 0, run) for name, run in zip(op.channels, op.runs, strict=False)]
            )
        elif kind is commands.OutboxPart or kind is commands.OutboxPublish:
            uses += [(run.channel, run.as_publish()) for run in op.runs]
        elif kind in _NAMES_OF:
            uses += zip(_NAMES_OF[kind](op), repeat(op))
    return uses


def lists_keys(op: Any) -> bool:
    """True for an operation whose effect depends on which keys the shard has. No probe foresees its reads."""
    if type(op) is not Transaction:
        return type(op) is commands.TenantsChange
    has_listing_stamp = bool(op.stamps) and is_listing_name(op.stamps[0][0])  # they come first
    return has_listing_stamp or commands.ListKeys in map(type, op.commands)


class Missing(NamedTuple):
    """The disk job that fetches what a probe has missed."""

    catalog: Catalog
    job: Job
    unknown: list[bytes]  # the job returns their records
    needed: dict[bytes, Any]  # all names that have to be resident

    def finish(self) -> bool:
        """Makes the fetched records resident.

        False if the job has failed. Whoever needs that read will get the error.
        """
        try:
            records = self.job.finish()
        except OSError:
            return False
        if records is not None:
            self.catalog.take_records(dict(zip(self.unknown, records, strict=True)))
        return True


def probe(space: Keyspace, uses: list[Use], time_ms: int | None, tries: int = 0, now_ms: int = 0) -> Missing | None:
    """Returns the job that fetches what these operations will read from disk, or None if all is cached.

    With `time_ms`, it includes the keys that expire at the end of an entry.
    `now_ms` is the time of a command that is in no entry yet.
    """
    store = space.store
    needed = dict(uses)
    unknown: list[bytes] = []
    store.catalog.archive.begin_probe()
    try:
        if time_ms is not None and space.disk_keys.next_due[0] <= time_ms:
            needed |= dict.fromkeys(space.disk_keys.due_names(time_ms, EXPIRE_STEPS, needed))
        if store.may_have_apart:
            needed |= {APART_PREFIX + name: None for name in needed}
        unknown, cold = store.survey(needed)
        if cold and store.may_have_apart:
            uses = [(log, op) for name, op in uses for log in (name, APART_PREFIX + name)]
        if cold and (cold := _may_be_read(uses, cold, _appends_max(uses))):
            if space.level >= WHOLE_COMMANDS:
                uses = [(name, _first_piece(op)) for name, op in uses if name in cold]
            _Probe(space, time_ms or max(now_ms, space.entry.time_ms)).run(uses, cold)
    except HistoryDamaged:
        pass  # a name is in quarantine, and a read of it gets the error
    finally:
        job = store.catalog.archive.end_probe(
            unknown, _PAGES_AHEAD << min(tries, _DOUBLINGS_MAX), limits.PREFETCH_BYTES_MAX
        )
    return None if job is None else Missing(store.catalog, job, unknown, needed)


def _first_piece(op: Any) -> Any:
    """Returns the part of an operation that is applied before its first pause (streams/pieces.py)."""
    size = limits.WRITE_ITEMS_MAX
    if type(op) is commands.XTrim and op.trim.references != "keepref" and not op.trim.is_approximate:
        return op._replace(trim=one_by_one(op.trim, size))
    return op._replace(ids=op.ids[:size]) if len(getattr(op, "ids", ())) > size else op


def has_many_keys(uses: list[Use]) -> bool:
    """True if these are too many for one probe. Commands of one key never are, because their entry bounds them."""
    return len(uses) - len(set(map(id, map(itemgetter(1), uses)))) > limits.KEYS_PER_STEP


def names_needed(space: Keyspace, uses: list[Use]) -> dict[bytes, Any]:
    """Returns the names that have to be resident for these uses."""
    needed = dict(uses)
    if space.store.may_have_apart:
        needed |= dict.fromkeys(map(APART_PREFIX.__add__, needed))
    return needed


def record_of(space: Keyspace, name: bytes) -> Missing:
    """Returns the job that fetches one record, whether or not that is resident."""
    catalog = space.store.catalog
    catalog.archive.begin_probe()
    job = catalog.archive.end_probe([name])
    assert job is not None
    return Missing(catalog, job, [name], {})


class Reader:
    """Does the reads of some operations at once, in their order, to find those that meet damage."""

    def __init__(self, space: Keyspace, ops: Sequence[Any], time_ms: int) -> None:
        self._space = space
        self._probe = _Probe(space, time_ms)
        self._count = _appends_max(uses_of(ops))
        self._broken: dict[bytes, str] = {}  # a read has broken off in the probe's copy of these logs

    def damage_for(self, op: Any) -> str:
        """Does the reads of the next operation, and returns the damage that they meet, or an empty string."""
        store = self._space.store
        uses = [use for use in uses_of([op]) if self._may_need_log(*use)]
        if store.may_have_apart:
            uses = [(log, op) for name, op in uses for log in (name, APART_PREFIX + name)]
        for name, each in uses:
            try:
                store.get(name)
                if cold := _may_be_read([(name, each)], store.survey((name,))[1], self._count):
                    if name in self._broken:
                        return self._broken[name]
                    self._probe.run([(name, each)], cold)
            except HistoryDamaged as error:
                return self._broken.setdefault(name, str(error))
        return ""

    def _may_need_log(self, name: bytes, op: Any) -> bool:
        """True if the operation may read the name's log or catalog record.

        A command on a string or a collection finds its key in memory, and asks the catalog nothing.
        """
        key = self._space.partitions[crc32(name) % PARTITIONS].get(name)
        if key is None or type(key) is StreamKey or NO_EXPIRY < key.expire_ms <= self._probe.time_ms:
            return True
        return type(op) in _READS or type(op) in _ASK_FOR_LOGS or self._space.store.hidden > 0


def _appends_max(uses: list[Use]) -> int:
    """Returns an upper bound on the messages that these operations append to one stream."""
    return sum(
        [op.count if type(op) is Run else len(op.bodies) if type(op) is commands.StreamWrite else 1 for _, op in uses]
    )


def _may_be_read(uses: list[Use], cold: dict[bytes, Channel], count: int) -> dict[bytes, Channel]:
    """Selects the channels whose stored messages may be read.

    Most streams only grow, and are left out. They get at most `count` appends.
    """
    found = {}
    for name, op in uses:
        if (kind := type(op)) not in _READS or (channel := cold.get(name)) is None:
            continue
        if kind is XAdd and op.trim is not None:
            only_grows = channel.length + count <= (op.trim.maxlen or 0)
        else:
            only_grows = (kind is Run or kind is XAdd or kind is commands.StreamWrite) and channel.is_explicit
        if not only_grows:
            found[name] = channel
    return found


class _Probe:
    """Imitates the disk reads of operations on copies of their channels."""

    def __init__(self, space: Keyspace, time_ms: int) -> None:
        self.space = space
        self.time_ms = time_ms
        self.scratch = ChannelStore()  # changes the copies
        self.added: dict[bytes, tuple[int, int]] = {}  # by log: messages and bytes, which its copy does not get
        self.positions: dict[tuple[bytes, bytes], MessageId] = {}  # by log and group
        self.last_query: object = None
        self._starts: dict[int, dict[bytes, Any]] = {}  # by `id` of a command's names
        self._copies: dict[bytes, Channel] = {}

    def run(self, uses: list[Use], cold: dict[bytes, Channel]) -> None:
        for name, op in uses:
            if name in cold and (read := _READS.get(type(op))) is not None:
                try:
                    read(self, op, self._copies.get(name) or cold[name])
                except NotYet:
                    del cold[name]

    def starts(self, names: Sequence[bytes], after: Sequence[Any]) -> dict[bytes, Any]:
        """Returns by name where a read of several streams begins. Of a repeated name, the first counts."""
        if id(names) not in self._starts:
            self._starts[id(names)] = dict(zip(reversed(names), reversed(after), strict=True))
        return self._starts[id(names)]

    def copy(self, channel: Channel) -> Channel:
        if (copy := self._copies.get(channel.name)) is None:
            copy = self._copies[channel.name] = channel.frozen()
            copy.stream = channel.stream
        return copy

    def make_stream(self, channel: Channel) -> None:
        """Imitates how a channel drops its aged messages when it becomes a stream (keys/lifetime.py)."""
        if channel.is_explicit:
            return
        copy = self.copy(channel)
        self.scratch.expire(left := copy.frozen(), self.space.store.cut_ms(channel, self.time_ms))
        if count := copy.length - left.length:
            self.scratch.drop_messages(copy, min(count, copy.length - (channel.name in self.added)))
            _read_lone(copy)

    def add(self, channel: Channel, count: int, size: int) -> None:
        """Counts a coming append, and does the disk reads of the trim that the channel's rule will then cause."""
        before = self.added.get(channel.name, (0, 0))
        count, size = self.added[channel.name] = before[0] + count, before[1] + size
        if not channel.is_explicit:
            window = self.space.store.window_for(channel.name)
            if window.is_overrun(channel.length + count, channel.retained_bytes + size):
                self.apply_rule(channel)

    def apply_rule(self, channel: Channel) -> None:
        """Trims a copy of a channel as its rule will after the coming appends, to find the disk reads needed."""
        copy = self.copy(channel)
        count, size = self.added.get(channel.name, (0, 0))
        window = copy.rule = Window(self.space.store.window_for(channel.name).rule, 0)
        window.count, window.bytes = max(1, window.count - count), max(1, window.bytes - size)
        self.scratch.trim(copy, copy.length, copy.retained_bytes)
        _read_lone(copy)

    def trim(self, channel: Channel, how: Trim) -> None:
        """Imitates the reads of a stream's trim, after the noted appends."""
        key = channel.stream  # None if XADD is about to make a stream of the channel
        added, _ = self.added.get(channel.name, (0, 0))
        if how.maxlen is not None:
            if channel.length + added <= how.maxlen:
                return
            how = Trim(max(0, how.maxlen - added), *how[1:])
        if count := channel.count_to_trim(how, 0 if key is None else key.node_base, True):
            if how.references != "keepref" and key is not None and key.groups:
                Excerpt(channel, ID_MIN, max(count, how.limit or 0) + 1, limits.PREFETCH_BYTES_MAX)
            self.scratch.drop_messages(copy := self.copy(channel), min(count, channel.length - bool(added)))
            _read_lone(copy)


def _read_lone(copy: Channel) -> None:
    """Reads the message of a copy that has only one left.

    A copy lacks the new messages, so it keeps its last one where the channel reads and drops that.
    """
    if copy.length == 1:
        Excerpt(copy, ID_MIN, 1, 1)


_Read = Callable[[_Probe, Any, Channel], None]
_READS: dict[type, _Read] = {}


def _register(read: _Read) -> _Read:
    """Files a function under the command types that its second parameter is annotated with."""
    _READS.update(dict.fromkeys(types_taken_by(read), read))
    return read


@_register
def _run(probe: _Probe, run: Run, channel: Channel) -> None:
    if run.kind == XADD:
        probe.make_stream(channel)
    probe.add(channel, run.count, run.body_bytes)


@_register
def _publish(probe: _Probe, command: commands.Publish | commands.PublishRun, channel: Channel) -> None:
    if type(command) is commands.Publish and command.kind == XADD:
        probe.make_stream(channel)
    probe.add(channel, len(command.payloads), sum(map(len, command.payloads)))


@_register
def _publish_once(probe: _Probe, command: commands.PublishOnce, channel: Channel) -> None:
    probe.add(channel, 1, len(command.payload))


@_register
def _xadd(probe: _Probe, command: XAdd, channel: Channel) -> None:
    probe.make_stream(channel)
    probe.add(channel, 1, len(command.body))
    if command.trim is not None:
        probe.trim(channel, command.trim)


@_register
def _stream_write(probe: _Probe, command: commands.StreamWrite, channel: Channel) -> None:
    if command.verb == "create":
        probe.make_stream(channel)
    if channel.is_explicit or command.verb == "create":
        probe.add(channel, len(command.bodies), sum(map(len, command.bodies)))


@_register
def _stream_take(probe: _Probe, command: commands.StreamTake, channel: Channel) -> None:
    probe.make_stream(channel)
    if reported_failure(channel) and command.again == "continue":
        probe.scratch.delete(probe.copy(channel), [channel.last_id])
    if channel.stream is not None:
        steps.ids_from(channel.stream.writer, command.from_step, channel)  # their deletion reads the same rows


@_register
def _xtrim(probe: _Probe, command: commands.XTrim, channel: Channel) -> None:
    probe.trim(channel, command.trim)


@_register
def _delete(
    probe: _Probe, command: commands.XDel | commands.XDelEx | commands.XAckDel | commands.Erase, channel: Channel
) -> None:
    probe.scratch.delete(probe.copy(channel), command.ids)


@_register
def _xsetid(probe: _Probe, command: commands.XSetId, channel: Channel) -> None:
    read_range(channel, -1, ID_MIN, ID_MAX, 1, reverse=True)


@_register
def _xreadgroup(probe: _Probe, command: commands.XReadGroup, channel: Channel) -> None:
    starts = probe.starts(command.keys, command.after)
    if (key := channel.stream) is None or key.name not in starts:
        return
    after = starts[key.name]
    log_and_group = (channel.name, command.group)
    group = key.groups.get(command.group)
    if group is not None and (after is not None or command.claim_ms is not None):
        measure(channel, sorted(candidates(group, command, after)))
    if after is None and (position := probe.positions.get(log_and_group, None if group is None else group.last_id)):
        most = min(command.limit or limits.READ_GROUP_ENTRIES_MAX, limits.READ_GROUP_ENTRIES_MAX)
        if new := Excerpt(channel, position, most, limits.READ_GROUP_BYTES_MAX):
            probe.positions[log_and_group] = new.last_id


@_register
def _position_group(
    probe: _Probe, command: commands.XGroupCreate | commands.ChannelGroupCreate | commands.XGroupSetId, channel: Channel
) -> None:
    if type(command) is not commands.XGroupSetId:
        probe.make_stream(channel)
    probe.positions[channel.name, command.group] = command.after or ID_MAX


@_register
def _xautoclaim(probe: _Probe, command: commands.XAutoClaim, channel: Channel) -> None:
    reads = foresee(probe.space, channel, command, probe.time_ms)
    measure(channel, sorted(reads.returned + reads.checked))


@_register
def _claim(probe: _Probe, command: commands.XClaim | commands.XNack, channel: Channel) -> None:
    if type(command) is commands.XClaim or command.force:
        measure(channel, sorted(command.ids))


@_register
def _bus_ack(probe: _Probe, command: commands.BusAck, channel: Channel) -> None:
    read_done(probe.space.store, channel, command, probe.time_ms)


@_register
def _sweep(probe: _Probe, command: commands.Sweep, channel: Channel) -> None:
    if not channel.is_explicit:
        store = probe.space.store
        copy = probe.copy(channel)
        probe.scratch.expire(copy, store.cut_ms(channel, probe.time_ms))
        probe.apply_rule(channel)
        if command.cut_ms:
            probe.scratch.drop_messages(copy, count_to_cut(store, copy, min(command.cut_ms, probe.time_ms)))


@_register
def _xread(probe: _Probe, command: commands.XRead, channel: Channel) -> None:
    name = channel.name.removeprefix(APART_PREFIX)
    after = probe.starts(command.channels, command.after).get(name)
    query(probe.space, command._replace(channels=(name,), after=(after,)), probe.time_ms)


@_register
def _query(probe: _Probe, command: commands.XRange | commands.XLen, channel: Channel) -> None:
    if command is not probe.last_query:  # its name may have two logs
        probe.last_query = command
        query(probe.space, command, probe.time_ms)


@_register
def _dump(probe: _Probe, command: commands.DumpKey, channel: Channel) -> None:
    if channel.is_explicit:
        Excerpt(channel, ID_MIN, channel.length, limits.PREFETCH_BYTES_MAX)


@_register
def _xinfo_stream(probe: _Probe, command: commands.XInfoStream, channel: Channel) -> None:
    """Does the disk reads of XINFO STREAM. FULL does its own fetching, which can't be done within a probe."""
    query(probe.space, command._replace(full=False), probe.time_ms)
    if command.full:
        Excerpt(channel, ID_MIN, command.limit or channel.length, limits.PREFETCH_BYTES_MAX)
