"""Observes the internals of all nodes during a run, checks rules C12 to C14, and records the trace.

- C12: All replicas have the same running state hash after any given entry.
- C13: Each term of a shard has one leader, and that leader's log contains every entry that has been applied. An applied
  entry has the same term on every node. After a restart, a node's term, vote and commit index are no lower than the
  persisted values.
- C14: After a crash, the log ends exactly where one of its flushed batches ended. That batch is the last synced batch
  or a later one.

The observer also reports violations of M8, which operator.py describes.

With durability `memory`, a node may apply an entry before it is committed. These rules treat that entry as applied only
once it commits, and `without_lost` checks the entries that never do.

The trace is a digest of every event in the client history, every applied entry with its state hash, every change of a
node's role, and every fault.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

import msgspec
import xxhash

from riverbus._native import ENTRY_NORMAL, LEADER, Excerpt, Log
from riverbus.commands import MarkRestore, PresenceUpdate, Sweep
from riverbus.core.consensus.shard import BOOTSTRAP_INDEX
from riverbus.core.model.presence import MemberChange
from riverbus.core.model.rules import UNLIMITED, Rules
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports.results import AppliedEntry
from riverbus.core.state.machine import StateMachine
from riverbus.messages import ID_MAX, ID_MIN, EntryRun, MessageId
from riverbus.sim.checkers import Event, Violation
from riverbus.sim.clock import EPOCH_MS
from riverbus.sim.cluster_checkers import MemberChecker, TimeChecker
from riverbus.sim.draft_checker import DraftChecker

Runs = Sequence[tuple[bytes, int, MessageId, list[bytes]]]  # channel, kind, first id, payloads

_ITEMS_PER_UPDATE = 512
_ENTRIES_PER_COMPARISON = 256
_encode = msgspec.msgpack.Encoder().encode
FLUSHED_S = 1.0  # after an early acknowledgement, on the slowest of the disks that such a world has


class Trace:
    """A digest of everything that was added, in order. Adding is cheap; asking for the digest makes it."""

    def __init__(self) -> None:
        self._items: list[object] = []
        self.add = self._items.append
        self.add_all = self._items.extend

    def hexdigest(self) -> str:
        digest = xxhash.xxh3_128()
        for start in range(0, len(self._items) + 1, _ITEMS_PER_UPDATE):
            digest.update(_encode(self._items[start : start + _ITEMS_PER_UPDATE]))
        return digest.hexdigest()

    def free(self) -> None:
        self._items.clear()


class LogState(NamedTuple):
    """The part of a shard's log and hard state that a batch makes durable, or that a start finds."""

    batch: int
    term: int
    vote: int
    commit: int
    last: int
    last_term: int


class Erasure(NamedTuple):
    """The values that an entry has erased.

    No tree may have these bytes once a node has cleaned its disk up to the entry.
    """

    shard: int
    entry: int
    values: list[bytes]


def contents_of(machine: StateMachine) -> dict[bytes, int]:
    """A digest of each disk channel, with its key and its messages. The running hash covers few stored messages."""
    found = {}
    for channel in machine.catalog.scan(0, PARTITIONS):
        runs = Excerpt(channel, ID_MIN, UNLIMITED, UNLIMITED).runs(EntryRun)
        ids = channel.first_id, channel.last_id, channel.dropped_id
        state = ids, channel.length, channel.added, machine.catalog.keys.encode(channel), runs
        found[channel.name] = xxhash.xxh3_64_intdigest(_encode(state))
    return found


