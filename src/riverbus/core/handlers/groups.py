"""XREADGROUP. It is an operation of the log, because all nodes must know which consumer has which entry.

A read with BLOCK asks at once. If the answer is empty, it waits on this node (delivery/waiting.py) and asks again when
there may be something for it. If it gets nothing again, because a consumer on another node was faster, it keeps its
position in line. It also asks again if the cluster had no leader meanwhile. If the key or the group is gone, the client
gets that error.

Keys of several shards need an operation each. This node first checks that every key has the group. Otherwise entries
could be handed out to a consumer that sees only the error of another key.
"""

from __future__ import annotations

from riverbus.commands import ChannelGroupCreate, XGroupCreate, XInfoGroups, XReadGroup
from riverbus.core.handlers.blocking import BlockingWrite
from riverbus.core.handlers.parts import bounded, by_shard, put_together
from riverbus.core.handlers.reads import query
from riverbus.core.handlers.streams import expects_one_log
from riverbus.core.loop.cold_reads import STUCK, STUCK_REPLY
from riverbus.core.loop.steps import NOTHING
from riverbus.core.model.levels import STREAMS_APART
from riverbus.core.ports.queries import StreamLastId
from riverbus.core.ports.writes import Write, first_error
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import write_to
from riverbus.limits import QUANTUM_US
from riverbus.messages import NULL_ARRAY, BusError, ErrorReply, MessageId, OutcomeUnknown, Reply


def create(session: Session, command: XGroupCreate | ChannelGroupCreate) -> Reply:
    """At lower levels every stream shares its channel's log."""
    level = session.backend.view.levels[session.backend.shard_of(command.key)]
    is_on_channel = type(command) is ChannelGroupCreate or expects_one_log(session, command.key)
    kind = ChannelGroupCreate if is_on_channel and level >= STREAMS_APART else XGroupCreate
    return write_to(session, None, kind(*command))


def xreadgroup(session: Session, command: XReadGroup) -> Reply:
    parts = by_shard(session, bounded(session, command))
    if len(parts) == 1 and command.block_ms is None:
        return write_to(session, *parts.popitem())
    GroupRead(session, command, parts).ask()
    return NOTHING


class GroupRead(BlockingWrite[XReadGroup]):
    """An XREADGROUP that may wait, or that is of several shards."""

    __slots__ = ("_last_ids", "_parts")

    def __init__(self, session: Session, command: XReadGroup, parts: dict[int, XReadGroup]) -> None:
        BlockingWrite.__init__(self, session, command, command.keys, command.group, command.block_ms)
        self._parts = parts
        self._last_ids: list[MessageId] | None = None  # of its streams, when it last asked several shards

    def ask(self) -> None:
        self.is_asking = True
        if self._command.claim_ms is not None and self._session.blocked_read is self:
            self._session.registry.queue.spend(QUANTUM_US)  # the entries that it may claim are looked up
        if len(self._parts) == 1:
            self._submit(self._parts)
        else:
            self._session.backend.await_read_index(
                map(self._session.backend.shard_of, self.channels), self._on_read_index
            )

    def _on_read_index(self, error: BusError | None) -> None:
        if error is not None:
            self._on_error(error, may_retry=True)
        else:
            self._session.registry.reads.call(self._poll, self._submit, self._on_unreadable)

    def _poll(self) -> dict[int, XReadGroup]:
        if (wrong := self._without_group()) is not None:
            return by_shard(self._session, wrong)  # the answer to this says what is wrong
        self._last_ids = self._read_last_ids()
        return self._parts

    def _on_unreadable(self, error: ErrorReply) -> None:
        self._on_error(STUCK if error is STUCK_REPLY else BusError(error.text.removeprefix("ERR ")), may_retry=False)

    def _may_have_news(self) -> bool:
        try:
            return self._last_ids != self._read_last_ids()
        except OSError:
            return True

    def _read_last_ids(self) -> list[MessageId]:
        backend = self._session.backend
        return [backend.query(backend.shard_of(key), StreamLastId(key)) for key in self.channels]

    def _without_group(self) -> XReadGroup | None:
        """The command, reduced to the first key that has no such group."""
        for key, after in zip(self._command.keys, self._command.after, strict=True):
            groups = query(self._session, key, XInfoGroups(key))
            if not isinstance(groups, list) or all(group[b"name"] != self.group for group in groups):
                return self._command._replace(keys=(key,), after=(after,), block_ms=None)
        return None

    def _submit(self, parts: dict[int, XReadGroup]) -> None:
        self._session.backend.submit(Write([*parts.values()], self._on_written, self._session, shards=[*parts]))

    def _on_written(self, write: Write) -> None:
        session, results = self._session, write.results
        reply = results[0] if len(results) == 1 else first_error(results) or put_together(self._command, [*results])
        if isinstance(reply, BusError):
            self._on_error(reply, may_retry=not isinstance(reply, OutcomeUnknown))
            return
        self.is_asking = False
        if session.is_closed:
            return
        if reply is not NULL_ARRAY:
            self._end(reply)
        elif self._last_reply is not None:
            self._end(self._last_reply)
        else:
            if session.blocked_read is None:
                self.block()
            if self._last_ids is not None and self._may_have_news():
                self._pass_on()  # a shard that had answered may have got a message while another had not
