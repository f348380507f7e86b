"""Tracks the members of each presence channel, as replicated state that is identical on all nodes.

A member can be connected to several nodes. The table records these nodes by boot ID, as the member's *origins*. A
member joins the channel when its first origin is added, and leaves when its last origin is removed. For example, a
client that moves to another node briefly has two origins, so the other members see neither a leave nor a join.

A crashed node cannot remove its own presence entries, so the shard's leader removes them
(core/cluster/dead_processes.py).

Since format version PRESENCE_BY_MEMORY, the number of members may exceed the fixed limits of earlier versions, as long
as the members fit in the table's memory limit. A full table still takes the members of an app that is within its share
(table_shares.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from riverbus import limits
from riverbus._native import Table
from riverbus.commands import (
    COUNTS,
    MEMBERS,
    OCCUPANCY,
    CountSubscribers,
    PresenceMember,
    PresenceUpdate,
)
from riverbus.core.loop.steps import Task
from riverbus.core.model.levels import INFO_CHANGES, LEVEL_MIN, PRESENCE_BY_MEMORY, PRESENCE_BYTES
from riverbus.core.model.presence import MemberChange, Pair, Present
from riverbus.core.model.rules import UNLIMITED
from riverbus.core.model.shares import Shares
from riverbus.core.model.typed_table import TypedTable
from riverbus.core.state.rooms import FrozenRoom, Room, RoomTable, RoomView, Row, key_of, pair_of
from riverbus.core.state.table_shares import MOVED_ROW_US, NO_OWNERS, Handover

MEMBER_COST = 600  # the memory of an origin that holds a member, without names and info
ROOM_COST = 400


class PresenceState:
    """The members of a shard's presence channels, and the origins that hold them."""

    def __init__(self) -> None:
        self.rooms = RoomTable()
        self.origins: dict[int, Table[float]] = {}  # the keys that each origin holds, scored by their room's number
        self.count = 0  # the number of keys in `origins`
        self.info_bytes = 0  # of those members
        self.counted = TypedTable(int)  # the last subscriber count of each channel whose app wants to know it
        self.memory = 0
        self._owners = NO_OWNERS
        self._shares = Shares()

    def budget(self, level: int, shard_bytes: int, free_bytes: int) -> int:
        """Returns the memory that members may take, in a shard of this size with so much left beside its keys."""
        if level < PRESENCE_BY_MEMORY:
            return 0
        return max(0, min(shard_bytes * limits.PRESENCE_MEMORY_PERCENT // 100, self.memory + free_bytes))

    def is_full(self, level: int, budget: int = 0) -> bool:
        if self.memory < budget:
            return False
        are_infos_full = level >= PRESENCE_BYTES and self.info_bytes >= limits.PRESENCE_BYTES_MAX
        return are_infos_full or self.count >= limits.PRESENCE_MEMBERS_MAX

    def capacity(self, budget: int) -> int:
        """Estimates the memory at which the table is full, if further members are like the present ones."""
        if not self.count:
            return max(budget, limits.PRESENCE_MEMBERS_MAX * MEMBER_COST)
        by_count = self.memory * limits.PRESENCE_MEMBERS_MAX // self.count
        by_infos = self.memory * limits.PRESENCE_BYTES_MAX // max(1, self.info_bytes)
        return max(budget, min(by_count, by_infos))

    def members(self, channel: bytes) -> RoomView:
        return RoomView(self.rooms, channel)

    def is_held(self, origin: int, pair: Pair) -> bool:
        return key_of(pair) in self.origins.get(origin, ())

    def held_by(self, origin: int, most: int) -> list[Pair]:
        """Returns the first members that an origin holds, room by room."""
        held = self.origins.get(origin)
        return [] if held is None else list(map(pair_of, held.names(0, most)))

    # --- changes ------------------------------------------------------------------------------------------------------

    def change(
        self, command: PresenceUpdate, level: int = LEVEL_MIN, budget: int = 0, shared: int = 0
    ) -> list[MemberChange]:
        """Applies who has gone and who has come. A member that comes while its app has no room is left out.

        A member whose only origin lists it as both gone and come stays in its channel with the new info, even in a full
        table, and causes no webhook events. The result still has a leave and a join, because Pusher's protocol has no
        other way to give clients the new info.

        `shared` is the memory from which shares are computed, if that is more than `budget`.
        """
        changes: list[MemberChange] = []
        coming = {each[:2] for each in command.come} if level >= INFO_CHANGES and command.gone else set()
        staying: set[Pair] = set()
        for pair in dict.fromkeys(command.gone):
            row = self.rooms.rows.find(key_of(pair)) if pair in coming else None
            if row is not None and row.present.origins == (command.origin,):
                staying.add(pair)
                changes.append(MemberChange(*pair, row.present.info, False))
            else:
                changes += self._leave(command.origin, *pair)
        for joining in command.come:
            if staying and (pair := (joining.channel, joining.member)) in staying:
                staying.remove(pair)
                changes.append(self._replace_info(command.origin, joining))
            elif not self.is_full(level, budget) or self._has_share(joining.channel, level, max(budget, shared)):
                changes += self._come(command.origin, joining)
        return changes

    def _has_share(self, channel: bytes, level: int, budget: int) -> bool:
        held = self._shares.held_by(self._owners.of(channel))
        return self._owners.may_exceed(level, held, self.memory, self.capacity(budget))

    def _charge(self, channel: bytes, size: int) -> None:
        self.memory += size
        self._shares.add(self._owners.of(channel), size)

    def memory_of(self, app_id: str) -> int:
        return self._shares.held_by(app_id)

    def hand_over(self, handover: Handover) -> Task[None]:
        """Charges the channels to their new owners."""
        channels, step = self.rooms.by_channel, limits.TABLE_ROWS_PER_STEP
        for start in range(0, len(channels), step) if handover.concerns(self.memory_of) else ():
            for channel in filter(handover.moves, channels.names(start, start + step)):
                for size in self._sizes_in(channel):
                    self._shares.add(handover.before.of(channel), -size)
                    self._shares.add(handover.after.of(channel), size)
                    yield MOVED_ROW_US
            yield step
        self._owners = handover.after

    def _sizes_in(self, channel: bytes) -> Iterator[int]:
        """Yields the memory of a channel's record, and that of each member."""
        yield ROOM_COST + len(channel)
        for member, present in self.members(channel).items():
            yield len(present.origins) * (MEMBER_COST + len(member) + len(present.info))

    def recount(self, command: CountSubscribers) -> list[tuple[bytes, int]]:
        """Stores the counts, and returns those that have changed."""
        new = [(channel, count) for channel, count in command.counts if self.counted.get(channel, count) != count]
        self.counted.update(new)
        return new

    def _come(self, origin: int, joining: PresenceMember) -> list[MemberChange]:
        """Records that a presence member is connected through `origin`. Returns a join if it is new to its channel."""
        channel, member, info, hooks = joining
        key = key_of((channel, member))
        row = self.rooms.rows.find(key)
        if row is not None and origin in row.present.origins:
            return []
        room = self._open(channel, hooks)
        if row is not None:
            self.rooms.by_channel[channel] = room  # it may have new hooks
            self.rooms.rows[key] = Row(row.number, Present(row.present.info, (*row.present.origins, origin)))
            self._hold(origin, room, key, channel, member, row.present.info)
            return []
        self.rooms.add(channel, room, key, Present(info, (origin,)))
        self._hold(origin, room, key, channel, member, info)
        return [MemberChange(channel, member, info, True, self._wanted(channel, room, member, "channel_occupied"))]

    def _replace_info(self, origin: int, joining: PresenceMember) -> MemberChange:
        """Stores a new info for a member that only `origin` has, and moves the member to the end of the list."""
        channel, member, info, hooks = joining
        key = key_of((channel, member))
        room, row = self._open(channel, hooks), self.rooms.rows[key]
        self._release(origin, key, channel, member, row.present.info)
        self.rooms.remove(channel, room, key, row)
        self.rooms.add(channel, room, key, Present(info, (origin,)))
        self._hold(origin, room, key, channel, member, info)
        return MemberChange(channel, member, info, True)

    def _leave(self, origin: int, channel: bytes, member: bytes) -> list[MemberChange]:
        """Records that a presence member has left `origin`. Returns a leave if no other origin has it."""
        key = key_of((channel, member))
        row = self.rooms.rows.find(key)
        if row is None or origin not in row.present.origins:
            return []
        info, origins = row.present.info, row.present.origins
        self._release(origin, key, channel, member, info)
        if len(origins) > 1:
            others = tuple([other for other in origins if other != origin])
            self.rooms.rows[key] = Row(row.number, Present(info, others))
            return []
        room = self.rooms.by_channel[channel]
        wanted = self._wanted(channel, room, member, "channel_vacated")
        self.rooms.remove(channel, room, key, row)
        if not room.size:
            self._charge(channel, -(ROOM_COST + len(channel)))
            if room.hooks & COUNTS:
                del self.counted[channel]
        return [MemberChange(channel, member, info, False, wanted)]

    def _wanted(self, channel: bytes, room: Room, member: bytes, occupancy: str) -> tuple[str, ...]:
        """Returns the names of the hooks to queue for a member that joins or leaves."""
        if not room.hooks:
            return ()
        is_alone = room.size == 1
        has_come = occupancy == "channel_occupied"
        names = [occupancy] if is_alone and room.hooks & OCCUPANCY else []
        if member and room.hooks & MEMBERS:
            names.insert(len(names) if has_come else 0, "member_added" if has_come else "member_removed")
        if is_alone and not has_come and self.counted.find(channel):
            names.append("subscription_count")
        return tuple(names)

    def _open(self, channel: bytes, hooks: int) -> Room:
        """Returns a presence channel's record, new if need be, with these webhooks enabled. The caller stores it."""
        room = self.rooms.room_for(channel)
        if not room.size:
            self._charge(channel, ROOM_COST + len(channel))
        if hooks & COUNTS and not room.hooks & COUNTS:
            self.counted[channel] = 0
        room.hooks |= hooks
        return room

    def _hold(self, origin: int, room: Room, key: bytes, channel: bytes, member: bytes, info: bytes) -> None:
        if origin not in self.origins:
            self.origins[origin] = Table("zset", "skiplist")
        self.origins[origin].set(key, room.number)
        self.count += 1
        self.info_bytes += len(info)
        self._charge(channel, MEMBER_COST + len(member) + len(info))

    def _release(self, origin: int, key: bytes, channel: bytes, member: bytes, info: bytes) -> None:
        self.origins[origin].remove((key,))
        if not self.origins[origin]:
            del self.origins[origin]
        self.count -= 1
        self.info_bytes -= len(info)
        self._charge(channel, -(MEMBER_COST + len(member) + len(info)))

    # --- snapshots ----------------------------------------------------------------------------------------------------

    def restore(self, rooms: Iterable[FrozenRoom]) -> None:
        """Takes parts of channels from a snapshot, in their order. Raises ValueError."""
        for channel, some, hooks in rooms:
            if not some:
                raise ValueError(f"{channel!r} has no members")
            room = self._open(channel, hooks)
            for member, info, origins in some:
                key = key_of((channel, member))
                if key in self.rooms.rows or not origins or len(set(origins)) < len(origins):
                    raise ValueError(f"the member {member!r} of {channel!r} is there twice, or nobody holds it")
                self.rooms.add(channel, room, key, Present(info, origins))
                for origin in origins:
                    self._hold(origin, room, key, channel, member, info)

    def restore_counted(self, counted: Iterable[tuple[bytes, int]]) -> None:
        """Takes counts from a snapshot, after their channels. Raises ValueError."""
        for channel, count in counted:
            if channel not in self.counted:
                raise ValueError(f"nobody counts the subscribers of {channel!r}")
            self.counted[channel] = count

    def invariants(self) -> None:
        self.rooms.invariants()
        rooms = self.rooms.by_channel
        held = {
            (origin, channel, member): len(member) + len(present.info)
            for channel in rooms
            for member, present in self.members(channel).items()
            for origin in present.origins
        }
        assert held.keys() == {(origin, *pair) for origin in self.origins for pair in self.held_by(origin, UNLIMITED)}
        assert self.count == len(held)
        assert self.info_bytes == sum(size - len(member) for (_, _, member), size in held.items())
        assert all(self.origins.values())
        assert self.counted.keys() == {channel for channel, room in rooms.items() if room.hooks & COUNTS}
        names = sum(map(len, rooms))
        assert self.memory == MEMBER_COST * self.count + sum(held.values()) + ROOM_COST * len(rooms) + names
        assert self._shares.matches((self._owners.of(name), sum(self._sizes_in(name))) for name in rooms)
