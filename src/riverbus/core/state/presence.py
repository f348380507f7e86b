"""The presence members of each channel, and the hooks that report them. Replication keeps them the same on all nodes.

A member is held by *origins*: the boot ids of the nodes to which the member is connected. A client that moves to
another node is held by both for a moment, so nobody notices. A member joins with its first origin, and leaves with its
last one.

A dead node cannot remove its presence entries, so the shard's leader does it (core/cluster/maintenance.py).

A channel's members are copied before their first change after a snapshot began. So a snapshot copies only references.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, takewhile
from typing import NamedTuple

import msgspec

from riverbus.commands import (
    COUNTS,
    MEMBERS,
    OCCUPANCY,
    CountSubscribers,
    Hook,
    HooksSeen,
    PresenceMember,
    PresenceUpdate,
)
from riverbus.core.model.levels import LEVEL_MIN, NEWEST_HOOKS, PRESENCE_BYTES
from riverbus.core.model.presence import MemberChange, Pair, Present
from riverbus.limits import HOOKS_BYTES_MAX, HOOKS_MAX, PRESENCE_BYTES_MAX, PRESENCE_MEMBERS_MAX

MEMBER_COST = 600  # the memory of an origin that holds a member, without names and info
ROOM_COST = 400


class Room(msgspec.Struct):
    """The members of one channel, by id, in the order in which they came. `hooks`: see `PresenceMember`."""

    epoch: int
    members: dict[bytes, Present]
    hooks: int = 0


class FrozenRoom(NamedTuple):
    """A part of a channel's members, as a snapshot has it."""

    channel: bytes
    members: tuple[tuple[bytes, bytes, tuple[int, ...]], ...]  # id, info, origins
    hooks: int = 0


