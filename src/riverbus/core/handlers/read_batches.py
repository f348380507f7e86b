"""The reads of all connections in a turn: one read index for each shard, and one loop that answers them.

That is for the reads of one key, and for XREAD BLOCK (keys.py, tails.py). A reply that is short, and no error, goes
straight into its slot. Anything else is left to the connection's pipeline, which answers all other reads too.
"""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from functools import partial
from typing import Self

from riverbus._native import ReadBase
from riverbus.commands import Order, without_database
from riverbus.core.delivery.replies import PendingReply
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.messages import BusError


class Read(ReadBase):
    """A subclass is a kind of read. It is a `BatchedRead`, and has its slot from its creation on."""

    __slots__ = ()
    session: Session

    @classmethod
    def await_index(cls, registry: Registry, reads: Sequence[Self]) -> None:
        backend, by_shards = registry.backend, dict[tuple[int, ...], list[Self]]()
        if len(backend.view.shards) == 1:
            by_shards[0,] = list(reads)
        else:
            for read in reads:
                by_shards.setdefault(tuple(map(backend.shard_of, read.channels)), []).append(read)
        for shards, some in by_shards.items():
            registry.awaited_reads[id(some)] = some
            backend.await_read_index(shards, partial(cls._on_index, registry, shards, some))

    @classmethod
    def _on_index(cls, registry: Registry, shards: Sequence[int], reads: list[Self], error: BusError | None) -> None:
        if registry.awaited_reads.pop(id(reads)):
            cls.answer_all(registry, shards, reads, error)

    @classmethod
    @abstractmethod
    def answer_all(cls, registry: Registry, shards: Sequence[int], reads: list[Self], error: BusError | None) -> None:
        """The replicas of their shards are fresh, unless there is an error. Their sessions may be closed."""

    def refuse_if_denied(self) -> bool:
        rights = self.session.rights
        if self.session.is_closed or rights is None or not rights.denial(without_database(self.command)):
            return False
        self.release().resolve(None)  # with the refusal
        return True

    def release(self) -> PendingReply:
        """Gives its slot to the pipeline. If its user's rights have changed meanwhile, it is judged again."""
        session, command = self.session, self.command
        pending = PendingReply(session.pipeline, Order.READ, name=self.name, began=self.began, slot=self.slot)
        pending.is_muted = self.is_muted
        if not self.is_alone:
            pending.asked, pending.names = command, self.channels
        if session.rights_changed_at >= self.began:
            pending.refusal = session.refusal_of(command)
        session.pipeline.adopt(pending, command if self.is_alone else None)
        return pending
