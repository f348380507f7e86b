"""Batches the reads of all connections in one event loop iteration, so that they share one read index per shard.

Batching applies to reads of keys in one shard (keys.py) and to XREAD BLOCK (tails.py). Once the read index has passed,
a single loop answers the whole batch. A short, successful reply is written directly into its reply slot. A long reply
or an error is left to the connection's general pipeline, which also answers all other kinds of reads.

Reads that follow a different kind of command on the same connection pass through the pipeline first. The pipeline then
starts them as a batch for that one connection (`Registry.start_reads`).
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from functools import partial
from typing import Self

from riverbus.core.sessions.registry import Batched, Registry
from riverbus.messages import BusError


class Read(Batched):
    __slots__ = ()

    @classmethod
    def start_all(cls, registry: Registry, batch: list[Self]) -> None:
        registry.batched.update(dict.fromkeys(batch))
        backend, by_shards = registry.backend, dict[tuple[int, ...], list[Self]]()
        if len(backend.view.shards) == 1:
            by_shards[0,] = batch
        else:
            for read in batch:
                by_shards.setdefault(tuple(map(backend.shard_of, read.channels)), []).append(read)
        # A batch that starts from a backlog has the reads of only that connection.
        await_read_index = batch[0].session.pipeline.await_read_index or backend.await_read_index
        for shards, some in by_shards.items():
            await_read_index(shards, partial(cls._on_index, registry, shards, some))

    @classmethod
    def _on_index(cls, registry: Registry, shards: Sequence[int], reads: list[Self], error: BusError | None) -> None:
        for read in reads:
            registry.batched.pop(read, None)
        cls.answer_all(registry, shards, reads, error)

    @classmethod
    @abstractmethod
    def answer_all(cls, registry: Registry, shards: Sequence[int], reads: list[Self], error: BusError | None) -> None:
        """Answers a batch of reads, once their read index has passed or failed.

        The replicas of their shards are fresh, unless there is an error. Their sessions may be closed.
        """
