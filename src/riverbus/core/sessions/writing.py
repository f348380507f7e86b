"""The session side of the write path: checks writes, submits them to the backend, and turns their results into replies.

A *plain* write is a cheap command on a single key or channel that needs no handler, such as a typical PUBLISH or SET.
To save calls, plain writes from all connections are submitted together as one `Write`, whatever their commands and
shards. The Rust extension reserves a slot for each write in its connection's reply queue (the `tickets`), and
`_on_batch` fills the slots when the results arrive. Each command has the same effect and reply as it would have alone.
Other writes go through their handlers, which call `write_to` or `write_by_plan`.

A publish with durability `memory` is answered as soon as a quorum holds it in memory. Commands that must follow the
connection's writes still wait for the commit, so that the connection reads its own writes. If the commit fails after
the reply was sent, the failure can only be counted.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from operator import attrgetter
from typing import TYPE_CHECKING, Protocol, TypeAlias

from riverbus import limits
from riverbus._native import size_of
from riverbus.commands import (
    Command,
    Order,
    Trigger,
    XAdd,
    XTrim,
    count_of,
    in_database,
    is_plain,
    keys_of,
    name_of,
)
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.loop.steps import NOTHING, Task
from riverbus.core.model.counters import MEMORY_UNCONFIRMED, Counters
from riverbus.core.model.rules import MEMORY, QUORUM
from riverbus.core.ports.writes import Result, Write, ack_of, payloads_of
from riverbus.core.sessions import stored_rights
from riverbus.core.sessions.long_replies import KeyFetcher
from riverbus.messages import BusError, ErrorReply, Reply, Several

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry
    from riverbus.core.sessions.session import Session

# A write in several steps. Each step yields one command for each of some shards, and is sent their results. The
# generator's return value is the reply.
Plan: TypeAlias = Generator[dict[int, Command], Sequence[Result], Result]

_RIGHTS, _DATABASE = attrgetter("rights"), attrgetter("database")
_WRITE = Order.WRITE  # cached, because an enum lookup is as slow as a call


class WritePrefetch(KeyFetcher, Protocol):
    """Loads from disk the data that a write must read before it is proposed (core/local/write_prefetch.py)."""

    def lacks_for_rights(self, session: Session, command: Command) -> bool: ...

    def for_command(self, session: Session, command: Command, behind: Sequence[Command], at: int) -> Task[None] | None:
        """Returns a task that loads the data that the command needs, or None if all of it is in memory.

        The command may start once the task has finished. The session is resumed whenever the task can make progress.
        The task raises DiskStuck if the command must be rejected.
        """


class TransactionBatch(Protocol):
    """Collects transactions that can be submitted without queueing each command
    (core/handlers/short_transactions.py).
    """

    def take_inputs(self, inputs: dict[Session, list[Command]]) -> None: ...

    def take_all(self, session: Session, commands: Sequence[Command], at: int) -> int | None: ...

    def submit(self) -> None: ...


def is_allowed_now(session: Session, command: Command) -> bool:
    """True if the session's restricted user may run the command. Also returns False if only its pipeline can decide."""
    prefetcher = session.registry.prefetcher
    rights = session.rights
    assert rights is not None
    if (prefetcher is not None and prefetcher.lacks_for_rights(session, command)) or rights.denial(command) is not None:
        return False
    stored = in_database(command, session.database) if session.database else command
    return not rights.names_in_doubt(stored) or stored_rights.is_settled(session.registry, rights, stored)


def start_batch(session: Session, command: Command, behind: Sequence[Command], at: int) -> int:
    """Submits `command` and the commands from `behind[at]` on, as far as they are plain writes that may start now.

    Returns the number of commands submitted. Every other command, including a rejected write, is left to its handler.
    """
    writes = session.registry.connections.plain_writes(command, behind, at)
    left = start_all(session.registry, [session] * len(writes), writes)
    return len(writes) - len(left.get(session, ()))


def start_triggers(session: Session, first: Trigger, behind: Sequence[Command], at: int) -> int:
    """Submits `first` and the triggers from `behind[at]` on, as far as nothing refuses them. Returns their number."""
    pusher, now = session.registry.applied.web_clients, session.backend.time()
    end = min(len(behind), at + limits.BATCH_COMMANDS_MAX - 1)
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


