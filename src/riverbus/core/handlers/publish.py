"""Publishes to channels whose rule has a limit for payloads, or the durability `none` or `memory`.

They come here only if the cluster has such rules (`Backend.has_special_rules`); pipeline.py handles all others. With
durability `none`, a publish is delivered and answered at once (delivery/relay.py). It has no idempotency key, because
nothing would remember the key. With `memory`, PUBLISH and SPUBLISH are answered early (sessions/pending.py). Publishes
that return an id, have a key or stand in a MULTI are answered when they are applied. XADD makes a stream, which is
always kept.
"""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING

from riverbus.commands import Command, Order, Publish, PublishOnce, PublishRun, XAdd
from riverbus.core.delivery.outbox import PendingPublish
from riverbus.core.sessions.pending import PendingMemory, is_answered_early
from riverbus.core.state.rules import NONE
from riverbus.core.steps import NOTHING
from riverbus.messages import XADD, ErrorReply, Repeated, Reply, Several

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session
    from riverbus.core.state.rules import ChannelRule

NO_KEYS = ErrorReply("NOKEYS this channel has durability none: it remembers no keys. Publish without one")
NO_HISTORY = ErrorReply(
    "ERR this channel has durability none: it has no history to begin from. Subscribe without SINCE"
)


def too_large(size: int, rule: ChannelRule) -> ErrorReply:
    return ErrorReply(f"ERR message of {size} bytes, the limit of this channel's rule is {rule.payload}")


def publish(session: Session, command: Publish) -> Reply:
    """Publishes the run in parts. The rule admits all messages of a part, or none of them."""
    rule = session.backend.rule_of(command.channel)
    is_fleeting = rule.durability == NONE and command.kind != XADD
    pipeline = session.pipeline
    is_early = is_answered_early(rule, command) and pipeline.owner is pipeline
    for is_admitted, some in groupby(command.payloads, lambda payload: len(payload) <= rule.payload):
        payloads = list(some)
        if not is_admitted:
            refusals = tuple(too_large(len(payload), rule) for payload in payloads)
            session.note_error(command._replace(payloads=payloads), refusals[0])
            session.pipeline.answer(refusals[0] if len(refusals) == 1 else Several(refusals))
        elif is_fleeting:
            _publish_fleeting(session, command, payloads)
        elif is_early:
            early = PendingMemory(pipeline, Order.WRITE, len(payloads), sum(map(len, payloads)), session=session)
            pipeline.expect(early)
            session.backend.publish_in_memory(command.channel, command.kind, payloads, early)
        else:
            propose(session, command._replace(payloads=payloads))
    return NOTHING


def propose(session: Session, command: Publish) -> None:
    charge_bytes = sum(map(len, command.payloads))
    pending = PendingPublish(
        session.pipeline.owner, Order.WRITE, len(command.payloads), charge_bytes, with_ids=command.style == "id"
    )
    session.pipeline.expect(pending)
    session.backend.publish(command.channel, command.kind, command.payloads, pending)


def _publish_fleeting(session: Session, command: Publish, payloads: list[bytes]) -> None:
    """The reply comes first, as everywhere: a publisher that also subscribes sees its own message behind it."""
    channel, kind, _, style = command
    count = len(payloads)
    if style == "id":
        session.pipeline.answer(Several((b"0-0",) * count))
    else:
        receivers = session.registry.fanout.receivers(channel, kind)
        session.pipeline.answer(receivers if count == 1 else Repeated(receivers, count))
    session.counters.published_messages += count
    session.published += count
    session.published_bytes += sum(map(len, payloads))
    session.backend.relay(channel, kind, payloads)


def refusal(session: Session, command: Command) -> ErrorReply | None:
    """Why a rule refuses an XADD or any message of a publish, or None."""
    if not session.backend.has_special_rules:
        return None
    if isinstance(command, XAdd):
        rule = session.backend.rule_of(command.key)
        return None if len(command.body) <= rule.payload else too_large(len(command.body), rule)
    if not isinstance(command, Publish | PublishOnce | PublishRun):
        return None
    rule = session.backend.rule_of(command.channel)
    if rule.durability == NONE and not isinstance(command, Publish):
        return NO_KEYS
    payloads = (command.payload,) if isinstance(command, PublishOnce) else command.payloads
    largest = max(map(len, payloads))
    return None if largest <= rule.payload else too_large(largest, rule)
