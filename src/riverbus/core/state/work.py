"""Estimates how long a command will take when it is applied, in units of a small write, some 5 us.

An entry is applied without a pause, so it must not hold much heavy work. The estimate is made before it is proposed.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import TYPE_CHECKING

from riverbus._native import most_fields
from riverbus.commands import (
    Append,
    Attend,
    BusAck,
    CountSubscribers,
    GetDel,
    GetEx,
    HooksSeen,
    HooksSent,
    Move,
    MSet,
    PagesLost,
    QueueHooks,
    Rename,
    SetString,
    Transaction,
    XAck,
    XAckDel,
    XAdd,
    XAutoClaim,
    XClaim,
    XDelEx,
    XGroupCreate,
    XGroupDelConsumer,
    XGroupSetId,
    XReadGroup,
    XTrim,
    count_of,
    is_plain,
    touched_by,
)
from riverbus.commands.fields import field_count
from riverbus.core.state.channels.history import pieces_from, read_ids
from riverbus.core.state.keys.key import UNKNOWN, Group, StreamKey, StringKey
from riverbus.core.state.operations import Noun
from riverbus.limits import (
    ACK_CHUNKS_WITHOUT_IDS,
    ACK_MORE_CHUNKS,
    ATTEMPTS_PER_CLAIM,
    COPIED_BYTES_OF_WRITE,
    FIELDS_OF_WRITE,
    GROUPS_PER_STREAM_MAX,
    READ_GROUP_BYTES_MAX,
    READ_GROUP_PENDING_MAX,
    TRANSACTION_WORK_MAX,
    WRITE_ITEMS_MAX,
)
from riverbus.messages import ID_MAX, XADD, MessageId

if TYPE_CHECKING:
    from riverbus.core.state.channels.channel import Channel
    from riverbus.core.state.keys.keyspace import Keyspace

_MAY_COPY = frozenset((GetDel, GetEx, SetString, XAutoClaim, XClaim, XReadGroup))
_MAY_GROW = frozenset((Append, Move, MSet, Rename, SetString, XAdd))
_MAY_REGROUP = frozenset((Move, Rename, XGroupCreate, XGroupSetId))
_MAY_SEARCH = frozenset((BusAck, XAckDel, XAdd, XDelEx, XGroupDelConsumer, XReadGroup, XTrim))

_OF_RUN = 16  # so many messages of a run take as long as one write
_OF_PENDING_READ = 32  # a guess: how many entries are pending, and how large they are, is not known here
_OF_DROPPING = 256  # BUS.ACK without ids: chunks that it may drop
_OF_ASKING = 8  # so many times a group is asked about an id in the time of one write
_OF_SEARCH = 256  # so many pending entries are searched for those of a consumer in the time of one write


def work_of(noun: Noun) -> int:
    if is_plain(noun):
        return 1 + count_of(noun) // _OF_RUN
    match noun:
        case XReadGroup() if noun.claim_ms is not None or any(noun.after):
            return _OF_PENDING_READ
        case XReadGroup():
            return 1 + (noun.limit or 0) // 256
        case XAck():
            return 1 + len(noun.ids) // _OF_RUN
        case BusAck():
            return 1 + len(noun.ids) // _OF_RUN if noun.ids else _OF_DROPPING
        case Transaction():
            return sum(map(work_of, noun.commands))
        case Attend(_, come, gone):
            return 1 + len(come) + len(gone)
        case QueueHooks(hooks=some) | HooksSeen(hooks=some) | HooksSent(numbers=some) | CountSubscribers(some):
            return 1 + len(some) // 2
        case PagesLost(_, pages):
            return 1 + len(pages)
        case XAutoClaim():
            return max(1 + noun.limit // 8, 1 if noun.just_id else _OF_PENDING_READ)
        case XAdd() | XTrim() if noun.trim is not None and noun.trim.references != "keepref":
            return 1 + (noun.trim.limit or 0) // 8
        case _:
            return max(1, len(getattr(noun, "keys", ())), len(getattr(noun, "ids", ())))


def rehearsal_work(space: Keyspace, noun: Transaction) -> int:
    """A rehearsal copies the keys with their groups and consumers, and carries out each write once more."""
    keys = map(space.find, {name for command in noun.commands for name in touched_by(command)})
    groups = [group for key in keys if isinstance(key, StreamKey) for group in key.groups.values()]
    return work_of(noun) + sum(1 + len(group.consumers) // 4 for group in groups)


def searched_keys(noun: Noun) -> tuple[bytes, ...]:
    """The streams on whose groups it depends how long a write takes."""
    if type(noun) not in _MAY_SEARCH:
        return ()
    match noun:
        case XReadGroup():
            return () if noun.no_ack else noun.keys
        case XAdd() | XTrim() if noun.trim is not None and noun.trim.references != "keepref":
            return (noun.key,)
        case XAckDel() | XDelEx() if noun.references != "keepref":
            return (noun.key,)
        case BusAck() | XGroupDelConsumer():
            return (noun.key,)
        case _:
            return ()


def regrouped_by(noun: Noun) -> list[tuple[bytes, int]]:
    """The names whose groups a write may make or set back, and how many groups at most."""
    if type(noun) not in _MAY_REGROUP:
        return []
    match noun:
        case XGroupCreate() | XGroupSetId():
            return [(noun.key, 1)]
        case Rename() | Move():
            return [(touched_by(noun)[1], GROUPS_PER_STREAM_MAX)]
        case _:
            return []


def group_work(space: Keyspace, noun: Noun, name: bytes, regrouped: int) -> int:
    """The further work of a write in the groups of one of its `searched_keys`.

    `regrouped` is the number of groups that writes before it may still make or set back.
    """
    key = space.find(name)
    groups = key.groups if isinstance(key, StreamKey) else {}
    asked = min(len(groups) + regrouped, GROUPS_PER_STREAM_MAX)
    match noun:
        case XReadGroup():  # new entries below a pending one become pending one by one
            group = groups.get(noun.group)
            is_back = group is not None and group.pending.length > 0 and group.last_id < group.pending.last_id
            return (noun.limit or READ_GROUP_PENDING_MAX) if is_back or regrouped else 0
        case BusAck():  # all groups are asked about each chunk that it may drop; `work_of` allows for a few
            return (len(noun.ids) + ACK_MORE_CHUNKS if noun.ids else ACK_CHUNKS_WITHOUT_IDS) * (asked // _OF_ASKING)
        case XAckDel() | XDelEx():
            return len(noun.ids) * asked // _OF_ASKING
        case XAdd() | XTrim() if noun.trim is not None:
            return (noun.trim.limit or 0) * (asked // _OF_ASKING)  # `work_of` allows for a few groups
        case XGroupDelConsumer() if (group := groups.get(noun.group)) is not None:
            return group.pending.length // _OF_SEARCH
        case _:
            return 0


def copied_keys(noun: Noun) -> tuple[bytes, ...]:
    """The keys whose stored data a write answers with. The client's node copies that data, and often each replica."""
    if type(noun) not in _MAY_COPY:
        return ()
    match noun:
        case XReadGroup():
            return noun.keys
        case GetDel() | GetEx() | SetString(get=True) | XClaim(just_id=False) | XAutoClaim(just_id=False):
            return (noun.key,)
        case _:
            return ()


