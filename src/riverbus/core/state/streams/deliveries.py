"""Implements the commands that deliver, claim and acknowledge the entries of a consumer group.

XREADGROUP, XACK, XCLAIM and XAUTOCLAIM behave as in Redis 7.2. The module also implements XACKDEL (Redis 8.2), the
CLAIM option of XREADGROUP (8.4) and XNACK (8.8).

An entry is assigned to a consumer when the command is applied, using the timestamp of the log entry, so all replicas
agree on the assignment.

A client takes a short reply to XREADGROUP as a sign that no entries are left, so XREADGROUP delivers all the entries
that were asked for, in several steps if necessary (pieces.py). XAUTOCLAIM, which returns a cursor, and XREADGROUP with
CLAIM deliver a limited number of bytes and fields (`_Budget`), and leave the remaining entries for the next command.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import accumulate, islice, takewhile
from math import inf
from typing import Any, NamedTuple, cast

from riverbus import limits
from riverbus._native import Channel, Excerpt, PendingEntry
from riverbus.commands import Pairs, XAck, XAckDel, XAutoClaim, XClaim, XGroupSetId, XNack, XReadGroup
from riverbus.commands.fields import field_count
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.levels import ALL_OR_NOTHING, MEASURED_WORK, STREAMS_OF_8_8, UNREAD_ATTEMPTS, WHOLE_COMMANDS
from riverbus.core.model.refusals import REPLY_TOO_LARGE
from riverbus.core.state import replies
from riverbus.core.state.channels import history
from riverbus.core.state.entries import message_fields
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import DELIVERIES_MAX, NOBODY, PENDING_COST, Consumer, Group
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.replies import Deferred, Outcome
from riverbus.core.state.streams.groups import FoundGroup, advance, consumer_of, find_group, has_room_for, touched
from riverbus.core.state.streams.pieces import by_ids, in_pieces, pieces_of, started
from riverbus.core.state.streams.stream import Found
from riverbus.core.state.streams.trimming import acknowledge, asked_ids_max, asking_work, delete_by_references
from riverbus.core.state.work import ahead_of, is_too_much
from riverbus.costs import GROUP_READ_US
from riverbus.limits import ATTEMPTS_PER_CLAIM, READ_GROUP_BYTES_MAX, READ_GROUP_ENTRIES_MAX, READ_GROUP_PENDING_MAX
from riverbus.messages import (
    ID_MAX,
    ID_MIN,
    NULL_ARRAY,
    SEQ_MAX,
    XADD,
    Entries,
    EntryRun,
    ErrorReply,
    MessageId,
    Reply,
    reply_bytes,
)

_new = tuple.__new__  # makes a named tuple in half the time
_EXAMINED_PER_WRITE = 4  # pending entries
_NEW_PER_WRITE = 16  # entries that a group has not read yet
_UNREAD = history.Stored(ID_MIN, XADD, memoryview(b""))  # stands for a message that exists

# --- XREADGROUP -------------------------------------------------------------------------------------------------------


class _Budget:
    """The entries, bytes and fields that one command may still hand out. Its streams have `shares` of the fields."""

    __slots__ = ("_fields", "_fields_max", "bytes", "entries")

    def __init__(self, space: BaseKeyspace, limit: int | None, shares: int = 1) -> None:
        self.entries = min(limit or READ_GROUP_ENTRIES_MAX, READ_GROUP_ENTRIES_MAX)
        self.bytes = READ_GROUP_BYTES_MAX
        self._fields = 0
        self._fields_max = limits.COPIED_FIELDS_MAX // shares if space.level >= MEASURED_WORK else inf

    def admits(self, message: history.Stored | None) -> bool:
        """Counts a message's fields, and returns True if they fit.

        If they don't fit, the budget is spent. Those of the first one always fit.
        """
        is_first = not self._fields
        if message is not None and message.kind == XADD:
            self._fields += field_count(message.body)
        if is_first or self._fields <= self._fields_max:
            return True
        self.entries = 0
        return False

    def take(self, entries: int, size: int) -> None:
        self.entries -= entries
        self.bytes -= size

    @property
    def is_spent(self) -> bool:
        return self.entries <= 0 or self.bytes <= 0


def xreadgroup(space: BaseKeyspace, command: XReadGroup, *, shares: int = 0) -> Outcome | Steps:
    """Carries out XREADGROUP. If it is a step of a longer one, `shares` is the number of streams of that."""
    group_name, consumer_name, names, afters, limit, _, no_ack, claim_ms = command
    targets = []
    for name in names:
        target = find_group(space, name, group_name)
        if type(target) is not FoundGroup:
            return target or replies.no_group_to_read(name, group_name)
        targets.append(target)
    is_whole = len(targets) > 1 and space.level >= ALL_OR_NOTHING
    if is_whole and not all(has_room_for(target.group, consumer_name) for target in targets):
        return replies.TOO_MANY_CONSUMERS
    if claim_ms is None and space.level >= WHOLE_COMMANDS and not _is_one_piece(command, targets[0]):
        return started(space, _read_in_pieces(space, command, targets))
    has_many_streams = is_whole and len(names) > limits.KEYS_PER_STEP
    # A draft takes no steps: they count as work, by which a transaction or a script may be refused.
    if has_many_streams and claim_ms is None and type(space) is Keyspace:
        return _read_in_steps(space, command)
    consumers = []
    for target in targets:
        space.touch(target.key)
        consumer = target.group.consumers.get(consumer_name) or consumer_of(space, target, consumer_name)
        if type(consumer) is not Consumer:
            return consumer
        consumer.seen_ms = space.entry.time_ms
        consumers.append(consumer)
    if claim_ms is not None:
        return _read_and_claim(space, command, targets, consumers, claim_ms)
    answers: list[tuple[bytes, Excerpt | list[Reply]]] = []
    effect: list[int] = []
    size = 0
    most = limit if limit and limit < READ_GROUP_ENTRIES_MAX else READ_GROUP_ENTRIES_MAX
    for target, consumer, after in zip(targets, consumers, afters, strict=True):
        if after is None:
            if new := Excerpt(target.channel, target.group.last_id, most, READ_GROUP_BYTES_MAX):
                _hand_out(space, target, consumer, no_ack, new)
                answers.append((target.key.name, new))
                effect += new.effect()
                size += new.bytes + replies.ENTRY_BYTES * len(new)
        elif after != ID_MAX:  # there is no id above it
            found = _read_history(space, target, consumer, after, _Budget(space, limit, shares or len(names)))
            answers.append((target.key.name, found))
            effect.append(len(found))
            size += reply_bytes(found)
    return Deferred(partial(_render, answers), (len(answers), *effect), size) if answers else NULL_ARRAY


def _is_one_piece(command: XReadGroup, target: FoundGroup) -> bool:
    """True if the command reads the new entries of one stream, and a single piece contains all that it asks for."""
    if command.after != (None,):
        return False
    new = _new_piece(target, target.group.last_id, command.limit or SEQ_MAX)
    return not new or len(new) == command.limit or new.is_last_in(target.channel)


def _new_piece(target: FoundGroup, after: MessageId, count: int) -> Excerpt:
    return Excerpt(target.channel, after, min(count, limits.READ_GROUP_NEW_MAX), READ_GROUP_BYTES_MAX)


def _read_in_pieces(space: BaseKeyspace, command: XReadGroup, targets: Sequence[FoundGroup]) -> Steps:
    """Delivers all entries that an XREADGROUP asks for, or none of them if they would not fit into one reply."""
    if not all(has_room_for(target.group, command.consumer) for target in targets):
        return replies.TOO_MANY_CONSUMERS
    size = 0
    repeats = len(command.keys) - len(set(command.keys))  # a stream that is named again delivers further entries
    measured = command._replace(limit=command.limit and command.limit * (1 + repeats))
    for target, after in zip(targets, command.after, strict=True):
        for found in _pieces_to_read(space, measured, target, after):
            if isinstance(found, int):
                yield found
            elif (size := size + found.size) > limits.OUTBOX_REPLIES_BYTES_MAX:
                return REPLY_TOO_LARGE
    answers: list[tuple[bytes, list[Excerpt] | list[Reply]]] = []
    effect: list[int] = []
    for target, after in zip(targets, command.after, strict=True):
        consumer = consumer_of(space, touched(space, target), command.consumer)
        if not isinstance(consumer, Consumer):
            return consumer
        consumer.seen_ms = space.entry.time_ms
        delivered = yield from _deliver(space, command, target, consumer, after)
        if after != ID_MAX and (delivered or after is not None):
            answers.append((target.key.name, delivered))
            effect.append(len(delivered))
    return Deferred(partial(_render_pieces, answers), (len(answers), size, *effect), size) if answers else NULL_ARRAY


class _Piece(NamedTuple):
    """The entries that XREADGROUP handles in one step, and about their size in the reply."""

    entries: Excerpt | list[tuple[PendingEntry, history.Stored | None]]  # new ones, or the consumer's pending ones
    last_id: MessageId
    size: int


def _pieces_to_read(
    space: BaseKeyspace, command: XReadGroup, target: FoundGroup, after: MessageId | None
) -> Iterator[_Piece | int]:
    """Yields the entries of one stream in pieces, without delivering them. A number marks the end of a step."""
    name, group = target.key.name, target.group
    position = group.last_id if after is None else after
    left = command.limit or SEQ_MAX
    space.work += GROUP_READ_US // limits.WORK_US
    yield 0
    while True:
        if after is None:
            new = _new_piece(target, position, left)
            if not new:
                return
            piece = _Piece(new, new.last_id, new.bytes + replies.ENTRY_BYTES * len(new))
            has_more = not new.is_last_in(target.channel)
        else:
            held = _own_entries(group, command.consumer, position, min(left, limits.WRITE_ITEMS_MAX + 1))
            if not held:
                return
            piece = _pending_piece(space, target, held[: limits.WRITE_ITEMS_MAX])
            has_more = len(piece.entries) < len(held)
        space.work += len(piece.entries) // _NEW_PER_WRITE + piece.size // limits.COPIED_BYTES_OF_WRITE
        position, left = piece.last_id, left - len(piece.entries)
        yield piece
        if not has_more or not left:
            return
        most = min(left, limits.READ_GROUP_NEW_MAX if after is None else limits.WRITE_ITEMS_MAX)
        rest = command._replace(keys=(name,), after=(None if after is None else position,), limit=most)
        yield ahead_of(XGroupSetId(name, command.group, position), rest)


def _pending_piece(space: BaseKeyspace, target: FoundGroup, held: Sequence[PendingEntry]) -> _Piece:
    """Reads the messages of the first of these pending entries, as many as one step may copy."""
    budget = _Budget(space, len(held))
    entries = []
    for entry, message in _with_messages(target, held):
        if budget.is_spent or not budget.admits(message):
            break
        entries.append((entry, message))
        budget.take(1, replies.ENTRY_BYTES + (0 if message is None else len(message.body)))
    return _Piece(entries, entries[-1][0].id, READ_GROUP_BYTES_MAX - budget.bytes)


def _deliver(
    space: BaseKeyspace, command: XReadGroup, target: FoundGroup, consumer: Consumer, after: MessageId | None
) -> Task[list[Any]]:
    """Delivers the entries of one stream. Returns excerpts for new entries, and replies for pending entries."""
    delivered: list[Any] = []
    for found in _pieces_to_read(space, command, target, after):
        if isinstance(found, int):
            yield found
        elif isinstance(found.entries, Excerpt):
            _hand_out(space, target, consumer, command.no_ack, found.entries)
            delivered.append(found.entries)
        else:
            delivered += [_redeliver(space, target, entry, message) for entry, message in found.entries]
    return delivered


def _render_pieces(answers: Sequence[tuple[bytes, list[Any]]]) -> Reply:
    items: list[tuple[bytes, Reply]] = []
    for name, found in answers:
        is_new = bool(found) and isinstance(found[0], Excerpt)
        items.append((name, Entries(tuple([run for new in found for run in new.runs(EntryRun)])) if is_new else found))
    return Pairs(tuple(items))


def _read_in_steps(space: Keyspace, command: XReadGroup) -> Steps:
    """Reads one stream of a checked XREADGROUP in each step, and returns the same outcome as a read at once."""
    parts: list[Deferred] = []
    effect: list[int] = []
    size = 0
    for name, after in zip(command.keys, command.after, strict=True):
        yield GROUP_READ_US
        part = xreadgroup(space, command._replace(keys=(name,), after=(after,)), shares=len(command.keys))
        if part is not NULL_ARRAY:
            assert type(part) is Deferred, "its groups and consumers must have been checked"
            parts.append(part)
            effect += part.effect[1:]
            size += part.size
    return Deferred(partial(_render_parts, parts), (len(parts), *effect), size) if parts else NULL_ARRAY


def _render_parts(parts: Sequence[Deferred]) -> Reply:
    return Pairs(tuple([cast("Pairs", part.render()).items[0] for part in parts]))


def _render(answers: Sequence[tuple[bytes, Excerpt | list[Reply]]]) -> Reply:
    items: list[tuple[bytes, Reply]] = []
    for name, found in answers:
        items.append((name, _new(Entries, (found.runs(EntryRun),)) if isinstance(found, Excerpt) else found))
    return _new(Pairs, (tuple(items),))


def _hand_out(space: BaseKeyspace, target: FoundGroup, consumer: Consumer, no_ack: bool, new: Excerpt) -> None:
    """Moves a group past new entries, and makes them pending for the consumer unless `no_ack`."""
    advance(target, new)
    if no_ack:
        return
    if target.group.pending.append(new, space.entry.time_ms, consumer.number):
        consumer.pending += (count := len(new))
        target.key.memory += PENDING_COST * count  # a key with groups stays in its partition
        space.store.charge_keys(target.key.name, PENDING_COST * count)
        space.store.stream_key_bytes += PENDING_COST * count
    else:  # after XGROUP SETID some of them may be pending already
        for id_ in new.ids():
            _give(space, target, consumer, PendingEntry(id_, space.entry.time_ms, 1, consumer.number))
    consumer.active_ms = space.entry.time_ms


def _give(space: BaseKeyspace, target: FoundGroup, consumer: Consumer, entry: PendingEntry) -> None:
    """Makes the entry pending for this consumer, whoever had it before."""
    group = target.group
    space.work += 1
    before = group.pending.find(entry.id)
    if before is None:
        space.charge_stream(target.key, PENDING_COST)
    else:
        group.numbers[before.consumer].pending -= 1
    consumer.pending += 1
    group.pending.put(entry)


def _with_messages(
    target: FoundGroup, entries: Sequence[PendingEntry]
) -> Iterator[tuple[PendingEntry, history.Stored | None]]:
    return zip(entries, history.read_ids(target.channel, [entry.id for entry in entries]), strict=True)


def _read_history(
    space: BaseKeyspace, target: FoundGroup, consumer: Consumer, after: MessageId, budget: _Budget
) -> list[Reply]:
    """Delivers a consumer's own pending entries above `after` again. `after` is not the highest id of all."""
    if not consumer.pending:
        return []
    found: list[Reply] = []
    own = target.group.pending.entries(after.next(), ID_MAX, consumer.number)
    held = list(islice(own, min(budget.entries, READ_GROUP_PENDING_MAX)))
    for entry, message in _with_messages(target, held):
        if budget.bytes <= 0 or not budget.admits(message):
            break
        found.append(_redeliver(space, target, entry, message))
        if message is not None:
            budget.take(1, len(message.body))
    return found


