"""Implements CLIENT TRACKING, which lets a client cache the values that it reads until it receives an invalidation.

Each key that the client may have cached is registered in the same wait queues that blocked reads use. When the key
changes, one invalidation is sent. The invalidation is queued after all pending replies, because one of those replies
may still contain the old value.

If a node may have missed changes, it invalidates all keys.

Source: https://redis.io/docs/latest/develop/reference/client-side-caching/
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from riverbus.commands import FACTS, Command, Eval, Exec, Multi, Order, Select, XRead, in_database, name_of, touched_by
from riverbus.commands.databases import name_in_database
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.core.delivery.waiting import BlockedRead, BlockedReads
from riverbus.limits import CACHED_KEYS_MAX
from riverbus.messages import Push

_KEY_COST = 600  # the bytes that a cached key takes, without its name


class _CachedKey(BlockedRead):
    __slots__ = ("_tracking", "channels", "queue_position")
    is_blocked = False

    def __init__(self, tracking: Tracking, name: bytes) -> None:
        self._tracking = tracking
        self.channels = (name,)

    def wake(self, shared: object) -> None:
        self._tracking.on_change(self)


class Tracking:
    """Remembers the keys that one client may have cached, and sends it their invalidations.

    `mode`: "" (all reads), "optin" (reads behind CLIENT CACHING YES), "optout" (reads not behind CACHING NO).
    """

    __slots__ = ("_blocked", "_client", "_keys", "_names_bytes", "is_asked", "mode")

    def __init__(self, client: Subscriber, blocked: BlockedReads, mode: str) -> None:
        self._client = client
        self._blocked = blocked
        self._keys: dict[bytes, _CachedKey] = {}  # by their stored names
        self._names_bytes = 0
        self.mode = mode
        self.is_asked = False  # CLIENT CACHING sets it, for the next command or transaction

    @property
    def held_bytes(self) -> int:
        return self._names_bytes + _KEY_COST * len(self._keys)

    def read_by(self, command: Command, queued: Sequence[Command], database: int) -> list[bytes]:
        """Returns the keys whose values the client may cache from the reply to this command.

        EXEC carries out `queued`.
        """
        if isinstance(command, Multi) or name_of(command).startswith("client|"):
            return []
        is_asked, self.is_asked = self.is_asked, False
        if is_asked != (self.mode == "optin"):
            return []
        return list(_names(queued if isinstance(command, Exec) else [command], database))

    def cache(self, names: Sequence[bytes]) -> None:
        """Begins to track these keys for the client. The command that reads them must have its reply slot already."""
        for name in names:
            if name not in self._keys:
                key = self._keys[name] = _CachedKey(self, name)
                self._names_bytes += len(name)
                self._blocked.add(key)
                self._blocked.tracked += 1
        while len(self._keys) > CACHED_KEYS_MAX:
            self.on_change(next(iter(self._keys.values())))

    def on_change(self, key: _CachedKey) -> None:
        (name,) = key.channels
        self._forget(name)
        self._invalidate([name_in_database(name)])

    def forget_all(self) -> None:
        """Invalidates all keys that the client may have cached."""
        if self._keys:
            self.clear()
            self._invalidate(None)

    def clear(self) -> None:
        for name in list(self._keys):
            self._forget(name)

    def _forget(self, name: bytes) -> None:
        self._names_bytes -= len(name)
        key = self._keys.pop(name)
        self._blocked.waiting.remove(key.queue_position)
        self._blocked.tracked -= 1
        key.queue_position = 0

    def _invalidate(self, names: list[bytes] | None) -> None:
        self._client.add_reply(self._client.encoder.encode(Push((b"invalidate", names))))


def _names(commands: Sequence[Command], database: int) -> Iterator[bytes]:
    """Yields the stored names of the keys that the reads and scripts among these commands use."""
    for command in commands:
        if isinstance(command, Select):
            database = command.number
        elif isinstance(command, Eval) or (FACTS[type(command)].order is Order.READ and type(command) is not XRead):
            yield from touched_by(in_database(command, database))
