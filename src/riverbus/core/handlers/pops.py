"""Handles pops that may block or that choose among keys in several shards, such as BLPOP, BLMOVE and ZMPOP.

A pop changes data, so each attempt is a write to the Raft log. A blocked client makes an attempt only when the local
replica has an element that no other pop in flight has claimed. Idle clients therefore cause no log traffic, and one new
element wakes one blocked client per node. That client lets older waiters of other nodes go first
(core/delivery/waiter_order.py), and the order of the log decides among the remaining ones.

If the client has disconnected by the time its pop is applied, the popped elements are pushed back. A move such as
BLMOVE needs no undo, because its element is safe in the destination key.

If the client is connected through a gateway (a worker or an edge), the node first asks the gateway whether the client
is still connected. The reply waits for that answer, because the elements cannot be put back once the reply has been
sent.
"""

from __future__ import annotations

from functools import partial
from operator import attrgetter
from typing import Any, Self

from riverbus import limits
from riverbus.commands import ListMove, PopFirst, PutBack, keys_of, split_name, stored_name
from riverbus.core.delivery.claims import Claim
from riverbus.core.handlers.blocking import RETRY_S, BlockingWrite
from riverbus.core.handlers.parts import is_across_shards
from riverbus.core.loop.steps import NOTHING
from riverbus.core.model.counters import POP_UNDELIVERED
from riverbus.core.model.refusals import CROSS_SHARD
from riverbus.core.ports.queries import KeySummary, StoredKey
from riverbus.core.ports.writes import Result, Write
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import write_to
from riverbus.messages import NULL_ARRAY, BusError, ErrorReply, NotAccepted, Reply


def pop(session: Session, command: PopFirst | ListMove) -> Reply:
    """Handles a pop or a move: as one write if it has one shard and does not block, or else as a `BlockingPop`."""
    backend = session.backend
    shards = sorted(set(map(backend.shard_of, keys_of(command))))
    if len(shards) > 1 and isinstance(command, ListMove):
        return CROSS_SHARD
    if len(shards) == 1 and command.timeout_ms is None:
        return write_to(session, shards[0], command)
    waiter = BlockingPop.of(session, command)
    session.pipeline.adopt(waiter)
    BlockingPop.start_all(session.registry, [waiter])
    return NOTHING


