"""Measures the work that commands do, so that long log entries can pause and expensive transactions can be rejected.

The unit of work is one small write, which takes about 5 microseconds. `Keyspace.work` is the counter. The code that
runs a command adds the work implied by the reply (`reply_work`). The command itself accounts only for work that the
reply does not show, such as a search. A write adds this work directly to the counter, while a read returns a task (a
generator) that yields the cost of each step.

A long write also returns a task, after checking its preconditions. That task may fail only before its first change. The
task must run to completion, unless it runs on a draft (a working copy of the keyspace) that is then discarded.

When the counter reaches `Keyspace.pause_at`, the entry pauses before its next command or step. Pausing changes no
state, so replicas may pause at different points.

The amount of work must nevertheless be deterministic, because the work counted in a rehearsal can cause a transaction
to be rejected (admission.py). A command must count the same work on every replica, regardless of what is cached.
Changing how work is counted requires a new format version, so the estimates behind it are fixed (costs.py).
"""

from __future__ import annotations

from collections.abc import Generator
from types import GeneratorType
from typing import Any, TypeAlias

from riverbus import limits
from riverbus._native import reply_work, size_of
from riverbus.commands import Command, Transaction
from riverbus.core.loop.cold_reads import Fetch
from riverbus.core.loop.steps import LazyArray, Made, Steps, whole
from riverbus.core.model.levels import MEASURED_WORK
from riverbus.core.model.refusals import REPLY_TOO_LARGE
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.state.keys.base import BaseKeyspace
from riverbus.core.state.replies import TOO_MUCH_WORK, Outcome
from riverbus.messages import Reply

# Work that may pause. At a pause, it yields a transaction with the names that have to be fetched for the next step.
Lookups: TypeAlias = Generator[Transaction, None, Made]
NO_LOOKUPS = Transaction((), ())

_FRAMING_BYTES = 8  # of a string in a reply, about
_SHARED_BYTES_MIN = 256  # a shorter string takes little more than its row in a table


def pause(space: BaseKeyspace, lookups: Transaction = NO_LOOKUPS) -> Transaction:
    """Grants an entry one more step's work, and returns `lookups`, which the caller yields to pause the entry."""
    space.pause_at = space.work + limits.STEP_WORK
    return lookups


class _Ahead(int):
    """A step of a task after which the entry pauses, so that the replica can prefetch `lookups`."""

    lookups: Transaction


def ahead_of(*commands: Command) -> int:
    """Returns what a task yields before a step that reads the same data as these commands. It counts no work."""
    step = _Ahead()
    step.lookups = Transaction((), commands)
    return step


def shared(strings: dict[bytes, bytes], reply: Any) -> Any:
    """Returns an equal reply, in which each long string is the one from `strings`. It adds those that are new.

    An entry holds all its replies until it ends, and each command copies what it takes from a collection. Without this,
    a hundred LMOVEs of one large element would hold it a hundred times.
    """
    if type(reply) is list:
        return [shared(strings, item) for item in reply]
    is_long = type(reply) is bytes and len(reply) >= _SHARED_BYTES_MIN
    return strings.setdefault(reply, reply) if is_long else reply


def is_too_much(space: BaseKeyspace, work: int) -> bool:
    """True if a command may not do this work in one step. It then returns TOO_MUCH_WORK, before its first change."""
    return work > limits.COMMAND_WORK_MAX and space.level >= MEASURED_WORK


def needs_steps(work: int) -> bool:
    """True if a write with this work is to return a task. A leader's draft never keeps so long a write."""
    return work > limits.DRAFT_WORK


def completed(space: BaseKeyspace, outcome: Outcome | Steps) -> Outcome:
    """Returns the outcome of a command. If that is a task, it takes all steps now."""
    return whole(measured(space, outcome)) if type(outcome) is GeneratorType else outcome


def measured(space: BaseKeyspace, task: Steps, work_max: int = UNLIMITED, bytes_max: int = UNLIMITED) -> Steps:
    """Runs a command's task, and counts its steps and its reply. It gives up when the meter passes `work_max`."""
    steps = _collected(space, task, bytes_max)
    uncounted_us = 0
    while space.work <= work_max:
        try:
            cost_us = next(steps)
        except StopIteration as end:
            return end.value
        if type(cost_us) is not Fetch:  # which depends on this node's cache
            work, uncounted_us = divmod(uncounted_us + cost_us, limits.WORK_US)
            space.work += work
        yield cost_us
    return TOO_MUCH_WORK


def with_pauses(space: BaseKeyspace, task: Steps, work_max: int = UNLIMITED) -> Lookups[Reply]:
    """Runs a command's task within an entry, counts its work, and pauses whenever a step's work is done."""
    steps = measured(space, task, work_max)
    while True:
        try:
            step = next(steps)
        except StopIteration as end:
            return end.value
        if type(step) is _Ahead:
            yield pause(space, step.lookups)
        elif space.work >= space.pause_at:
            yield pause(space)


def _collected(space: BaseKeyspace, task: Steps, bytes_max: int) -> Steps:
    """Runs a command's task and returns its reply, with a lazy array read in full. Yields the cost of each step.

    An array that exceeds `bytes_max` gives REPLY_TOO_LARGE.
    """
    reply = yield from task
    if type(reply) is not LazyArray:
        yield limits.WORK_US * reply_work(reply)
        return reply
    items: list[Reply] = []
    room = min(bytes_max, limits.OUTBOX_REPLIES_BYTES_MAX)
    for chunk in reply.chunks:
        if isinstance(chunk, int):
            yield chunk
            continue
        room -= size_of((chunk,), _FRAMING_BYTES)
        if room < 0:
            return REPLY_TOO_LARGE
        items += chunk if space.entry.reply_strings is None else shared(space.entry.reply_strings, chunk)
        yield limits.WORK_US * reply_work(chunk)
    return items if reply.wrap is None else reply.wrap(items)
