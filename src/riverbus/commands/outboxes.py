"""BUS.OUTBOX, by which a relay publishes the rows of an application's outbox table, each batch once.

For ACLs, the name of an outbox is a channel. It begins with its app's prefix, so the rights to an app cover it.
The log stores OutboxPart and OutboxForget, so their fields follow the rules in `__init__.py`.
"""

from __future__ import annotations

from functools import partial
from typing import Annotated, NamedTuple

from msgspec import Meta

from riverbus.commands.bounds import I64, Count, Name, Payloads
from riverbus.commands.facts import Order, Subjects, command
from riverbus.commands.pubsub import Publish
from riverbus.features import OUTBOXES
from riverbus.limits import RECEIPT_NAME_BYTES_MAX, RECEIPT_TOKEN_BYTES_MAX
from riverbus.messages import PUBLISH

OutboxName = Annotated[bytes, Meta(max_length=RECEIPT_NAME_BYTES_MAX)]
RefusedRows = tuple[str, list[I64]]  # an error's text, and the ids of the rows that have got it

_relay_command = partial(command, acts_as=("publish",))


class OutboxHeader(NamedTuple):
    """Identifies a batch, and has its relay's report."""

    outbox: OutboxName
    batch: Count
    token: Annotated[bytes, Meta(max_length=RECEIPT_TOKEN_BYTES_MAX)]  # distinguishes two batches of one number
    is_reset: bool  # it may skip numbers
    oldest_ms: Count  # the age of the oldest row that waits
    refused_count: Count  # the rows that the database keeps as refused


class OutboxRun(NamedTuple):
    """Consecutive rows of a batch that go to one channel."""

    channel: Name
    row_ids: list[I64]
    payloads: Payloads

    def as_publish(self) -> Publish:
        return Publish(self.channel, PUBLISH, self.payloads)


@_relay_command(
    "bus.outbox|publish", Order.WRITE, subjects=lambda it: Subjects(channels=(it.header.outbox,)), cost_us=30
)
class OutboxPublish(NamedTuple):
    """BUS.OUTBOX PUBLISH. Its handler checks the rights to each channel, because a refused row holds up no other."""

    header: OutboxHeader
    runs: list[OutboxRun]


@_relay_command("bus.outbox|list", Order.READ, cost_us=30)
class OutboxList(NamedTuple): ...


@_relay_command("bus.outbox|problem", subjects=lambda it: Subjects(channels=(it.outbox,)), cost_us=30)
class OutboxProblem(NamedTuple):
    """BUS.OUTBOX PROBLEM. An empty `problem` withdraws the previous one."""

    outbox: bytes
    problem: bytes


# --- replicated -------------------------------------------------------------------------------------------------------


@_relay_command(
    "bus.outbox|publish",
    Order.WRITE,
    subjects=lambda it: Subjects(channels=(it.header.outbox, *[run.channel for run in it.runs])),
    work=lambda it: 1 + len(it.runs),
    log=103,
    level=OUTBOXES,
)
class OutboxPart(NamedTuple):
    """One shard's part of a batch. `refused` has the rows that its node has left out. Reply: an `OutboxOutcome`."""

    header: OutboxHeader
    runs: list[OutboxRun]
    refused: list[RefusedRows]


class OutboxOutcome(NamedTuple):
    """What a shard has done with its part of a batch."""

    verdict: int
    batch: int  # of the shard's receipt
    refused: list[RefusedRows]


BATCH_CONFLICTS, BATCH_IS_NEW, BATCH_IS_REPEAT = range(3)  # the verdicts, which the running hash covers


@command(
    "bus.outbox|forget",
    Order.WRITE,
    acts_as=("publish", "del"),
    subjects=lambda it: Subjects(channels=(it.outbox,)),
    log=104,
    level=OUTBOXES,
    frees_space=True,
)
class OutboxForget(NamedTuple):
    """BUS.OUTBOX FORGET, on each shard. Reply: 1, or 0 if there was no receipt."""

    outbox: OutboxName
