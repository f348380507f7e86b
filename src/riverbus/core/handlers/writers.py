"""Handles BUS.TAKE, BUS.APPEND, BUS.STEP, BUS.END and BUS.LEASE, the Redis commands of a stream writer.

commands/writers.py defines these commands.
"""

from __future__ import annotations

from riverbus import commands
from riverbus.commands import WRITER_OUTCOMES, StreamTake, StreamVerdict, StreamWrite, written_of
from riverbus.core.delivery.lease_calls import LeaseCall
from riverbus.core.delivery.replies import error_reply
from riverbus.core.handlers.reads import expect
from riverbus.core.loop.steps import NOTHING
from riverbus.core.ports.writes import ack_of
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import count_publishes
from riverbus.core.sessions.writing import Plan, write_by_plan
from riverbus.core.state.replies import WRONG_TYPE
from riverbus.messages import BusError, ErrorReply, Reply
from riverbus.messages.http_streams import LeaseNews

_IN_TRANSACTION = ErrorReply("ERR Command not allowed inside a transaction")
_ERRORS = {verdict: ErrorReply(f"ERR {reason}") for verdict, reason in commands.WRITER_REFUSALS.items()}
_ERRORS[StreamVerdict.OTHER_TYPE] = WRONG_TYPE


def bus_take(session: Session, command: commands.BusTake) -> Reply:
    pusher = session.registry.applied.web_clients
    take = StreamTake(**command._asdict()).at_level(session.backend.view.level)
    return _submit(session, take if pusher is None else pusher.with_hooks(take))


def bus_step(session: Session, command: commands.BusStep) -> Reply:
    return _submit(session, commands.write_of_step(*command))


def bus_append(session: Session, command: commands.BusAppend) -> Reply:
    write = commands.write_of_writer(command.key, command.producer, command.bodies, command.end)
    view = session.backend.view
    if view.has_special_rules and isinstance(refusal := ack_of(write, view.rule_of), ErrorReply):
        return refusal
    return _submit(session, write)


def bus_lease(session: Session, command: commands.BusLease) -> Reply:
    if session.pipeline.execution is not None:
        return _IN_TRANSACTION
    _LeaseWait(session, command).start()
    return NOTHING


def _submit(session: Session, write: StreamTake | StreamWrite) -> Reply:
    if session.pipeline.execution is not None:
        return _IN_TRANSACTION
    pusher = session.registry.applied.web_clients
    is_counted = isinstance(write, StreamTake) or bool(write.bodies)  # a writer can always renew or end its stream
    if pusher is not None and is_counted and (refusal := pusher.gate.refusal_of_stream_write(session, write.key)):
        return refusal
    return write_by_plan(session, write, _plan(session, write))


def _plan(session: Session, write: StreamTake | StreamWrite) -> Plan:
    """Logs the write, and returns its verdict in words."""
    shard = session.backend.shard_of(write.key)
    began = session.backend.time()
    [result] = yield {shard: write}
    if isinstance(write, StreamWrite):
        count_publishes(session, len(write.bodies), began, result)
    if not isinstance(result, bytes):
        return result
    written = written_of(result)
    if written.verdict in _ERRORS:
        return _ERRORS[written.verdict]
    outcome = WRITER_OUTCOMES[written.verdict].encode()
    reply: dict[Reply, Reply] = {b"outcome": outcome, b"id": written.tail.to_bytes()}
    if isinstance(write, StreamTake):
        reply |= {b"attempt": written.epoch, b"messages": written.seq, b"shard": shard}
        reply[b"ttl"] = written.ttl_ms or write.terms.ttl_ms
    return reply


class _LeaseWait:
    """BUS.LEASE as the blocked read of its session."""

    is_asking = False

    def __init__(self, session: Session, command: commands.BusLease) -> None:
        self._session = session
        self._pending = expect(session, is_alone=True)
        self._pending.asked = None  # it waits by its nature, which is nothing for SLOWLOG
        self._call = LeaseCall(session.registry, command.key, command.request, self._on_news)

    def start(self) -> None:
        self._session.blocked_read = self
        self._call.start()

    def give_up(self) -> None:
        self._call.cancel()
        if self._session.blocked_read is self:
            self._session.blocked_read = None

    def unblock(self, reply: Reply) -> None:
        if isinstance(reply, ErrorReply):
            self._answer(reply)
        else:
            self._call.on_timeout()

    def _on_news(self, news: LeaseNews | BusError) -> None:
        if isinstance(news, BusError):
            self._answer(error_reply(news))
        else:
            self._answer({b"index": news.position, b"writers": [*news.writers]})

    def _answer(self, reply: Reply) -> None:
        self.give_up()
        if not self._session.is_closed:
            self._pending.resolve(reply)
