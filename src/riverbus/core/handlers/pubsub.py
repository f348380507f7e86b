"""The handlers for PUBLISH, the SUBSCRIBE family, BUS.SUBSCRIBE and PUBSUB.

Most publishes never reach `publish` below, because sessions/writing.py submits them in batches. The handler covers the
remaining cases, such as a publish that a channel rule rejects. A handler returns the reply, or NOTHING if the reply
will be produced later.

PUBSUB reports on the whole cluster. This node's subscriptions are counted when the command runs, and the other nodes
are asked for theirs (core/delivery/cluster_query.py). PUBSUB NUMPAT is the number of distinct patterns in the cluster.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from riverbus import commands
from riverbus.commands import DurableTarget, Order
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.durable.connection import Begin, DurableConnection
from riverbus.core.delivery.starts import Starts, shards_of
from riverbus.core.delivery.subscriber import SUBSCRIPTION_US
from riverbus.core.handlers.parts import parts_of
from riverbus.core.handlers.reads import answer_after, answer_later, expect
from riverbus.core.handlers.resuming import resume
from riverbus.core.loop.steps import NOTHING, Steps, Task
from riverbus.core.model import refusals
from riverbus.core.model.rules import NONE
from riverbus.core.sessions.sequencing import FREE
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import SUBSCRIPTION_CHANGES, QueuedTransaction
from riverbus.core.sessions.writing import write_to
from riverbus.limits import (
    DURABLE_TARGETS_MAX,
    KEYS_PER_STEP,
    QUANTUM_US,
    STEP_WORK,
    SUBSCRIBE_AT_ONCE_US,
    SUBSCRIPTIONS_PER_SESSION_MAX,
)
from riverbus.messages import ID_MIN, START_SEQ, ErrorReply, MessageId, Push, Reply, Several

_SUBSCRIBED = {"channel": b"subscribe", "pattern": b"psubscribe", "shard": b"ssubscribe"}
_UNSUBSCRIBED = {"channel": b"unsubscribe", "pattern": b"punsubscribe", "shard": b"sunsubscribe"}
# These commands use no data, and are answered at once.
_BESIDE_SUBSCRIPTIONS = SUBSCRIPTION_CHANGES | FREE | {commands.Select, commands.Monitor}


def publish(session: Session, command: commands.Publish) -> Reply:
    """Submits one or more merged publishes.

    If the channel's rule rejects the merged command, the payloads are retried one by one. For example, one oversized
    message then fails without affecting its neighbors.
    """
    reply = write_to(session, None, command)
    if reply is NOTHING or len(command.payloads) == 1:
        return reply
    for payload in command.payloads:
        one = command._replace(payloads=[payload])
        reply = write_to(session, None, one)
        if isinstance(reply, ErrorReply):
            session.note_error(one, reply)
            session.pipeline.answer(reply)
    return NOTHING


def subscribe(session: Session, command: commands.Subscribe) -> Reply:
    space, names = command
    if space == "shard" and session.pipeline.execution is not None:
        return refusals.SSUBSCRIBE_IN_EXEC
    held = session.subscribed[space]
    if not _is_ready(session) or session.registry.listeners.refuse(session):
        return NOTHING
    if len(held) + len(names) > SUBSCRIPTIONS_PER_SESSION_MAX:
        return refusals.TOO_MANY_SUBSCRIPTIONS
    if not session.registry.has_room_for_subscriptions:
        return refusals.SUBSCRIPTIONS_FULL
    if session.durable is not None:
        return _subscribe_durably(session, session.durable, space, names)
    cost_us = len(names) * _cost_us(command)
    is_long = cost_us > SUBSCRIBE_AT_ONCE_US
    # EXEC has waited for a read index already, and holds messages back until its reply.
    is_up_to_date = session.pipeline.execution is not None or session.registry.is_sentinel
    if not is_long:
        session.registry.queue.spend(cost_us)
        if is_up_to_date or not any(name not in held and shards_of(session.backend, space, name) for name in names):
            return Several(tuple(_subscribe_now(session, command, None)))
    pending = expect(session, Order.FREE if is_long else Order.READ, is_alone=is_long)
    pending.is_muted = False  # confirmations are pushes, which CLIENT REPLY OFF does not suppress
    starts = None if session.pipeline.execution is not None else session.need_starts()
    if starts is not None:
        starts.open(pending, space)
    confirm = pending.resolve if starts is None else starts.seal
    if is_long:
        session.registry.spawn(_subscribe_in_steps(session, command, starts, confirm))
    else:
        confirm(Several(tuple(_subscribe_now(session, command, starts))))
    session.pipeline.update_direct()
    return NOTHING


def _subscribe_now(session: Session, command: commands.Subscribe, starts: Starts | None) -> list[Reply]:
    """Subscribes to all names, and returns the confirmations. With `starts`, they wait for their start points."""
    space, names = command
    pushes: list[Reply] = []
    for name in names:
        if starts is not None and name not in session.subscribed[space]:
            starts.add(name)
        session.subscribe(space, name)
        pushes.append(Push((_SUBSCRIBED[space], name, _count(session, space))))
    session.pipeline.update_ordinary()
    return pushes


def _subscribe_in_steps(
    session: Session, command: commands.Subscribe, starts: Starts | None, confirm: Callable[[Reply], None]
) -> Task[None]:
    """Subscribes to very many names over several turns, and sends all confirmations after the last turn.

    A client that has seen the first confirmation can therefore rely on all of its subscriptions, as in Redis.
    """
    replies: list[Reply] = []
    for part in parts_of(command, "names", max(1, QUANTUM_US // _cost_us(command))):
        if not _is_ready(session):
            return
        if session.rights is not None and (denial := session.rights.denial(part)) is not None:
            replies.append(denial.reply(session.user))  # the user has lost a permission meanwhile
            break
        if not session.registry.has_room_for_subscriptions:
            replies.append(refusals.SUBSCRIPTIONS_FULL)
            break
        replies += _subscribe_now(session, part, starts)
        yield QUANTUM_US
    confirm(Several(tuple(replies)))


def _subscribe_durably(session: Session, durable: DurableConnection, space: str, names: tuple[bytes, ...]) -> Reply:
    """Subscribes a connection that has a durable name, starting at the cursors saved under that name.

    The subscription is confirmed once the saved cursors have come back through the log. The missed messages follow the
    confirmation.
    """
    targets = [DurableTarget(space, name) for name in dict.fromkeys(names) if name not in session.subscribed[space]]
    if durable.target_count + len(targets) > DURABLE_TARGETS_MAX or len(names) > DURABLE_TARGETS_MAX:
        return refusals.TOO_MANY_TARGETS

    def opened(begins: dict[DurableTarget, dict[int, Begin]]) -> Reply:
        pushes = []
        for name in names:
            target = DurableTarget(space, name)
            if name not in session.subscribed[space]:
                session.subscribe(space, name)
                durable.begin(target, begins[target])
            pushes.append(Push((_SUBSCRIBED[space], name, _count(session, space))))
        session.pipeline.update_ordinary()
        return Several(tuple(pushes))

    if not targets:
        return opened({})
    pending = expect(session, is_alone=True)
    pending.is_muted = False  # confirmations are pushes, which CLIENT REPLY OFF does not suppress
    session.registry.durable.subscribe(durable, targets, pending, opened)
    return NOTHING


def transaction_refusal(session: Session, transaction: QueuedTransaction, is_watching: bool) -> ErrorReply | None:
    """Returns the reply to EXEC if a transaction that changes subscriptions could not be atomic, or else None.

    Subscriptions change in this process, whereas data is read and written in the log. For example, `MULTI; GET;
    SUBSCRIBE; EXEC` could miss a change between its two commands. Several changes must also fit into one turn.
    """
    if is_watching or not _BESIDE_SUBSCRIPTIONS.issuperset(map(type, transaction.commands)):
        return refusals.SUBSCRIPTIONS_BESIDE_DATA
    if transaction.subscription_changes == 1:
        return None
    may_wait = session.durable is not None or commands.BusSubscribe in map(type, transaction.commands)
    if may_wait or transaction.command_count > STEP_WORK:
        return refusals.SUBSCRIPTIONS_NOT_ATOMIC
    changes = [each for each in transaction.commands if isinstance(each, commands.Subscribe | commands.Unsubscribe)]
    emptied = {each.space for each in changes if not each.names}
    changes += [commands.Unsubscribe(space, tuple(session.subscribed[space])) for space in sorted(emptied)]
    cost_us = sum([len(each.names) * _cost_us(each) for each in changes])
    return refusals.SUBSCRIPTIONS_NOT_ATOMIC if cost_us > SUBSCRIBE_AT_ONCE_US else None


def _cost_us(command: commands.Subscribe | commands.Unsubscribe) -> int:
    """Returns about how long each of the command's names takes."""
    space, names = command
    return SUBSCRIPTION_US[space] + (max(map(len, names), default=0) if space == "pattern" else 0)