class Reference:
    """A replica of each shard that applies every committed entry, and never flushes or evicts: D1 compares with it."""

    def __init__(self) -> None:
        self.machines: dict[int, StateMachine] = defaultdict(lambda: StateMachine(Rules(), BOOTSTRAP_INDEX))
        self.contents: dict[tuple[int, int], dict[bytes, int]] = {}  # by shard and index, for some entries
        self.erasures: list[Erasure] = []
        self.moved_bytes_max = 0  # the most that one sweep has handed from memory to the disk
        self.on_applied: Callable[[int], None] = lambda shard: None

    def follow(self, shard: int, index: int, log: Log) -> bytes | None:
        """Applies a committed entry, and returns the hash that nodes must have after it.

        Returns None if the reference has applied the entry before.
        """
        machine = self.machines[shard]
        if index <= machine.applied_index:
            return None
        assert index == machine.applied_index + 1, (
            f"a bug in Riverbus: no node has applied entry {index - 1} of shard {shard}"
        )
        _, kind, data = log.entry(shard, index)
        before = machine.catalog.unwritten_bytes
        applied = machine.apply(index, data if kind == ENTRY_NORMAL else b"")
        if any(type(op) is Sweep for batch in applied.results for op in batch.ops):
            self.moved_bytes_max = max(self.moved_bytes_max, machine.catalog.unwritten_bytes - before)
        if not index % _ENTRIES_PER_COMPARISON:
            self.contents[shard, index] = contents_of(machine)
        self.on_applied(shard)
        return machine.running_hash

    def free(self) -> None:
        for machine in self.machines.values():
            while machine.release_some():
                pass


