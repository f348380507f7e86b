"""The records of a snapshot for the Pusher protocol: presence, waiting hooks, and the offsets of web clients.

records.py gives their order in the snapshot, and has the other records of the keyspace.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

import msgspec

from riverbus.commands import Hook
from riverbus.core.model.presence import Mark, Present
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.core.state.presence import FrozenRoom, frozen_rooms
from riverbus.core.state.web_offsets import FrozenOffset

PRESENCE, HOOKS = range(28, 30)
COUNTED, SEEN, WEB_OFFSETS = range(40, 43)
ITEMS_PER_RECORD = 512

Record = tuple[int, bytes]


class _Hooks(NamedTuple):
    next_number: int
    hooks: tuple[tuple[int, Hook], ...]


class _WebOffsets(NamedTuple):
    opened: int
    floors: tuple[tuple[int, int, Mark], ...]
    web_clients: tuple[FrozenOffset, ...]


_encode = msgspec.msgpack.Encoder().encode
_decode_rooms = msgspec.msgpack.Decoder(tuple[FrozenRoom, ...]).decode
_decode_hooks = msgspec.msgpack.Decoder(_Hooks).decode
_decode_counted = msgspec.msgpack.Decoder(tuple[tuple[bytes, int], ...]).decode
_decode_seen = msgspec.msgpack.Decoder(tuple[tuple[int, int], ...]).decode
_decode_offsets = msgspec.msgpack.Decoder(_WebOffsets).decode


class FrozenPusher(NamedTuple):
    """The replicated state of the Pusher protocol, as it was when the snapshot began."""

    rooms: list[tuple[bytes, dict[bytes, Present], int]]
    next_hook: int
    hooks: tuple[tuple[int, Hook], ...]
    counted: tuple[tuple[bytes, int], ...]
    seen: tuple[tuple[int, int], ...]
    offsets: _WebOffsets

    @classmethod
    def of(cls, space: Keyspace) -> FrozenPusher:
        hooks, web_clients = space.hooks, space.web_clients
        return cls(
            space.presence.frozen(),
            hooks.next_number,
            tuple(hooks.waiting.items()),
            tuple(space.presence.counted.items()),
            tuple(hooks.sequences.items()),
            _WebOffsets(web_clients.opened, web_clients.frozen_floors(), tuple(web_clients.offsets.items())),
        )

    def records(self) -> Iterator[Record]:
        """Older releases know only the first two kinds. The others occur only at levels that those releases refuse."""
        for rooms in frozen_rooms(self.rooms, ITEMS_PER_RECORD):
            yield PRESENCE, _encode(rooms)
        if self.next_hook > 1:
            for at in range(0, len(self.hooks) or 1, ITEMS_PER_RECORD):
                yield HOOKS, _encode(_Hooks(self.next_hook, self.hooks[at : at + ITEMS_PER_RECORD]))
        for at in range(0, len(self.counted), ITEMS_PER_RECORD):
            yield COUNTED, _encode(self.counted[at : at + ITEMS_PER_RECORD])
        if self.seen:
            yield SEEN, _encode(self.seen)
        if (web_clients := self.offsets.web_clients) or self.offsets.opened:
            for at in range(0, len(web_clients) or 1, ITEMS_PER_RECORD):
                yield WEB_OFFSETS, _encode(self.offsets._replace(web_clients=web_clients[at : at + ITEMS_PER_RECORD]))


def restore(space: Keyspace, kind: int, payload: bytes) -> None:
    """Takes a record of one of these kinds. Raises ValueError."""
    if kind == PRESENCE:
        space.presence.restore(_decode_rooms(payload))
    elif kind == HOOKS:
        next_number, hooks = _decode_hooks(payload)
        space.hooks.restore(hooks, next_number)
    elif kind == COUNTED:
        space.presence.restore_counted(_decode_counted(payload))
    elif kind == SEEN:
        space.hooks.sequences.update(_decode_seen(payload))
    else:
        space.web_clients.restore(*_decode_offsets(payload))