def _redeliver(space: BaseKeyspace, target: FoundGroup, entry: PendingEntry, message: history.Stored | None) -> Reply:
    """Counts another delivery of a pending entry to its consumer, and returns the entry for the reply."""
    space.work += 1
    if message is None:
        return [entry.id.to_bytes(), NULL_ARRAY]
    target.group.pending.put(PendingEntry(entry.id, space.entry.time_ms, entry.deliveries + 1, entry.consumer))
    return replies.entry(message.copied())


def _own_entries(group: Group, consumer_name: bytes, after: MessageId, count: int) -> list[PendingEntry]:
    """Returns up to `count` of a consumer's pending entries above an id."""
    consumer = group.consumers.get(consumer_name)
    if after == ID_MAX or consumer is None or not consumer.pending:
        return []
    return list(islice(group.pending.entries(after.next(), ID_MAX, consumer.number), count))


def _read_and_claim(
    space: BaseKeyspace,
    command: XReadGroup,
    targets: Sequence[FoundGroup],
    consumers: Sequence[Consumer],
    claim_ms: int,
) -> Outcome:
    """Carries out XREADGROUP with CLAIM: delivers entries that have been idle for long, then new ones.

    COUNT is for all streams.
    """
    budget = _Budget(space, command.limit)
    claimed: list[list[Reply]] = []
    for target, consumer, after in zip(targets, consumers, command.after, strict=True):
        claimed.append(_claim_idle(space, target, consumer, claim_ms, budget) if after is None else [])
    answers: list[tuple[bytes, list[Reply]]] = []
    for target, consumer, after, found in zip(targets, consumers, command.after, claimed, strict=True):
        if after is not None:
            if after != ID_MAX:
                own = _read_history(space, target, consumer, after, _Budget(space, command.limit, len(targets)))
                answers.append((target.key.name, own))
            continue
        if not budget.is_spent and (new := _new_entries(target, budget)):
            space.work += len(new)
            _hand_out(space, target, consumer, command.no_ack, new)
            budget.take(len(new), new.bytes)
            for (ms, seq), kind, bodies in new.runs(EntryRun):
                found += [
                    [b"%d-%d" % (ms, at), message_fields(kind, body), 0, 0] for at, body in enumerate(bodies, seq)
                ]
        if found:
            answers.append((target.key.name, found))
    return Pairs(tuple(answers)) if answers else NULL_ARRAY


