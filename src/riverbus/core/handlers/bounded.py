"""Limits how much work one command does when it is applied. The command is cut down here, before it is in the log.

What is applied is applied whole, on every node, while nobody else is served there. What a command leaves over is there
for the next one (XREADGROUP, XAUTOCLAIM), or for the next part of the same one (XTRIM, in parts.py).
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import accumulate
from typing import TYPE_CHECKING, Any

from riverbus.commands import XAdd, XAutoClaim, XClaim, XReadGroup, XTrim
from riverbus.core.local.state import machine_of
from riverbus.core.sessions.writing import with_node_size
from riverbus.core.state.work import copied_keys, field_counts, taken_apart
from riverbus.limits import (
    ADD_TRIMS_MAX,
    COPIED_FIELDS_MAX,
    GROUPS_ASKED_MAX,
    READ_GROUP_NEW_MAX,
    WRITE_ITEMS_MAX,
)

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

CUT_DOWN = (XAdd, XAutoClaim, XReadGroup, XTrim)


def bounded(session: Session, command: Any, among: int = 1) -> Any:
    """The command as the log takes it. If an operation has `among` such commands, they share the work of one."""
    items = max(1, WRITE_ITEMS_MAX // among)
    match command:
        case XAutoClaim():
            return _of_few_fields(session, command._replace(limit=min(command.limit, items)), among)
        case XReadGroup():
            return bounded_group_read(session, command, among)
        case XTrim():
            return _trimming(session, with_node_size(session, command), items, among)
        case XAdd():
            return _trimming(session, with_node_size(session, command), min(items, ADD_TRIMS_MAX), among)
        case _:
            return command


def ids_to_ask_about(session: Session, key: bytes) -> int:
    """How many ids one operation may have, if every group of the stream is asked about each."""
    return min(WRITE_ITEMS_MAX, GROUPS_ASKED_MAX // max(1, machine_of(session.registry, key).group_count(key)))


def claims_of(session: Session, command: XClaim) -> Iterator[XClaim]:
    """The parts of an XCLAIM that answers with entries. Each is cut when the one before it is done."""
    ids = command.ids
    while ids:
        part = command._replace(ids=ids[:WRITE_ITEMS_MAX])
        most = _fitting(_field_counts(session, part, command.key), COPIED_FIELDS_MAX) or WRITE_ITEMS_MAX
        yield part._replace(ids=ids[:most])
        ids = ids[most:]


def _of_few_fields(session: Session, command: Any, among: int) -> Any:
    """Lowers COUNT until even the widest of the entries that it may take have few enough fields."""
    names = copied_keys(command) if taken_apart(command) else ()
    for name in names:
        counts = sorted(_field_counts(session, command, name), reverse=True)
        if most := _fitting(counts, COPIED_FIELDS_MAX // (among * len(names))):
            command = command._replace(limit=min(command.limit, most))
    return command


def _field_counts(session: Session, command: Any, name: bytes) -> list[int]:
    counts = field_counts(machine_of(session.registry, name).keyspace, command, name)
    session.registry.queue.spend(5 * len(counts))  # the entries are looked up again when the write is weighed
    return counts


def _fitting(counts: list[int], most: int) -> int | None:
    """How many of the first entries have at most so many fields together, but at least one. None: all of them."""
    return None if sum(counts) <= most else max(1, bisect_right(list(accumulate(counts)), most))


def bounded_group_read(session: Session, command: XReadGroup, among: int = 1) -> XReadGroup:
    """`bounded`, and without BLOCK. COUNT holds for each stream; with CLAIM, for all streams together."""
    group, consumer, keys, after, limit, _, no_ack, claim_ms = command
    is_new = claim_ms is None and not any(after)
    shares = among * len(keys) if claim_ms is None else among
    most = (READ_GROUP_NEW_MAX if is_new else WRITE_ITEMS_MAX) // shares or 1
    command = XReadGroup(group, consumer, keys, after, min(limit or most, most), None, no_ack, claim_ms)
    return command if is_new else _of_few_fields(session, command, among)


def _trimming(session: Session, command: Any, items: int, among: int) -> Any:
    """Entries that groups are asked about (DELREF, ACKED) go one by one: exactly is `~` with nodes of one entry."""
    trim = command.trim
    if trim is None or trim.references == "keepref":
        return command
    if trim.references == "delref":  # with ACKED, a smaller part would end at the first entries that are kept
        items = max(1, min(items, ids_to_ask_about(session, command.key) // among))
    limit = min(trim.limit or items, items)
    node = min(trim.node_entries, limit) if trim.is_approximate else 1
    return command._replace(trim=trim._replace(is_approximate=True, node_entries=node, limit=limit))
