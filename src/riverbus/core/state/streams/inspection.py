"""Implements the read-only stream commands XRANGE, XLEN, XREAD, XPENDING and XINFO, as in Redis 7.2.

`now_ms` is the time of the client's request. It determines which keys have expired, and is the basis for idle times.

A channel that has only received PUBLISH messages can be read like a stream. XINFO treats such a channel as a stream
only while the channel contains messages.

A potentially long reply is built in steps. The first step copies the data that the later steps read, so the reply
describes a single moment.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from operator import attrgetter, itemgetter

from riverbus._native import Channel, Pending, PendingEntry, node_entries
from riverbus.commands import Pairs, Trim, XInfoConsumers, XInfoGroups, XInfoStream, XLen, XPending, XRange, XRead
from riverbus.commands.fields import field_count
from riverbus.core.loop.steps import Steps, costing, slices, whole
from riverbus.core.model.levels import DATABASES_AND_SCRIPTS, STREAMS_OF_8_8
from riverbus.core.model.refusals import REPLY_TOO_LARGE
from riverbus.core.state import replies
from riverbus.core.state.channels import history
from riverbus.core.state.channels.history import View
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import BLOCK_ENTRIES, NOBODY, UNKNOWN, Group, StreamKey
from riverbus.core.state.replies import ENTRY_BYTES
from riverbus.core.state.streams.groups import estimate_read, has_tombstones
from riverbus.core.state.work import is_too_much
from riverbus.costs import READ_BYTES_PER_US, SKIPPED_BLOCKS_PER_US
from riverbus.limits import FIELDS_OF_WRITE, OUTBOX_REPLIES_BYTES_MAX, WORK_US
from riverbus.messages import ID_MAX, ID_MIN, NULL_ARRAY, SEQ_MAX, XADD, ErrorReply, Message, MessageId, Reply

_PAGE = 1000  # more pending entries are listed from a copy
_PAGE_OF_RANGE = 16  # messages that are read at a time from a large stream, in which all may be large
_SHORT_RANGE_BYTES = 1024  # such a range needs no task

Map = dict[Reply, Reply]
_ConsumerThen = tuple[bytes, int, int, int, int]
_body = attrgetter("body")
_consumer_then = attrgetter("name", "number", "seen_ms", "active_ms", "pending")


class _TooLarge(Exception):
    """The reply would exceed its limit."""


class _Room:
    """How many bytes a reply may still take."""

    __slots__ = ("bytes",)

    def __init__(self) -> None:
        self.bytes = OUTBOX_REPLIES_BYTES_MAX

    def take(self, size: int) -> None:
        self.bytes -= size
        if self.bytes < 0:
            raise _TooLarge


def log_to_read(space: BaseKeyspace, name: bytes, now_ms: int, is_use: bool = False) -> Channel | ErrorReply | None:
    """Returns the channel that has the messages of this name; an error if the key has another type."""
    key = space.use(name, now_ms) if is_use else space.see(name, now_ms)
    if key is not None:
        return space.store.get(key.log_name) if type(key) is StreamKey else replies.WRONG_TYPE
    channel = space.store.log_of(name)
    return None if channel is None or channel.is_explicit else channel


def _pages(space: BaseKeyspace, channel: Channel, wanted: XRange) -> Iterator[list[Message]]:
    """Yields the messages of a range in short lists."""
    _, first, last, limit, is_reverse = wanted
    left = SEQ_MAX if limit is None else limit
    cut_ms = space.store.cut_ms(channel, space.entry.time_ms)
    step = _PAGE_OF_RANGE * (4 if channel.retained_bytes <= OUTBOX_REPLIES_BYTES_MAX else 1)
    while first <= last and left > 0:
        page = history.read_range(channel, cut_ms, first, last, min(step, left), is_reverse)
        yield page
        if len(page) < min(step, left) or (end := page[-1].id) in (ID_MIN, ID_MAX):
            return
        left -= len(page)
        first, last = (first, end.previous()) if is_reverse else (end.next(), last)


def _entries(messages: Iterator[Message], room: _Room) -> list[Reply]:
    """Returns messages as the entries of a reply. Raises _TooLarge if they exceed the room."""
    found: list[Reply] = []
    for message in messages:
        room.take(len(message.body) + ENTRY_BYTES)
        found.append(replies.entry(message))
    return found


def _read_ranges(
    space: BaseKeyspace, ranges: list[tuple[Channel, XRange]], combine: Callable[[list[list[Reply]]], Reply]
) -> Reply | Steps:
    """Reads the messages of some ranges at once. If they are many, it returns a task that takes them apart."""
    found: list[list[list[Message]]] = []
    count = size = 0
    for channel, wanted in ranges:
        found.append([])
        for page in _pages(space, channel, wanted):
            found[-1].append(page)
            count += len(page)
            size += ENTRY_BYTES * len(page) + sum(map(len, map(_body, page)))
            if size > OUTBOX_REPLIES_BYTES_MAX:
                return REPLY_TOO_LARGE
            if is_too_much(space, count):
                return replies.TOO_MUCH_WORK

    def task() -> Steps:
        entries: list[list[Reply]] = []
        for pages in found:
            entries.append([])
            for page in pages:
                fields = sum([field_count(body) for _, kind, body in page if kind == XADD])
                yield WORK_US * (len(page) + fields // FIELDS_OF_WRITE)
                entries[-1] += map(replies.entry, page)
        return combine(entries)

    return task() if size > _SHORT_RANGE_BYTES else whole(task())


def xrange(space: BaseKeyspace, command: XRange, now_ms: int) -> Reply:
    channel = log_to_read(space, command.channel, now_ms, is_use=True)
    if not isinstance(channel, Channel):
        return channel or []
    if command.limit == 0:
        return NULL_ARRAY if channel.is_explicit or space.length_of(channel) else []
    return _read_ranges(space, [(channel, command)], itemgetter(0))


def xlen(space: BaseKeyspace, command: XLen, now_ms: int) -> Reply:
    channel = log_to_read(space, command.channel, now_ms, is_use=True)
    if not isinstance(channel, Channel):
        return channel or 0
    return space.length_of(channel)


def _range_after(name: bytes, after: MessageId | str, limit: int | None) -> XRange:
    """Returns what XREAD reads of one stream, after an id or with `+`."""
    if isinstance(after, str):
        return XRange(name, ID_MIN, ID_MAX, 1, True)
    return XRange(name, after.next(), ID_MAX, limit or None, False)


def xread(space: BaseKeyspace, command: XRead, now_ms: int) -> Reply:
    """Answers XREAD without waiting for messages. `$` stands for the last message of now, so it gives nothing."""
    channels = [log_to_read(space, name, now_ms) for name in command.channels]
    for channel in channels:
        if isinstance(channel, ErrorReply):
            return channel
    ranges = [
        (channel, _range_after(name, after, command.limit))
        for name, channel, after in zip(command.channels, channels, command.after, strict=True)
        if isinstance(channel, Channel) and after is not None and after != ID_MAX
    ]

    def by_stream(entries: list[list[Reply]]) -> Reply:
        items = [(wanted.channel, some) for (_, wanted), some in zip(ranges, entries, strict=True) if some]
        return Pairs(tuple(items)) if items else NULL_ARRAY

    return _read_ranges(space, ranges, by_stream)


# --- XPENDING ---------------------------------------------------------------------------------------------------------


def _group_of(space: BaseKeyspace, name: bytes, group_name: bytes, now_ms: int) -> Group | ErrorReply | None:
    key = space.see(name, now_ms)
    if key is None:
        return None
    return key.groups.get(group_name) if isinstance(key, StreamKey) else replies.WRONG_TYPE


def xpending(space: BaseKeyspace, command: XPending, now_ms: int) -> Steps:
    group = _group_of(space, command.key, command.group, now_ms)
    if not isinstance(group, Group):
        return group or replies.no_group(command.key, command.group)
    pending = group.pending
    if command.limit is None:
        if not pending.length:
            return [0, None, None, NULL_ARRAY]
        owners = sorted([[each.name, b"%d" % each.pending] for each in group.consumers.values() if each.pending])
        summary = [pending.length, pending.first_id.to_bytes(), pending.last_id.to_bytes(), owners]
        yield len(group.consumers) // 16 + 2 * len(owners)
        return summary
    number = None
    if command.consumer is not None:
        consumer = group.consumers.get(command.consumer)
        if consumer is None or not consumer.pending:
            return []
        number = consumer.number
    is_long = min(pending.length, command.limit) > _PAGE
    until_ms = now_ms - command.min_idle_ms if command.min_idle_ms else None
    walk = (pending.frozen() if is_long else pending).entries
    entries: Iterable[PendingEntry] = islice(
        walk(command.first or ID_MIN, command.last or ID_MAX, number, until_ms), command.limit
    )
    if is_long:
        holders = dict(group.numbers)
    else:
        entries = list(entries)
        holders = {entry.consumer: group.numbers[entry.consumer] for entry in entries}
    yield _search_us(pending) + len(holders) // 32
    room = OUTBOX_REPLIES_BYTES_MAX
    found: list[Reply] = []
    for entry in entries:
        owner = holders[entry.consumer].name
        if (room := room - ENTRY_BYTES - len(owner)) < 0:
            return REPLY_TOO_LARGE
        idle_ms = max(0, now_ms - entry.time_ms) if entry.consumer != NOBODY else -1
        found.append([entry.id.to_bytes(), owner, idle_ms, entry.deliveries])
        yield 3
    return found


def _search_us(pending: Pending) -> int:
    return pending.length // (BLOCK_ENTRIES * SKIPPED_BLOCKS_PER_US)


def _consumers(group: Group) -> list[_ConsumerThen]:
    return [*map(_consumer_then, sorted(group.consumers.values(), key=attrgetter("name")))]


def _groups(key: StreamKey) -> list[Group]:
    return sorted(key.groups.values(), key=lambda group: group.name)


# --- XINFO ------------------------------------------------------------------------------------------------------------


def _lag(level: int, key: StreamKey, channel: Channel, group: Group) -> int | None:
    """Returns how many entries a group has still to read, or None if that is unknown.

    It depends on the level, because the replies of a transaction are in the running hash.
    """
    if not channel.added:
        return 0
    if level >= STREAMS_OF_8_8 and (not channel.length or max(group.last_id, key.max_deleted) < channel.first_id):
        return channel.length
    if group.entries_read != UNKNOWN and not has_tombstones(key, channel, group.last_id):
        return channel.added - group.entries_read
    read = estimate_read(key, channel, group.last_id)
    return None if read == UNKNOWN else channel.added - read


def unread_entries(space: BaseKeyspace, name: bytes, group_name: bytes, now_ms: int) -> int | None:
    """Answers the query `UnreadEntries`."""
    channel = log_to_read(space, name, now_ms)
    if not isinstance(channel, Channel) or (key := channel.stream) is None:
        return None
    if (group := key.groups.get(group_name)) is None:
        return None
    if group.last_id >= channel.last_id:
        return 0
    return max(1, _lag(space.level, key, channel, group) or 0)  # XDEL hides the lag, and ENTRIESREAD can falsify it


def _group_head(level: int, key: StreamKey, channel: Channel, group: Group) -> Map:
    return {
        b"last-delivered-id": group.last_id.to_bytes(),
        b"entries-read": None if group.entries_read == UNKNOWN else group.entries_read,
        b"lag": _lag(level, key, channel, group),
    }


def _described(space: BaseKeyspace, name: bytes, now_ms: int) -> Channel | ErrorReply:
    """Returns the channel that XINFO describes: a stream, or another channel that has messages."""
    channel = log_to_read(space, name, now_ms)
    if not isinstance(channel, Channel):
        return channel or replies.NO_SUCH_KEY
    return channel if channel.is_explicit or space.length_of(channel) else replies.NO_SUCH_KEY


def xinfo_groups(space: BaseKeyspace, command: XInfoGroups, now_ms: int) -> Reply:
    channel = _described(space, command.key, now_ms)
    if not isinstance(channel, Channel):
        return channel
    key = channel.stream
    if key is None:
        return []
    rows = [
        {b"name": group.name, b"consumers": len(group.consumers), b"pending": group.pending.length}
        | _group_head(space.level, key, channel, group)
        for group in _groups(key)
    ]
    return costing(rows, 2 * len(rows))


def xinfo_consumers(space: BaseKeyspace, command: XInfoConsumers, now_ms: int) -> Reply | Steps:
    channel = _described(space, command.key, now_ms)
    if not isinstance(channel, Channel):
        return channel
    key = channel.stream
    group = key.groups.get(command.group) if key is not None else None
    if group is None:
        return replies.no_group_in_key(command.key, command.group)
    return _consumer_rows(_consumers(group), now_ms)


def _consumer_rows(consumers: list[_ConsumerThen], now_ms: int) -> Steps:
    yield len(consumers)
    rows: list[Reply] = []
    for some in slices(consumers):
        rows += [
            {
                b"name": name,
                b"pending": count,
                b"idle": max(0, now_ms - seen_ms),
                b"inactive": max(0, now_ms - active_ms) if active_ms >= 0 else -1,
            }
            for name, _, seen_ms, active_ms, count in some
        ]
        yield len(some)
    return rows


def xinfo_stream(space: BaseKeyspace, command: XInfoStream, now_ms: int) -> Reply | Steps:
    """Answers XINFO STREAM.

    It is no generator, so that it can be repeated until the head is cached (loop/cold_reads.py).
    """
    channel = _described(space, command.key, now_ms)
    if not isinstance(channel, Channel):
        return channel
    reply = _stream_head(space, channel)
    key = channel.stream
    view = View(channel, space.store.cut_ms(channel, space.entry.time_ms))
    if not command.full:
        reply[b"groups"] = len(key.groups) if key is not None else 0
        return _stream_summary(reply, [view.range(ID_MIN, ID_MAX, 1, is_reverse) for is_reverse in (False, True)])
    groups = (
        [
            _GroupThen(_in_time_of_day(space, each), _group_head(space.level, key, channel, each))
            for each in _groups(key)
        ]
        if key
        else []
    )
    pages = view.frozen().pages(space.store.volume, ID_MIN, ID_MAX, command.limit or SEQ_MAX, False)
    return _stream_full(reply, pages, groups, command.limit or None)


def _stream_head(space: BaseKeyspace, channel: Channel) -> Map:
    """Returns the fields with which both forms of XINFO STREAM begin."""
    key = channel.stream
    first = next(iter(next(_pages(space, channel, XRange(channel.name, ID_MIN, ID_MAX, 1, False)))), None)
    length = space.length_of(channel)
    # Nodes of the release before have to find the same in a transaction: its replies are in the running hash.
    nodes = -(-length // node_entries(channel, Trim().node_entries)) if space.level >= DATABASES_AND_SCRIPTS else 1
    reply: Map = {
        b"length": length,
        b"radix-tree-keys": nodes,
        b"radix-tree-nodes": nodes + 1 if nodes < 2 else 2 * nodes + 4,
        b"last-generated-id": channel.last_id.to_bytes(),
        b"max-deleted-entry-id": (key.max_deleted if key is not None else channel.dropped_id).to_bytes(),
        b"entries-added": channel.added,
        b"recorded-first-entry-id": (first.id if first is not None else ID_MIN).to_bytes(),
    }
    if key is not None and key.producers.is_asked_for:
        producers = key.producers
        reply |= {
            b"idmp-duration": producers.duration_s,
            b"idmp-maxsize": producers.size,
            b"pids-tracked": len(producers.by_name),
            b"iids-tracked": producers.tracked,
            b"iids-added": producers.added,
            b"iids-duplicates": producers.duplicates,
        }
    return reply


def _stream_summary(reply: Map, ends: list[list[Message]]) -> Steps:
    """Completes the reply of XINFO STREAM with the first and the last entry."""
    room = _Room()
    try:
        for name, messages in zip((b"first-entry", b"last-entry"), ends, strict=True):
            reply[name] = next(iter(_entries(iter(messages), room)), None)
    except _TooLarge:
        return REPLY_TOO_LARGE
    yield (OUTBOX_REPLIES_BYTES_MAX - room.bytes) // 10  # the cost of taking them apart, if their fields are short
    return reply


def _stream_full(
    reply: Map, pages: Iterator[list[Message] | int], groups: list[_GroupThen], limit: int | None
) -> Steps:
    """Completes the reply of XINFO STREAM FULL with entries and groups, in steps."""
    room = _Room()
    entries: list[Reply] = []
    described: list[Reply] = []
    yield sum(3 + len(group.consumers) for group in groups)  # to copy them
    try:
        for page in pages:
            if isinstance(page, int):
                yield page
                continue
            for message in page:
                entries += _entries(iter((message,)), room)
                yield 3 + len(message.body) // READ_BYTES_PER_US
        for group in groups:
            described.append((yield from group.described(limit, room)))
    except _TooLarge:
        return REPLY_TOO_LARGE
    return reply | {b"entries": entries, b"groups": described}


def _in_time_of_day(space: BaseKeyspace, group: Group) -> Group:
    """Returns the group, or a copy of it, with times that clients can compare with their clocks."""
    if space.store.clock.ahead_ms:
        group = group.frozen()
        whole(group.move_times(-space.store.clock.ahead_ms))
    return group


class _GroupThen:
    """A group as it was when the command began."""

    def __init__(self, group: Group, head: Map) -> None:
        self._name = group.name
        self._head = head
        self._pending = group.pending.frozen()
        self._given_back = {b"nacked-count": group.nobody.pending} if NOBODY in group.numbers else {}
        self.consumers = _consumers(group)

    def described(self, limit: int | None, room: _Room) -> Steps:
        """Makes the group's part of XINFO STREAM FULL, in steps."""
        names = {NOBODY: b""} | {number: name for name, number, *_ in self.consumers}
        pending: list[Reply] = []
        for entry in islice(self._pending.entries(ID_MIN, ID_MAX), limit):
            room.take(ENTRY_BYTES)
            pending.append([entry.id.to_bytes(), names[entry.consumer], max(0, entry.time_ms), entry.deliveries])
            yield 3
        consumers: list[Reply] = []
        for name, number, seen_ms, active_ms, count in self.consumers:
            held: list[Reply] = []
            for entry in islice(self._pending.entries(ID_MIN, ID_MAX, number), min(count, limit or count)):
                room.take(ENTRY_BYTES)
                held.append([entry.id.to_bytes(), entry.time_ms, entry.deliveries])
                yield 3
            room.take(ENTRY_BYTES)
            consumers.append(
                {b"name": name, b"seen-time": seen_ms, b"active-time": active_ms, b"pel-count": count, b"pending": held}
            )
            yield 3 + (_search_us(self._pending) if count else 0)
        return (
            {b"name": self._name}
            | self._head
            | {b"pel-count": self._pending.length}
            | self._given_back
            | {b"pending": pending, b"consumers": consumers}
        )
