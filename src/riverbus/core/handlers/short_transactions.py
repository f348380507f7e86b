"""A fast path that submits a short MULTI/EXEC transaction as one write, without queueing or planning its commands.

A transaction is short if it contains only a few plain writes to one shard, no key is watched, and all commands from
MULTI to EXEC have already arrived. Most client libraries send a transaction in one piece. The short transactions of all
connections in one event loop iteration are submitted as one batch.

The log operations, replies and statistics are the same as on the general path in transactions.py. The general path
handles all other transactions, including any short transaction with a command that this node would reject.
"""

from __future__ import annotations

from collections.abc import Sequence

from riverbus import limits
from riverbus._native import ReadBase, Tickets, size_of
from riverbus.commands import FACTS, Command, Exec, Multi, Order, Publish, Transaction, count_of, in_database
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import APPENDING, Result, Write, ack_of
from riverbus.core.sessions.long_replies import CHUNK_BYTES
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.sequencing import SHORT_TRANSACTIONS
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.transaction import FEW_WRITES, QUEUED, reply_of_exec
from riverbus.core.sessions.writing import is_allowed_now, needs_node_size, with_node_size
from riverbus.messages import OK, ErrorReply

_EXEC = Exec()
_COST_US = 15  # what a transaction is charged to the turn's budget, beside 1 us for each write
_FREE, _WRITE, _ALONE = Order.FREE, Order.WRITE, Order.ALONE  # an enum lookup takes as long as a call


class _Exec(ReadBase):
    """A short transaction in flight. Its `slot` is for the reply to EXEC.

    The replies to MULTI and to the queued commands wait in `queued_slot`, so that the socket is written only once.
    """

    __slots__ = ("has_messages", "queued_count", "queued_slot", "size")
    session: Session
    command: Transaction
    has_messages: bool
    queued_count: int
    queued_slot: int
    size: int
    order, is_alone = Order.WRITE, False


