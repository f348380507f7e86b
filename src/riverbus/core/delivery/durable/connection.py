"""Tracks the subscriptions of a connection with a durable name, and which messages its client has received.

A message passes through four stages:

1. The message is delivered to the session. `on_delivered` records it in the newest `Flight`, a group of deliveries that
   await acknowledgement.
2. The turn ends. The flight records the byte offset in the connection's output at which it ends.
3. The client's kernel acknowledges that byte (`Output.acknowledged_bytes`), and `DurableProgress` advances.
4. `DurableNames` saves the progress in the Raft log (core/delivery/durable/names.py).

A saved offset is therefore never ahead of what has reached the client. Writing to the socket is not enough to advance
the offset, because a closing connection may discard written data. Discarded messages are delivered again when the
client resumes. For the same reason, the offset no longer advances once the client's machine has reset the connection.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from math import inf
from typing import TYPE_CHECKING, NamedTuple

from riverbus.commands import DurableCursor, DurableOffset, DurableOpen, DurableTarget, whole_ms
from riverbus.core.delivery.durable.catch_up import DurableCatchUp
from riverbus.core.delivery.replies import PendingReply, error_reply
from riverbus.core.journal.journal import Key
from riverbus.core.model.counters import DURABLE_UNAVAILABLE
from riverbus.core.model.long_names import weight_of
from riverbus.core.ports.queries import AppliedTime
from riverbus.core.ports.writes import Result, submit_one
from riverbus.limits import DURABLE_EXACT_MAX, DURABLE_FLIGHTS_MAX, DURABLE_OPEN_S, PATTERN_CACHE_CHANNELS_MAX
from riverbus.messages import BusError, ErrorReply, MessageId, NotAccepted, OutcomeUnknown, Reply

if TYPE_CHECKING:
    from riverbus.core.delivery.durable.names import DurableNames
    from riverbus.core.delivery.subscriber import Subscriber

Where = tuple[int, Key]  # a shard, and the key of a delivery in it


class Begin(NamedTuple):
    """Where a target's subscriber goes on in a shard."""

    offset: DurableOffset
    is_known: bool  # the shard had a cursor
    lapsed_at: MessageId | None = None  # the id of an earlier cursor that has expired, or was evicted


Opened = Callable[[dict[DurableTarget, dict[int, Begin]]], Reply]  # by shard


@dataclass(slots=True)
class Flight:
    """The deliveries in the output up to byte `until`. `until` is infinite until the output is taken."""

    until: float = inf
    spans: dict[Where, tuple[MessageId, MessageId]] = field(default_factory=dict)  # the first and the last message


@dataclass(eq=False, slots=True)
class DurableProgress:
    """How far the client has come with one target in one shard. See DurableOffset for `whole` and `exact`."""

    owner: tuple[bytes, bytes]
    token: int
    target: DurableTarget
    shard: int
    whole: MessageId
    exact: dict[bytes, MessageId]
    is_given_up: bool = False  # UNSUBSCRIBE sets it
    is_set_back: bool = False  # the log's offset is ahead, and wrong

    def advance(self, channel: bytes, last: MessageId) -> None:
        """Notes that the client has received a channel's messages up to `last`."""
        if self.target.space != "pattern":
            self.whole = max(self.whole, last)
            return
        self.exact[channel] = max(last, self.exact.pop(channel, last))
        if len(self.exact) * weight_of(channel) > PATTERN_CACHE_CHANNELS_MAX:
            for oldest in list(islice(self.exact, weight_of(channel))):
                del self.exact[oldest]

    def settle(self, whole: MessageId) -> None:
        """Notes that the client has received all messages of a pattern up to `whole`."""
        self.whole = max(self.whole, whole)
        self.exact = {name: id_ for name, id_ in self.exact.items() if id_ > self.whole}

    def cursors(self, keep_ms: int) -> list[DurableCursor]:
        """Returns the cursors to save.

        The log moves no cursor back, so a cursor that must go back is given up first.
        """
        here = DurableOffset(self.whole, tuple(list(self.exact.items())[-DURABLE_EXACT_MAX:]))
        offsets = [None] if self.is_given_up else [None, here] if self.is_set_back else [here]
        return [DurableCursor(*self.owner, self.token, keep_ms, self.target, offset) for offset in offsets]