def _first_part(session: Session, command: commands.Unsubscribe) -> tuple[bytes, ...]:
    """Returns as many of the command's names as one scheduling quantum allows, and queues the rest for later turns."""
    names = command.names
    cost = _cost_us(command)
    if len(names) > (most := max(1, QUANTUM_US // cost)):
        first, *others = parts_of(command, "names", most)
        session.pipeline.go_on_with(others)
        names = first.names
    session.registry.queue.spend(len(names) * cost)
    return names


def _is_ready(session: Session) -> bool:
    """Delivers buffered messages before a subscription changes. Returns False if the session is closed."""
    session.registry.fanout.spill()
    return not session.is_closed


def unsubscribe(session: Session, command: commands.Unsubscribe) -> Reply:
    space, names = command
    held = session.subscribed[space]
    if not _is_ready(session):
        return NOTHING
    names = _first_part(session, command if names else commands.Unsubscribe(space, tuple(held)))
    if session.durable is not None:
        session.durable.poll()  # record the progress now, so that the client sees no duplicates if it resumes elsewhere
    pushes = []
    for name in names:
        session.unsubscribe(space, name)
        pushes.append(Push((_UNSUBSCRIBED[space], name, _count(session, space))))
    if session.catch_up is not None:
        session.catch_up.forget(space, set(names))
    session.pipeline.update_ordinary()
    return Several(tuple(pushes) or (Push((_UNSUBSCRIBED[space], None, _count(session, space))),))


def _count(session: Session, space: str) -> int:
    return len(session.subscribed["shard"]) if space == "shard" else session.subscription_count


def bus_subscribe(session: Session, command: commands.BusSubscribe) -> Reply:
    """Subscribes from just after `since`, or else from the newest message, and confirms with that ID.

    Without `since`, the command has waited for a read index (sessions/message_barrier.py).
    """
    channel, since = command
    held = session.subscribed["bus"]
    if not _is_ready(session) or session.registry.listeners.refuse(session):
        return NOTHING
    if len(held) >= SUBSCRIPTIONS_PER_SESSION_MAX:
        return refusals.TOO_MANY_SUBSCRIPTIONS
    if not session.registry.has_room_for_subscriptions:
        return refusals.SUBSCRIPTIONS_FULL
    begin = partial(_begin_bus_subscription, session, channel)
    if session.backend.view.has_special_rules and session.backend.view.rule_of(channel).durability == NONE:
        return refusals.NO_HISTORY if since is not None else begin(None)
    if since is not None:
        return resume(session, channel, since, begin)
    return answer_after(session, command, partial(session.backend.history.end, channel), begin)


def _begin_bus_subscription(session: Session, channel: bytes, start: MessageId | None) -> Reply:
    """Subscribes to the channel's messages after `start`, and returns the confirmation.

    `start` is None for a channel with durability `none`, which has neither history nor message IDs.
    """
    if start is not None and not _is_ready(session):
        return NOTHING
    session.subscribe("bus", channel)
    if start is not None:
        session.need_catch_up().restart(("bus", channel, None), start)
        session.want_turn()
    session.pipeline.update_ordinary()
    return Several((Push((b"bus.subscribe", channel, *_confirmed_ids(start))),))


def _confirmed_ids(start: MessageId | None) -> tuple[bytes | None, ...]:
    """Returns the IDs to put in a confirmation. A client resumes from the last of these IDs.

    For a channel without messages, the first ID is 0-0, because clients up to 0.6 treat any other value as the ID of a
    real message.
    """
    if start is None:
        return (None,)
    return (ID_MIN.to_bytes(), start.to_bytes()) if start.seq == START_SEQ else (start.to_bytes(),)


def bus_unsubscribe(session: Session, command: commands.BusUnsubscribe) -> Reply:
    if not _is_ready(session):
        return NOTHING
    session.unsubscribe("bus", command.channel)
    if session.catch_up is not None:
        session.catch_up.forget("bus", {command.channel})
    session.pipeline.update_ordinary()
    return Several((Push((b"bus.unsubscribe", command.channel, session.subscription_count)),))


# --- cluster-wide subscription queries --------------------------------------------------------------------------------


def pubsub_channels(session: Session, command: commands.PubsubChannels) -> Reply:
    question = cluster_query.Channels(command.pattern, command.shard)

    def reply(answers: list[cluster_query.Names]) -> Steps:
        names = yield from cluster_query.joined(answers)
        return refusals.ANSWER_TOO_LARGE if names is None else list(names)

    return _ask(session, question, cluster_query.Names, reply)


def pubsub_numpat(session: Session, _: commands.PubsubNumpat) -> Reply:
    def reply(answers: list[cluster_query.Names]) -> Steps:
        names = yield from cluster_query.joined(answers)
        return refusals.TOO_MANY_PATTERNS if names is None else len(names)

    return _ask(session, cluster_query.Patterns(), cluster_query.Names, reply)


def pubsub_numsub(session: Session, command: commands.PubsubNumsub) -> Reply:
    channels = command.channels

    def reply(answers: list[cluster_query.Counts]) -> Steps:
        fit = [answer.counts for answer in answers if len(answer.counts) == len(channels)]
        items: list[Reply] = []
        for channel, *counts in zip(channels, *fit, strict=True):
            items += (channel, sum(counts))
            yield 1
        return items

    if "r" in session.flags and (topology := session.backend.topology()).node not in topology.leaders:
        # Redis Cluster clients, such as Socket.IO's adapters, sum the counts of all nodes. The master already reports
        # the total, so a replica must report 0.
        return [item for channel in channels for item in (channel, 0)]
    if not channels or (len(channels) <= KEYS_PER_STEP and session.registry.is_only_node()):  # there is nobody to ask
        count_here = session.registry.fanout.subscriber_count
        return [item for channel in channels for item in (channel, count_here(channel, command.shard))]
    return _ask(session, cluster_query.Numsub(list(channels), command.shard), cluster_query.Counts, reply)


def _ask(
    session: Session,
    question: cluster_query.Question,
    kind: type[cluster_query.AnswerT],
    reply: Callable[[list[cluster_query.AnswerT]], Steps],
) -> Reply:
    """Asks all nodes a question, and answers the client with the result of `reply` applied to their answers.

    This node's answer reflects the moment at which the command runs, unless computing it takes more than one scheduling
    quantum.
    """
    respond = answer_later(session)
    own: list[cluster_query.AnswerT] = []

    def ask_own() -> Task[None]:
        answer = yield from cluster_query.answer(session.registry, question)
        assert isinstance(answer, kind)
        own.append(answer)

    session.registry.queue.advance(asking := ask_own())

    def gathered(answers: list[bytes]) -> Steps:
        yield from asking
        every: list[Any] = [*own, *cluster_query.decode_answers(answers, kind)]
        return (yield from reply(every))

    session.backend.ask_peers(cluster_query.encode(question), lambda answers: respond(lambda: gathered(answers)))
    return NOTHING
