"""Removes entries from a stream, for XTRIM, XDEL, XDELEX, the trimming options of XADD, and BUS.ERASE.

As in Redis, approximate trimming (`~`) removes only whole stream nodes. Riverbus derives the nodes by counting the
entries in order (native/src/channel/trim.rs). After deletions from the middle of a stream, Redis's nodes contain fewer
entries than the derived nodes, so Redis may trim slightly more.

Consumer groups are treated as in Redis 8.2:

- KEEPREF ignores the groups.
- DELREF also removes the deleted entries from the groups' pending entries.
- ACKED keeps the entries that a group still needs.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice

from riverbus import limits
from riverbus._native import Channel
from riverbus.commands import BusAck, Erase, Trim, XDel, XDelEx, XTrim
from riverbus.core.loop.steps import Steps
from riverbus.core.model.levels import DERIVED_NODES, MEASURED_WORK, STREAMS_OF_8_8, WHOLE_COMMANDS
from riverbus.core.ports.results import ERASED
from riverbus.core.state.channels import history
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.key import PENDING_COST, StreamKey
from riverbus.core.state.replies import Outcome
from riverbus.core.state.streams.pieces import by_ids, in_pieces, started
from riverbus.core.state.streams.stream import Found, find
from riverbus.messages import ID_MIN, MessageId, Reply


def trim(space: BaseKeyspace, key: StreamKey, channel: Channel, how: Trim, count: int) -> int:
    """Removes a stream's oldest entries, and treats their groups as `how.references` says.

    `count` is from `Channel.count_to_trim`, and above 0. Returns how many entries it removed.
    """
    if how.references == "keepref" or not key.groups:
        drop(space, channel, count)
        return count
    if how.references == "delref" and how.limit and space.level >= MEASURED_WORK:
        count = min(count, asked_ids_max(key))  # with ACKED, a smaller part would end at the first kept entries
    space.work += asking_work(key, count)
    if how.references == "acked" and space.level >= STREAMS_OF_8_8:
        return _trim_acknowledged(space, key, channel, how, count)
    ids = _first_ids(channel, count)
    if how.references == "acked":
        return len(delete(space, Found(key, channel), unreferenced(key, ids)))
    drop(space, channel, count)
    forget_references(space, key, ids)
    return count


def _first_ids(channel: Channel, count: int) -> list[MessageId]:
    return [message.id for message in history.read_range(channel, -1, ID_MIN, channel.last_id, count)]


def _trim_acknowledged(space: BaseKeyspace, key: StreamKey, channel: Channel, how: Trim, count: int) -> int:
    """Trims up to `count` entries that no group needs, and returns how many.

    For each entry that a group keeps, MAXLEN removes a later one. Only holes count as deleted, for the lag.
    """
    ids = _first_ids(channel, count)
    free = unreferenced(key, ids)
    if len(free) < count < (how.limit or 0) and how.maxlen is not None:
        space.work += asking_work(key, min(how.limit or 0, channel.length))
        free = unreferenced(key, _first_ids(channel, how.limit or 0))[:count]
    leading = sum(one == other for one, other in zip(ids, free, strict=False))
    if leading:
        drop(space, channel, leading)
    if holes := free[leading:]:
        space.touch(key)
        space.store.preserve(channel)
        space.store.delete(channel, holes)
        key.max_deleted = max(key.max_deleted, holes[-1])
    return len(free)


def drop(space: BaseKeyspace, channel: Channel, count: int) -> None:
    space.store.preserve(channel)
    space.store.drop_messages(channel, count)


def delete(space: BaseKeyspace, found: Found, ids: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
    """Deletes messages. Returns the ids that existed."""
    key, channel = found
    space.store.preserve(channel)
    gone = space.store.delete(channel, ids)
    if gone:
        space.changed(key)
        key.max_deleted = max(key.max_deleted, MessageId(*gone[-1]))
        space.event("t", "xdel", key.name)
    return gone


def is_referenced(key: StreamKey, id_: tuple[int, int]) -> bool:
    """True if a group has not read the entry, or has not acknowledged it."""
    return any(id_ > group.last_id or group.pending.find(id_) is not None for group in key.groups.values())


def unreferenced(key: StreamKey, ids: list[MessageId]) -> list[MessageId]:
    """Returns those of the rising ids that every group has read and acknowledged.

    A group with few entries among them is not asked about each.
    """
    read_by_all = min(group.last_id for group in key.groups.values())
    ids = [id_ for id_ in ids if id_ <= read_by_all]
    for group in key.groups.values():
        if not ids:
            break
        held = {entry.id for entry in islice(group.pending.entries(ids[0], ids[-1]), len(ids))}
        if len(held) == len(ids):
            ids = [id_ for id_ in ids if group.pending.find(id_) is None]
        elif held:
            ids = [id_ for id_ in ids if id_ not in held]
    return ids


def forget_references(space: BaseKeyspace, key: StreamKey, ids: Sequence[tuple[int, int]]) -> int:
    """Removes entries from the pending ones of every group. `ids` must rise. Returns how many it removed."""
    space.touch(key)
    return sum(acknowledge(space, key, name, ids) for name in key.groups)


def acknowledge(space: BaseKeyspace, key: StreamKey, group_name: bytes, ids: Sequence[tuple[int, int]]) -> int:
    """Removes entries from the pending ones of a group. The caller has touched the key."""
    group, count = key.groups[group_name], 0
    for number, taken in group.pending.remove(ids):
        group.numbers[number].pending -= taken
        count += taken
    key.memory -= PENDING_COST * count  # a key with groups stays in its partition
    space.store.charge_keys(key.name, -PENDING_COST * count)
    space.store.stream_key_bytes -= PENDING_COST * count
    return count


def xtrim(space: BaseKeyspace, command: XTrim) -> Outcome | Steps:
    found = find(space, command.key)
    if not isinstance(found, Found):
        return found or 0
    if command.trim.references == "keepref" or command.trim.is_approximate or space.level < WHOLE_COMMANDS:
        return _xtrim(space, found, command)
    pieces = _pieces_of_trim(found, command)
    return started(space, in_pieces(space, pieces, partial(_xtrim, space, found)))


def _xtrim(space: BaseKeyspace, found: Found, command: XTrim) -> int:
    key, channel = found
    count = channel.count_to_trim(command.trim, key.node_base, space.level >= DERIVED_NODES)
    if count and (count := trim(space, key, channel, command.trim, count)):
        space.changed(key)
        space.event("t", "xtrim", command.key)
    return count


def one_by_one(how: Trim, limit: int) -> Trim:
    """Returns a trim that removes up to `limit` single entries instead of whole nodes, as DELREF and ACKED do."""
    return how._replace(is_approximate=True, node_entries=1, limit=limit)


def _pieces_of_trim(found: Found, command: XTrim) -> Iterator[XTrim]:
    """Yields the pieces of an exact trim with DELREF or ACKED, until a piece removes fewer entries than it may."""
    size = asked_ids_max(found.key) if command.trim.references == "delref" else limits.WRITE_ITEMS_MAX
    piece = command._replace(trim=one_by_one(command.trim, size))
    while True:
        length = found.channel.length
        yield piece
        if length - found.channel.length < size:
            return


def xdel(space: BaseKeyspace, command: XDel) -> Outcome | Steps:
    found = find(space, command.key)
    if not isinstance(found, Found):
        return found or 0
    return by_ids(space, command, partial(_xdel, space, found), limits.WRITE_ITEMS_MAX)


def _xdel(space: BaseKeyspace, found: Found, command: XDel) -> Reply:
    space.work += len(command.ids)
    return len(delete(space, found, command.ids))


def xdelex(space: BaseKeyspace, command: XDelEx) -> Outcome | Steps:
    found = find(space, command.key)
    if not isinstance(found, Found):
        return found or [-1] * len(command.ids)
    work = asking_work(found.key, len(command.ids), command.references)
    return by_ids(space, command, partial(_xdelex, space, found), asked_ids_max(found.key, command.references), work)


def _xdelex(space: BaseKeyspace, found: Found, command: XDelEx) -> Reply:
    space.work += asking_work(found.key, len(command.ids), command.references)
    return delete_by_references(space, found, command.ids, command.references)


def delete_by_references(space: BaseKeyspace, found: Found, ids: Sequence[MessageId], references: str) -> list[int]:
    """Deletes for XDELEX. Returns for each id: 1 if it was deleted, -1 if it did not exist, 2 if a group needs it."""
    kept = {id_ for id_ in ids if references == "acked" and is_referenced(found.key, id_)}
    there = {id_ for id_ in kept if history.read_range(found.channel, -1, id_, id_, 1)}
    gone = set(delete(space, found, [id_ for id_ in ids if id_ not in kept]))
    if references == "delref":
        forget_references(space, found.key, sorted(set(ids)))
    answers = []
    for id_ in ids:
        answers.append(2 if id_ in there else 1 if id_ in gone else -1)
        gone.discard(id_)  # an id that is given twice no longer exists the second time
    return answers


# --- BUS.ERASE --------------------------------------------------------------------------------------------------------


def erase(space: BaseKeyspace, command: Erase) -> Reply:
    """Removes messages from streams and channels for good, whoever published them and whatever would keep them.

    They leave the disk, too: each node sees from `Keyspace.erased` that its log and snapshots have to be written anew
    (storage/log_space.py). The groups of a stream stay, and ids are never used again.
    """
    space.erased = space.entry.index
    space.entry.changes += [("", ERASED, name) for name in command.channels]
    ids = command.ids
    return sum(_erase_stream(space, name, ids) + _erase_channel(space, name, ids) for name in command.channels)


def _erase_stream(space: BaseKeyspace, name: bytes, ids: tuple[MessageId, ...]) -> int:
    found = find(space, name)
    if not isinstance(found, Found):
        return 0
    if ids:
        return len(delete(space, found, ids))
    count = found.channel.length
    drop(space, found.channel, count)
    space.changed(found.key)
    return count


def _erase_channel(space: BaseKeyspace, name: bytes, ids: tuple[MessageId, ...]) -> int:
    store = space.store
    channel = store.get(name)
    if channel is None or channel.is_explicit:
        return 0
    store.preserve(channel)
    if ids:
        count = len(store.delete(channel, ids))
        store.requeue(channel)
    else:
        count = space.length_of(channel)
        store.discard(channel)
    return count


# --- the work of asking every group: DELREF, ACKED and BUS.ACK --------------------------------------------------------

ASKS_PER_WRITE = 8  # so many times a group is asked about an id in the time of a small write


def asking_work(key: StreamKey, id_count: int, references: str = "acked") -> int:
    """Returns the work of deleting so many entries. Unless references are kept, each group is asked about each."""
    return id_count + (0 if references == "keepref" else id_count * len(key.groups) // ASKS_PER_WRITE)


def asked_ids_max(key: StreamKey, references: str = "acked") -> int:
    """Returns how many ids one step may have. Unless references are kept, each group is asked about each id."""
    group_count = 0 if references == "keepref" else len(key.groups)
    return min(limits.WRITE_ITEMS_MAX, limits.GROUPS_ASKED_MAX // max(1, group_count))


def ack_chunks_max(command: BusAck) -> int:
    """Returns how many chunks a BUS.ACK may drop."""
    return len(command.ids) + limits.ACK_MORE_CHUNKS if command.ids else limits.ACK_CHUNKS_WITHOUT_IDS