def grown_by(noun: Noun) -> list[tuple[bytes, int]]:
    """The names whose data a write may make much larger, and by how many bytes at most."""
    if type(noun) not in _MAY_GROW:
        return []
    sizes: list[tuple[bytes, int]] = []
    match noun:
        case Rename() | Move():
            return [(touched_by(noun)[1], READ_GROUP_BYTES_MAX)]
        case Append():
            return [(noun.key, 1 + len(noun.value))]  # small ones add up
        case SetString():
            sizes = [(noun.key, len(noun.value))]
        case MSet():
            sizes = list(zip(noun.keys, map(len, noun.values), strict=False))
        case XAdd():
            sizes = [(noun.key, _weight_of((noun.body,)))]
    return [each for each in sizes if each[1] >= COPIED_BYTES_OF_WRITE]


def _weight_of(bodies: tuple[bytes, ...]) -> int:
    """The bytes of the largest entry. One with many fields counts as larger."""
    return max(most_fields(bodies) // FIELDS_OF_WRITE * COPIED_BYTES_OF_WRITE, *map(len, bodies))


def copied_bytes(space: Keyspace, noun: Noun, name: bytes) -> int:
    """How many bytes the write would copy from one of its `copied_keys` now.

    Entries count with their stream's average size, unless the command names them and they are not too many.
    """
    key, channel = space.find(name), space.store.get(name)
    if isinstance(key, StringKey):
        return key.size
    if not isinstance(key, StreamKey) or channel is None or not channel.length:
        return 0
    average = channel.retained_bytes // channel.length
    match noun:
        case XReadGroup() | XAutoClaim():
            there = _offered(channel, key.groups.get(noun.group), noun)
            return min(average * min(noun.limit or READ_GROUP_PENDING_MAX, there), READ_GROUP_BYTES_MAX)
        case XClaim() if len(noun.ids) <= WRITE_ITEMS_MAX:
            return sum([len(each.body) for each in read_ids(channel, sorted(noun.ids)).values()])
        case XClaim():
            return average * min(len(noun.ids), channel.length)
        case _:
            return 0


def taken_apart(noun: Noun) -> int:
    """At most so many entries of each of its `copied_keys` are made into names and values when a write is applied.

    New entries of a plain XREADGROUP are taken apart later, in steps.
    """
    match noun:
        case XReadGroup() if noun.claim_ms is None and not any(noun.after):
            return 0
        case XClaim():
            return min(len(noun.ids), TRANSACTION_WORK_MAX)
        case XAutoClaim() | XReadGroup():
            return min(noun.limit or READ_GROUP_PENDING_MAX, READ_GROUP_PENDING_MAX)
        case _:
            return 0


def field_counts(space: Keyspace, noun: Noun, name: bytes) -> list[int]:
    """For each stored entry that the write may take apart: how many names and values it has.

    Those of XCLAIM are in the order of its ids.
    """
    most = taken_apart(noun)
    if not most or not isinstance(key := space.find(name), StreamKey) or (channel := space.store.get(name)) is None:
        return []
    ids: Sequence[MessageId] = ()
    if isinstance(noun, XClaim):
        ids = noun.ids[:most]
    elif isinstance(noun, XAutoClaim | XReadGroup) and (group := key.groups.get(noun.group)) is not None:
        ids = _candidates(channel, group, noun, most)
    found = read_ids(channel, sorted(ids))
    return [field_count(each.body) if each is not None and each.kind == XADD else 0 for each in map(found.get, ids)]


def _candidates(channel: Channel, group: Group, noun: XAutoClaim | XReadGroup, most: int) -> list[MessageId]:
    """The ids of which the command takes some. Any entry may be idle by the time that it is applied."""
    if isinstance(noun, XAutoClaim):
        if noun.min_idle_ms:
            most = min(most * ATTEMPTS_PER_CLAIM, READ_GROUP_PENDING_MAX)
        return [entry.id for entry in islice(group.pending.entries(noun.start, ID_MAX), most)]
    after, consumer = noun.after[noun.keys.index(channel.name)], group.consumers.get(noun.consumer)
    if after is None and noun.claim_ms is not None:
        pieces = () if group.last_id >= channel.last_id else pieces_from(channel, *group.last_id.next())
        new = (id_ for piece in pieces for id_ in piece.ids())
        return [*[entry.id for entry in group.pending.delivered_until(ID_MAX.ms, most)], *islice(new, most)]
    if after is None or after == ID_MAX or consumer is None or not consumer.pending:
        return []
    return [entry.id for entry in islice(group.pending.entries(after.next(), ID_MAX, consumer.number), most)]


def _offered(channel: Channel, group: Group | None, noun: XAutoClaim | XReadGroup) -> int:
    """About how many entries the command could take, if it had no COUNT."""
    if group is None:
        return channel.length  # a command that is still under way may make the group
    new = 0
    if group.last_id < channel.last_id:
        new = channel.length if group.entries_read == UNKNOWN else max(1, channel.added - group.entries_read)
    if isinstance(noun, XAutoClaim):
        return group.pending.length
    takes_pending = noun.claim_ms is not None or any(noun.after)
    return min(channel.length, (new if None in noun.after else 0) + (group.pending.length if takes_pending else 0))