def start_all(registry: Registry, writers: list[Session], writes: list[Command]) -> dict[Session, list[Command]]:
    """Submits plain writes. `writers` and `writes` are parallel lists, with the sending session for each write.

    Returns, by session, the first write that is rejected or must wait, followed by that session's later writes.
    """
    view = registry.backend.view
    is_checked = bool(view.full_shards) or view.has_special_rules or needs_node_size(registry)
    left: dict[Session, list[Command]] = {}
    if not (is_checked or any(map(_RIGHTS, writers)) or any(map(_DATABASE, writers))):
        _submit(registry, writers, writes, QUORUM)
        return left
    sessions: list[Session] = []
    batch: list[Command] = []
    ack = QUORUM
    for session, command in zip(writers, writes, strict=True):
        if session in left or (session.rights is not None and not is_allowed_now(session, command)):
            left.setdefault(session, []).append(command)
            continue
        logged = in_database(command, session.database) if session.database else command
        admitted = admit(session, logged) if is_checked else (logged, QUORUM)
        if admitted is None:
            left[session] = [command]
            continue
        logged, its_ack = admitted
        if its_ack != ack:  # all commands in a `Write` share one durability
            _submit(registry, sessions, batch, ack)
            sessions = []
            batch = []
            ack = its_ack
        sessions.append(session)
        batch.append(logged)
    _submit(registry, sessions, batch, ack)
    return left


def admit(session: Session, command: Command) -> tuple[Command, str] | None:
    """Returns a plain write in the form to be logged, and its durability. Returns None if it is rejected or
    must wait.
    """
    backend = session.backend
    view = session.backend.view
    if view.full_shards and backend.shard_of(keys_of(command)[0]) in view.full_shards:
        return None
    ack = ack_of(command, view.rule_of) if view.has_special_rules else QUORUM
    return (with_node_size(session.registry, command), ack) if isinstance(ack, str) else None


def _submit(registry: Registry, writers: list[Session], writes: list[Command], ack: str) -> None:
    """Reserves a reply slot for each plain write, and submits the writes in batches of bounded size."""
    for commands, tickets in registry.connections.reserve(writers, writes):
        registry.counters.count_calls(tickets.counts_by_name())
        since = registry, writers[0].active_at
        client = tickets.only_connection
        count = tickets.count
        size = tickets.size
        registry.backend.submit(Write(commands, _on_batch, client, since, ack, count, size, tickets=tickets))


def _on_batch(write: Write[tuple[Registry, float]]) -> None:
    """Fills the reply slots of plain writes with their results, and records their latency.

    This is the `done` callback of the `Write`. If the write spans several shards, it is called once for each shard.
    """
    (registry, began) = write.slot
    tickets = write.tickets
    counters = registry.counters
    assert tickets is not None
    if write.is_held and write.is_final:
        _count_unconfirmed(counters, write)
        tickets.confirm()
        return
    usec = (registry.backend.time() - began) * 1e6
    for name, count in tickets.counts_by_name():
        counters.latencies[name].observe(usec, count)
    slow_usec = registry.settings.slow_usec
    if 0 <= slow_usec <= usec:
        slow = list(zip(tickets.connections(), write.commands, strict=True))
        if slow_usec:
            slow = list(dict(reversed(slow)).items())  # log only the first command of each connection
        for session, command in slow:
            registry.slowlog.add(command, usec, session)
    replies = _with_errors(counters, write) if write.may_have_errors else write.results
    answered = tickets.reply(replies, write.is_final)
    if not write.is_final:
        counters.early_answers += answered


def needs_node_size(registry: Registry) -> bool:
    """True if stream-node-max-entries differs from the default, so that trims must pass through `with_node_size`."""
    return registry.settings.stream_node_entries != limits.STREAM_NODE_ENTRIES


def with_node_size(registry: Registry, command: Command) -> Command:
    """Returns the command with the configured stream node size added to its trim option, if it has that option.

    As in Redis, an approximate trim (`~`) removes only whole nodes, and a setting of 0 means no limit on their size.
    Large entries lead to smaller nodes, but the replicas derive that smaller size from the stream itself.
    """
    if not isinstance(command, (XAdd, XTrim)) or (trim := command.trim) is None:
        return command
    most = registry.settings.stream_node_entries or limits.STREAM_NODE_ENTRIES_MAX
    return command if most == trim.node_entries else command._replace(trim=trim._replace(node_entries=most))


