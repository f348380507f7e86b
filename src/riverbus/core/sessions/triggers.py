"""Starts triggers: publishes that their client has marked as an app's events, so that the app's settings apply.

The pipeline checks a trigger's permissions and order as those of the publish that it wraps. Consecutive triggers that
their apps admit completely are then submitted as one batch of plain writes. Every other trigger goes to `submit`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from riverbus.commands import Command, PublishRun, Trigger, is_plain
from riverbus.core.ports.writes import ack_of, payloads_of
from riverbus.core.sessions.writing import Plan, admit, is_allowed_now, start_all, write_by_plan, write_to
from riverbus.limits import BATCH_COMMANDS_MAX
from riverbus.messages import ErrorReply, Reply

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session


def start_triggers(session: Session, first: Trigger, behind: Sequence[Command], at: int) -> int:
    """Submits `first` and the triggers from `behind[at]` on, as far as nothing refuses them. Returns their number."""
    pusher, now = session.registry.applied.web_clients, session.backend.time()
    end = min(len(behind), at + BATCH_COMMANDS_MAX - 1)
    writes: list[Command] = []
    command: Command | None = first
    while type(command) is Trigger:
        channel, write = command
        is_allowed = session.rights is None or is_allowed_now(session, write)
        if not is_allowed or not is_plain(write) or admit(session, write) is None:
            break
        if pusher is not None and not pusher.gate.passes_whole(channel, payloads_of(write), now):
            break
        writes.append(write)
        command = behind[at] if at < end else None
        at += 1
    if writes:
        start_all(session.registry, [session] * len(writes), writes)
    return len(writes)


def submit(session: Session, trigger: Trigger) -> Reply:
    """Publishes as many of a trigger's events as its app admits, and refuses the rest."""
    (channel, write), pusher = trigger, session.registry.applied.web_clients
    if isinstance(refusal := ack_of(write, session.backend.view.rule_of), ErrorReply):
        return refusal  # before the rate is charged, because the client sends the events again in another form
    payloads = payloads_of(write)
    count, error = (len(payloads), None) if pusher is None else pusher.gate.admit_trigger(session, channel, payloads)
    if error is None:
        return write_to(session, None, write)
    if not count:
        return error
    assert isinstance(write, PublishRun)
    head = write._replace(payloads=write.payloads[:count])
    return write_by_plan(session, head, _publishing(session, head, [error] * (len(payloads) - count)))


def _publishing(session: Session, head: PublishRun, errors: list[ErrorReply]) -> Plan:
    [ids] = yield {session.backend.shard_of(head.channel): head}
    return [*ids, *errors] if isinstance(ids, list) else ids