class BlockingPop(BlockingWrite):
    """A pop or a move that may wait, or that chooses among the keys of several shards."""

    __slots__ = ("_early_claim", "_expire_ms", "_is_fresh", "_refused_since", "_shards", "_write_claim")
    command: PopFirst | ListMove
    timeout_of = attrgetter("timeout_ms")

    def __init__(self, session: Session, command: PopFirst | ListMove, name: str, keys: tuple[bytes, ...]) -> None:
        if isinstance(command, PopFirst):
            self.channels = keys
            self.group = command.key_type
        else:
            self.channels = keys[:1]  # a move waits only for its source
            self.group = "list"
        self.is_asking = self._has_stepped_aside = False
        self._last_reply = NULL_ARRAY if command.timeout_ms is None else None
        self._shards = sorted(set(map(session.backend.shard_of, keys)))
        self._is_fresh = False  # the replicas have all that was acknowledged before the command came
        self._refused_since: float | None = None
        self._early_claim: Claim | None = None

    @staticmethod
    def takes(session: Session, command: PopFirst | ListMove) -> bool:
        """True if the command can start in a batch: it may block, follows no unfinished command, and is not refused."""
        if command.timeout_ms is None or session.commands_in_flight or session.writes_in_flight:
            return False
        return type(command) is PopFirst or not is_across_shards(session.backend, command)

    @classmethod
    def start_all(cls, registry: Registry, batch: list[Self]) -> None:
        """Submits at once the pops that find an element and no earlier waiter on any node.

        The others join the wait queue. So does the pop of a proxy, which may need a liveness check first.
        """
        waiting, remote = registry.blocked.waiting, registry.blocked.order.remote
        attempts = {}
        for pop in batch:
            is_simple = pop._last_reply is None and len(pop._shards) == 1 and not pop.session.is_proxy
            is_first = is_simple and not any(map(waiting.__contains__, pop.channels))
            is_first = is_first and (not remote or remote.keys().isdisjoint(pop.channels))
            key = pop._ready_key() if is_first else None
            if key is not None:
                pop.session.blocked_read = pop
                pop.queue_position = waiting.next_position()  # in case the attempt finds nothing
                attempts[pop] = pop._begin_attempt(key)
        if attempts:
            cls.submit_all(registry, [*attempts], [*attempts.values()], limits.POP_GRACE_S)
        for pop in batch:
            if pop not in attempts:
                pop._join_wait_queue()

    def _join_wait_queue(self) -> None:
        """Blocks the pop if it may block, and waits for a read index unless an attempt has begun by then."""
        if self.command.timeout_ms is None:
            self._await_read_index()
            return
        self.block()
        self._pass_on()
        if not self.is_asking and self.session.blocked_read is self:
            self._await_read_index()

    # --- what the replicas have ---------------------------------------------------------------------------------------

    def _summary(self, key: bytes, skips_disk: bool = True) -> StoredKey | None:
        backend = self.session.backend
        return backend.query(backend.shard_of(key), KeySummary(key, skips_disk))

    def supply(self, key: bytes, arrived: int = 0) -> int:
        """Returns how many elements of the key this pop could take, by the local replica."""
        summary = self._summary(key)
        if summary is None or summary.type != self.group:
            return 0
        # A claim may fail. A last attempt can't wait for that, and leaves it to the log.
        is_last = self._last_reply is not None
        claimed = 0 if is_last else self.session.registry.blocked.claims.elements[key]
        return summary.length - claimed

    def _await_read_index(self) -> None:
        self.is_asking = True
        self.session.backend.await_read_index(self._shards, self._on_read_index)

    def _on_read_index(self, error: BusError | None) -> None:
        if error is None:
            self.session.registry.reads.call(self._key_of_wrong_type, self._on_looked_up, self._on_looked_up)
        else:
            self._on_looked_up(error)

    def _on_looked_up(self, key: bytes | BusError | ErrorReply | None) -> None:
        """Fails the pop, submits it for its WRONGTYPE, or lets it go on waiting, once its keys' types are checked.

        `key` is one of a wrong type, an error, or None if all is well.
        """
        self.is_asking = False
        if self._has_left:
            return
        if isinstance(key, BusError):
            self._on_refused(key)
        elif isinstance(key, ErrorReply):
            self._end(key)
        elif key is not None and self._last_reply in (None, NULL_ARRAY):
            self._submit(key)  # the answer is WRONGTYPE, unless the key has expired
        else:
            self._go_on(may_try_last=True)

    def _go_on(self, may_try_last: bool) -> None:
        """Keeps a pop that has found nothing blocked, or answers its client if the wait is over.

        With `may_try_last`, a pop that has timed out is submitted once more if a key has an element now.
        """
        self._is_fresh = True
        self._refused_since = None
        if self._last_reply is None:
            self._pass_on()
            return
        gets_last_attempt = may_try_last and self._last_reply is NULL_ARRAY
        key = self._ready_key() if gets_last_attempt else None
        if key is not None:
            self._submit(key)
        else:
            self._end(self._last_reply)

    def _key_of_wrong_type(self) -> bytes | None:
        """Returns the first key that exists, if it has another type than the pop needs."""
        for key in self.channels:
            if (summary := self._summary(key, skips_disk=False)) is not None:
                return None if summary.type == self.group else key
        return None

    def _ready_key(self) -> bytes | None:
        """Returns the first key that has an element for this pop, or None."""
        for key in self.channels:
            if self.supply(key) > 0:
                return key
        return None

    def _available(self) -> tuple[bytes, int] | None:
        key = self._ready_key()
        summary = None if key is None else self._summary(key)
        return None if key is None or summary is None else (key, summary.length)

    # --- an attempt ---------------------------------------------------------------------------------------------------

    def ask(self) -> None:
        """Submits the pop if a key has an element. Otherwise it waits for a read index, unless one has passed."""
        if self._has_left:
            return
        # Within one shard the log chooses the key. Between shards this node does, so its replicas must be fresh.
        may_choose = self._is_fresh or len(self._shards) == 1
        key = self._ready_key() if may_choose else None
        if key is not None:
            self._submit(key)
        elif not self._is_fresh:
            self._await_read_index()
        else:
            self._refused_since = None

    def _claim(self) -> None:
        """Keeps other waiters from the elements that this pop will take after a hold or a liveness check.

        The claim counts as a move into its own key. So reads that wait for it also wait for the pop that follows.
        """
        key = self._ready_key()
        if key is None:
            return
        claims = self.session.registry.blocked.claims
        if isinstance(self.command, ListMove):
            self._early_claim = claims.add((key, key, self.command.new_key), 1)
        else:
            self._early_claim = claims.add((key, key), self.command.limit or 1)

    def unclaim(self) -> None:
        claim = self._early_claim
        self._early_claim = None
        if claim is not None:
            self.session.registry.blocked.claims.remove(claim)

    def _submit(self, key: bytes) -> None:
        grace_s = 0.0 if self.command.timeout_ms is None else limits.POP_GRACE_S
        self.submit_all(self.session.registry, [self], [self._begin_attempt(key)], grace_s)

    def _begin_attempt(self, key: bytes) -> PopFirst | ListMove:
        """Claims elements of the key, and returns the command for the log.

        Within one shard, that command chooses among the keys.
        """
        command = self.command
        claims = self.session.registry.blocked.claims
        summary = self._summary(key, skips_disk=False)  # it was just looked up
        assert summary is not None
        self.is_asking = True
        self._expire_ms = summary.expire_ms
        if isinstance(command, ListMove):
            self._write_claim = claims.add((key, command.new_key), 1)
            return command
        self._write_claim = claims.add((key,), command.limit or 1)
        return command._replace(keys=(key,)) if len(self._shards) > 1 else command

    def on_result(self, result: Result) -> None:
        """Handles a pop's result from the log: answers the client, or goes on waiting if nothing was popped.

        The elements that were kept for it are released. Before a gateway's client gets elements, its liveness is
        checked.
        """
        session = self.session
        session.registry.blocked.claims.remove(self._write_claim)
        has_popped = isinstance(self.command, PopFirst) and isinstance(result, list)
        if has_popped and session.remote is not None and session.blocked_read is self and not self._has_left:
            session.remote.check_liveness(partial(self._finish_attempt, result))
            session.registry.blocked.reports.on_left(self.channels, is_served=True)
            self._step_aside()
        else:
            self._finish_attempt(result)

    def _finish_attempt(self, result: Result) -> None:
        """Answers the client, goes on waiting if nothing was popped, or puts the elements back if it has left."""
        session = self.session
        command = self.command
        self.is_asking = False
        if self._has_left:
            if isinstance(command, PopFirst) and isinstance(result, list):
                undo_pop(session, command, result, self._write_claim.keys[0], self._expire_ms)
            self._pass_on()
        elif result is None or result is NULL_ARRAY or isinstance(result, BusError):
            if self._last_reply is None:
                self.block()  # it may only have noted its position
            if isinstance(result, BusError):
                self._on_refused(result)
            else:
                self._go_on(may_try_last=len(self._shards) > 1)
        else:
            self._end(result)

    def _on_refused(self, error: BusError) -> None:
        """Retries an attempt that was not accepted, for up to POP_GRACE_S, or else answers with the error.

        That rides out an election. After a longer outage the error lets the client try another node.
        """
        now = self.session.backend.time()
        if self._refused_since is None:
            self._refused_since = now
        is_short_outage = now < self._refused_since + limits.POP_GRACE_S
        self._on_error(error, may_retry=isinstance(error, NotAccepted) and is_short_outage)

    # --- the end ------------------------------------------------------------------------------------------------------

    def give_up(self) -> None:
        super().give_up()
        self._pass_on()

    def _end(self, reply: Reply) -> None:
        if self.command.timeout_ms is None:  # it was never queued, but others may have waited for its claim
            self._pass_on()
        super()._end(reply)

    def _pass_on(self) -> None:
        """Wakes the next waiter of each key that has unclaimed elements. Otherwise only the creation of a key would.

        That one may wait for another type, if the key was replaced while it was claimed.
        """
        registry = self.session.registry
        registry.queue.spend(2 * len(self.channels))
        for key in self.channels:
            summary = self._summary(key) if key in registry.blocked.waiting else None
            if summary is not None and summary.length > registry.blocked.claims.elements[key]:
                registry.blocked.serve(key)
        if registry.blocked.is_waking:
            registry.ask_for_turn()