class PresenceState:
    def __init__(self) -> None:
        self.rooms: dict[bytes, Room] = {}
        self.origins: dict[int, dict[Pair, None]] = {}  # the members that each origin holds
        self.count = 0  # the number of pairs in `origins`
        self.info_bytes = 0  # of those pairs
        self.counted: dict[bytes, int] = {}  # the last subscriber count of each channel whose app wants to know it
        self.memory = 0

    def is_full(self, level: int) -> bool:
        return self.count >= PRESENCE_MEMBERS_MAX or (level >= PRESENCE_BYTES and self.info_bytes >= PRESENCE_BYTES_MAX)

    def members(self, channel: bytes) -> dict[bytes, Present]:
        """The members of a channel, in the order in which they came."""
        room = self.rooms.get(channel)
        return {} if room is None else room.members

    def is_held(self, origin: int, pair: Pair) -> bool:
        return pair in self.origins.get(origin, ())

    def change(self, command: PresenceUpdate, epoch: int, level: int = LEVEL_MIN) -> list[MemberChange]:
        """Applies who has gone and who has come. A member that comes while the shard is full is left out."""
        changes: list[MemberChange] = []
        for channel, member in command.gone:
            if self.is_held(command.origin, (channel, member)):
                changes += self._leave(command.origin, channel, member, epoch)
        for joining in command.come:
            if not self.is_full(level) and not self.is_held(command.origin, joining[:2]):
                changes += self._come(command.origin, joining, epoch)
        return changes

    def recount(self, command: CountSubscribers) -> list[tuple[bytes, int]]:
        """Stores the counts, and returns those that have changed."""
        new = [(channel, count) for channel, count in command.counts if self.counted.get(channel, count) != count]
        self.counted.update(new)
        return new

    def _come(self, origin: int, joining: PresenceMember, epoch: int) -> list[MemberChange]:
        channel, member, info, hooks = joining
        members = self._changeable(channel, epoch)
        self.rooms[channel].hooks |= hooks
        if hooks & COUNTS:
            self.counted.setdefault(channel, 0)
        present = members.get(member)
        if present is None:
            members[member] = Present(info, (origin,))
        else:
            members[member] = Present(present.info, (*present.origins, origin))
        self._hold(origin, channel, member, members[member].info)
        if present is not None:
            return []
        return [MemberChange(channel, member, info, True, self._wanted(channel, member, "channel_occupied"))]

    def _leave(self, origin: int, channel: bytes, member: bytes, epoch: int) -> list[MemberChange]:
        members = self._changeable(channel, epoch)
        info, origins = members[member].info, tuple(other for other in members[member].origins if other != origin)
        del self.origins[origin][channel, member]
        if not self.origins[origin]:
            del self.origins[origin]
        self.count -= 1
        self.info_bytes -= len(info)
        self.memory -= MEMBER_COST + len(member) + len(info)
        if origins:
            members[member] = Present(info, origins)
            return []
        wanted = self._wanted(channel, member, "channel_vacated")
        del members[member]
        if not members:
            del self.rooms[channel]
            self.counted.pop(channel, None)
            self.memory -= ROOM_COST + len(channel)
        return [MemberChange(channel, member, info, False, wanted)]

    def _wanted(self, channel: bytes, member: bytes, occupancy: str) -> tuple[str, ...]:
        """The hooks of a member who is the channel's first or last one, or one of several."""
        room = self.rooms[channel]
        is_alone, has_come = len(room.members) == 1, occupancy == "channel_occupied"
        names = [occupancy] if is_alone and room.hooks & OCCUPANCY else []
        if member and room.hooks & MEMBERS:
            names.insert(len(names) if has_come else 0, "member_added" if has_come else "member_removed")
        if is_alone and not has_come and self.counted.get(channel):
            names.append("subscription_count")
        return tuple(names)

    def _changeable(self, channel: bytes, epoch: int) -> dict[bytes, Present]:
        room = self.rooms.get(channel)
        if room is None:
            room = self.rooms[channel] = Room(epoch, {})
            self.memory += ROOM_COST + len(channel)
        elif room.epoch != epoch:
            room.epoch, room.members = epoch, dict(room.members)
        return room.members

    def _hold(self, origin: int, channel: bytes, member: bytes, info: bytes) -> None:
        self.origins.setdefault(origin, {})[channel, member] = None
        self.count += 1
        self.info_bytes += len(info)
        self.memory += MEMBER_COST + len(member) + len(info)

    # --- snapshots ----------------------------------------------------------------------------------------------------

    def frozen(self) -> list[tuple[bytes, dict[bytes, Present], int]]:
        return [(channel, room.members, room.hooks) for channel, room in self.rooms.items()]

    def restore(self, rooms: Iterable[FrozenRoom]) -> None:
        """Takes parts of channels from a snapshot, in their order. Raises ValueError."""
        for channel, some, hooks in rooms:
            members = self._changeable(channel, 0)
            self.rooms[channel].hooks = hooks
            if hooks & COUNTS:
                self.counted.setdefault(channel, 0)
            for member, info, origins in some:
                if member in members or not origins or len(set(origins)) < len(origins):
                    raise ValueError(f"the member {member!r} of {channel!r} is there twice, or nobody holds it")
                members[member] = Present(info, origins)
                for origin in origins:
                    self._hold(origin, channel, member, info)

    def restore_counted(self, counted: Iterable[tuple[bytes, int]]) -> None:
        """Takes counts from a snapshot, after their channels. Raises ValueError."""
        for channel, count in counted:
            if channel not in self.counted:
                raise ValueError(f"nobody counts the subscribers of {channel!r}")
            self.counted[channel] = count

    def invariants(self) -> None:
        held = {
            (origin, channel, member): len(member) + len(present.info)
            for channel, room in self.rooms.items()
            for member, present in room.members.items()
            for origin in present.origins
        }
        assert held.keys() == {(origin, *pair) for origin, pairs in self.origins.items() for pair in pairs}
        assert self.count == len(held) <= PRESENCE_MEMBERS_MAX
        assert self.info_bytes == sum(size - len(member) for (_, _, member), size in held.items())
        assert all(self.origins.values())
        assert self.counted.keys() == {channel for channel, room in self.rooms.items() if room.hooks & COUNTS}
        assert all(room.members for room in self.rooms.values())
        names = sum(map(len, self.rooms))
        assert self.memory == MEMBER_COST * self.count + sum(held.values()) + ROOM_COST * len(self.rooms) + names


def frozen_rooms(rooms: Iterable[tuple[bytes, dict[bytes, Present], int]], most: int) -> Iterator[list[FrozenRoom]]:
    """Splits the result of `PresenceState.frozen` into parts of `most` members.

    A part may have twice as many. Small channels share a part, and a large one has several.
    """
    part: list[FrozenRoom] = []
    count = 0
    for channel, members, hooks in rooms:
        every = [(member, present.info, present.origins) for member, present in members.items()]
        for at in range(0, len(every), most):
            some = tuple(every[at : at + most])
            part.append(FrozenRoom(channel, some, hooks))
            count += len(some)
            if count >= most:
                yield part
                part, count = [], 0
    if part:
        yield part


# --- hooks ------------------------------------------------------------------------------------------------------------

HOOK_COST = 300
SIGHTINGS = frozenset({"client_event", "cache_miss"})  # the hooks of `HooksSeen`
ORIGINS_MAX = 64  # boot ids whose last number is remembered; a node repeats a number for some seconds only


