"""What the route needs of a batch: a result for each of its own commands, and a check of a peer's batch."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from riverbus._native import Run
from riverbus.commands import Command, Receivers, Transaction
from riverbus.core.results import BatchResult
from riverbus.core.state.entries import CODEC, UnknownEntry, check_batch
from riverbus.core.state.replies import Deferred
from riverbus.messages import BusError, ErrorReply, OutOfMemory, Reply, WrongType

_REFUSALS = {error.code: error for error in (BusError, OutOfMemory, WrongType)}


class Audience(Protocol):
    """Counts this node's subscribers."""

    held_bytes: int  # 0: there are none

    def receivers(self, channel: bytes, kind: int) -> int: ...


def results_of(batch: BatchResult, commands: Sequence[Command], audience: Audience) -> tuple[list[Reply], list[int]]:
    """For each command its reply or a BusError, and how many messages it has appended."""
    receivers = audience.receivers if audience.held_bytes else None
    replies, messages = CODEC.results(commands, batch.outcomes, batch.appended, receivers, _refusal)
    if Deferred in map(type, batch.outcomes):
        for at, outcome in enumerate(replies):
            if type(outcome) is not Deferred:
                continue
            reply = outcome.render()
            if type(commands[at]) is Transaction and type(reply) is list:
                reply = [(receivers(*it) if receivers else 0) if type(it) is Receivers else it for it in reply]
            replies[at] = reply
    return replies, messages


def _refusal(error: ErrorReply) -> BusError:
    code, _, reason = error.text.partition(" ")
    return _REFUSALS[code](reason)


def writes_in(batch: bytes) -> int | BusError:
    """How many messages and commands a peer's batch has, or why this version can't propose it. Raises DamagedEntry."""
    try:
        return sum([op.count if type(op) is Run else 1 for op in check_batch(batch).ops])
    except UnknownEntry as unknown:
        return BusError(f"the shard's leader is of an older version: {unknown}")