class Observer:
    def __init__(self, time_checker: TimeChecker | None = None, now: Callable[[], float] = float) -> None:
        """Makes an observer that has seen nothing yet. `now` is the world's clock."""
        self._now = now
        self.uncommitted: dict[tuple[int, int, int], EarlyEntry] = {}  # by shard, index and term
        self.rewinds = 0
        self.time_checker = time_checker
        self.on_members: Callable[[int, PresenceUpdate, list[MemberChange]], None] = lambda *_: None  # once for each
        self.watched: dict[bytes, list[tuple[MessageId, bytes]]] = {}  # by channel: its messages, as the log has them
        self.on_runs: Callable[[Runs], None] | None = None  # gets all messages once, each shard's in the log's order
        self.entry_watchers: list[Callable[[AppliedEntry], None]] = []  # likewise each committed entry
        self.on_elected: Callable[[int, int, int], None] = lambda node, shard, term: None
        self.trace = Trace()
        self.violations: list[Violation] = []
        self.members = MemberChecker(self.violations)
        self.drafts = DraftChecker(self.violations)
        self.reference = Reference()
        self.elections = 0
        self.snapshots_installed = 0
        self.restore_gaps: set[MessageId] = set()
        # (shard, index) -> hash, term, the node that had it first
        self._entries: dict[tuple[int, int], tuple[bytes, int | None, int]] = {}
        self.time_ms: dict[int, int] = {}  # by shard: the latest time of an applied entry
        self.first_ms = EPOCH_MS  # no entry has an earlier time
        self._applied: dict[int, int] = {}  # by shard: the highest index that anyone has applied
        self._runs: dict[bytes, list[tuple[MessageId, int]]] = {}  # by channel: first id and count, in order
        self._leaders: dict[tuple[int, int], int] = {}  # (shard, term) -> node
        self._flushed: dict[tuple[int, int], list[LogState]] = {}  # (node, shard) -> in order of their batches

    def free(self) -> None:
        self.trace.free()
        self.reference.free()
        self._entries.clear()
        self._runs.clear()
        self._flushed.clear()

    def _say(self, rule: str, shard: int, text: str) -> None:
        self.violations.append(Violation(rule, f"shard {shard}", text))

    def on_early(self, node: int, shard: int, index: int, term: int, applied: AppliedEntry) -> None:
        known = self._entries.get((shard, index))
        if (known is None or known[1] not in (term, None)) and (shard, index, term) not in self.uncommitted:
            runs = [each for batch in applied.results for each in batch.appended.select()]
            self.uncommitted[shard, index, term] = EarlyEntry(self._now(), node, shard, index, runs)
            self._note_runs(runs)

    def _note_runs(self, runs: Runs) -> None:
        if self.on_runs is not None:
            self.on_runs(runs)
        for channel, _, first, payloads in runs:
            self._runs.setdefault(channel, []).append((first, len(payloads)))
            if (watched := self.watched.get(channel)) is not None:
                watched += [(first.plus(at), body) for at, body in enumerate(payloads)]

    def on_applied(
        self, node: int, shard: int, index: int, term: int | None, digest: bytes, applied: AppliedEntry
    ) -> None:
        """Records an entry that a node has applied, or compares it with the first node's record (C12, C13).

        `term` is None if the log no longer has the entry itself, but only its effect.
        """
        self.trace.add((node, shard, index, digest))
        known = self._entries.get((shard, index))
        was_early = term is not None and self.uncommitted.pop((shard, index, term), None) is not None
        if known is None:
            self._entries[shard, index] = (digest, term, node)
            self._applied[shard] = max(index, self._applied.get(shard, 0))
            self.time_ms[shard] = max(applied.time_ms, self.time_ms.get(shard, 0))
            self.first_ms = min(self.first_ms, applied.time_ms or EPOCH_MS)
            for batch in applied.results:
                for op, outcome in zip(batch.ops, batch.outcomes, strict=True):
                    if type(op) is PresenceUpdate:
                        self.on_members(shard, op, outcome)
                    if type(op) is MarkRestore:
                        self.restore_gaps.add(MessageId(applied.time_ms - 1, 0))
                if not was_early:
                    self._note_runs(batch.appended.select())
            for watch in self.entry_watchers:
                watch(applied)
            return
        if known[0] != digest:
            text = f"after entry {index} node {node} has {digest.hex()}, node {known[2]} had {known[0].hex()}"
            self._say("C12", shard, text)
        if term is not None and known[1] is not None and known[1] != term:
            self._say("C13", shard, f"entry {index} is of term {term} on node {node}, of {known[1]} on node {known[2]}")

    def on_restored(self, machine: StateMachine) -> None:
        """Notes the ids of the messages with which a restored shard begins."""
        for name in machine.names():
            self._runs[name] = [(message.id, 1) for message in machine.range(name, ID_MIN, ID_MAX)]

    def hash_at(self, shard: int, index: int) -> bytes | None:
        """The hash of the state after an entry, if any node has applied it."""
        known = self._entries.get((shard, index))
        return None if known is None else known[0]

    def last_applied(self, shard: int) -> int:
        """Returns the index of the shard's last committed entry that any node has applied."""
        return self._applied.get(shard, 0)

    def last_id(self, channel: bytes) -> MessageId:
        """Returns the id of the channel's newest message that any node has applied, or ID_MIN."""
        runs = self._runs.get(channel)
        return runs[-1][0].plus(runs[-1][1] - 1) if runs else ID_MIN

    def is_uncommitted(self, channel: bytes, id_: MessageId) -> bool:
        """True if a node has applied this message early, under durability `memory`, and none has committed it."""
        return any(
            name == channel and first <= id_ <= first.plus(len(payloads) - 1)
            for entry in self.uncommitted.values()
            for name, _, first, payloads in entry.runs
        )

    def newer_than(self, channel: bytes, id_: MessageId, enough: int) -> int:
        """How many messages with a higher id the channel has had. It counts no further than `enough`."""
        newer = 0
        for first, count in reversed(self._runs.get(channel, [])):
            newer += sum(first.plus(offset) > id_ for offset in range(count))
            if first <= id_ or newer >= enough:
                break
        return newer

    def on_newer(self, node: int, what: str) -> None:
        """Records as a violation that a node has met what its release can't read (M8)."""
        self.violations.append(Violation("M8", f"node {node}", f"{what} came to a node of the old release"))

    def on_unwaited(self, node: int, what: str) -> None:
        """Records as a violation that a reader got an error instead of waiting for the rest of an entry (C23)."""
        self.violations.append(Violation("C23", f"node {node}", f"a lookup did not wait for {what}"))

    def on_wait_without_timer(self, node: int) -> None:
        """Records as a violation that publishes wait, and no timer will wake them (P4).

        It ends the run at once, so that a scenario fails at the step that caused it.
        """
        violation = Violation("P4", f"node {node}", "publishes wait, and nothing will wake them soon")
        self.violations.append(violation)
        raise AssertionError(str(violation))

    def on_role(self, node: int, shard: int, role: int, term: int, leader: int) -> None:
        self.trace.add((node, shard, role, term, leader))
        if role != LEADER:
            return
        self.elections += 1
        self.on_elected(node, shard, term)
        other = self._leaders.setdefault((shard, term), node)
        if other != node:
            self._say("C13", shard, f"nodes {other} and {node} both led term {term}")

    def on_leading(self, node: int, shard: int, term: int, term_of: Callable[[int], int | None], last: int) -> None:
        """Checks that a new leader has every entry that was committed in an earlier term (Raft paper, section 5.4)."""
        index = self._applied.get(shard, 0)
        known = self._entries.get((shard, index))
        if known is None or known[1] is None or known[1] >= term:
            return
        if last < index or term_of(index) not in (None, known[1]):
            text = (
                f"node {node} leads term {term} without entry {index} of term {known[1]}, which node {known[2]} applied"
            )
            self._say("C13", shard, text)

    # --- what is on disk ----------------------------------------------------------------------------------------------

    def on_flushed(self, node: int, shard: int, state: LogState) -> None:
        """Records the state of a shard's log that will be on disk with `state.batch`."""
        self._flushed.setdefault((node, shard), []).append(state)
        self.members.on_logged(node, shard, state.last)

    def on_recovered(self, node: int, shard: int, durable_batch: int, found: LogState) -> None:
        """Checks that the log which a node has found at its start lacks nothing that was synced (C13, C14).

        Batches up to `durable_batch` were synced before; later ones may exist.
        """
        flushed = self._flushed.get((node, shard), [])
        self._flushed[node, shard] = [found]
        synced = [state for state in flushed if state.batch <= durable_batch]
        if not synced:
            return
        old = synced[-1]
        if found.term < old.term or (found.term == old.term and old.vote not in (0, found.vote)):
            text = f"had term {old.term} and vote {old.vote} on disk, and came back with {found.term} and {found.vote}"
            self._say("C13", shard, f"node {node} {text}")
        if found.commit < old.commit:
            text = f"had commit index {old.commit} on disk, and came back with {found.commit}"
            self._say("C13", shard, f"node {node} {text}")
        possible = [old, *(state for state in flushed if state.batch > durable_batch)]
        if not any((state.last, state.last_term) == (found.last, found.last_term) for state in possible):
            text = f"had a log up to {old.last} of term {old.last_term} on disk, and came back with one up to "
            self._say("C14", shard, f"node {node} {text}{found.last} of term {found.last_term}")

    def on_wiped(self, node: int) -> None:
        for key in [key for key in self._flushed if key[0] == node]:
            del self._flushed[key]


