"""Applies a shard's part of a batch from a transactional outbox exactly once.

A relay publishes batches of rows from an application's database, and may send a batch again after a failure. To
recognize the repeat, each shard stores a *receipt* for the last batch of each outbox. One operation both appends the
messages and updates the receipt.

Receipts do not count toward the shard's memory limit, because a relay must keep working when the shard is full. Their
number and size are limited separately. A receipt is never evicted, because its batch could then be published twice.
"""

from __future__ import annotations

from riverbus import commands, limits
from riverbus.commands import BATCH_CONFLICTS, BATCH_IS_NEW, BATCH_IS_REPEAT, OutboxOutcome
from riverbus.core.model.receipts import Receipt, pack_refusals
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.replies import Deferred, Outcome
from riverbus.core.state.streams.append import append
from riverbus.messages import PUBLISH, ErrorReply, Reply

TOO_MANY_OUTBOXES = ErrorReply(
    f"ERR a cluster must have at most {limits.RECEIPTS_MAX} outboxes: remove a retired one with BUS.OUTBOX FORGET"
)


def publish_part(space: Keyspace, command: commands.OutboxPart) -> Outcome:
    """Publishes the messages if their batch follows that of the receipt."""
    header = command.header
    receipts = space.tables.receipts
    last = receipts.get(header.outbox)
    if last is not None and (last.header.batch, last.header.token) == (header.batch, header.token):
        return _keep(space, BATCH_IS_REPEAT, header, last.packed_refusals)

    last_batch = 0 if last is None else last.header.batch
    follows = header.batch > last_batch if header.is_reset else header.batch == last_batch + 1
    if not follows:
        return Deferred(lambda: OutboxOutcome(BATCH_CONFLICTS, last_batch, []), (BATCH_CONFLICTS, last_batch))
    if last is None and len(receipts) >= limits.RECEIPTS_MAX:
        return TOO_MANY_OUTBOXES

    refused = list(command.refused)
    space.work += len(command.runs)
    for channel, row_ids, payloads in command.runs:
        first = append(space, channel, PUBLISH, payloads)
        if type(first) is ErrorReply:
            refused.append((first.text, row_ids))
    return _keep(space, BATCH_IS_NEW, header, pack_refusals(refused))


def forget(space: Keyspace, command: commands.OutboxForget) -> Reply:
    return int(space.tables.receipts.pop(command.outbox, None) is not None)


def _keep(space: Keyspace, verdict: int, header: commands.OutboxHeader, packed_refusals: bytes) -> Deferred:
    """Stores a receipt, and returns its outcome. The running hash leaves out the refusals, whose words may change."""
    receipt = space.tables.receipts[header.outbox] = Receipt(header, space.entry.time_ms, packed_refusals)
    return Deferred(lambda: OutboxOutcome(verdict, header.batch, receipt.refused), (verdict, header.batch))
