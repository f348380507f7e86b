"""A connection's side of the write path: it admits writes, submits them, and turns their results into replies.

Consecutive plain writes are one batch, whatever their commands and shards. A batch has one slot in the line of replies,
so its bookkeeping is done once. Each command has the effect and the reply that it would have alone.

A publish of durability `memory` is answered once a majority holds it. Whatever waits for the connection's writes goes
on waiting until the commit, so that a connection sees what it has written. A failure after the answer is only counted.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from typing import TYPE_CHECKING, Protocol, TypeAlias

from riverbus import limits
from riverbus._native import size_of
from riverbus.commands import (
    FACTS,
    PUBLISH_NAMES,
    Command,
    Order,
    Publish,
    XAdd,
    XTrim,
    count_of,
    in_database,
    keys_of,
    name_of,
)
from riverbus.core.delivery.outbox import Owner, PendingReply, error_reply
from riverbus.core.loop.steps import NOTHING, Task
from riverbus.core.model.counters import MEMORY_UNCONFIRMED
from riverbus.core.model.levels import DERIVED_NODES
from riverbus.core.model.rules import MEMORY, QUORUM
from riverbus.core.ports.queries import NodeEntries
from riverbus.core.ports.writes import Result, Write, ack_of
from riverbus.core.sessions.inflight import InFlight
from riverbus.core.sessions.long_replies import KeyFetcher
from riverbus.messages import BusError, ErrorReply, Reply, Several

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session

# A write in several steps. Each step yields a command for some shards, and gets their results. It returns the reply.
Plan: TypeAlias = Generator[dict[int, Command], Sequence[Result], Result]

_TRIM_NODES = 100  # the default LIMIT of `~`, in nodes of the configured size
_WRITE = Order.WRITE  # an enum lookup takes as long as a call


class ReplyLine(Owner, Protocol):
    """Where replies wait in order: a connection's pipeline, or the array of an EXEC."""

    inflight: InFlight

    def reserve(self, pending: PendingReply) -> None: ...


class Warming(KeyFetcher, Protocol):
    """Fetches from the disk what a write reads before it is proposed (core/local/warming.py)."""

    def lacks_for_rights(self, session: Session, command: Command) -> bool: ...

    def for_command(self, session: Session, command: Command, behind: Sequence[Command], at: int) -> Task[None] | None:
        """The command may start once the task has ended. The session gets a turn whenever that can go on.

        The task raises DiskStuck if the command has to be refused.
        """


def is_allowed_now(session: Session, command: Command) -> bool:
    """For a restricted user. False also if it would take a read from the disk to know."""
    warming, rights = session.registry.warming, session.rights
    assert rights is not None
    return not (warming is not None and warming.lacks_for_rights(session, command)) and rights.denial(command) is None


def start_batch(session: Session, owner: ReplyLine, command: Command, behind: Sequence[Command], at: int) -> int:
    """Submits `command` with those from `behind[at]` on, as far as they are plain writes that may start now.

    Returns how many it took. Any other command is left to its handler, also one that is refused.
    """
    backend = session.backend
    is_checked = (
        session.rights is not None
        or owner.inflight.reads
        or backend.view.full_shards
        or backend.view.has_special_rules
        or needs_node_size(session)
    )
    database = session.database if owner is session.pipeline else 0  # EXEC has prefixed the keys of its commands
    # A subscriber gets its own message after the reply, which therefore must not wait for another shard.
    end = at if at < len(behind) and owner is session.pipeline and session.is_subscriber else len(behind)
    batch: list[Command] = []
    others: dict[str, int] | None = None
    ack, count, size, first_name = QUORUM, 0, 0, ""
    while (is_plain := (facts := FACTS[type(command)]).is_plain) and (is_plain is True or is_plain(command)):
        if is_checked:
            admitted = _admit(session, owner, command)
            if admitted is None or (batch and admitted[1] != ack):
                break
            command, ack = admitted
        elif database:
            command = in_database(command, database)
        more = size_of(command)
        if size + more > limits.PUBLISH_RUN_BYTES_MAX and batch:
            break
        if type(command) is Publish:
            name, times = PUBLISH_NAMES[command.kind, command.style], len(command.payloads)
        else:
            name, times = facts.name if isinstance(facts.name, str) else facts.name(command), 1
        if not batch:
            first_name = name
        elif name != first_name:
            others = others or {}
            others[name] = others.get(name, 0) + times
        session.counters.commands[name] += times
        batch.append(command)
        count += times
        size += more
        if at == end or count >= limits.BATCH_COMMANDS_MAX:
            break
        command = behind[at]
        at += 1
    if batch:
        if owner is session.pipeline:
            session.last_command = name
        pending = PendingReply(owner, _WRITE, count, size, first_name, batch[0], session.active_at, batch, others)
        owner.reserve(pending)
        backend.submit(Write(batch, _on_written, session, pending, ack, count, size))
    return len(batch)


def _admit(session: Session, owner: ReplyLine, command: Command) -> tuple[Command, str] | None:
    """A plain write as the log takes it, and its ack. None if it is refused, or has to wait."""
    backend = session.backend
    if owner is session.pipeline:  # EXEC has done this for its commands
        if session.rights is not None and not is_allowed_now(session, command):
            return None
        command = in_database(command, session.database)
    if owner.inflight.reads and not owner.inflight.may_start(_WRITE, keys_of(command)):
        return None
    if backend.view.full_shards and backend.shard_of(keys_of(command)[0]) in backend.view.full_shards:
        return None
    ack = _ack(session, owner, command) if backend.view.has_special_rules else QUORUM
    return (with_node_size(session, command), ack) if isinstance(ack, str) else None


