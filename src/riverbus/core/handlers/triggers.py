"""Handles triggers: publishes that their client has marked as an app's events, so that the app's settings apply.

The pipeline checks a trigger's permissions and order as those of the publish that it wraps. Most triggers never reach
this handler, because sessions/writing.py submits those that their apps admit completely in batches.
"""

from __future__ import annotations

from riverbus.commands import PublishRun, Trigger
from riverbus.core.ports.writes import ack_of, payloads_of
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import Plan, write_by_plan, write_to
from riverbus.messages import ErrorReply, Reply


def trigger(session: Session, command: Trigger) -> Reply:
    """Publishes as many of a trigger's events as its app admits, and refuses the rest."""
    (channel, write), pusher = command, session.registry.applied.web_clients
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
