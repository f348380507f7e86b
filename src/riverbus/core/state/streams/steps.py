"""Marks where each step of a writer's output begins, so that a retried job can replace the messages of a step.

A mark consists of a hash of the step's name and the last message ID before the step. Marks are stored in the
`WriterState` rather than in the stream, so readers never see them. They are packed into bytes because every append
hashes the `WriterState`.

Each step must have a unique name. For example, suppose that a loop used the same name for every iteration, and the job
crashed before marking its next iteration. Repeating that step would then remove the output of the iteration that had
already completed.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from struct import Struct
from typing import NamedTuple

from msgspec.structs import replace
from xxhash import xxh3_64_intdigest

from riverbus import limits
from riverbus._native import Channel
from riverbus.commands import StreamVerdict as Verdict
from riverbus.core.state.channels.history import Id, pieces_from
from riverbus.core.state.keys.key import WriterState
from riverbus.messages import MessageId

_MARK = Struct("<3Q")
MARK_BYTES = _MARK.size


class _Step(NamedTuple):
    earlier_marks: bytes
    after: MessageId


def judge_mark(writer: WriterState, name: bytes) -> Verdict:
    """Decides whether a step may begin. It may be marked again for as long as the writer has added nothing to it."""
    if (step := _find(writer, name)) is not None:
        return Verdict.DONE if writer.last_id <= step.after else Verdict.STEP_EXISTS
    return _judge_new(writer)


def judge_repeat(writer: WriterState, name: bytes, channel: Channel) -> Verdict:
    """Decides whether an attempt may begin at a step. One without a mark has not begun, and is marked now."""
    if _find(writer, name) is None:
        return _judge_new(writer)
    is_too_long = len(ids_from(writer, name, channel)) > limits.WRITER_REPLACED_MESSAGES_MAX
    return Verdict.STEP_TOO_LONG if is_too_long else Verdict.DONE


def with_mark(writer: WriterState, name: bytes, after: MessageId) -> WriterState:
    """Returns the state in which this step is the last one, and begins behind the id."""
    step = _find(writer, name)
    earlier_marks = writer.steps if step is None else step.earlier_marks
    return replace(writer, steps=earlier_marks + _MARK.pack(xxh3_64_intdigest(name), *after))


def ids_from(writer: WriterState | None, name: bytes, channel: Channel) -> list[Id]:
    """Returns the ids from a step's beginning on, up to one more than may be replaced. It may need the disk."""
    step = _find(writer, name) if writer is not None and name else None
    if step is None or step.after >= channel.last_id:
        return []
    return list(islice(_ids_after(channel, step.after), limits.WRITER_REPLACED_MESSAGES_MAX + 1))


def _ids_after(channel: Channel, after: MessageId) -> Iterator[Id]:
    for piece in pieces_from(channel, *after.next()):
        for seq in range(piece.seq, piece.seq + piece.length):
            yield piece.ms, seq


def _judge_new(writer: WriterState) -> Verdict:
    return Verdict.DONE if len(writer.steps) < MARK_BYTES * limits.WRITER_STEPS_MAX else Verdict.TOO_MANY_STEPS


def _find(writer: WriterState, name: bytes) -> _Step | None:
    wanted = xxh3_64_intdigest(name)
    for index, (hashed, ms, seq) in enumerate(_MARK.iter_unpack(writer.steps)):
        if hashed == wanted:
            return _Step(writer.steps[: index * MARK_BYTES], MessageId(ms, seq))
    return None
