"""The scripts that a node knows by their digest, for EVALSHA.

They are in memory only, as in Redis. A node that does not know a script asks the others, and SCRIPT LOAD sends it to
all (delivery/cluster_query.py): so a script is known as long as any node that has it runs.
"""

from __future__ import annotations

from hashlib import sha1

from riverbus.limits import SCRIPTS_BYTES_MAX


class KnownScripts:
    def __init__(self) -> None:
        self._scripts: dict[bytes, bytes] = {}  # by digest; the one that was used last is the last
        self._bytes = 0

    def get(self, digest: bytes) -> bytes | None:
        script = self._scripts.pop(digest, None)
        if script is not None:
            self._scripts[digest] = script
        return script

    def learn(self, script: bytes) -> bytes:
        """Stores a script and returns its digest. The longest unused scripts may be forgotten to make room."""
        digest = sha1(script, usedforsecurity=False).hexdigest().encode()
        if self.get(digest) is None:
            self._scripts[digest] = script
            self._bytes += len(script)
            while self._bytes > SCRIPTS_BYTES_MAX:
                self._bytes -= len(self._scripts.pop(next(iter(self._scripts))))
        return digest

    def clear(self) -> None:
        self._scripts.clear()
        self._bytes = 0
