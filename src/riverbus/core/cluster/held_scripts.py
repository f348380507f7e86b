"""Distributes loaded scripts that cannot be written to the Raft log yet, and stores them once that is possible.

Until they are stored, these scripts exist only in memory (model/known_scripts.py). A node sends them to a peer whenever
the link to that peer comes up, so that they survive a rolling restart.

No single node is guaranteed to have all of the scripts, so every node submits the scripts that it holds as soon as the
disk permits. Storing a script twice is harmless.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import inf

from riverbus import limits
from riverbus.commands import ScriptStore
from riverbus.core.delivery import cluster_query
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.loop.steps import Task
from riverbus.core.model.known_scripts import SCRIPTS_SHARD, charged_bytes
from riverbus.core.ports.writes import Write, first_error

Ask = Callable[[Sequence[int], bytes, Callable[[list[bytes]], None]], None]

_RETRY_S = 1.0
_SEND_US = 20


class HeldScripts:
    """Sends the scripts that are held only in memory to peers, and stores them as soon as the log takes them."""

    def __init__(self, delivery: Delivery, ask: Ask) -> None:
        self._scripts = delivery.scripts
        self._backend = delivery.backend
        self._spawn = delivery.spawn
        self._ask = ask
        self._due_at = -inf  # of the next write; infinite while one is under way

    def on_peer_up(self, peer: int) -> None:
        if self._scripts.held().sources:
            self._spawn(self._send_all(peer))

    def _send_all(self, peer: int) -> Task[None]:
        for digest in list(self._scripts.held().sources):
            held = self._scripts.held()
            if (script := held.sources.get(digest)) is not None:
                self._ask([peer], cluster_query.encode(cluster_query.LearnScript(script, held.flushes)), lambda _: None)
            yield _SEND_US

    def on_tick(self) -> None:
        """Submits loaded scripts that are only in memory to the log, one write at a time."""
        backend = self._backend
        if backend.time() < self._due_at:
            return
        if stores := self._next_stores():
            self._due_at = inf
            backend.submit(Write(stores, self._on_stored, shards=[SCRIPTS_SHARD] * len(stores)))
        else:
            self._due_at = backend.time() + _RETRY_S

    def _next_stores(self) -> list[ScriptStore]:
        """Returns about one entry of commands that store loaded scripts which the log does not have yet.

        On the way it releases the scripts that are stored.
        """
        held = self._scripts.held()
        loaded = self._scripts.loaded()
        if loaded.flushes < held.flushes:
            return []  # the replica has yet to apply a flush
        stores = []
        size = 0
        for digest in list(held.sources):
            script = held.sources[digest]
            if digest in loaded.sources:
                held.remove(digest)
            elif loaded.has_room(script):
                stores.append(ScriptStore(script, held.flushes))
                size += charged_bytes(script)
                if size >= limits.ENTRY_BYTES_TARGET:
                    break
        return stores

    def _on_stored(self, write: Write) -> None:
        pause_s = 0.0 if first_error(write.results) is None else _RETRY_S
        self._due_at = self._backend.time() + pause_s
