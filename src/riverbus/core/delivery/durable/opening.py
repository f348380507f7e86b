"""A SUBSCRIBE of a connection with a durable name, on its way through the log.

The channel's shard says how far the name has come, or for a pattern each shard (`DurableOpen`), and remembers the name
from then on. SUBSCRIBE is confirmed after that: a majority of the nodes knows what was confirmed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from riverbus.commands import DurableOpen, DurablePlace, DurableTarget
from riverbus.core.counters import DURABLE_UNAVAILABLE
from riverbus.core.delivery.outbox import PendingReply, error_reply
from riverbus.limits import DURABLE_OPEN_S
from riverbus.messages import BusError, DiskFull, NotAccepted, OutcomeUnknown, Overloaded, Reply

if TYPE_CHECKING:
    from riverbus.core.delivery.durable.connection import DurableConnection

Begin = tuple[DurablePlace, bool]  # where a target's subscriber goes on in a shard, and whether the shard knew the name
Opened = Callable[[dict[DurableTarget, dict[int, Begin]]], Reply]  # by shard

_WEATHER = (NotAccepted, OutcomeUnknown, Overloaded, DiskFull)  # these errors pass, and a retry does no harm
_RETRY_S = 0.1


class Opening:
    """`opened` begins the subscriptions, and returns what is to be confirmed."""

    def __init__(
        self, connection: DurableConnection, targets: Sequence[DurableTarget], pending: PendingReply, opened: Opened
    ) -> None:
        self.connection = connection
        self.backend = connection.session.backend
        self._session = connection.session
        self._pending = pending
        self._opened = opened
        self._deadline = self.backend.time() + DURABLE_OPEN_S
        self._begins: dict[DurableTarget, dict[int, Begin]] = {target: {} for target in targets}
        self._unanswered = 0
        self._is_over = False

    def start(self) -> None:
        by_shard: dict[int, list[DurableTarget]] = {}
        for target in self._begins:
            is_everywhere = target.space == "pattern"
            shards = range(len(self.backend.machines)) if is_everywhere else (self.backend.shard_of(target.name),)
            for shard in shards:
                by_shard.setdefault(shard, []).append(target)
        self._unanswered = len(by_shard)
        for shard, targets in sorted(by_shard.items()):
            _Question(self, shard, targets).ask()

    @property
    def is_over(self) -> bool:
        return self._is_over or self._session.is_closed

    def on_answer(self, shard: int, begins: dict[DurableTarget, Begin]) -> None:
        for target, begin in begins.items():
            self._begins[target][shard] = begin
        self._unanswered -= 1
        if not self._unanswered:
            self._end(self._opened(self._begins))

    def on_error(self, question: _Question, error: BusError) -> None:
        now = self.backend.time()
        if not isinstance(error, _WEATHER):
            self._end(error_reply(error))
        elif now < self._deadline:
            self.backend.schedule(now + _RETRY_S, question.ask)
        else:  # the client comes back, perhaps to a node that has a majority
            self._is_over = True
            self._session.disconnect(DURABLE_UNAVAILABLE)

    def _end(self, reply: Reply) -> None:
        self._is_over = True
        self._pending.resolve(reply)


class _Question:
    """A question to one shard (a `Written`)."""

    __slots__ = ("_opening", "_shard", "_targets")

    def __init__(self, opening: Opening, shard: int, targets: list[DurableTarget]) -> None:
        self._opening = opening
        self._shard = shard
        self._targets = targets

    def ask(self) -> None:
        if not self.is_abandoned():
            connection = self._opening.connection
            keep_ms = connection.names.keep_ms
            noun = DurableOpen(*connection.owner, connection.token, keep_ms, tuple(self._targets))
            self._opening.backend.write_shard(self._shard, noun, self)

    def written(self, reply: Reply) -> None:
        assert isinstance(reply, list)
        if not self.is_abandoned():
            self._opening.on_answer(self._shard, dict(zip(self._targets, reply, strict=True)))

    def failed(self, error: BusError) -> None:
        if not self.is_abandoned():
            self._opening.on_error(self, error)

    def is_abandoned(self) -> bool:
        return self._opening.is_over
