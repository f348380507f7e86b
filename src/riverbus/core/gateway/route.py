"""Takes a gateway's writes to a shard's leader, through whichever home it has. The feed brings their outcomes.

Its batches are numbered without holes, and may be sent again in the same term: the leader takes each once, and in order
(core/feeds/intake.py). That hides the loss of a home. Below the level RESENDS a batch is sent once.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import msgspec

from riverbus import limits
from riverbus.commands import Command, PageOpen, Publish
from riverbus.core.consensus.route import BaseRoute, refusal_of
from riverbus.core.feeds.intake import SEQ_MASK
from riverbus.core.gateway.publishers import runs_of
from riverbus.core.journal.pages import RUN
from riverbus.core.levels import RESENDS
from riverbus.core.presence import PagePlace
from riverbus.core.state.entries import IN_MEMORY, OF_GATEWAY
from riverbus.core.writes import Result, Write, payloads_of
from riverbus.feed_messages import Outcome, Submit, Unproposed
from riverbus.messages import ErrorReply, MessageId, Repeated, RunIds

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Delivery
    from riverbus.core.gateway.home import HomeLink

_RESEND_S = 0.3  # far above a commit's time, and early enough for a second try within the deadline


class GatewayRoute(BaseRoute):
    def __init__(self, shard: int, shards: int, origin: int, home: HomeLink, registry: Delivery) -> None:
        shares = limits.NODE_INFLIGHT_BYTES_MAX // shards, limits.UNDER_WAY_BYTES_MIN // shards
        super().__init__(origin, self._number, registry.counters, *shares, registry.journal)
        self._shard = shard
        self._home = home
        self._backend = registry.backend
        self._encoded: dict[int, bytes] = {}  # of the batches in flight
        self._sent_at = 0.0  # since then the first of them waits
        self.term = 0  # whose leader is in reach
        self.places: dict[bytes, PagePlace | None] = {}  # what the `PageOpen`s that are being answered have found

    def _number(self) -> int:
        return (self._last_seq & ~IN_MEMORY | OF_GATEWAY) + 1

    @property
    def _level(self) -> int:
        return self._backend.view.levels[self._shard]

    def _extra_work(self, write: Write) -> int:
        return 0

    # --- towards the leader -----------------------------------------------------------------------------------------

    def flush(self) -> None:
        if not self._flying:
            self._encoded.clear()
            self._sent_at = self._backend.time()
        while self.term and (batch := self.next_batch((0, self.term))) is not None:
            self._encoded[batch[0]] = batch[1]
            self._send(batch[0])

    def _send(self, seq: int) -> None:
        is_first = seq == next(iter(self._flying)) or self._level < RESENDS
        self._home.send(Submit(self._shard, self.term, is_first, self._encoded[seq]))

    def on_term(self, term: int) -> None:
        """0: no leader is in reach."""
        before, self.term = self.term, term
        if term != before:
            self._resend()

    def look(self) -> None:
        """Call it at each tick, after `on_tick`."""
        self._encoded = {seq: self._encoded[seq] for seq in self._flying}
        link = self._home.link
        if self._backend.time() - self._sent_at >= _RESEND_S and link is not None and not link.backlog_bytes():
            self._resend()

    def _resend(self) -> None:
        if self.term and self._target == (0, self.term) and self._level >= RESENDS:
            self._sent_at = self._backend.time()
            for seq in self._flying:
                self._send(seq)

    # --- outcomes ---------------------------------------------------------------------------------------------------

    def on_unproposed(self, refusal: Unproposed) -> None:
        for seq in [seq for seq in self._flying if seq & SEQ_MASK == refusal.seq]:
            self.on_rejected(seq, refusal.code, refusal.reason)

    def on_outcome(self, outcome: Outcome) -> None:
        self._encoded.pop(outcome.seq, None)
        if (batch := self._land(outcome.seq)) is not None:
            self._sent_at = self._backend.time()
            runs: list[bytes] | None = [] if self._journal.is_on else None
            results, messages = self._results(batch.commands, outcome.results, runs)
            if runs:
                self._journal.add_published(self._shard, batch.seq, runs)
            self._finish(batch, results, messages)
            self.places.clear()

    def _results(
        self, commands: Sequence[Command], outcomes: list[Any], runs: list[bytes] | None
    ) -> tuple[list[Result], list[int]]:
        """For each command its result and its messages. Consecutive publishes to one channel share an outcome.

        `runs` gets the journal's records of these messages.
        """
        results: list[Result] = []
        messages: list[int] = []
        at, run, offset = -1, None, 0
        for command in commands:
            if type(command) is not Publish:
                at, run = at + 1, None
                results.append(result := self._result(command, outcomes[at]))
                messages.append(0 if type(result) is ErrorReply else len(payloads_of(command)))
                if runs is not None and messages[-1]:
                    runs += runs_of(command[0], result)
                continue
            channel, kind, payloads, style = command
            if run != (channel, kind):
                at, run, offset = at + 1, (channel, kind), 0
            outcome, count = outcomes[at], len(payloads)
            if type(outcome) is str:
                results.append(refusal_of(ErrorReply(outcome)))
                count = 0
            elif style != "id":
                results.append(outcome[1] if count == 1 else Repeated(outcome[1], count))
            else:
                first = MessageId(outcome[0][0], outcome[0][1] + offset)
                results.append(first.to_bytes() if count == 1 else RunIds(first, count))
            if runs is not None and count:
                runs.append(RUN.pack(hash(channel), outcome[0][0], outcome[0][1] + offset, count, 0, kind))
            messages.append(count)
            offset += count
        return results, messages

    def _result(self, command: Command, outcome: Any) -> Result:
        if type(outcome) is str:
            return ErrorReply(outcome)
        if type(command) is PageOpen:
            self.places[command.page] = outcome and msgspec.convert(outcome, PagePlace)
            return None
        return [self._result(command, each) for each in outcome] if type(outcome) is list else outcome