def undo_pop(session: Session, command: PopFirst, reply: list[Any], expected_key: bytes, expire_ms: int | None) -> None:
    """Puts the elements of a pop's reply back into their key. `expire_ms` is the expiry that `expected_key` had."""
    database, _ = split_name(expected_key)
    key = stored_name(reply[0], database)
    is_single = command.limit is None
    scores: tuple[float, ...] = ()
    if command.key_type == "list":
        values = tuple(reply[1:] if is_single else reply[1])
    else:
        pairs = [reply[1:]] if is_single else reply[1]
        values, scores = zip(*pairs, strict=True)
    undoing = PutBack(key, values, scores, command.end, expire_ms if key == expected_key else None)
    _put_back(session, undoing, session.backend.time() + limits.POP_GRACE_S)


def _put_back(session: Session, command: PutBack, until: float) -> None:
    """Pushes elements back to the key from which they were popped for a client that has left.

    A large command goes in parts. Up to the time `until` it is sent again, but only if it is known to be in no log.
    If it fails, its elements count as dropped.
    """
    backend = session.backend
    half = len(command.values) // 2
    if half and sum(map(len, command.values)) > limits.MESSAGE_BYTES_MAX:
        # What was popped last goes back first, so that a list gets its old order.
        for part in (slice(half, None), slice(half)):
            _put_back(session, command._replace(values=command.values[part], scores=command.scores[part]), until)
        return

    def done(write: Write) -> None:
        [result] = write.results
        if isinstance(result, NotAccepted) and backend.time() < until:
            backend.schedule(backend.time() + RETRY_S, partial(_put_back, session, command, until))
        elif isinstance(result, BusError | ErrorReply):
            session.counters.dropped[POP_UNDELIVERED] += len(command.values)

    backend.submit(Write((command,), done, grace_s=limits.POP_GRACE_S))
