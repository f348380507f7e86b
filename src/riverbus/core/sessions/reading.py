"""The reads of all connections in a turn: one read index for each shard, and one loop that answers them.

That is for the reads of one key, and for XREAD BLOCK (core/handlers/). A reply that is short, and no error, goes
straight into its slot. Anything else is left to the connection's pipeline, which answers all other reads too.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Self

from riverbus._native import ReadBase
from riverbus.commands import Order
from riverbus.core.delivery.replies import PendingReply
from riverbus.messages import BusError

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry
    from riverbus.core.sessions.session import Session


class Read(ReadBase):
    """A subclass is a kind of read. It has its slot from its creation on."""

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
            backend.await_read_index(shards, partial(cls.answer_all, registry, shards, some))

    @classmethod
    def answer_all(cls, registry: Registry, shards: Sequence[int], reads: list[Self], error: BusError | None) -> None:
        """The replicas of their shards are fresh, unless there is an error. Their sessions may be closed."""
        raise NotImplementedError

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
