"""Tracks the scripts that a node can look up by digest for EVALSHA.

There are three kinds of known scripts:

- *Loaded* scripts come from SCRIPT LOAD. They are stored in a replicated table in shard 0 until SCRIPT FLUSH.
- *Held* scripts come from SCRIPT LOAD too, but cannot be logged yet because the disks are full. Every node keeps them
  in memory until they reach the table (cluster/held_scripts.py).
- *Cached* scripts come from EVAL or were fetched from other nodes. The least recently used scripts are evicted first.

SCRIPT FLUSH must also remove the scripts that are not replicated, so the table counts its flushes. A node discards its
held and cached scripts as soon as it learns of a higher count, either from its own replica or from another node.
"""

from __future__ import annotations

from collections.abc import Callable
from hashlib import sha1

from riverbus import limits
from riverbus.commands import Eval
from riverbus.core.model.declarations import NO_WRITES, flags_of
from riverbus.core.model.libraries import Libraries
from riverbus.messages import ErrorReply

SCRIPTS_SHARD = 0
TOO_MANY_LOADED = ErrorReply(
    f"ERR the loaded scripts can have {limits.LOADED_SCRIPTS_BYTES_MAX >> 20} MiB together: "
    "send generated scripts with EVAL, or remove all with SCRIPT FLUSH"
)


def script_digest(script: bytes) -> bytes:
    return sha1(script, usedforsecurity=False).hexdigest().encode()


def charged_bytes(script: bytes) -> int:
    """Returns the bytes that a script counts against the size limit of all loaded scripts, with its overhead."""
    return len(script) + limits.LOADED_SCRIPT_EXTRA_BYTES


class ScriptTable:
    """Scripts by digest, and their charged size. They were all loaded after SCRIPT FLUSH number `flushes`."""

    def __init__(self) -> None:
        self.sources: dict[bytes, bytes] = {}
        self.size = 0
        self.flushes = 0
        self.libraries = Libraries()  # only the replicated table has any, and SCRIPT FLUSH leaves them

    def has_room(self, script: bytes, reserved_bytes: int = 0) -> bool:
        return self.size + reserved_bytes + charged_bytes(script) <= limits.LOADED_SCRIPTS_BYTES_MAX

    def add(self, digest: bytes, script: bytes) -> None:
        if digest not in self.sources:
            self.sources[digest] = script
            self.size += charged_bytes(script)

    def remove(self, digest: bytes) -> None:
        self.size -= charged_bytes(self.sources.pop(digest))

    def clear(self, flushes: int) -> None:
        self.sources = {}
        self.size = 0
        self.flushes = flushes


class KnownScripts:
    """All scripts that a node knows by digest: loaded, held and cached.

    `loaded` returns the table of this node's replica, which a snapshot may replace.
    """

    def __init__(self, loaded: Callable[[], ScriptTable]) -> None:
        self.loaded = loaded
        self._held = ScriptTable()
        self._cache: dict[bytes, bytes] = {}  # by digest; the one that was used last is the last
        self._cache_bytes = 0

    def get(self, digest: bytes) -> bytes | None:
        """Returns the source of the script with this lower-case digest, if this node has it. It never waits."""
        loaded = self.loaded()
        if loaded.flushes > self._held.flushes:
            self._forget(loaded.flushes)
        has_applied_flushes = loaded.flushes == self._held.flushes
        if has_applied_flushes and digest in loaded.sources:
            return loaded.sources[digest]
        if (script := self._cache.pop(digest, None)) is not None:
            self._cache[digest] = script
            return script
        return self._held.sources.get(digest)

    def declares_no_writes(self, command: Eval) -> bool:
        """True if this node knows the command's script or function, and that has the flag `no-writes`."""
        if command.is_function:
            function = self.loaded().libraries.functions.get(command.script.lower())
            return function is not None and NO_WRITES in function.flags
        text = self.get(command.script.lower()) if "sha" in command.command else command.script
        flags = flags_of(text or b"")
        return not isinstance(flags, ErrorReply) and NO_WRITES in flags

    def learn(self, script: bytes) -> bytes:
        """Caches a script and returns its digest."""
        digest = script_digest(script)
        if self.get(digest) is None:
            self._cache[digest] = script
            self._cache_bytes += len(script)
            while self._cache_bytes > limits.SCRIPTS_BYTES_MAX:
                self._cache_bytes -= len(self._cache.pop(next(iter(self._cache))))
        return digest

    def held(self) -> ScriptTable:
        """Returns the scripts of SCRIPT LOAD that wait in memory to be replicated, after dropping flushed ones."""
        self.on_flush(self.loaded().flushes)
        return self._held

    def has_room(self, digest: bytes, script: bytes) -> bool:
        """True if the script may be loaded. Held scripts have their room in the table reserved."""
        held = self.held()
        return digest in held.sources or self.loaded().has_room(script, held.size)

    def hold(self, script: bytes, flushes: int) -> None:
        """Keeps a script of SCRIPT LOAD in memory until it can be replicated, or only caches it if there is no room.

        `flushes` is the count of SCRIPT FLUSH when it was loaded. The script is ignored if another has followed.
        """
        self.on_flush(flushes)
        if flushes < self.held().flushes:
            return
        digest = script_digest(script)
        if self.has_room(digest, script):
            self._held.add(digest, script)
        else:
            self.learn(script)  # another node has accepted it while the table still had room

    def on_flush(self, flushes: int) -> None:
        """Drops the held and cached scripts, unless the SCRIPT FLUSH with this number is known already."""
        if flushes > self._held.flushes:
            self._forget(flushes)

    def _forget(self, flushes: int) -> None:
        self._held.clear(flushes)
        self._cache.clear()
        self._cache_bytes = 0
