"""Handles XREADGROUP, which goes through the Raft log because all nodes must agree on which consumer has which entry.

A read with BLOCK makes its first attempt immediately, usually in a batch with other connections (blocking.py). If the
result is empty, the read waits on this node and tries again when new entries may be available. Every attempt lets the
older consumers of other nodes go first. If they take the entries, the read keeps its position in the wait queue. The
read also tries again if the cluster had no leader in the meantime. If the key or the group no longer exists, the client
receives the corresponding error.

A read of keys in several shards needs one log operation per shard. Before it submits them, this node checks that the
group exists on every key. Without that check, one shard could assign entries to a consumer that never sees them,
because the consumer's reply is the error from another shard.
"""

from __future__ import annotations

from functools import partial
from typing import Self

from riverbus.commands import XInfoGroups, XReadGroup
from riverbus.core.delivery.waiting import BlockedRead
from riverbus.core.handlers.blocking import RETRY_S, BlockingWrite
from riverbus.core.handlers.parts import bounded, by_shard, put_together
from riverbus.core.handlers.reads import query
from riverbus.core.loop.cold_reads import STUCK, STUCK_REPLY
from riverbus.core.loop.steps import NOTHING
from riverbus.core.ports.queries import StreamLastId, UnreadEntries
from riverbus.core.ports.writes import Result, Write, first_error
from riverbus.core.sessions import stored_rights
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import write_to
from riverbus.limits import QUANTUM_US
from riverbus.messages import ID_MAX, NULL_ARRAY, BusError, ErrorReply, MessageId, OutcomeUnknown, Reply


def xreadgroup(session: Session, command: XReadGroup) -> Reply:
    """Handles XREADGROUP: as one write if it has one shard and does not block, or else as a `GroupRead`."""
    parts = by_shard(session, bounded(session.registry, command))
    if len(parts) == 1 and command.block_ms is None:
        return write_to(session, *parts.popitem())
    session.pipeline.adopt(read := GroupRead.of(session, command))
    read.parts = parts
    read.ask()
    return NOTHING