class ShortTransactions:
    """Gathers short transactions. Call `submit` before any of their connections starts another command."""

    def __init__(self, registry: Registry) -> None:
        view = registry.backend.view
        logs_every_command = registry.settings.slow_usec == 0
        self._registry = registry
        self._is_on = not logs_every_command
        self._has_rules = view.has_special_rules or needs_node_size(registry)
        self._count_max = min(FEW_WRITES, limits.STEPPED_FROM_WORK, limits.TRANSACTION_COMMANDS_MAX)
        self._size_max = min(limits.PUBLISH_RUN_BYTES_MAX, limits.TRANSACTION_BYTES_MAX)
        self._by_shard: dict[int, list[_Exec]] = {}
        self._count = 0  # of the writes in these
        self._size = 0

    def take_inputs(self, inputs: dict[Session, list[Command]]) -> None:
        """Moves the short MULTI/EXEC blocks at the head of each session's input into the batch, unless they must wait.

        A short one has only a few plain writes of one shard, and no WATCH.
        """
        now, queue = self._registry.backend.time(), self._registry.queue
        for session, commands in list(inputs.items()):
            if type(commands[0]) is not Multi or queue.left <= 0:
                continue
            # Where the start rule (core/sessions/pipeline.py) may make it wait, the pipeline decides.
            if not session.is_direct or session.is_alone or session.is_held_back:
                continue
            if session.reply_bytes > limits.OUTBOX_HIGH_BYTES or session.unread_bytes > limits.OUTBOX_UNREAD_BYTES:
                continue
            if session.commands_in_flight and not session.pipeline.has_room():
                continue
            are_all_short = SHORT_TRANSACTIONS.issuperset(map(type, commands))
            if not are_all_short and session.pipeline.opens_sequence(commands[0], commands, 1):
                continue
            session.active_at = now
            taken = self.take_all(session, commands, 1)
            if taken == len(commands):
                del inputs[session]
            elif taken:
                inputs[session] = commands[taken:]

    def take_all(self, session: Session, commands: Sequence[Command], at: int) -> int | None:
        """Adds consecutive short transactions to the batch for the log, from the MULTI just before `commands[at]`.

        Returns the number of their commands with MULTI and EXEC: 0 if the first has to wait, None if it is not short.
        """
        taken = self._take(session, commands, at)
        while taken and self._registry.queue.left > 0:
            end = at - 1 + taken
            has_next = end < len(commands) and type(commands[end]) is Multi
            more = self._take(session, commands, end + 1) if has_next else 0
            if not more:
                break
            taken += more
        return taken

    def _take(self, session: Session, commands: Sequence[Command], at: int) -> int | None:
        """Adds the transaction at `commands[at]` to the batch, if it has only a few plain writes of one shard.

        Returns the number of its commands with MULTI and EXEC: 0 if it has to wait, None if it does not qualify.
        """
        if not self._is_on or at == len(commands) or session.watched or session.is_watch_refused:
            return None
        writes = self._registry.connections.plain_writes(commands[at], commands, at + 1)
        end = at + len(writes)
        if not writes or end == len(commands) or type(commands[end]) is not Exec or commands[end] != _EXEC:
            return None
        if session.rights is not None or session.database or self._has_rules:
            writes = self._admitted(session, writes)
        names: tuple[bytes, ...] = ()
        for write in writes:
            names += FACTS[type(write)].keys_of(write)
        shards = set(map(session.backend.shard_of, names))
        has_publishes = Publish in map(type, writes)
        count = sum(map(count_of, writes)) if has_publishes else len(writes)
        if len(shards) != 1 or count > self._count_max:
            return None
        if session.commands_in_flight or session.writes_in_flight:
            order = _ALONE if has_publishes else _WRITE  # as by `names_of_exec`
            if session.pipeline.waits_by_order(order, names):
                return 0
        transaction = Transaction((), tuple(writes))
        size = size_of(transaction)
        if size > self._size_max:
            return None
        if self._count + count > limits.BATCH_COMMANDS_MAX or self._size + size > self._size_max:
            self.submit()
        queued_slot = session.reserve()
        started = _Exec(session, transaction, "exec", names)
        started.queued_slot, started.queued_count = queued_slot, count
        started.size = size
        started.has_messages = not APPENDING.isdisjoint(map(type, writes))
        session.begin(_FREE, 0, size)
        self._by_shard.setdefault(shards.pop(), []).append(started)
        self._count += count
        self._size += size
        self._registry.queue.left -= _COST_US + count
        return len(writes) + 2

    def _admitted(self, session: Session, writes: list[Command]) -> list[Command]:
        """Returns the writes as the log takes them. Returns none if one is refused, or belongs in no log."""
        registry, rights = self._registry, session.rights
        if rights is not None:
            are_allowed = all(is_allowed_now(session, write) for write in writes)
            if not (are_allowed and rights.may_transact):
                return []
        if session.database:
            writes = [in_database(write, session.database) for write in writes]
        if not self._has_rules:
            return writes
        acks = [ack_of(write, registry.backend.view.rule_of) for write in writes if type(write) in APPENDING]
        if NONE in acks or ErrorReply in map(type, acks):
            return []
        return [with_node_size(registry, write) for write in writes]

    def submit(self) -> None:
        """Submits the collected transactions, as one write to each shard."""
        registry, by_shard = self._registry, self._by_shard
        self._by_shard = {}
        self._count = self._size = 0
        for shard, batch in by_shard.items():
            registry.counters.count_calls([("multi", len(batch)), ("exec", len(batch))])
            transactions = [each.command for each in batch]
            tickets = Tickets.of(batch)
            write = Write(transactions, _on_results, tickets.only_connection, size=tickets.size, tickets=tickets)
            write.slot = registry, dict(zip(map(id, transactions), batch, strict=True))
            write.plain_count = sum([1 + each.queued_count for each in batch])
            write.shards = [shard] * len(batch)
            registry.backend.submit(write)


def _on_results(write: Write[tuple[Registry, dict[int, _Exec]]]) -> None:
    """Answers the transactions of a batch, or of a part that the route has split off."""
    registry, by_id = write.slot
    now, latencies = registry.backend.time(), registry.counters.latencies
    slow_usec = registry.settings.slow_usec
    executed: list[Command] = []
    for transaction, result in zip(write.commands, write.results, strict=True):
        started: _Exec = by_id[id(transaction)]
        if type(result) is list:
            executed += started.command.commands
        session = started.session
        if session.is_closed:
            continue
        encode = session.encoder.encode
        session.fill(started.queued_slot, encode(OK) + encode(QUEUED) * started.queued_count)
        session.end(_FREE, 0, started.size)
        has_errors = type(result) is not list or ErrorReply in map(type, result)
        if has_errors or started.has_messages or not started.answer(result, CHUNK_BYTES, now, latencies):
            _answer_by_pipeline(started, result)
        elif 0 <= slow_usec <= (usec := (now - started.began) * 1e6):
            registry.slowlog.add(_EXEC, usec, session)
    registry.counters.count_commands(executed)


def _answer_by_pipeline(started: _Exec, result: Result) -> None:
    """Answers an EXEC that has errors or messages to count, or whose connection has no room for the reply."""
    pending = started.session.pipeline.adopt(started)
    pending.asked = _EXEC
    pending.resolve(reply_of_exec(started.session, started.command, started.began, result))