def _new_entries(target: FoundGroup, budget: _Budget) -> Excerpt | None:
    """Returns as many of a consumer group's undelivered entries as fit the reply's budget, or None if none."""
    new = Excerpt(target.channel, target.group.last_id, budget.entries, budget.bytes)
    count = len(list(takewhile(budget.admits, history.read_ids(target.channel, new.ids()))))
    return Excerpt(target.channel, target.group.last_id, count, budget.bytes) if count else None


def _claim_idle(
    space: BaseKeyspace, target: FoundGroup, consumer: Consumer, claim_ms: int, budget: _Budget
) -> list[Reply]:
    """Gives the consumer the entries that have been idle for `claim_ms`, and returns their replies."""
    found: list[Reply] = []
    now_ms = space.entry.time_ms
    if budget.is_spent or claim_ms > now_ms:
        return found
    held = target.group.pending.delivered_until(now_ms - claim_ms, min(budget.entries, READ_GROUP_PENDING_MAX))
    for entry, message in _with_messages(target, held):
        if budget.is_spent or not budget.admits(message):
            break
        if message is None:
            space.work += 1
            acknowledge(space, target.key, target.group.name, [entry.id])
            continue
        fields = [message.id.to_bytes(), message_fields(message.kind, bytes(message.body))]
        found.append([*fields, now_ms - max(0, entry.time_ms), entry.deliveries])
        budget.take(1, len(message.body))
        _give(space, target, consumer, PendingEntry(entry.id, now_ms, entry.deliveries + 1, consumer.number))
        consumer.active_ms = now_ms
    return found


