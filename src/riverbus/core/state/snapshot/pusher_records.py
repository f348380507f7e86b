"""The records of a snapshot for pages: who is present, which hooks wait, and the places of pages.

records.py says where they stand, and has those of everything else.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from riverbus.commands import Hook
from riverbus.core.model.presence import Mark, Present
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.presence import FrozenRoom, frozen_rooms
from riverbus.core.state.web_offsets import FrozenPage

ATTENDANCE, HOOKS = range(28, 30)
COUNTED, SEEN, PLACES = range(40, 43)
ITEMS_PER_RECORD = 512

Record = tuple[int, bytes]


class _Hooks(NamedTuple):
    next_number: int
    hooks: tuple[tuple[int, Hook], ...]


class _Places(NamedTuple):
    opened: int
    floors: tuple[tuple[int, int, Mark], ...]
    pages: tuple[FrozenPage, ...]


_encode = msgspec.msgpack.Encoder().encode
_decode_rooms = msgspec.msgpack.Decoder(tuple[FrozenRoom, ...]).decode
_decode_hooks = msgspec.msgpack.Decoder(_Hooks).decode
_decode_counted = msgspec.msgpack.Decoder(tuple[tuple[bytes, int], ...]).decode
_decode_seen = msgspec.msgpack.Decoder(tuple[tuple[int, int], ...]).decode
_decode_places = msgspec.msgpack.Decoder(_Places).decode


class FrozenPages(NamedTuple):
    """The replicated state of pages, as it was when the snapshot began."""

    rooms: list[tuple[bytes, dict[bytes, Present], int]]
    next_hook: int
    hooks: tuple[tuple[int, Hook], ...]
    counted: tuple[tuple[bytes, int], ...]
    seen: tuple[tuple[int, int], ...]
    places: _Places

    @classmethod
    def of(cls, space: Keyspace) -> FrozenPages:
        hooks, pages = space.hooks, space.pages
        return cls(
            space.attendance.frozen(),
            hooks.next_number,
            tuple(hooks.waiting.items()),
            tuple(space.attendance.counted.items()),
            tuple(hooks.sequences.items()),
            _Places(pages.opened, pages.frozen_floors(), tuple(pages.places.items())),
        )

    def records(self) -> Iterator[Record]:
        """Older releases know only the first two kinds, and the others need a level that these don't know."""
        for rooms in frozen_rooms(self.rooms, ITEMS_PER_RECORD):
            yield ATTENDANCE, _encode(rooms)
        if self.next_hook > 1:
            for at in range(0, len(self.hooks) or 1, ITEMS_PER_RECORD):
                yield HOOKS, _encode(_Hooks(self.next_hook, self.hooks[at : at + ITEMS_PER_RECORD]))
        for at in range(0, len(self.counted), ITEMS_PER_RECORD):
            yield COUNTED, _encode(self.counted[at : at + ITEMS_PER_RECORD])
        if self.seen:
            yield SEEN, _encode(self.seen)
        if (pages := self.places.pages) or self.places.opened:
            for at in range(0, len(pages) or 1, ITEMS_PER_RECORD):
                yield PLACES, _encode(self.places._replace(pages=pages[at : at + ITEMS_PER_RECORD]))


def restore(space: Keyspace, kind: int, payload: bytes) -> None:
    """Takes a record of one of these kinds. Raises ValueError."""
    if kind == ATTENDANCE:
        space.attendance.restore(_decode_rooms(payload))
    elif kind == HOOKS:
        next_number, hooks = _decode_hooks(payload)
        space.hooks.restore(hooks, next_number)
    elif kind == COUNTED:
        space.attendance.restore_counted(_decode_counted(payload))
    elif kind == SEEN:
        space.hooks.sequences.update(_decode_seen(payload))
    else:
        space.pages.restore(*_decode_places(payload))
