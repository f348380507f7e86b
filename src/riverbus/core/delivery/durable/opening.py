"""A SUBSCRIBE of a connection with a durable name, on its way through the log.

The channel's shard says how far the name has come, or for a pattern each shard (`DurableOpen`), and remembers the name
from then on. SUBSCRIBE is confirmed after that: a majority of the nodes knows what was confirmed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING

from riverbus.commands import DurableOffset, DurableOpen, DurableTarget
from riverbus.core.delivery.outbox import PendingReply, error_reply
from riverbus.core.model.counters import DURABLE_UNAVAILABLE
from riverbus.core.ports.writes import Result, submit_one
from riverbus.limits import DURABLE_OPEN_S
from riverbus.messages import BusError, ErrorReply, NotAccepted, OutcomeUnknown, Reply

if TYPE_CHECKING:
    from riverbus.core.delivery.durable.connection import DurableConnection

Begin = tuple[
    DurableOffset, bool
]  # where a target's subscriber goes on in a shard, and whether the shard knew the name
Opened = Callable[[dict[DurableTarget, dict[int, Begin]]], Reply]  # by shard


class Opening:
    """`opened` begins the subscriptions, and returns what is to be confirmed."""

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
                self._begins[target][shard] = begin
            self._unanswered -= 1
            if not self._unanswered:
                self._end(self._opened(self._begins))

    def _end(self, reply: Reply) -> None:
        self._is_over = True
        self._pending.resolve(reply)