# --- acknowledging and claiming ---------------------------------------------------------------------------------------


def xack(space: BaseKeyspace, command: XAck) -> Reply:
    target = find_group(space, command.key, command.group)
    if type(target) is not FoundGroup:
        return target or 0
    space.touch(target.key)
    return acknowledge(space, target.key, command.group, command.ids)


def xackdel(space: BaseKeyspace, command: XAckDel) -> Outcome | Steps:
    target = find_group(space, command.key, command.group)
    if not isinstance(target, FoundGroup):
        return target or [-1] * len(command.ids)
    work = asking_work(target.key, len(command.ids), command.references)
    return by_ids(space, command, partial(_xackdel, space, target), asked_ids_max(target.key, command.references), work)


def _xackdel(space: BaseKeyspace, target: FoundGroup, command: XAckDel) -> Reply:
    space.work += asking_work(target.key, len(command.ids), command.references)
    answers = []
    for id_ in command.ids:
        if not acknowledge(space, touched(space, target).key, command.group, [id_]):
            answers.append(-1)
            continue
        [answer] = delete_by_references(space, Found(target.key, target.channel), [id_], command.references)
        answers.append(1 if answer == -1 else answer)
    return answers


def xnack(space: BaseKeyspace, command: XNack) -> Outcome | Steps:
    target = find_group(space, command.key, command.group)
    if not isinstance(target, FoundGroup):
        return target or replies.no_group(command.key, command.group)
    return by_ids(space, command, partial(_xnack, space, target), limits.WRITE_ITEMS_MAX)


