"""Stores the members of all presence channels ("rooms") in a shard, in order of arrival.

All rooms share three persistent (copy-on-write) trees. As a result, no single step grows with the number or size of the
rooms, and copying the table for a snapshot or a slow reader takes constant time. This module only stores members, and
presence.py decides who joins and leaves.

Rooms and members receive sequence numbers as they arrive. The numbers may differ between replicas, but their order is
the same everywhere.
"""

from __future__ import annotations

from collections.abc import ItemsView, Iterator, Mapping
from copy import copy
from itertools import groupby
from typing import Any, NamedTuple

import msgspec

from riverbus._native import Table
from riverbus.core.model.presence import Pair, Present
from riverbus.core.model.typed_table import TypedTable

_NUMBER_BYTES = 8
_PART = 128

key_of = msgspec.msgpack.Encoder().encode  # a `Pair` as a name in a table
pair_of = msgspec.msgpack.Decoder(Pair).decode


class Room(msgspec.Struct, array_like=True, gc=False):
    """A channel that has members. `hooks`: see `PresenceMember`."""

    number: int
    size: int = 0
    hooks: int = 0


class Row(msgspec.Struct, array_like=True, gc=False):
    """A member of a room. `number` is big-endian, so that it sorts as bytes."""

    number: bytes
    present: Present


class FrozenRoom(NamedTuple):
    """A part of a channel's members, as a snapshot has it."""

    channel: bytes
    members: tuple[tuple[bytes, bytes, tuple[int, ...]], ...]  # id, info, origins
    hooks: int = 0


class RoomTable:
    """The members of all presence channels, in the order of their arrival."""

    def __init__(self) -> None:
        self.by_channel = TypedTable(Room)
        self.rows = TypedTable(Row)  # by key
        self._order: Table[float] = Table("zset", "skiplist")  # a row's number and key, scored by its room's number
        self._arrivals = 0

    def __len__(self) -> int:
        return len(self.by_channel)

    def room_for(self, channel: bytes) -> Room:
        """Returns the channel's room, or an empty one that `add` will store."""
        return self.by_channel.find(channel) or Room(self._arrivals)

    def add(self, channel: bytes, room: Room, key: bytes, present: Present) -> None:
        """Appends a new member to a room."""
        number = self._arrivals.to_bytes(_NUMBER_BYTES)
        self._arrivals += 1
        self.rows[key] = Row(number, present)
        self._order.set(number + key, room.number)
        room.size += 1
        self.by_channel[channel] = room

    def remove(self, channel: bytes, room: Room, key: bytes, row: Row) -> None:
        """Removes a member, and the room with its last one."""
        del self.rows[key]
        self._order.remove((row.number + key,))
        room.size -= 1
        if room.size:
            self.by_channel[channel] = room
        else:
            del self.by_channel[channel]

    def first_rank(self, room: Room) -> int:
        """Returns the rank of a presence channel's first member among all members of the shard."""
        return self._order.rank_of_score(room.number, False)

    def keys(self, start: int, stop: int) -> list[bytes]:
        """Returns the keys of a range of ranks."""
        return [name[_NUMBER_BYTES:] for name in self._order.names(start, stop)]

    def frozen(self) -> RoomTable:
        """Returns a copy, in constant time."""
        frozen = copy(self)
        frozen.by_channel = self.by_channel.frozen()
        frozen.rows = self.rows.frozen()
        frozen._order = self._order.frozen()
        return frozen

    def parts(self, size: int) -> Iterator[list[FrozenRoom]]:
        """Yields all members, so many at a time. Small rooms share a part, and a large one has several."""
        for start in range(0, len(self._order), size):
            found = [(*pair_of(key), self.rows[key].present) for key in self.keys(start, start + size)]
            part = []
            for channel, some in groupby(found, lambda each: each[0]):
                members = tuple([(member, present.info, present.origins) for _, member, present in some])
                part.append(FrozenRoom(channel, members, self.by_channel[channel].hooks))
            yield part

    def invariants(self) -> None:
        assert len(self._order) == len(self.rows) == sum(room.size for room in self.by_channel.values())
        for room in self.by_channel.values():
            assert 0 < room.size == self._order.rank_of_score(room.number, True) - self.first_rank(room)
        for key, row in self.rows.items():
            assert self._order.get(row.number + key) == self.by_channel[pair_of(key)[0]].number


class RoomView(Mapping[bytes, Present]):
    """A view of one channel's members, by id, in the order in which they came. To read it in steps, freeze it first."""

    __slots__ = ("_channel", "_table")

    def __init__(self, table: RoomTable, channel: bytes) -> None:
        self._table = table
        self._channel = channel

    def __len__(self) -> int:
        room = self._table.by_channel.find(self._channel)
        return 0 if room is None else room.size

    def __contains__(self, member: object) -> bool:
        return key_of((self._channel, member)) in self._table.rows

    def __getitem__(self, member: bytes) -> Present:
        return self._table.rows[key_of((self._channel, member))].present

    def __iter__(self) -> Iterator[bytes]:
        for start in range(0, len(self), _PART):
            yield from [pair_of(key)[1] for key in self._keys(start, start + _PART)]

    def get(self, member: bytes, default: Any = None) -> Any:
        row = self._table.rows.find(key_of((self._channel, member)))
        return default if row is None else row.present

    def items(self) -> ItemsView[bytes, Present]:
        return _Items(self)

    def between(self, start: int, stop: int) -> list[tuple[bytes, Present]]:
        """Returns the members in a range of ranks."""
        rows = self._table.rows
        return [(pair_of(key)[1], rows[key].present) for key in self._keys(start, stop)]

    def frozen(self) -> RoomView:
        """Returns a view that later changes leave as it is, in constant time."""
        return RoomView(self._table.frozen(), self._channel)

    def _keys(self, start: int, stop: int) -> list[bytes]:
        room = self._table.room_for(self._channel)
        first = self._table.first_rank(room)
        return self._table.keys(first + start, first + min(stop, room.size))


class _Items(ItemsView[bytes, Present]):
    _mapping: RoomView

    def __iter__(self) -> Iterator[tuple[bytes, Present]]:
        for start in range(0, len(self._mapping), _PART):
            yield from self._mapping.between(start, start + _PART)
