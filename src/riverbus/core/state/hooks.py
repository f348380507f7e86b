"""The replicated queue of webhook events ("hooks") that a shard has yet to post to the apps' webhook URLs."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice

import msgspec

from riverbus import limits
from riverbus.commands import Hook, HooksProgress, HooksSeen
from riverbus.core.loop.steps import Task
from riverbus.core.model.levels import HOOK_TAGS, LEVEL, NEWEST_HOOKS, TENANTS
from riverbus.core.model.ordered import OrderedTable, SortedKeys
from riverbus.core.model.presence import MemberChange
from riverbus.core.model.runs import runs_of
from riverbus.core.model.shares import EvictionOrder
from riverbus.core.state.table_shares import MOVED_ROW_US, NO_OWNERS, Handover

HOOK_COST = 300  # the memory of a hook without its texts: here, and in the leader's index for one webhook
PROGRESS_COST = 60  # the memory of a hook's row in `progress`, for each webhook in the row
CLIENT_HOOKS = frozenset({"client_event", "cache_miss"})  # the hooks of `HooksSeen`
SHRINK_BYTES = 32 * limits.KIB  # a queue above its budget loses so much with each write
_EVICTED_MAX = 16_384  # the leader reads these after each write. If it misses one, it skips that event when it is due
ORIGINS_MAX = 64  # boot ids whose last number is remembered; a node repeats a number for some seconds only


class HookQueue:
    """One shard's queue of hooks for the apps' webhooks. It is replicated, so the death of a node loses none.

    The entry that changes presence also queues its hooks, so each is queued once, whoever made the change. The shard's
    leader posts them (core/pusher/hooks.py), and logs which ones have arrived. If there are too many, the app that has
    the most loses its oldest, unless it is within its share (table_shares.py). Client hooks, which clients cause at
    will, take at most half of the queue's minimum, so hooks about presence still fit. Beyond that minimum, `budget`
    bounds the queue's bytes. `shared` is the memory from which shares are computed, if that is more than `budget`.

    A hook's number is unique only within one log: a cluster that is restored from a backup assigns the numbers after
    the backup again. From level HOOK_TAGS on, `more` therefore begins with the tag of the entry that queued the hook
    (`EntryScratch.tag`). The shard, the number and the tag form the ID that the webhook receives.

    A hook stays until the last webhook has finished with it. From level HOOK_PROGRESS on, the queue also stores which
    webhooks have already finished, and `more` has the time of queuing, so that a new leader continues the deliveries.

    Without shares, the oldest of all hooks go. Below NEWEST_HOOKS, a half full queue refuses new client hooks.
    """

    def __init__(self) -> None:
        self.waiting = SortedKeys(tuple[int, Hook])  # each with its number, which only rises
        self.next_number = 1
        self.dropped = 0
        self.sequences: dict[int, int] = {}  # the last `HooksSeen` number of each boot id, the latest last
        self.progress = OrderedTable(int, dict[int, bool])  # by hook (`HooksProgress.partly_finished`)
        self.outages: dict[int, int] = {}  # `HooksProgress.outages`
        self.first_report_ms: int | None = None  # the hooks that have no time of their own count as queued then
        self._progress_memory = 0
        self._owners = NO_OWNERS
        self._by_app = EvictionOrder()
        self._client_hooks = EvictionOrder()
        self._evicted = deque[tuple[int, bytes]](maxlen=_EVICTED_MAX)  # like `dropped`, these are in no snapshot

    @property
    def memory(self) -> int:
        return self._by_app.memory + self._progress_memory

    def add_seen(self, command: HooksSeen, level: int, budget: int, label: bytes = b"", shared: int = 0) -> int:
        """Queues the hooks that a node reports, unless the report is a repeat. Returns how many were queued."""
        last = self.sequences.pop(command.origin, 0)
        self.sequences[command.origin] = max(last, command.sequence)
        if command.sequence <= last:
            return 0
        if len(self.sequences) > ORIGINS_MAX:
            del self.sequences[next(iter(self.sequences))]
        if level < NEWEST_HOOKS and _is_above_half(len(self.waiting) + len(command.hooks), self.memory):
            self.dropped += len(command.hooks)
            return 0
        bytes_max = self._bytes_max(budget)
        self._append(command.hooks, level, label)
        client_hooks = self._client_hooks
        while level >= NEWEST_HOOKS and _is_above_half(client_hooks.count, client_hooks.memory):
            self._evict(client_hooks.oldest_of_largest() if self._owners.have_shares(level) else client_hooks.oldest())
        self._trim(bytes_max, level, max(budget, shared))
        return len(command.hooks)

    def add(self, hooks: Iterable[Hook], budget: int, level: int = LEVEL, label: bytes = b"", shared: int = 0) -> None:
        """Queues hooks, and evicts old ones beyond the budget."""
        bytes_max = self._bytes_max(budget)
        self._append(hooks, level, label)
        self._trim(bytes_max, level, max(budget, shared))

    def _append(self, hooks: Iterable[Hook], level: int, label: bytes) -> None:
        if level >= HOOK_TAGS:
            hooks = [Hook(name, channel, label + more) for name, channel, more in hooks]
        if rows := list(enumerate(hooks, self.next_number)):
            self._put(rows)
            self.next_number = rows[-1][0] + 1

    def _put(self, rows: Sequence[tuple[int, Hook]]) -> None:
        for row in rows:
            self.waiting.put(row, row[0])
        for order, app, run, size in self._index_changes(rows, self._owners.of):
            order.add(app, run, size)

    def _pop(self, runs: Iterable[range]) -> list[tuple[int, Hook]]:
        rows = [row for run in runs for row in self.waiting.pop_numbers(run)]
        for order, app, run, size in self._index_changes(rows, self._owners.of):
            order.remove(app, run, size)
        for number, progress in self.progress_of([number for number, _ in rows]).items():
            self.progress.remove(number)
            self._progress_memory -= PROGRESS_COST * len(progress)
        return rows

    def _index_changes(
        self, rows: Sequence[tuple[int, Hook]], owner_of: Callable[[bytes], str]
    ) -> list[tuple[EvictionOrder, str, range, int]]:
        changes = [(self._by_app, *run) for run in _runs_by_app(rows, owner_of)]
        if client_hooks := [row for row in rows if row[1].name in CLIENT_HOOKS]:
            changes += [(self._client_hooks, *run) for run in _runs_by_app(client_hooks, owner_of)]
        return changes

    def memory_of(self, app_id: str) -> int:
        return self._by_app.held_by(app_id)

    def hand_over(self, handover: Handover) -> Task[None]:
        """Charges the hooks to their new owners."""
        step = limits.TABLE_ROWS_PER_STEP
        for start in range(0, len(self.waiting), step) if handover.concerns(self.memory_of) else ():
            for row in self.waiting.between(start, start + step):
                if handover.moves(row[1].channel):
                    for order, app, run, size in self._index_changes([row], handover.before.of):
                        order.remove(app, run, size)
                        order.add(handover.after.of(row[1].channel), run, size)
                    yield MOVED_ROW_US
            yield step
        self._owners = handover.after

    def capacity(self, budget: int) -> int:
        """Returns the memory at which the queue is full, if further hooks are of the average size."""
        average = self.memory // len(self.waiting) if self.waiting else HOOK_COST
        return max(budget, min(limits.HOOKS_BYTES_MIN, average * limits.HOOKS_MIN))

    def _bytes_max(self, budget: int) -> int:
        """Returns how much memory queued hooks may take after the next write. A lowered budget is reached in steps."""
        return max(budget, self.memory - SHRINK_BYTES) if self._is_above_minimum() else budget

    def _is_above_minimum(self) -> bool:
        return len(self.waiting) > limits.HOOKS_MIN or self.memory > limits.HOOKS_BYTES_MIN

    def _trim(self, bytes_max: int, level: int, shared: int) -> None:
        by_app, owners = self._by_app, self._owners
        while self.memory > bytes_max and self._is_above_minimum():
            if not owners.have_shares(level):
                self._evict(self.waiting.first()[0])
                continue
            held = by_app.held_by(by_app.largest())
            if level >= TENANTS and owners.may_exceed(level, held - 1, self.memory, self.capacity(shared)):
                return  # even the largest app was entitled to its last byte
            self._evict(by_app.oldest_of_largest())

    def _evict(self, number: int) -> None:
        [(_, hook)] = self._pop([range(number, number + 1)])
        self._evicted.append((number, hook.channel))
        self.dropped += 1

    def last_evicted(self, count: int) -> list[tuple[int, bytes]]:
        """Returns the numbers and channels of the last hooks that made room for newer ones."""
        return list(islice(reversed(self._evicted), count))[::-1]

    def remove(self, numbers: Sequence[int]) -> int:
        """Removes the hooks with these numbers. Returns how many of them were there."""
        return len(self._pop(runs_of(sorted({number for number in numbers if number < self.next_number}))))

    def record_progress(self, command: HooksProgress, now_ms: int) -> int:
        """Applies a leader's report. Returns how many hooks it has removed."""
        if self.first_report_ms is None:
            self.first_report_ms = now_ms
        if command.outages is not None:
            self.outages = command.outages
        self.add_progress(command.partly_finished)
        return self.remove(command.removed)

    def add_progress(self, rows: Iterable[tuple[int, dict[int, bool]]]) -> None:
        """Merges rows into `progress`. Those of hooks that are no longer in the queue are ignored."""
        for number, reported in rows:
            if not self._has(number):
                continue
            known = self.progress.find(number) or {}
            merged = known | {
                webhook: has_finished for webhook, has_finished in reported.items() if not known.get(webhook)
            }
            self.progress.put(number, merged, number)
            self._progress_memory += PROGRESS_COST * (len(merged) - len(known))

    def _has(self, number: int) -> bool:
        return number < self.next_number and self.waiting.count_up_to(number) > self.waiting.count_up_to(number - 1)

    def progress_of(self, numbers: Iterable[int]) -> dict[int, dict[int, bool]]:
        """Returns the rows that `progress` has for these hooks."""
        if not self.progress:
            return {}
        return {number: row for number in numbers if (row := self.progress.find(number)) is not None}

    def find(self, numbers: Sequence[int]) -> list[tuple[int, Hook]]:
        """Returns those of the hooks with these ascending numbers that are waiting."""
        return [row for run in runs_of(numbers) for row in self.waiting.with_numbers(run)]

    def after(self, number: int, most: int = limits.TABLE_ROWS_PER_STEP) -> list[tuple[int, Hook]]:
        """Returns the first hooks that were queued after the one with this number."""
        start = self.waiting.count_up_to(number)
        return self.waiting.between(start, start + most)

    def restore(self, next_number: int, hooks: Sequence[tuple[int, Hook]]) -> None:
        """Takes a part from a snapshot, in order. Raises ValueError."""
        previous = self.waiting.between(len(self.waiting) - 1, len(self.waiting))[0][0] if self.waiting else 0
        for number, _ in hooks:
            if not previous < number < next_number:
                raise ValueError(f"hook {number} is out of place")
            previous = number
        self._put(hooks)
        self.next_number = next_number

    def invariants(self) -> None:
        waiting = dict(iter(self.waiting))
        assert list(waiting) == sorted(waiting)
        assert all(number < self.next_number for number in waiting)
        sizes = {number: HOOK_COST + len(hook.channel) + len(hook.more) for number, hook in waiting.items()}
        assert self.progress.keys() <= waiting.keys()
        assert self._progress_memory == PROGRESS_COST * sum(map(len, self.progress.values()))
        assert len(waiting) == len(self.waiting)
        assert (self._by_app.count, self._by_app.memory) == (len(waiting), sum(sizes.values()))
        client_hooks = [number for number, hook in waiting.items() if hook.name in CLIENT_HOOKS]
        assert self._client_hooks.count == len(client_hooks)
        assert not client_hooks or self._client_hooks.oldest() == client_hooks[0]
        assert self._client_hooks.memory == sum(sizes[number] for number in client_hooks)
        by_app: dict[str, list[int]] = {}
        for number, hook in waiting.items():
            by_app.setdefault(self._owners.of(hook.channel), []).append(number)
        for app, numbers in by_app.items():
            assert self._by_app.oldest_of(app) == numbers[0]
            assert self._by_app.held_by(app) == sum(sizes[number] for number in numbers)