def write_to(session: Session, shard: int | None, command: Command) -> Reply:
    """Submits one command for a handler, and replies with its result. If `shard` is None, the key selects the shard."""
    pipeline = session.pipeline
    backend = session.backend
    ack = ack_of(command, backend.view.rule_of) if backend.view.has_special_rules else QUORUM
    if isinstance(ack, ErrorReply):
        return ack
    if ack == MEMORY and pipeline.owner is not pipeline:
        ack = QUORUM
    size = size_of(command)
    pending = PendingReply(pipeline.owner, _WRITE, count_of(command), size)
    pipeline.expect(pending)
    backend.submit(Write((command,), on_written, session, pending, ack, 0, size, None if shard is None else (shard,)))
    return NOTHING


def on_written(write: Write[PendingReply]) -> None:
    """Answers a single session's write with its results. The write's `slot` is a `PendingReply`."""
    session: Session = write.client  # type: ignore[assignment]
    pending = write.slot
    results = write.results
    if write.is_held and write.is_final:
        _count_unconfirmed(session.counters, write)
        if not session.is_closed:
            session.end(_WRITE, 0, pending.charge_bytes)
            session.on_answered()
        return
    if session.is_closed:
        return
    session.pipeline.window.measured += write.work
    if write.may_have_errors and (pending.count > 1 or isinstance(results[0], BusError)):
        reply: Reply = Several(_with_errors(session.counters, write, pending.name))
    else:
        reply = results[0] if len(results) == 1 else Several(results)
        if session.rights is not None:
            reply = stored_rights.checked_reply(session, write.commands[0], reply)
    if not write.is_final:
        session.counters.early_answers += pending.count
        session.begin(_WRITE, 0, pending.charge_bytes)
    pending.resolve(reply)


def _with_errors(counters: Counters, write: Write, name: str = "") -> list[Reply]:
    """Returns the replies for a batch that contains errors. Each error is counted, and repeated per merged publish."""
    replies: list[Reply] = list(write.results)
    for at, result in enumerate(replies):
        if isinstance(result, BusError | ErrorReply):
            command = write.commands[at]
            error = error_reply(result) if isinstance(result, BusError) else result
            times = count_of(command)
            counters.count_failure(name_of(command) or name, error, times)
            replies[at] = Several([error] * times)
    return replies


def _count_unconfirmed(counters: Counters, write: Write) -> None:
    """Counts the messages that were acknowledged early (durability `memory`) and then failed to commit."""
    if write.may_have_errors:
        for command, result in zip(write.commands, write.results, strict=True):
            if isinstance(result, BusError):
                counters.dropped[MEMORY_UNCONFIRMED] += count_of(command)


# --- writes in several steps ------------------------------------------------------------------------------------------


def write_by_plan(session: Session, command: Command, plan: Plan, *, is_alone: bool = False) -> Reply:
    """Starts a multi-step write whose `plan` returns the reply. With `is_alone`, later commands wait for that reply."""
    pipeline = session.pipeline
    pending = PendingReply(pipeline.owner, _WRITE, 1, size_of(command))
    pipeline.expect(pending, is_alone)
    follow(session, plan, pending.resolve)
    return NOTHING


def follow(
    session: Session, plan: Plan, done: Callable[[Reply], None], results: Sequence[Result] | None = None
) -> None:
    """Submits the steps of a plan one at a time while the client is connected, and passes the reply to `done`."""

    def go_on(write: Write) -> None:
        if not session.is_closed:
            session.pipeline.window.measured += write.work
            follow(session, plan, done, write.results)

    if session.is_closed:
        return
    try:
        step = next(plan) if results is None else plan.send(results)
    except StopIteration as end:
        done(error_reply(end.value) if isinstance(end.value, BusError) else end.value)
    except OSError as error:  # a step needed on-disk history that cannot be read
        done(session.registry.reads.report(error))
    else:
        session.backend.submit(Write([*step.values()], go_on, session, shards=[*step]))