def _xnack(space: BaseKeyspace, target: FoundGroup, command: XNack) -> Reply:
    group = touched(space, target).group
    nobody = group.nobody
    there = {each.id for each in history.read_ids(target.channel, command.ids) if each} if command.force else ()
    before = nobody.seen_ms
    for id_ in command.ids:
        entry = group.pending.find(id_)
        if entry is None and id_ not in there:
            continue
        if entry is not None and entry.consumer == NOBODY and space.level < STREAMS_OF_8_8:
            continue
        nobody.seen_ms += 1
        deliveries = _deliveries_after(command, 0 if entry is None else entry.deliveries)
        _give(space, target, nobody, PendingEntry(id_, nobody.seen_ms, deliveries, NOBODY))
    return nobody.seen_ms - before


def _deliveries_after(command: XNack, deliveries: int) -> int:
    """Returns the delivery count that XNACK leaves to an entry."""
    if command.deliveries is not None:
        return command.deliveries
    if command.mode == "fatal":
        return DELIVERIES_MAX
    return max(0, deliveries - (command.mode == "silent"))


def xclaim(space: BaseKeyspace, command: XClaim) -> Outcome | Steps:
    """Gives the named pending entries to a consumer, and returns those that it got.

    An entry whose message is gone is acknowledged instead.
    """
    target = find_group(space, command.key, command.group)
    if not isinstance(target, FoundGroup):
        return target or replies.no_group(command.key, command.group)
    if len(command.ids) > 1 and space.level >= WHOLE_COMMANDS:
        return started(space, _claim_in_pieces(space, target, command))
    return (
        replies.TOO_MUCH_WORK if _claims_too_much(space, target.channel, command) else _xclaim(space, target, command)
    )