class DurableConnection:
    """The durable part of a session that has set its name. Once it `is_ended`, deliveries no longer count."""

    def __init__(self, names: DurableNames, session: Subscriber, name: bytes, token: int) -> None:
        self.names = names
        self.session = session
        self.name = name
        self.token = token
        self.is_ended = False
        self._progress: dict[DurableTarget, dict[int, DurableProgress]] = {}  # by shard
        self._flights: deque[Flight] = deque()
        self.catch_up = DurableCatchUp(session, self)
        session.catch_up = self.catch_up
        session.is_lagging = session.watches_output = True

    @property
    def owner(self) -> tuple[bytes, bytes]:
        return self.session.user.encode("utf-8", "replace"), self.name

    @property
    def target_count(self) -> int:
        return len(self._progress)

    # --- what was delivered, and arrived ------------------------------------------------------------------------------

    def on_delivered(self, key: Key, first: MessageId, last: MessageId, shard: int | None = None) -> None:
        """Notes a delivery. `shard` is the channel's by default; a gap of a whole pattern names each shard."""
        flights = self._flights
        if not flights or (flights[-1].until < inf and len(flights) < DURABLE_FLIGHTS_MAX):
            flights.append(Flight())
            self.names.poll_later()
        flight = flights[-1]
        flight.until = inf
        where = (self.session.backend.shard_of(key[1]) if shard is None else shard, key)
        before = flight.spans.get(where)
        flight.spans[where] = (first, last) if before is None else (min(first, before[0]), max(last, before[1]))

    def on_taken(self) -> None:
        """Notes how many bytes of output the client must acknowledge for the latest deliveries to count as received.

        It does nothing while deliveries still wait behind a reply.
        """
        if self._flights and self._flights[-1].until == inf and not self.session.is_holding:
            self._flights[-1].until = self.session.taken_bytes + self.session.output_bytes

    def poll(self) -> None:
        """Asks the socket which bytes have arrived, and marks the progress that has moved for saving."""
        if not self._flights or self.session.is_reset:
            return
        acknowledged = self.session.output.acknowledged_bytes()
        while self._flights and self._flights[0].until <= acknowledged:
            for (shard, (space, channel, pattern)), (_, last) in self._flights.popleft().spans.items():
                target = DurableTarget(space, channel if pattern is None else pattern)
                if (progress := self._progress.get(target, {}).get(shard)) is not None:
                    progress.advance(channel, last)
                    self.names.want_saved(progress)
        if self._flights:
            self.names.poll_later()
        self._settle_patterns()

    def _settle_patterns(self) -> None:
        """Advances each pattern's progress to just before its first message that has not arrived.

        Live messages come in time order, so all earlier ones have.
        """
        patterns = [target for target in self._progress if target.space == "pattern"]
        if not patterns or self.names.is_state_ahead:
            return
        backend = self.session.backend
        under_way = [(*where, first) for flight in self._flights for where, (first, _) in flight.spans.items()]
        under_way += [(backend.shard_of(key[1]), key, after) for key, after in self.catch_up.cursors()]
        missing: dict[tuple[bytes | None, int], int] = {}
        for shard, (_, _, pattern), id_ in under_way:
            missing[pattern, shard] = min(id_.ms, missing.get((pattern, shard), id_.ms))
        for target in patterns:
            for shard, progress in self._progress[target].items():
                if not self.catch_up.is_scanning(target.name, shard):
                    time_ms = backend.query(shard, AppliedTime())
                    # A stream's ids may be ahead of the time: they say nothing of other channels.
                    progress.settle(whole_ms(min(time_ms, missing.get((target.name, shard), time_ms)) - 1))

    def save_again(self, targets: Iterable[DurableTarget] | None = None) -> None:
        """Saves the progress of these targets, or of all if none are given, even if it has not moved."""
        self._settle_patterns()
        for target in self._progress if targets is None else targets:
            for progress in self._progress.get(target, {}).values():
                self.names.want_saved(progress)

    # --- subscriptions begin and end ----------------------------------------------------------------------------------

    def begin(self, target: DurableTarget, begins: Mapping[int, Begin]) -> None:
        """Resumes a new subscription from the offsets that the log has for its durable name.

        A pattern has a cursor in each shard. If only some shards knew the name, the others begin where it began there.
        This happens in a backup that was taken while the name was opened, and after an opening that was broken off.
        """
        known = [begin.offset.id for begin in begins.values() if begin.is_known]
        shards = self._progress[target] = {}
        for shard, (offset, is_known, lapsed_at) in begins.items():
            if is_set_back := bool(known) and not is_known:
                offset = DurableOffset(min(known))
            progress = DurableProgress(self.owner, self.token, target, shard, offset.id, dict(offset.exact))
            shards[shard] = progress
            if lapsed_at is not None and lapsed_at < offset.id:
                progress.whole = lapsed_at  # until the gap has arrived
                self.catch_up.owe_gap(target, shard, lapsed_at, offset.id)
            if is_set_back:
                progress.is_set_back = True
                self.names.want_saved(progress)
                self.names.save_soon()
            if target.space == "pattern":
                self.catch_up.scan(target.name, shard, offset)
            else:
                self.catch_up.restart((target.space, target.name, None), offset.id)
        self.session.want_turn()

    def forget(self, space: str, name: bytes) -> None:
        """Gives up a subscription's cursor after UNSUBSCRIBE, unless the name subscribes again soon."""
        for progress in self._progress.pop(DurableTarget(space, name), {}).values():
            self.names.want_saved(progress)
            self.names.give_up_later(progress)

    def on_closed(self) -> None:
        """Saves the known progress for the last time, when the connection is gone or has lost its name."""
        if self.is_ended:
            return
        self.is_ended = True
        self.session.registry.fanout.spill()
        self.poll()
        self.save_again()
        self.names.leave(self)

    def give_back(self) -> None:
        """Takes the durable name from a session without subscriptions, which goes on without one."""
        self.on_closed()
        session = self.session
        self.release()
        session.catch_up = None
        session.is_lagging = False
        session.durable = None
        if session.is_cut_off:
            session.need_catch_up()

    def release(self) -> None:
        """Breaks the reference cycles of a connection that has ended, like `Subscriber.release`."""
        del self.session, self.catch_up

    def invariants(self) -> None:
        held = self.session.subscribed.items()
        targets = {DurableTarget(space, name) for space, names in held if space != "bus" for name in names}
        assert self.is_ended or targets == self._progress.keys()


