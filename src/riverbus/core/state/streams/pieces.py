"""Applies a stream command with many IDs or entries in pieces, so that it does not block the event loop.

The command is a single operation in the log. Its entry pauses between two pieces, and the store rejects lookups during
a pause (work.py), so that no client can observe a partly applied command. Each pause also lets the replica prefetch
from disk what the next piece will read.

A piece is a copy of the command with some of its IDs, or with a lower COUNT or LIMIT. The size of the pieces determines
the work that a command counts, so changing that size requires a new format version.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any

from riverbus import limits
from riverbus.core.loop.steps import Steps
from riverbus.core.model.levels import WHOLE_COMMANDS
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.replies import TOO_MUCH_WORK, Outcome
from riverbus.core.state.work import ahead_of, is_too_much
from riverbus.messages import ErrorReply, Reply

Apply = Callable[[Any], Reply]  # applies one piece


def pieces_of(command: AnyCommand, size: int) -> Iterator[AnyCommand]:
    """Yields copies of a command, each with up to `size` of its IDs."""
    return (command._replace(ids=command.ids[at : at + size]) for at in range(0, len(command.ids), size))


def by_ids(space: BaseKeyspace, command: AnyCommand, apply: Apply, size: int, work: int = 0) -> Outcome | Steps:
    """Applies a command in pieces of `size` IDs, or rejects it if `work`, the work of all its IDs, is too much."""
    if len(command.ids) <= size or space.level < WHOLE_COMMANDS:
        return TOO_MUCH_WORK if is_too_much(space, work) else apply(command)
    if work > limits.TRANSACTION_WORK_MAX:
        return TOO_MUCH_WORK
    return started(space, in_pieces(space, pieces_of(command, size), apply))


def in_pieces(space: BaseKeyspace, pieces: Iterable[AnyCommand], apply: Apply) -> Steps:
    """Applies each piece, and returns the sum of their counts or the concatenation of their lists.

    Only the first piece may fail. A keyspace event that an earlier piece has recorded is not recorded again.
    """
    total: Any = None
    earlier_events = len(space.entry.events.get(space.store.operation, ()))
    for piece in pieces:
        if total is None:
            total = apply(piece)
            if isinstance(total, ErrorReply):
                break
        else:
            yield ahead_of(piece)
            total += apply(piece)
    if events := space.entry.events.get(space.store.operation):
        events[earlier_events:] = dict.fromkeys(events[earlier_events:])
    return total


def started(space: BaseKeyspace, task: Steps) -> Outcome | Steps:
    """Returns the task of a write. A draft first runs the task, because a draft keeps only the writes that end at once.

    The task must add its work directly to `space.work`.
    """
    work_max = space.work + limits.DRAFT_WORK
    while type(space) is not Keyspace and space.work <= work_max:
        try:
            next(task)
        except StopIteration as end:
            outcome: Outcome = end.value
            return outcome
    return task