def _claim_in_pieces(space: BaseKeyspace, target: FoundGroup, command: XClaim) -> Steps:
    """Claims all the named entries, or none of them if they would not fit into one reply."""
    fields = [0] * len(command.ids) if command.just_id else []
    room = limits.OUTBOX_REPLIES_BYTES_MAX
    for piece in () if command.just_id else pieces_of(command, limits.WRITE_ITEMS_MAX):
        if fields:
            yield ahead_of(piece)
        sizes, counts = measure(target.channel, piece.ids, room)
        space.work += len(piece.ids) // _EXAMINED_PER_WRITE
        fields += counts
        if (room := room - sum(sizes)) < 0:
            return replies.TOO_MUCH_WORK
    return (yield from in_pieces(space, _pieces_of_claim(command, fields), partial(_xclaim, space, target)))


def _pieces_of_claim(command: XClaim, fields: Sequence[int]) -> Iterator[XClaim]:
    """Yields pieces whose entries one step may copy. `fields` has the number of names and values of each entry."""
    start = 0
    while start < len(fields):
        totals = list(accumulate(fields[start : start + limits.WRITE_ITEMS_MAX]))
        stop = start + max(1, bisect_right(totals, limits.COPIED_FIELDS_MAX))
        yield command._replace(ids=command.ids[start:stop])
        start = stop


def _xclaim(space: BaseKeyspace, target: FoundGroup, command: XClaim) -> Reply:
    space.work += len(command.ids) // _EXAMINED_PER_WRITE
    group = touched(space, target).group
    now_ms = space.entry.time_ms
    if command.last_id is not None and command.last_id > group.last_id:
        group.last_id = command.last_id
    time_ms = _claimed_at(command, now_ms, space.store.clock.ahead_ms)
    consumer = consumer_of(space, target, command.consumer)
    if isinstance(consumer, ErrorReply):
        return consumer
    consumer.seen_ms = now_ms
    found: list[Reply] = []
    for id_, message in zip(command.ids, history.read_ids(target.channel, command.ids), strict=True):
        if message is None:
            acknowledge(space, target.key, command.group, [id_])
            continue
        entry = group.pending.find(id_)
        if not _may_claim(command, entry, now_ms):
            continue
        count = _deliveries_after_claim(command, entry)
        _give(space, target, consumer, PendingEntry(id_, time_ms, count, consumer.number))
        consumer.active_ms = now_ms
        found.append(id_.to_bytes() if command.just_id else replies.entry(message.copied()))
    return found


