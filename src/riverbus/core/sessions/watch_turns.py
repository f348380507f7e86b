"""Lets clients take turns on a contended WATCH key, so that their transactions can succeed.

A cycle of WATCH, a read and EXEC takes at least as long as one commit. If a key is written more often than that, every
attempt would abort. A key is therefore considered *contended* once it has aborted two transactions in quick succession.
Aborts on all nodes and connections count, because a connection pool may retry on a different connection.

A WATCH of a contended key acquires a *turn*, a temporary reservation of the key, before it records the key's version:

1. The WATCH waits for earlier turns on this node to end.
2. It reserves the key through the Raft log (consensus/reservations.py). From then on, all nodes hold back their writes
   to the key.
3. It sends empty writes through the log, to wait out earlier reservations and writes that were already in flight.

The turn ends when the client stops watching, usually at EXEC. Otherwise the turn times out after WATCH_TURN_S. The key
is then no longer considered contended, so that a series of idle clients cannot each delay the writers.

Turns make an abort unlikely, but correctness does not depend on them. EXEC still compares key versions in log order.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from functools import partial
from math import inf

from riverbus import limits
from riverbus.commands import Transaction
from riverbus.commands.transactions import WATCH_AWAITS, WATCH_RELEASES, WATCH_RESERVES
from riverbus.core.loop.cold_reads import Gate
from riverbus.core.ports.interfaces import Backend, Cancellable
from riverbus.core.ports.results import BatchResult
from riverbus.core.ports.writes import Result, submit_one
from riverbus.messages import NULL_ARRAY

_KEYS_MAX = 16  # a WATCH of more keys takes no turn
_REMEMBERED_MAX = 4096  # keys that have aborted a transaction
_CONTENDED_S = 1.0  # two aborts within this time make a key contended, for as long again


@dataclass(eq=False)
class _Turn:
    client: Hashable
    names: Sequence[bytes]
    gate: Gate  # its WATCH waits here
    timer: Cancellable
    has_reserved: bool = False


class WatchTurns:
    """Gives clients that WATCH a contended key their turns: those of one node, and of its gateways."""

    def __init__(self, backend: Backend, peer_nodes: Callable[[], Sequence[int]]) -> None:
        self._peer_nodes = peer_nodes
        self._backend = backend
        self._by_client: dict[Hashable, _Turn] = {}
        self._queues: dict[bytes, list[_Turn]] = {}  # by key, in order of arrival
        self._aborts: dict[int, tuple[float, float]] = {}  # by the hash of a key: the times of its last two aborts

    def on_batch(self, batch: BatchResult) -> None:
        """Records the aborts by WATCH in an applied batch of any node, to detect contended keys."""
        for command, outcome in zip(batch.ops, batch.outcomes, strict=True):
            if outcome is NULL_ARRAY and type(command) is Transaction:
                self._on_abort(command)

    def _on_abort(self, transaction: Transaction) -> None:
        """Notes the time of an abort for each key that the transaction has watched. Aborts of one moment count once."""
        if len(transaction.watched) > _KEYS_MAX:
            return
        now = self._backend.time()
        for name, _ in transaction.watched:
            earlier, last = self._aborts.pop(hash(name), (-inf, -inf))
            self._aborts[hash(name)] = (last if last < now else earlier, now)
            if len(self._aborts) > _REMEMBERED_MAX:
                del self._aborts[next(iter(self._aborts))]

    def is_needed(self, client: Hashable, names: Sequence[bytes]) -> bool:
        """True if the client's WATCH should first reserve these keys, because one keeps aborting transactions."""
        if client in self._by_client or len(names) > _KEYS_MAX or not any(map(self._is_contended, names)):
            return False
        return len(set(map(self._backend.shard_of, names))) == 1

    def _is_contended(self, name: bytes) -> bool:
        earlier, last = self._aborts.get(hash(name), (-inf, -inf))
        return self._backend.time() < last + _CONTENDED_S and last < earlier + _CONTENDED_S

    def take(self, client: Hashable, names: Sequence[bytes]) -> Gate:
        """Queues the client to reserve these keys against other writers, and returns the gate at which its WATCH waits.

        The gate opens when the keys are reserved and earlier writes are applied, or else after WATCH_WAIT_S.
        """
        timer = self._backend.schedule(self._backend.time() + limits.WATCH_WAIT_S, partial(self.end, client))
        turn = self._by_client[client] = _Turn(client, names, Gate(is_closed=True), timer)
        for name in names:
            self._queues.setdefault(name, []).append(turn)
        self._maybe_reserve(turn)
        return turn.gate

    def end(self, client: Hashable) -> None:
        """Ends the client's reservation of its watched keys, or its wait for one, and lets the next clients reserve."""
        if (turn := self._by_client.pop(client, None)) is None:
            return
        turn.timer.cancel()
        for name in turn.names:
            self._queues[name].remove(turn)
            if not self._queues[name]:
                del self._queues[name]
        if turn.has_reserved:
            self._submit(turn, WATCH_RELEASES, lambda _: None)
        turn.gate.open()
        for name in turn.names:
            if name in self._queues:
                self._maybe_reserve(self._queues[name][0])

    def _maybe_reserve(self, turn: _Turn) -> None:
        is_first = all(self._queues[name][0] is turn for name in turn.names)
        if is_first and not turn.has_reserved:
            turn.has_reserved = True
            # Other nodes hear of a commit later than the leader, so their last writes take one more.
            passes = 2 if self._peer_nodes() else 1
            self._submit(turn, WATCH_RESERVES, partial(self._on_logged, turn, passes))

    def _on_logged(self, turn: _Turn, passes_left: int, result: Result) -> None:
        """Lets a waiting WATCH go on once the reservation of its keys, and `passes_left` more writes, have committed.

        Those writes are empty, and only wait out the writes that were under way. If one fails, it gives the reservation
        up.
        """
        if self._by_client.get(turn.client) is not turn:
            return
        if result is not NULL_ARRAY:
            self._give_up(turn)
        elif passes_left:
            self._submit(turn, WATCH_AWAITS, partial(self._on_logged, turn, passes_left - 1))
        else:
            turn.timer.cancel()
            ends_at = self._backend.time() + limits.WATCH_TURN_S
            turn.timer = self._backend.schedule(ends_at, partial(self._give_up, turn))
            turn.gate.open()

    def _give_up(self, turn: _Turn) -> None:
        """Ends a WATCH's reservation that has failed or timed out, and stops treating its keys as contended.

        The clients that are queued behind it go on without a reservation.
        """
        for name in turn.names:
            self._aborts.pop(hash(name), None)
        for each in [each for name in turn.names for each in reversed(self._queues[name][1:])]:
            self.end(each.client)
        self.end(turn.client)

    def _submit(self, turn: _Turn, stamp: bytes, done: Callable[[Result], None]) -> None:
        transaction = Transaction((), (), stamps=tuple([(name, stamp) for name in turn.names]))
        submit_one(self._backend, self._backend.shard_of(turn.names[0]), transaction, done)