class GroupRead(BlockingWrite):
    """An XREADGROUP that may wait, or that is of several shards."""

    __slots__ = ("_last_ids", "_only_registers", "parts")
    command: XReadGroup

    def __init__(self, session: Session, command: XReadGroup, name: str, keys: tuple[bytes, ...]) -> None:
        self.group = command.group
        self.is_asking = self._has_stepped_aside = self._only_registers = False
        self._last_reply = NULL_ARRAY if command.block_ms is None else None
        self.parts: dict[int, XReadGroup] = {}  # by shard. One that began in a batch has them once it blocks
        self._last_ids: list[MessageId] | None = None  # of its streams, when it last asked several shards

    @staticmethod
    def takes(session: Session, command: XReadGroup) -> bool:
        """True if the read can start in a batch, because it waits for new entries of one shard.

        Others read the replica, and perhaps the disk, beforehand.
        """
        if command.block_ms is None or command.claim_ms is not None or any(command.after):
            return False
        return len(command.keys) == 1 or len(set(map(session.backend.shard_of, command.keys))) == 1

    @classmethod
    def start_all(cls, registry: Registry, batch: list[Self]) -> None:
        commands = [bounded(registry, each.command) for each in batch]
        if registry.blocked.order.remote or registry.blocked.order.own:
            commands = [each._first_attempt(command) for each, command in zip(batch, commands, strict=True)]
        cls.submit_all(registry, batch, commands)

    def _first_attempt(self, command: XReadGroup) -> XReadGroup:
        """Returns the command for the log. It takes nothing if other consumers of the group have waited longer.

        A read of the pending entries after the last possible ID still checks the group and creates the consumer.
        """
        order, whole = self.session.registry.blocked.order, self.command
        waits_for_new = whole.block_ms is not None and whole.claim_ms is None and not any(whole.after)
        self._only_registers = waits_for_new and any(order.has_waiters(key, self.group) for key in self.channels)
        return command._replace(after=(ID_MAX,) * len(command.keys)) if self._only_registers else command

    def _wait_in_line(self) -> None:
        """Continues after an attempt that only registered: tries again if an entry is left over for this read."""
        backend, waiting = self.session.backend, self.session.registry.blocked.waiting
        for key in self.channels:
            unread = self._unread(key)
            if unread is None or (unread and unread > self._count_ahead(waiting.waiters_of(key))):
                self.wake()
                return
            if unread:  # the number is an estimate, so the waiters ahead may leave some
                backend.schedule(backend.time() + RETRY_S, partial(self._wake_if_unread, key))

    def _wake_if_unread(self, key: bytes) -> None:
        if self.session.blocked_read is self and not self.is_withheld and self._unread(key) != 0:
            self.wake()

    def _count_ahead(self, waiters: list[BlockedRead]) -> int:
        return sum([it.group == self.group and not it.is_withheld for it in waiters[: waiters.index(self)]])

    def _available(self) -> tuple[bytes, int] | None:
        for key in self.channels:
            if (unread := self._unread(key)) != 0:
                return None if unread is None else (key, unread)
        return (self.channels[0], 0) if self.command.claim_ms is None else None

    def _unread(self, key: bytes) -> int | None:
        """Returns the number of entries that the group has not read, or None if only an attempt can tell."""
        backend = self.session.backend
        try:
            return backend.query(backend.shard_of(key), UnreadEntries(key, self.command.group))
        except OSError:  # the order is not worth a wait for the disk
            return None

    def ask(self) -> None:
        """Submits the XREADGROUP to the log. With several shards, it first checks that each key has the group."""
        if self.session.rights is not None and (refusal := self.session.refusal_of(self.command)) is not None:
            self._end(refusal)  # for example, messages were published while it waited
            return
        self.is_asking = True
        if self.command.claim_ms is not None and self.session.blocked_read is self:
            self.session.registry.queue.spend(QUANTUM_US)  # the entries that it may claim are looked up
        if len(self.parts) == 1:
            self._submit(self.parts)
        else:
            self.session.backend.await_read_index(
                map(self.session.backend.shard_of, self.channels), self._on_read_index
            )

    def _on_read_index(self, error: BusError | None) -> None:
        if error is not None:
            self._on_error(error, may_retry=True)
        else:
            self.session.registry.reads.call(self._poll, self._submit, self._on_unreadable)

    def _poll(self) -> dict[int, XReadGroup]:
        """Returns the XREADGROUP split by shard, for the log, and notes the last ids of its streams.

        If a key lacks the group, it returns only the read of that key, whose reply will be the error.
        """
        if (wrong := self._without_group()) is not None:
            return by_shard(self.session, wrong)  # the answer to this says what is wrong
        self._last_ids = self._read_last_ids()
        return self.parts

    def _on_unreadable(self, error: ErrorReply) -> None:
        self._on_error(STUCK if error is STUCK_REPLY else BusError(error.text.removeprefix("ERR ")), may_retry=False)

    def _may_have_news(self) -> bool:
        """True if the last id of a stream has changed since `_poll`, or can't be read."""
        try:
            return self._last_ids != self._read_last_ids()
        except OSError:
            return True

    def _read_last_ids(self) -> list[MessageId]:
        backend = self.session.backend
        return [backend.query(backend.shard_of(key), StreamLastId(key)) for key in self.channels]

    def _without_group(self) -> XReadGroup | None:
        """Returns the command, reduced to the first key that has no such group. None if all keys have it."""
        for key, after in zip(self.command.keys, self.command.after, strict=True):
            groups = query(self.session, key, XInfoGroups(key))
            if not isinstance(groups, list) or all(group[b"name"] != self.group for group in groups):
                return self.command._replace(keys=(key,), after=(after,), block_ms=None)
        return None

    def _submit(self, parts: dict[int, XReadGroup]) -> None:
        if self.session.blocked_read is None:
            parts = {shard: self._first_attempt(part) for shard, part in parts.items()}
        self.session.backend.submit(Write([*parts.values()], self._on_written, self.session, shards=[*parts]))

    def _on_written(self, write: Write) -> None:
        results = write.results
        self.on_result(
            results[0] if len(results) == 1 else first_error(results) or put_together(self.command, [*results])
        )

    def on_result(self, result: Result) -> None:
        """Answers the client with an attempt's result, or goes on waiting if that is empty and time is left."""
        session = self.session
        if isinstance(result, BusError):
            self._on_error(result, may_retry=not isinstance(result, OutcomeUnknown))
            return
        self.is_asking = False
        if session.is_closed:
            return
        has_registered, self._only_registers = self._only_registers and type(result) is not ErrorReply, False
        if result is not NULL_ARRAY and not has_registered:
            self._end(result if session.rights is None else stored_rights.checked_reply(session, self.command, result))
        elif self._last_reply is not None:
            self._end(self._last_reply)
        else:
            if session.blocked_read is None:
                self.parts = self.parts or by_shard(session, bounded(session.registry, self.command))
                self.block()
            if has_registered and session.blocked_read is self:
                self._wait_in_line()
            elif self._last_ids is not None and self._may_have_news():
                self._pass_on()  # a shard that had answered may have got a message while another had not