def _ack(session: Session, owner: Owner, command: Command) -> str | ErrorReply:
    ack = ack_of(command, session.backend.view.rule_of)
    return QUORUM if ack == MEMORY and owner is not session.pipeline else ack


def needs_node_size(session: Session) -> bool:
    """False if `with_node_size` changes nothing."""
    is_configured = session.registry.settings.stream_node_entries != limits.STREAM_NODE_ENTRIES
    return is_configured or session.backend.view.level < DERIVED_NODES


def with_node_size(session: Session, command: Command) -> Command:
    """A trim with `~` keeps whole nodes, of at most the configured size. A setting of 0 asks for no limit.

    Large entries make smaller nodes. Below level 7 the replicas don't derive that size, so the command carries it.
    """
    if not isinstance(command, (XAdd, XTrim)) or (trim := command.trim) is None:
        return command
    backend, most = session.backend, session.registry.settings.stream_node_entries or limits.STREAM_NODE_ENTRIES_MAX
    if trim.is_approximate and backend.view.level < DERIVED_NODES:
        query = NodeEntries(command.key, most, len(command.body) if isinstance(command, XAdd) else 0)
        node = backend.query(backend.shard_of(command.key), query)
        limit = _TRIM_NODES * most if trim.limit is None and node < most else trim.limit
        return command._replace(trim=trim._replace(node_entries=node, limit=limit))
    return command if most == trim.node_entries else command._replace(trim=trim._replace(node_entries=most))


def write_to(session: Session, shard: int | None, command: Command) -> Reply:
    """For a handler: submits a batch of one, whose result is the reply. Without a `shard`, its key decides."""
    pipeline, backend = session.pipeline, session.backend
    ack = _ack(session, pipeline.owner, command) if backend.view.has_special_rules else QUORUM
    if isinstance(ack, ErrorReply):
        return ack
    size = size_of(command)
    pending = PendingReply(pipeline.owner, _WRITE, count_of(command), size)
    pipeline.expect(pending)
    backend.submit(Write((command,), _on_written, session, pending, ack, 0, size, None if shard is None else (shard,)))
    return NOTHING


def _on_written(write: Write) -> None:
    session: Session = write.client  # type: ignore[assignment]
    pending, results = write.slot, write.results
    if write.is_held and write.is_final:
        _on_confirmed(session, write)
        return
    if session.is_closed:
        return
    if write.may_have_errors and (pending.count > 1 or isinstance(results[0], BusError)):
        reply: Reply = _with_errors(session, write)
    else:
        reply = results[0] if len(results) == 1 else Several(results)
    if not write.is_final:
        session.counters.early_answers += pending.count
        write.slot = PendingReply(None, _WRITE, 0, pending.charge_bytes)
        session.pipeline.inflight.add_unlisted(write.slot, [command[0] for command in write.commands])
    pending.resolve(reply)


def _with_errors(session: Session, write: Write) -> Reply:
    """Counts the errors of a batch, and repeats each for all publishes that its command stands for."""
    replies: list[Reply] = []
    for command, result in zip(write.commands, write.results, strict=True):
        if isinstance(result, BusError | ErrorReply):
            error, times = error_reply(result) if isinstance(result, BusError) else result, count_of(command)
            session.counters.count_error(error, times)
            session.counters.failed[name_of(command) or write.slot.name] += times
            replies += [error] * times
        else:
            replies.append(result)
    return Several(replies)


def _on_confirmed(session: Session, write: Write) -> None:
    """The outcome of a write that was answered early is known: what waits behind it may go on."""
    if write.may_have_errors:
        for command, result in zip(write.commands, write.results, strict=True):
            if isinstance(result, BusError):
                session.counters.dropped[MEMORY_UNCONFIRMED] += count_of(command)
    if not session.is_closed:
        if session.pipeline.has_backlog or session.is_closing or not session.wants_read:
            session.want_resume()
        session.pipeline.inflight.remove(write.slot)


# --- writes in several steps ------------------------------------------------------------------------------------------


def write_by_plan(session: Session, command: Command, plan: Plan, *, is_alone: bool = False) -> Reply:
    """For a handler: what the plan returns is the reply. With `is_alone`, later commands wait for it."""
    pipeline = session.pipeline
    pending = PendingReply(pipeline.owner, _WRITE, 1, size_of(command))
    (pipeline.expect_alone if is_alone else pipeline.expect)(pending)
    follow(session, plan, pending.resolve)
    return NOTHING


def follow(
    session: Session, plan: Plan, done: Callable[[Reply], None], results: Sequence[Result] | None = None
) -> None:
    """Submits one step after the other, as long as the client is there."""
    if session.is_closed:
        return
    try:
        step = next(plan) if results is None else plan.send(results)
    except StopIteration as end:
        done(error_reply(end.value) if isinstance(end.value, BusError) else end.value)
    except OSError as error:  # a step needed history that can't be read
        done(session.registry.reads.report(error))
    else:
        session.backend.submit(
            Write([*step.values()], lambda write: follow(session, plan, done, write.results), session, shards=[*step])
        )