def member_hooks(changes: Iterable[MemberChange]) -> list[Hook]:
    """Returns the hooks for members that have joined or left their channels."""
    hooks = []
    for change in changes:
        for name in change.hooks:
            if name in ("member_added", "member_removed"):
                more = msgspec.json.encode({"user_id": change.member.decode(errors="replace")})
            else:
                more = count_of(0) if name == "subscription_count" else b"{}"
            hooks.append(Hook(name, change.channel, more))
    return hooks


def count_of(subscribers: int) -> bytes:
    return b'{"subscription_count":%d}' % subscribers


def _runs_by_app(
    rows: Sequence[tuple[int, Hook]], owner_of: Callable[[bytes], str]
) -> Iterator[tuple[str, range, int]]:
    """Yields each run of consecutive hooks that belong to one app: the app, their numbers and their memory."""
    app, last_channel, start, stop, size = "", None, 0, 0, 0
    for number, (_, channel, more) in rows:
        owner = app if channel == last_channel else owner_of(channel)
        if number != stop or owner != app:
            if size:
                yield app, range(start, stop), size
            app, start, size = owner, number, 0
        last_channel, stop = channel, number + 1
        size += HOOK_COST + len(channel) + len(more)
    if size:
        yield app, range(start, stop), size


def _is_above_half(count: int, memory: int) -> bool:
    return count > limits.HOOKS_MIN // 2 or memory > limits.HOOKS_BYTES_MIN // 2
