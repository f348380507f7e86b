"""Finds which keys the target may evict, by the rule of core/state/keys/evictable.py. Streams always count as data."""

from __future__ import annotations

from urllib.parse import unquote_to_bytes

from riverbus.client.globs import compile_glob
from riverbus.copying.keys import STREAM, Key
from riverbus.copying.server import NO_EVICTION, Server


class Eviction:
    """What a server's INFO says of its eviction."""

    def __init__(self, server: Server) -> None:
        facts = server.facts
        self._server = server
        self.policy = server.eviction_policy
        self.is_on = self.policy != NO_EVICTION and facts.get("maxmemory") != "0"
        self._databases = [int(each) for each in facts.get("eviction_databases", "").split()]
        self._globs = [compile_glob(unquote_to_bytes(each)) for each in facts.get("eviction_patterns", "").split()]

    @property
    def names_cache(self) -> bool:
        """True if the operator has said which keys are a cache. A policy alone also covers jobs and sessions."""
        return bool(self._databases or self._globs)

    def allows(self, key: Key) -> bool:
        """True if the server may evict such a key from the database that is selected."""
        if not self.is_on or key.type == STREAM:
            return False
        if self.policy.startswith("volatile-") and key.deadline is None:
            return False
        if self._databases and self._server.database not in self._databases:
            return False
        return not self._globs or any(glob.fullmatch(key.name) for glob in self._globs)


async def count_evicted(server: Server) -> int | None:
    """Returns how many keys the server has evicted since its start, or None if it does not say."""
    count = (await server.info(b"stats")).get("evicted_keys")
    return None if count is None else int(count)