class HookQueue:
    """One shard's queue of hooks for the apps' webhooks. It is replicated, so the death of a node loses none.

    The entry that changes presence also queues its hooks, so each is queued once, whoever made the change. The shard's
    leader posts them (core/pusher/hooks.py), and logs which ones have arrived. If there are too many, the oldest go
    first: those of a webhook that is stuck, and not those of the others. Sightings, which web clients cause at will,
    take at most half of the room, so hooks about presence still fit.

    Below level NEWEST_HOOKS, a queue that is half full refuses all new sightings.
    """

    def __init__(self) -> None:
        self.waiting: dict[int, Hook] = {}  # by number, which only rises
        self.next_number = 1
        self.memory = 0
        self.dropped = 0
        self.sequences: dict[int, int] = {}  # the last `HooksSeen` number of each boot id, the latest last
        self._sightings = OrderedDict[int, None]()  # the numbers of those that wait
        self._sightings_memory = 0
        self._evicted = deque[int](maxlen=HOOKS_MAX)  # numbers; like `dropped`, they are in no snapshot

    def add_seen(self, command: HooksSeen, level: int) -> int:
        """Returns how many were queued."""
        last = self.sequences.pop(command.origin, 0)
        self.sequences[command.origin] = max(last, command.sequence)
        if command.sequence <= last:
            return 0
        if len(self.sequences) > ORIGINS_MAX:
            del self.sequences[next(iter(self.sequences))]
        if level < NEWEST_HOOKS and _is_above_half(len(self.waiting) + len(command.hooks), self.memory):
            self.dropped += len(command.hooks)
            return 0
        self._append(command.hooks)
        while level >= NEWEST_HOOKS and _is_above_half(len(self._sightings), self._sightings_memory):
            self._evict(next(iter(self._sightings)))
        self._trim()
        return len(command.hooks)

    def add(self, hooks: Iterable[Hook]) -> None:
        self._append(hooks)
        self._trim()

    def _append(self, hooks: Iterable[Hook]) -> None:
        for hook in hooks:
            self._put(self.next_number, hook)

    def _put(self, number: int, hook: Hook) -> None:
        self.waiting[number] = hook
        self.next_number = number + 1
        self.memory += _size(hook)
        if hook.name in SIGHTINGS:
            self._sightings[number] = None
            self._sightings_memory += _size(hook)

    def _trim(self) -> None:
        while len(self.waiting) > HOOKS_MAX or self.memory > HOOKS_BYTES_MAX:
            self._evict(next(iter(self.waiting)))

    def _evict(self, number: int) -> None:
        self._remove(number)
        self._evicted.append(number)
        self.dropped += 1

    def last_evicted(self, count: int) -> list[int]:
        """Returns the numbers of the last hooks that made room for newer ones."""
        return list(islice(reversed(self._evicted), count))[::-1]

    def remove(self, numbers: Sequence[int]) -> int:
        """Returns how many of them were there."""
        there = [number for number in dict.fromkeys(numbers) if number in self.waiting]
        for number in there:
            self._remove(number)
        return len(there)

    def _remove(self, number: int) -> None:
        hook = self.waiting.pop(number)
        self.memory -= _size(hook)
        if hook.name in SIGHTINGS:
            del self._sightings[number]
            self._sightings_memory -= _size(hook)

    def after(self, number: int) -> list[tuple[int, Hook]]:
        """The hooks that were queued after the one with this number."""
        return list(takewhile(lambda each: each[0] > number, reversed(self.waiting.items())))[::-1]

    def restore(self, next_number: int, hooks: Sequence[tuple[int, Hook]]) -> None:
        """Takes a part from a snapshot, in order. Raises ValueError."""
        for number, hook in hooks:
            if not self.next_number <= number < next_number:
                raise ValueError(f"hook {number} is out of place")
            self._put(number, hook)
        self.next_number = next_number

    def invariants(self) -> None:
        assert list(self.waiting) == sorted(self.waiting)
        assert all(number < self.next_number for number in self.waiting)
        assert self.memory == sum(map(_size, self.waiting.values())) <= HOOKS_BYTES_MAX
        assert len(self.waiting) <= HOOKS_MAX
        assert list(self._sightings) == [number for number, hook in self.waiting.items() if hook.name in SIGHTINGS]
        assert self._sightings_memory == sum(_size(self.waiting[number]) for number in self._sightings)


def member_hooks(names: Iterable[str], channel: bytes, member: bytes) -> list[Hook]:
    user = msgspec.json.encode({"user_id": member.decode(errors="replace")})
    more = {"member_added": user, "member_removed": user, "subscription_count": count_of(0)}
    return [Hook(name, channel, more.get(name, b"{}")) for name in names]


def count_of(subscribers: int) -> bytes:
    return b'{"subscription_count":%d}' % subscribers


def _is_above_half(count: int, memory: int) -> bool:
    return count > HOOKS_MAX // 2 or memory > HOOKS_BYTES_MAX // 2


def _size(hook: Hook) -> int:
    return HOOK_COST + len(hook.channel) + len(hook.more)
