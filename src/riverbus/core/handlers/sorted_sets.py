"""Removes a long range of a sorted set in parts (parts.py). A million members at once would stall every node."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from riverbus.commands import SCORED_PER_WRITE, ZRemRange
from riverbus.core.handlers.parts import in_turn, new_estimate
from riverbus.core.sessions.writing import write_by_plan, write_to
from riverbus.limits import COLLECTION_ELEMENTS_MAX, WRITE_ITEMS_MAX
from riverbus.messages import Reply

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

_PART_MEMBERS = WRITE_ITEMS_MAX * SCORED_PER_WRITE


def zremrange(session: Session, command: ZRemRange) -> Reply:
    """It is atomic if it would fit into a transaction."""
    if session.pipeline.execution is not None or new_estimate(session).add((command,)):
        return write_to(session, None, command)
    shard = session.backend.shard_of(command.key)
    parts = ((shard, part) for part in _parts(command))
    return write_by_plan(session, command, in_turn(parts, until_below=_PART_MEMBERS), is_alone=True)


def _parts(command: ZRemRange) -> Iterator[ZRemRange]:
    """A rank that is counted across the range moves by what earlier parts have removed."""
    low, high = command.low, command.high
    for _ in range(COLLECTION_ELEMENTS_MAX // _PART_MEMBERS):
        yield command._replace(low=low, high=high, limit=_PART_MEMBERS)
        if isinstance(low.at, int) and low.at < 0:
            if low.at >= -_PART_MEMBERS:
                return
            low = low._replace(at=low.at + _PART_MEMBERS)
        if isinstance(high.at, int) and high.at >= 0:
            if high.at < _PART_MEMBERS:
                return
            high = high._replace(at=high.at - _PART_MEMBERS)
