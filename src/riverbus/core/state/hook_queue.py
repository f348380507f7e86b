"""One shard's queue of hooks for the apps' webhooks. It is replicated, so the death of a node loses none.

The entry that changes presence also queues its hooks, so each is queued once, whoever made the change. The shard's
leader posts them (core/pusher/hooks.py), and logs which ones have arrived. If there are too many, the oldest go first.
Events that web clients send to each other take at most half of the room, so hooks about presence still fit.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

import msgspec

from riverbus.commands import Hook, HooksSeen
from riverbus.limits import HOOKS_BYTES_MAX, HOOKS_MAX

HOOK_COST = 300
ORIGINS_MAX = 64  # boot ids whose last number is remembered; a node repeats a number for some seconds only


class HookQueue:
    def __init__(self) -> None:
        self.waiting: dict[int, Hook] = {}  # by number, which only rises
        self.next_number = 1
        self.memory = 0
        self.dropped = 0
        self.sequences: dict[int, int] = {}  # the last `HooksSeen` number of each boot id, the latest last

    def add_seen(self, command: HooksSeen) -> int:
        """Returns how many were queued."""
        last = self.sequences.pop(command.origin, 0)
        self.sequences[command.origin] = max(last, command.sequence)
        if command.sequence <= last:
            return 0
        if len(self.sequences) > ORIGINS_MAX:
            del self.sequences[next(iter(self.sequences))]
        if len(self.waiting) + len(command.hooks) > HOOKS_MAX // 2 or self.memory > HOOKS_BYTES_MAX // 2:
            self.dropped += len(command.hooks)
            return 0
        self.add(command.hooks)
        return len(command.hooks)

    def add(self, hooks: Iterable[Hook]) -> None:
        for hook in hooks:
            self.waiting[self.next_number] = hook
            self.next_number += 1
            self.memory += _size(hook)
        while len(self.waiting) > HOOKS_MAX or self.memory > HOOKS_BYTES_MAX:
            self._remove(next(iter(self.waiting)))
            self.dropped += 1

    def remove(self, numbers: Sequence[int]) -> int:
        """Returns how many of them were there."""
        there = [number for number in dict.fromkeys(numbers) if number in self.waiting]
        for number in there:
            self._remove(number)
        return len(there)

    def _remove(self, number: int) -> None:
        self.memory -= _size(self.waiting.pop(number))

    def after(self, number: int) -> list[tuple[int, Hook]]:
        """The hooks that were queued after the one with this number."""
        newest = []
        for each in reversed(self.waiting.items()):
            if each[0] <= number:
                break
            newest.append(each)
        return newest[::-1]

    def restore(self, hooks: Sequence[tuple[int, Hook]], next_number: int) -> None:
        """Takes a part from a snapshot, in order. Raises ValueError."""
        for number, hook in hooks:
            if not self.next_number <= number < next_number:
                raise ValueError(f"hook {number} is out of place")
            self.waiting[number] = hook
            self.next_number = number + 1
            self.memory += _size(hook)
        self.next_number = next_number

    def invariants(self) -> None:
        assert list(self.waiting) == sorted(self.waiting)
        assert all(number < self.next_number for number in self.waiting)
        assert self.memory == sum(map(_size, self.waiting.values())) <= HOOKS_BYTES_MAX
        assert len(self.waiting) <= HOOKS_MAX


def member_hooks(names: Iterable[str], channel: bytes, member: bytes) -> list[Hook]:
    user = msgspec.json.encode({"user_id": member.decode(errors="replace")})
    more = {"member_added": user, "member_removed": user, "subscription_count": count_of(0)}
    return [Hook(name, channel, more.get(name, b"{}")) for name in names]


def count_of(subscribers: int) -> bytes:
    return b'{"subscription_count":%d}' % subscribers


def _size(hook: Hook) -> int:
    return HOOK_COST + len(hook.channel) + len(hook.more)