def _claimed_at(command: XClaim, now_ms: int, ahead_ms: int) -> int:
    """Returns the time of delivery that IDLE or TIME sets. If it is missing, negative or in the future, it is now."""
    if command.idle_ms is not None:
        time_ms = now_ms - command.idle_ms
    elif command.time_ms is not None and command.time_ms >= 0:
        time_ms = command.time_ms + ahead_ms
    else:
        return now_ms
    return time_ms if 0 <= time_ms <= now_ms else now_ms


def _may_claim(command: XClaim, entry: PendingEntry | None, now_ms: int) -> bool:
    """True if the entry has been idle for long enough. A message that is not pending needs FORCE."""
    if entry is None:
        return command.force
    return not command.min_idle_ms or now_ms - entry.time_ms >= command.min_idle_ms


def _deliveries_after_claim(command: XClaim, entry: PendingEntry | None) -> int:
    """Returns a claimed entry's count of deliveries. RETRYCOUNT sets it, and JUSTID counts as no delivery."""
    if command.retry_count is not None and command.retry_count >= 0:
        return command.retry_count
    before = 1 if entry is None else entry.deliveries
    return before if command.just_id else before + 1


def _claims_too_much(space: BaseKeyspace, channel: Channel, command: XClaim) -> bool:
    """True if the entries of an XCLAIM have too many bytes or fields for one reply.

    It can't leave some for a next call.
    """
    is_small = len(command.ids) <= 1 or len(command.ids) * channel.retained_bytes <= READ_GROUP_BYTES_MAX
    if is_small or command.just_id or space.level < MEASURED_WORK:
        return False
    sizes, fields = measure(channel, command.ids, limits.OUTBOX_REPLIES_BYTES_MAX)
    return sum(sizes) > limits.OUTBOX_REPLIES_BYTES_MAX or is_too_much(space, sum(fields) // limits.FIELDS_OF_WRITE)


def xautoclaim(space: BaseKeyspace, command: XAutoClaim) -> Reply:
    """Gives a consumer the pending entries from `start` on that have been idle for long enough, within a budget.

    Returns the id at which to go on (0-0 at the end), the entries, and the ids of those whose messages are gone.
    """
    target = find_group(space, command.key, command.group)
    if not isinstance(target, FoundGroup):
        return target or replies.no_group(command.key, command.group)
    group = touched(space, target).group
    consumer = consumer_of(space, target, command.consumer)
    if isinstance(consumer, ErrorReply):
        return consumer
    now_ms = space.entry.time_ms
    consumer.seen_ms = now_ms
    if space.level >= MEASURED_WORK and history.is_bulky(target.channel):
        command = command._replace(limit=foresee(space, target.channel, command, now_ms).limit)
    budget = _Budget(space, min(max(command.limit, 1), READ_GROUP_PENDING_MAX))
    attempts = _attempts(group, command)
    must_read = _must_read(space, target.channel, command, now_ms)
    messages = history.read_ids(target.channel, [entry.id for entry in attempts if must_read(entry)])
    found: list[Reply] = []
    deleted: list[Reply] = []
    space.work += len(attempts) // _EXAMINED_PER_WRITE
    at = 0
    for entry in attempts:
        if budget.is_spent:
            break
        at += 1
        message = next(messages) if must_read(entry) else _UNREAD
        if message is None:
            acknowledge(space, target.key, command.group, [entry.id])
            deleted.append(entry.id.to_bytes())
            budget.take(1, 0)
            continue
        if now_ms - entry.time_ms < command.min_idle_ms:
            continue
        if not command.just_id and not budget.admits(message):
            at -= 1
            break
        count = entry.deliveries + (not command.just_id)
        _give(space, target, consumer, PendingEntry(entry.id, now_ms, count, consumer.number))
        consumer.active_ms = now_ms
        found.append(entry.id.to_bytes() if command.just_id else replies.entry(message.copied()))
        budget.take(1, 0 if command.just_id else len(message.body))
    next_id = ID_MIN
    if at and attempts[at - 1].id < ID_MAX:
        for entry in islice(group.pending.entries(attempts[at - 1].id.next(), ID_MAX), 1):
            next_id = entry.id
    return [next_id.to_bytes(), found, deleted]


def _attempts(group: Group, command: XAutoClaim) -> list[PendingEntry]:
    """Returns the pending entries that an XAUTOCLAIM may examine."""
    most = min(max(command.limit, 1) * ATTEMPTS_PER_CLAIM, READ_GROUP_PENDING_MAX)
    return list(islice(group.pending.entries(command.start, ID_MAX), most))


def _must_read(
    space: BaseKeyspace, channel: Channel, command: XAutoClaim, now_ms: int
) -> Callable[[PendingEntry], bool]:
    """Returns a test for whether XAUTOCLAIM has to read a pending entry's message.

    It reads the entries that it returns, and those that may have been trimmed or deleted.
    """
    if space.level < UNREAD_ATTEMPTS or channel.stream is None or not history.is_bulky(channel):
        return lambda _: True
    first_id, max_deleted, idle_since_ms = channel.first_id, channel.stream.max_deleted, now_ms - command.min_idle_ms
    return lambda it: it.id < first_id or it.id <= max_deleted or (not command.just_id and it.time_ms <= idle_since_ms)


# --- what a command will read -----------------------------------------------------------------------------------------


def measure(
    channel: Channel | None, ids: Sequence[MessageId], bytes_max: float = READ_GROUP_BYTES_MAX
) -> tuple[list[int], list[int]]:
    """Returns two lists: the bytes of each id's entry, and how many names and values each has.

    A bulky stream is read only until the sum exceeds `bytes_max`, where commands stop too. The rest counts as 0.
    """
    sizes = [0] * len(ids)
    fields = [0] * len(ids)
    if channel is None:
        return sizes, fields
    room = bytes_max if history.is_bulky(channel) else inf
    for at, each in enumerate(history.read_ids(channel, ids)):
        if each is not None:
            sizes[at], fields[at] = len(each.body), field_count(each.body) if each.kind == XADD else 0
            if (room := room - sizes[at]) < 0:
                break
    return sizes, fields


class Foreseen(NamedTuple):
    """The messages that an XAUTOCLAIM will read."""

    returned: list[MessageId]
    checked: list[MessageId]  # only to see whether they exist
    limit: int  # its COUNT; a lower one if `checked` would not fit into a prefetch otherwise


def foresee(space: BaseKeyspace, channel: Channel, command: XAutoClaim, now_ms: int) -> Foreseen:
    """Predicts which messages an XAUTOCLAIM will read, without reading any.

    Only for a bulky stream does it go by the time; of others, it lists all attempts.
    """
    group = None if channel.stream is None else channel.stream.groups.get(command.group)
    attempts = [] if group is None else _attempts(group, command)
    if not history.is_bulky(channel) or not attempts:
        return Foreseen([], [entry.id for entry in attempts], command.limit)
    now_ms = max(now_ms, space.entry.time_ms)
    first_id = channel.first_id
    must_read = _must_read(space, channel, command, now_ms)
    checked_max = limits.PREFETCH_BYTES_MAX * channel.length // channel.retained_bytes  # results depend on it
    found = Foreseen([], [], command.limit)
    taken = 0
    for at, entry in enumerate(attempts):
        is_idle = now_ms - entry.time_ms >= command.min_idle_ms
        is_trimmed = entry.id < first_id
        if is_idle and not command.just_id:
            found.returned.append(entry.id)
        elif not is_trimmed and must_read(entry):
            if len(found.checked) >= checked_max:
                return found._replace(limit=max(taken, at // ATTEMPTS_PER_CLAIM, 1))
            found.checked.append(entry.id)
        if (taken := taken + (is_idle or is_trimmed)) >= command.limit:
            break
    return found


def candidates(group: Group, command: XReadGroup, after: MessageId | None) -> list[MessageId]:
    """Returns the pending ids of which a read of history, or one with CLAIM, takes some. Any may be idle by then."""
    most = min(command.limit or READ_GROUP_PENDING_MAX, READ_GROUP_PENDING_MAX)
    if after is None:
        return [entry.id for entry in group.pending.delivered_until(ID_MAX.ms, most)]
    return [entry.id for entry in _own_entries(group, command.consumer, after, most)]