class Opening:
    """A SUBSCRIBE on its way through the log. `opened` begins the subscriptions, and returns what is to be confirmed.

    The channel's shard says how far the name has come, or for a pattern each shard (`DurableOpen`), and remembers the
    name from then on. SUBSCRIBE is confirmed after that: a majority of the nodes knows what was confirmed.
    """

    def __init__(
        self, connection: DurableConnection, targets: Sequence[DurableTarget], pending: PendingReply, opened: Opened
    ) -> None:
        self._connection = connection
        self._backend = connection.session.backend
        self._session = connection.session
        self._pending = pending
        self._opened = opened
        self._deadline = self._backend.time() + DURABLE_OPEN_S
        self._begins: dict[DurableTarget, dict[int, Begin]] = {target: {} for target in targets}
        self._unanswered = 0
        self._is_over = False

    def start(self) -> None:
        """Asks each shard that has some of the targets to open their cursors."""
        by_shard: dict[int, list[DurableTarget]] = {}
        for target in self._begins:
            is_everywhere = target.space == "pattern"
            shards = self._backend.view.shards if is_everywhere else (self._backend.shard_of(target.name),)
            for shard in shards:
                by_shard.setdefault(shard, []).append(target)
        self._unanswered = len(by_shard)
        for shard, targets in sorted(by_shard.items()):
            self._ask(shard, tuple(targets))

    def _ask(self, shard: int, targets: tuple[DurableTarget, ...]) -> None:
        if self._is_over or self._session.is_closed:
            return
        connection = self._connection
        command = DurableOpen(*connection.owner, connection.token, connection.names.keep_ms, targets)
        submit_one(self._backend, shard, command, partial(self._on_result, shard, targets), self._session)

    def _on_result(self, shard: int, targets: tuple[DurableTarget, ...], result: Result) -> None:
        """Records a shard's offsets, and answers the SUBSCRIBE after the last shard's. Transient errors are retried."""
        if self._is_over or self._session.is_closed:
            return
        if isinstance(result, NotAccepted | OutcomeUnknown):  # these are transient, and a retry does no harm
            if not self._connection.names.retry_open(partial(self._ask, shard, targets), self._deadline):
                self._is_over = True
                self._session.disconnect(DURABLE_UNAVAILABLE)
        elif isinstance(result, BusError):
            self._end(error_reply(result))
        elif isinstance(result, ErrorReply):
            self._end(result)
        else:
            assert isinstance(result, list)
            for target, begin in zip(targets, result, strict=True):
                self._begins[target][shard] = Begin(*begin)
            self._unanswered -= 1
            if not self._unanswered:
                self._end(self._opened(self._begins))

    def _end(self, reply: Reply) -> None:
        self._is_over = True
        self._pending.resolve(reply)