# --- acknowledged messages that may be lost under durability `memory` -------------------------------------------------


def without_excused(events: Sequence[Event], losses: Sequence[float]) -> tuple[Sequence[Event], list[Event]]:
    """The events to judge, and the excused publishes. `losses` has the times at which a majority lost its memory.

    If that was before the flush, a publish is judged as if its outcome were unknown, and all others as usual.
    """
    if not losses:
        return events, []
    excused = [
        event
        for event in events
        if event.is_early and any(event.invoked <= at <= event.done + FLUSHED_S for at in losses)
    ]
    values = {(event.channel, event.value) for event in excused}
    kept = [
        event._replace(result="info") if event.is_early and (event.channel, event.value) in values else event
        for event in events
    ]
    return kept, excused


class EarlyEntry(NamedTuple):
    """When and where an entry was first applied, before its commit."""

    at: float
    node: int
    shard: int
    entry: int
    runs: list[tuple[bytes, int, MessageId, list[bytes]]]  # as `Runs.select` gives them


def without_lost(
    events: Sequence[Event], lost: Iterable[EarlyEntry], losses: Sequence[float]
) -> tuple[Sequence[Event], list[Violation]]:
    """The events to judge, and a violation of C1 for each entry that was applied and then lost without an excuse.

    What subscribers and readers saw of lost entries is not judged.
    """
    gone, violations = set[tuple[str, object]](), []
    for early in lost:
        if not any(early.at - FLUSHED_S <= at <= early.at + FLUSHED_S for at in losses):
            text = f"node {early.node} applied entry {early.entry} at {early.at:.3f}, and it was never committed"
            violations.append(Violation("C1", f"shard {early.shard}", text))
        for channel, _, first, payloads in early.runs:
            gone.update((channel.decode(), first.plus(at)) for at in range(len(payloads)))
    if not gone:
        return events, violations
    seen = ("deliver", "read")
    return [
        event for event in events if event.operation not in seen or (event.channel, event.id) not in gone
    ], violations


def count_unread(publishes: Iterable[Event], events: Iterable[Event]) -> int:
    """How many of these publishes nobody has ever read."""
    read = {(event.channel, event.value) for event in events if event.operation == "read"}
    return sum((event.channel, event.value) not in read for event in publishes)
