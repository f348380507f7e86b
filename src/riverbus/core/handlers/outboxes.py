"""Handles BUS.OUTBOX, which publishes the batches of outbox relays, and lists or deletes their receipts.

A relay reads rows from an application's outbox table and sends them in batches. Each shard stores a receipt for the
last batch that it accepted, so that it can recognize a retry.

Every shard receives a part of every batch, even if none of the messages belong to that shard, so that the receipts of
all shards count the same batches. The parts commit independently. After an error the relay sends the whole batch again,
and only the shards that missed the batch apply it.

If permissions or channel rules reject a row, the rejection is written to the Raft log. A retry therefore receives the
same answer even if the permissions or rules have since changed.

Messages with durability `none` are never written to the log, which is also true when a script publishes them. They are
sent only after their shard has accepted the batch as new, so they are delivered at most once.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import cast

from msgspec.structs import asdict

from riverbus.commands import (
    BATCH_CONFLICTS,
    BATCH_IS_NEW,
    OutboxForget,
    OutboxList,
    OutboxOutcome,
    OutboxPart,
    OutboxProblem,
    OutboxPublish,
    OutboxRun,
    Publish,
)
from riverbus.core.access.rights import Denial
from riverbus.core.handlers.parts import together
from riverbus.core.handlers.reads import read_shards
from riverbus.core.local.state import keyspace_of
from riverbus.core.model.receipts import REPORTS_SHARD, Receipt
from riverbus.core.model.rules import NONE, QUORUM
from riverbus.core.ports.writes import Write, ack_of, first_error
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import Plan, write_by_plan
from riverbus.core.state.outboxes import TOO_MANY_OUTBOXES
from riverbus.messages import OK, ErrorReply, Reply


def publish(session: Session, command: OutboxPublish) -> Reply:
    """Splits a batch by shard, and submits the parts."""
    backend, pusher = session.backend, session.registry.applied.web_clients
    rows = sum([len(run.row_ids) for run in command.runs])
    if rows and pusher is not None and (refusal := pusher.gate.refusal_of_outbox(session, command.header.outbox, rows)):
        return refusal
    denials = _denials(session, command.runs)
    for denial in denials.values():
        session.on_denied(denial, "toplevel")

    parts = {shard: OutboxPart(command.header, [], []) for shard in backend.view.shards}
    ephemeral: dict[int, list[Publish]] = {shard: [] for shard in parts}
    for run, ack in _with_acks(session, command.runs, denials):
        shard = backend.shard_of(run.channel)
        if isinstance(ack, ErrorReply):
            parts[shard].refused.append((ack.text, run.row_ids))
        elif ack == NONE:
            ephemeral[shard].append(run.as_publish())
        else:
            parts[shard].runs.append(run)
    session.registry.queue.spend(len(command.runs))
    return write_by_plan(session, command, _publishing(session, parts, ephemeral), is_alone=True)


def forget(session: Session, command: OutboxForget) -> Reply:
    plan = together(dict.fromkeys(session.backend.view.shards, command), lambda found: int(any(found)))
    return write_by_plan(session, command, plan, is_alone=True)


def report_problem(session: Session, command: OutboxProblem) -> Reply:
    outbox, problem = command.outbox.decode(), command.problem.decode(errors="replace")
    return OK if session.registry.relay_problems.report(outbox, problem, session.backend.time()) else TOO_MANY_OUTBOXES


def list_(session: Session, _: OutboxList) -> Reply:
    """Lists the outboxes that the user has the right to, by name."""

    def produce() -> Reply:
        receipts = keyspace_of(session.registry, REPORTS_SHARD).tables.receipts
        now_ms = session.backend.time_ms(REPORTS_SHARD)
        rights = session.rights
        names = [name for name in sorted(receipts) if rights is None or rights.may_hear("channel", name)]
        return [_shown(receipts[name], now_ms) for name in names]

    return read_shards(session, (REPORTS_SHARD,), produce)


def _denials(session: Session, runs: list[OutboxRun]) -> dict[bytes, Denial]:
    """Returns the channels to which the user may not publish, each with the reason."""
    if session.rights is None:
        return {}
    by_channel = {run.channel: run for run in runs}
    verdicts = {channel: session.rights.denial(run.as_publish()) for channel, run in by_channel.items()}
    return {channel: denial for channel, denial in verdicts.items() if denial is not None}


def _with_acks(
    session: Session, runs: list[OutboxRun], denials: dict[bytes, Denial]
) -> Iterator[tuple[OutboxRun, str | ErrorReply]]:
    """Yields each run with its durability or its refusal. If a rule refuses a run, each row is judged by itself."""
    view = session.backend.view
    for run in runs:
        ack = ack_of(run.as_publish(), view.rule_of) if view.has_special_rules else QUORUM
        if run.channel in denials:
            yield run, denials[run.channel].reply(session.user)
        elif isinstance(ack, ErrorReply):
            for row_id, payload in zip(run.row_ids, run.payloads, strict=True):
                row = OutboxRun(run.channel, [row_id], [payload])
                yield row, ack_of(row.as_publish(), view.rule_of)
        else:
            yield run, ack


def _publishing(session: Session, parts: dict[int, OutboxPart], ephemeral: dict[int, list[Publish]]) -> Plan:
    """Writes each part to its shard, and then sends the ephemeral messages of the parts that were new."""
    results = yield dict(parts)
    for shard, result in zip(parts, results, strict=True):
        is_new = isinstance(result, OutboxOutcome) and result.verdict == BATCH_IS_NEW
        if is_new and ephemeral[shard]:
            session.backend.submit(Write(ephemeral[shard], lambda _: None, session, ack=NONE))
    return first_error(results) or _reply_of(cast("list[OutboxOutcome]", results))


def _reply_of(outcomes: list[OutboxOutcome]) -> Reply:
    if conflicts := [each.batch for each in outcomes if each.verdict == BATCH_CONFLICTS]:
        return [0, max(conflicts), []]
    refused = [(row_id, reason) for each in outcomes for reason, row_ids in each.refused for row_id in row_ids]
    return [1, outcomes[0].batch, [item for row_id, reason in sorted(refused) for item in (row_id, reason.encode())]]


def _shown(receipt: Receipt, now_ms: int) -> Reply:
    figures = asdict(receipt.status_at(now_ms))
    return {b"name": receipt.header.outbox} | {name.encode(): value for name, value in figures.items()}
