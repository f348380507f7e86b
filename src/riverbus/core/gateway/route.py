"""Sends a gateway's writes to a shard's leader, by way of the gateway's current upstream node (`home`).

The outcome of each batch comes back in the upstream node's feed. An upstream node may drop a batch silently, and a new
upstream node knows nothing about earlier batches. The gateway therefore sends a batch again if no outcome arrives.
Batches are numbered, so a repeated batch takes effect only once (core/consensus/route.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import msgspec

from riverbus.commands import Command, Publish, PublishRun, StreamWrite, WebClientOpen, XAdd, written_of
from riverbus.core.consensus.batch_numbers import RightsCheck
from riverbus.core.consensus.route import BaseRoute, refusal_of
from riverbus.core.gateway.home import HomeLink
from riverbus.core.journal.journal import RUN
from riverbus.core.model.presence import AdmittedOffset, WebOffset
from riverbus.core.ports.writes import Result, payloads_of
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.entries import OF_GATEWAY
from riverbus.messages import XADD, ErrorReply, MessageId, Repeated, RunIds, Status
from riverbus.messages.feed import Outcome, Submit

_RESEND_S = 0.3  # far above a commit's time


class GatewayRoute(BaseRoute):
    last_seq = OF_GATEWAY

    def __init__(
        self, shard: int, shards: int, origin: int, home: HomeLink, registry: Registry, rights: RightsCheck
    ) -> None:
        super().__init__(origin, shards, registry.counters, registry.journal, rights, registry.request_budget)
        self.shard = shard
        self._home = home
        self._backend = registry.backend
        self._sent_at = 0.0  # when the oldest batch in flight began to wait
        self.term = 0  # whose leader is in reach
        self.web_offsets: dict[bytes, WebOffset | None] = {}  # results of the `WebClientOpen`s being answered

    @property
    def _level(self) -> int:
        return self._backend.view.levels[self.shard]

    # --- towards the leader -----------------------------------------------------------------------------------------

    def flush(self) -> None:
        if not self._flying or self._again:
            self._sent_at = self._backend.time()
        while self.term and (batch := self.next_batch((0, self.term))) is not None:
            seq, data = batch
            self._home.send(Submit(self.shard, self.term, self.is_first(seq), data, self.users_index(seq)))

    def on_term(self, term: int) -> None:
        """Notes the leader's term, or 0 if none is in reach. After a change, the batches in flight are sent again."""
        if term != self.term:
            self.term = term
            self.send_again()

    def check_progress(self) -> None:
        """Sends the batches in flight again if they have had no outcome for a while.

        Call it at each tick, after `on_tick`.
        """
        link = self._home.link
        if self._backend.time() - self._sent_at >= _RESEND_S and link is not None and not link.backlog_bytes():
            self.send_again()

    # --- outcomes ---------------------------------------------------------------------------------------------------

    def on_outcome(self, outcome: Outcome) -> None:
        if (batch := self._land(outcome.seq)) is not None:
            self._sent_at = self._backend.time()
            runs: list[bytes] | None = [] if self._journal.is_on else None
            results, messages = self._results(batch.commands, outcome, runs)
            if runs:
                self._journal.add_published(self.shard, batch.seq, runs)
            self._finish(batch, results, messages)
            self.web_offsets.clear()

    def _results(
        self, commands: Sequence[Command], applied: Outcome, runs: list[bytes] | None
    ) -> tuple[list[Result], list[int]]:
        """Returns for each command its result and its messages.

        Consecutive publishes to one channel share an outcome.

        `runs` gets the journal's records of these messages.
        """
        results: list[Result] = []
        messages: list[int] = []
        at = -1
        run = None
        offset = 0
        outcomes = applied.results
        duplicates = set(applied.duplicates)
        for command in commands:
            if type(command) is not Publish:
                at = at + 1
                run = None
                result = self._result(command, outcomes[at])
                results.append(result)
                if type(command) is StreamWrite:
                    written = written_of(result) if type(result) is bytes else None
                    count = len(command.bodies) if written and written.has_appended else 0
                    messages.append(count)
                    if runs is not None and written and count:
                        runs.append(RUN.pack(hash(command.key), *written.tail.plus(1 - count), count, 0, XADD))
                    continue
                has_appended = type(result) in (bytes, list) and at not in duplicates
                messages.append(len(payloads_of(command)) if has_appended else 0)
                if runs is not None and messages[-1]:
                    runs += _runs_of(command[0], XADD if type(command) is XAdd else 0, result)
                continue
            channel, kind, payloads, style = command
            if run != (channel, kind):
                at = at + 1
                run = (channel, kind)
                offset = 0
            outcome = outcomes[at]
            count = len(payloads)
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

    def _result(self, command: Command, outcome: object) -> Result:
        """Converts a command's outcome from its form in the feed to its result."""
        if type(outcome) is str:
            return ErrorReply(outcome)
        if type(command) is WebClientOpen:
            self.web_offsets[command.web_client] = msgspec.convert(outcome, AdmittedOffset) if outcome else None
            return None
        if type(outcome) is list:
            return [self._result(command, it) for it in outcome] if type(command) is PublishRun else Status(*outcome)
        return outcome


def _runs_of(channel: bytes, kind: int, result: object) -> Iterator[bytes]:
    """Returns the journal records of the ids in the result of XADD, BUS.PUBLISH or BUS.PUBLISHRUN.

    A refused message has the id 0-0.
    """
    ids = result if type(result) is list else [result]
    first = _id_of(ids[0])
    last = _id_of(ids[-1])
    if first[0] and last == (first[0], first[1] + len(ids) - 1):
        yield RUN.pack(hash(channel), *first, len(ids), 0, kind)
    else:
        yield from [RUN.pack(hash(channel), *_id_of(each), 1, 0, kind) for each in ids]


def _id_of(reply: object) -> tuple[int, int]:
    if type(reply) is not bytes:
        return 0, 0
    ms, _, seq = reply.partition(b"-")
    return int(ms), int(seq)
