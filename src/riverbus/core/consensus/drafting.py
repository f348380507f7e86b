"""Runs scripts on the leader just before it proposes them, so that the log contains their effects.

A script runs on a *draft*, which is a copy-on-write working copy of the keyspace. The commands that travel in the same
sequence as a script run there too. The leader proceeds in three steps:

1. The shard proposes nothing until its whole log is applied. The state is then exactly what the next entry will see.
2. The scripts of the batches that fit into that entry run on a draft, over several turns if necessary.
3. The leader proposes an entry that starts with the scripts' effects. The batches follow, with each script replaced by
   its reply.

The effects thus overtake the other writes in the same entry. That order is valid, because none of those writes has been
answered yet, and a connection has no other command in flight alongside its sequence.

A deposed leader discards its draft, which no client has seen. The routes then send their batches to the next leader, as
they do for any write.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple, TypeAlias

from riverbus import limits
from riverbus.commands import PartialAnswers, ScriptAnswers, ScriptCalls
from riverbus.core.consensus.latencies import Latencies
from riverbus.core.consensus.replica import count_for_entry
from riverbus.core.consensus.shard import Shard
from riverbus.core.loop.meter import DRAFT_FIXED_S
from riverbus.core.loop.run_queue import RunQueue
from riverbus.core.loop.steps import Task
from riverbus.core.loop.timers import Timers
from riverbus.core.state.drafts.draft import Draft
from riverbus.core.state.drafts.effects import effects_of, keep_for_install
from riverbus.core.state.entries import BATCH, SCRIPTS_OP, Batch, decode_batch, encode_batch
from riverbus.core.state.machine import StateMachine

Answers: TypeAlias = ScriptAnswers | PartialAnswers


class Drafted(NamedTuple):
    draft: Draft
    answers: list[list[Answers]]  # for the first batches, and at least for one


# Takes a shard, the entry's time, and the operations of each batch. The result is None if it can't run them.
RunScripts: TypeAlias = Callable[[int, int, Sequence[Sequence[ScriptCalls]]], Task[Drafted | None]]


class Proposal(NamedTuple):
    """Says that the first submitted batches are to be one entry."""

    time_ms: int
    batch_count: int


class Drafter:
    """Runs the scripts of one shard's next entry on a draft. While it `is_busy`, each turn has to call `advance`."""

    def __init__(
        self, shard: Shard, run_scripts: RunScripts, queue: RunQueue, timers: Timers, latencies: Latencies
    ) -> None:
        self.is_busy = False
        self.added_bytes = 0  # the memory that the effects of the present proposal take
        self._shard = shard
        self._replica = shard.replica
        self._run_scripts = run_scripts
        self._queue = queue
        self._timers = timers
        self._latencies = latencies
        self._waits_until = 0.0  # for the log to be applied
        self._task: Task[None] | None = None
        self._base: tuple[StateMachine, int] | None = None  # the state on which the task runs, and its index
        self._proposal: Proposal | None = None

    @property
    def has_begun(self) -> bool:
        """True if scripts have run for the next entry, so that no other entry may come first."""
        return self._task is not None

    def advance(self, time_ms: int, count_max: int) -> Proposal | None:
        """Goes on running the submitted scripts for the next entry. Returns what to propose, or None until then.

        The entry takes at most `count_max` batches. Call `reset` when that is proposed.
        """
        if not self.is_busy:
            self.is_busy = True
            self._waits_until = self._timers.now + limits.DRAFT_WAIT_S
        if self._proposal is not None:
            return self._proposal
        machine = self._replica.machine
        _, _, _, last_index, _ = self._replica.raft.hard_state()
        if self._base != (machine, last_index):  # Raft itself adds an entry when the members change
            self._drop_task()
        if self._task is None:
            count, positions = self._next_entry(count_max)
            is_applied = last_index == machine.applied_index
            has_waited_enough = not is_applied and self._timers.now >= self._waits_until + self._latencies.answer_s
            if not positions or has_waited_enough:
                return Proposal(time_ms, count)
            if not is_applied:
                return None
            self._base = machine, last_index
            self._task = self._draft(Proposal(time_ms, count), positions)
        meter = self._queue.meter
        started = meter.clock()
        self._run(self._task)
        meter.scripts_s += max(0.0, meter.clock() - started - DRAFT_FIXED_S)
        return self._proposal

    def reset(self) -> None:
        """Discards the script run for the next entry, because that is proposed or the leader has changed."""
        self._drop_task()
        self._proposal = None
        self.added_bytes = 0
        self.is_busy = False
        submitted = self._replica.submitted
        self._replica.has_scripts = any(batch.startswith(SCRIPTS_OP, BATCH.size) for _, _, batch in submitted)

    def _drop_task(self) -> None:
        if self._task is not None:
            self._task.close()
        self._task = self._base = None

    def _next_entry(self, count_max: int) -> tuple[int, list[int]]:
        """Returns how many batches fit into one entry, and the positions of those with scripts."""
        submitted = self._replica.submitted[:count_max]
        count = count_for_entry(submitted) if len(submitted) > 1 else len(submitted)
        return count, [at for at in range(count) if submitted[at][2].startswith(SCRIPTS_OP, BATCH.size)]

    def _run(self, task: Task[None]) -> None:
        """Runs the scripts' task until it ends, has to wait, or has used up this turn's budget of work.

        It is in no queue, because the shard's writes wait for it.
        """
        while not self._queue.advance(task):
            if self._queue.park(self._shard.mark):
                return
            if self._queue.left <= 0:
                self._shard.mark()
                return

    def _draft(self, undrafted: Proposal, positions: list[int]) -> Task[None]:
        """Runs the scripts of the submitted batches at `positions`, and prepares the proposal of their results.

        If that fails, the batches are proposed as they are, which sends all scripts back.
        """
        batches = {at: decode_batch(self._replica.submitted[at][2]) for at in positions}
        calls = [batch.ops for batch in batches.values()]
        drafted = None
        if all(set(map(type, some)) == {ScriptCalls} for some in calls):
            drafted = yield from self._run_scripts(self._shard.number, undrafted.time_ms, calls)
        if drafted is None or not self._rewrite(batches, drafted):
            self._proposal = undrafted
            return
        left = positions[len(drafted.answers) :]
        count = left[0] if left else undrafted.batch_count
        self._proposal = Proposal(undrafted.time_ms, 1 + count)

    def _rewrite(self, batches: dict[int, Batch], drafted: Drafted) -> bool:
        """Replaces the submitted scripts by their replies, and puts a batch with their writes in front.

        False if the log can't take these writes.
        """
        submitted = self._replica.submitted
        try:
            effects = encode_batch(self._shard.origin, 0, [effects_of(drafted.draft)])
        except ValueError:
            return False
        for (at, batch), answers in zip(batches.items(), drafted.answers, strict=False):
            peer, seq, _ = submitted[at]
            submitted[at] = peer, seq, encode_batch(batch.origin, batch.seq, answers)
        submitted.insert(0, (None, 0, effects))
        self.added_bytes = max(0, drafted.draft.store.explicit_bytes - self._shard.store.explicit_bytes)
        keep_for_install(self._replica.machine.keyspace, drafted.draft)
        return True
