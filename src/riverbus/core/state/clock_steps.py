"""Applies a correction of the majority's wall clocks to a shard (see model/clock_steps.py for the kinds of time).

A correction must not shorten or extend a duration. For example, a lock that was set with PX 30000 still lasts for 30
seconds. A deadline that a client gave as a time of day, such as that of EXPIREAT, stays at that time of day.

The deadlines of keys and cursors, and the times in consumer groups, IDMP windows and the receipts of outboxes, are
therefore moved here. So are revocations, which were read from the wrong clocks. Message IDs cannot change, so retention
subtracts the jumps from the age of messages (channels/windows.py). The remaining tables store the steady time, and need
no change.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.commands import StepClock
from riverbus.commands.bounds import I64_MAX
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.levels import CORRECTED_TIMES
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.state.keys.key import NO_EXPIRY, Key, StreamKey
from riverbus.core.state.keys.keyspace import Keyspace


def step_clock(space: Keyspace, command: StepClock) -> Steps:
    """Follows a correction and returns 1, or returns 0 if another step came first. It is alone in its entry."""
    before = space.store.clock
    if command.taken != before.taken:
        return 0
    after = before.after(command.step_ms, space.entry.time_ms)
    jump_ms = after.jumped_ms - before.jumped_ms
    for number in range(PARTITIONS):
        for key in list(space.partition(number)):
            yield from _move_times(space, key, jump_ms, after.ahead_ms - before.ahead_ms)
    if jump_ms:
        space.store.restore_gaps = space.store.restore_gaps.with_jump(after.last_ms, jump_ms)
        space.tables.cursors.postpone(jump_ms)
    if space.level >= CORRECTED_TIMES:
        receipts, now_s = space.tables.receipts, (after.last_ms - after.ahead_ms) // 1000
        for name, receipt in receipts.items():
            receipts[name] = receipt._replace(reported_ms=receipt.reported_ms + jump_ms)
        # Rounding up revives no token.
        for _ in space.tables.revocations.follow_step(after.taken, -(-command.step_ms // 1000), now_s):
            yield limits.ROW_WORK * limits.WORK_US
    space.store.clock, space.entry.time_ms = after, after.last_ms
    return 1


def _move_times(space: Keyspace, seen: Key, jump_ms: int, dated_ms: int) -> Task[None]:
    """Moves a key's times by `jump_ms`, or a deadline that is a time of day by `dated_ms`. WATCH notices nothing."""
    yield limits.WORK_US
    moved_ms = 0 if seen.expire_ms == NO_EXPIRY else dated_ms if seen.is_dated else jump_ms
    has_tables = type(seen) is StreamKey and bool(seen.groups or seen.producers.tracked)
    if not (moved_ms or (jump_ms and has_tables)) or (key := space.see(seen.name, space.entry.time_ms)) is None:
        return
    space.touch(key)
    if moved_ms:
        version = key.version
        space.set_expiry(key, min(key.expire_ms + moved_ms, I64_MAX))
        key.version = version
    if type(key) is StreamKey:
        space.entry.changes.append(("g", "expire", key.name))  # gateways have a copy of the deadline
        yield from key.move_times(jump_ms)
