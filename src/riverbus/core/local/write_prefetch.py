"""Loads from disk the data that a write needs before the write can be proposed.

A write may read data to check permissions, to check the size of its reply, or to be rehearsed on copies of its keys.
Unlike a read command, these steps cannot be restarted after a cache miss. The command therefore waits until the data
has been loaded (consensus/prefetch.py), and is rejected if the disk is stuck.

A command waits in the same way while its shard is partway through applying a log entry.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice, takewhile
from typing import Any, cast

from riverbus import commands, limits
from riverbus._native import Job
from riverbus.commands import FACTS, Command, Order, Publish, in_database, is_plain, stored_name
from riverbus.core.consensus.prefetch import FetchAttempts
from riverbus.core.local.state import LocalState
from riverbus.core.loop.cold_reads import STUCK, ColdReads, DiskStuck, Fetch, Gate, Wake, waiting_for
from riverbus.core.loop.steps import Task
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.state.probing import Missing, Use, probe, uses_of
from riverbus.messages import BusError

_NEED_THEIR_KEY = (
    commands.BusAck,
    commands.XAckDel,
    commands.XDelEx,
    commands.XAdd,
    commands.XTrim,
)
_PUBLISHES = frozenset(
    (Publish, commands.PublishOnce, commands.PublishRun, commands.PublishRuns, commands.OutboxPublish)
)
_REDELIVERIES = (commands.XAutoClaim, commands.XClaim, commands.XReadGroup)  # in the log, a stuck disk would halt them
_READ_STATE = frozenset((*_NEED_THEIR_KEY, *_REDELIVERIES, commands.Erase, commands.Exec))


class WritePrefetcher:
    """Fetches from disk what commands need before they start. It implements `WritePrefetch` of sessions/writing.py."""

    def __init__(self, state: LocalState, reads: ColdReads) -> None:
        self._state = state
        self._reads = reads

    def lacks_for_rights(self, session: Session, command: Any) -> bool:
        """True if the rights to a publish can't be checked until its channel is fetched."""
        if type(command) not in _PUBLISHES or session.rights is None or not session.rights.depends_on_state(command):
            return False
        return bool(self._probe(_names([command])))

    def for_command(self, session: Session, command: Any, behind: Sequence[Command], at: int) -> Task[None] | None:
        """Returns a task that the command has to wait for, or None if it may start now.

        The task fetches what the command reads, and waits for shards that are halfway through an entry.
        """
        if session.rights is not None and self.lacks_for_rights(session, command):
            # The publishes right behind it are fetched for too. With a stuck disk, each is refused on its own.
            end = at if self._reads.is_stuck else at + limits.BATCH_COMMANDS_MAX
            following = takewhile(lambda it: type(it) in _PUBLISHES, islice(behind, at, end))
            return self._task(_names([command, *following]), session.want_turn)
        if is_plain(command) or not session.is_authenticated:
            return None
        writes_now = FACTS[type(command)].order is Order.WRITE and session.transaction is None
        reads_state = type(command) in _READ_STATE
        if not writes_now and not reads_state:
            return None
        uses = _uses_to_warm(session, command) if reads_state else []
        if uses and self._probe(uses):
            return self._task(uses, session.want_turn)
        may_propose = writes_now or type(command) is commands.Exec
        if may_propose and any(self._gates()):
            return self._task(uses, session.want_turn)
        return None

    def then(self, uses: list[Use], done: Callable[[], object], refused: Callable[[BusError], object]) -> None:
        """Calls `done` once these names are in memory, perhaps at once, or `refused` if the disk is stuck."""

        def task() -> Task[None]:
            try:
                yield from self.fetching(uses)
            except DiskStuck:
                refused(STUCK)
            else:
                done()

        if self._probe(uses):
            self._reads.drive(task())
        else:
            done()

    def _probe(self, uses: list[Use], tries: int = 0) -> dict[int, Missing]:
        """Returns, by shard, what must be read from disk before commands can use these keys and channels."""
        shards: dict[int, list[Use]] = {}
        for use in uses:
            shards.setdefault(self._state.shard_of(use[0]), []).append(use)
        found = {shard: self._missing(shard, some, tries) for shard, some in shards.items()}
        return {shard: missing for shard, missing in found.items() if missing is not None}

    def _missing(self, shard: int, uses: list[Use], tries: int) -> Missing | None:
        """Returns what a shard must read from disk before commands can use these keys and channels, or None.

        If the shard is halfway through applying an entry, the result stands for a wait until that ends.
        """
        machine = self._state.machines[shard]
        if machine.store.is_midway:
            return Missing(machine.catalog, cast("Job", machine.store.gate), [], {})
        return probe(machine.keyspace, uses, None, tries, self._state.time_ms(shard))

    def _gates(self) -> list[Gate]:
        """Returns for each shard that is halfway through applying an entry a `Gate` on which to wait for its end."""
        return [machine.store.gate for machine in self._state.machines if machine.store.is_midway]

    def fetching(self, uses: list[Use]) -> Task[None]:
        """Fetches what these uses read from disk, in a bounded number of attempts. Raises DiskStuck.

        The results of an attempt take effect together, after its last wait, so that none is evicted meanwhile.
        """
        attempts = FetchAttempts()
        while not attempts.are_over and (missing := self._probe(uses, attempts.count)):
            attempts.count += 1
            for each in missing.values():
                yield from waiting_for(each.job)
            for shard, each in missing.items():
                attempts.take(each, self._state.machines[shard].catalog)

    def _task(self, uses: list[Use], wake: Wake) -> Task[None]:
        """Fetches what these uses read, and waits until no shard is halfway through an entry.

        A handler may read any shard. The task is for a pipeline: it yields only to wait for `wake`.
        """

        def steps() -> Task[None]:
            yield from self.fetching(uses)
            while gates := self._gates():
                yield from waiting_for(gates[0])
                yield from self.fetching(uses)

        for cost in steps():
            if type(cost) is Fetch and self._reads.parks(cost, wake):
                yield 0


def warm(registry: Registry, uses: list[Use]) -> Task[None]:
    """Waits until the names are in memory, with what their commands will read. Raises DiskStuck."""
    if isinstance(registry.prefetcher, WritePrefetcher):
        yield from registry.prefetcher.fetching(uses)


def _names(some: Sequence[Command]) -> list[Use]:
    """Returns the keys and channels of these commands, in the form that prefetches them without their messages."""
    return [(name, None) for name, _ in uses_of(some)]


def _uses_to_warm(session: Session, command: Any) -> list[Use]:
    """Returns what a command reads before it is proposed. For EXEC, that is what its queued commands read."""
    if type(command) is commands.Erase:
        return [(stored_name(command.channels[0], database), None) for database in range(limits.DATABASES)]
    if (queued := session.transaction) is not None:
        if type(command) is not commands.Exec or len(queued.commands) > limits.SHORT_WORK_MAX:
            return []
        if all(map(is_plain, queued.commands)) and Publish not in map(type, queued.commands):
            return []
        return uses_of([in_database(each, session.database) for each in queued.commands])
    some = [in_database(command, session.database)]
    if type(command) is commands.XReadGroup and command.claim_ms is None and not any(command.after):
        return []
    if isinstance(command, _NEED_THEIR_KEY):
        return _names(some)
    return uses_of(some)[: limits.KEYS_PER_STEP]  # enough to notice a stuck disk. Its entry fetches the rest
