"""A publish under a rule of durability `memory`: the place of its reply, which is known before the entry is committed.

It is answered once a majority has it in memory, with the subscribers that this node had at that moment. Whatever waits
for the writes of its connection (a read of the channel, a SUBSCRIBE) goes on waiting until it is committed, so that a
connection sees what it has written. A failure after the answer can't be told any more: it is counted.
"""

from __future__ import annotations

from typing import Protocol

from riverbus.commands import Publish
from riverbus.core.delivery.outbox import PendingPublish
from riverbus.core.state.rules import MEMORY, ChannelRule
from riverbus.messages import BusError, MessageId


def is_answered_early(rule: ChannelRule, command: Publish) -> bool:
    """An id is told only when its entry is committed."""
    return rule.durability == MEMORY and command.style == "receivers"


class Publisher(Protocol):
    """The session of the publish."""

    def answer_early(self, pending: PendingPublish, receivers: int) -> bool:
        """False if its client has gone."""
        ...

    def settle_early(self, pending: PendingPublish, is_committed: bool) -> None: ...


class PendingMemory(PendingPublish, eq=False, kw_only=True):
    """A `PublishedInMemory`. If it is committed, or fails, before a majority is known, it is like any publish."""

    session: Publisher
    is_answered: bool = False

    def held(self, receivers: int) -> None:
        self.is_answered = self.session.answer_early(self, receivers)

    def published(self, run: MessageId, offset: int, receivers: int) -> None:
        if self.is_answered:
            self.session.settle_early(self, is_committed=True)
        else:
            PendingPublish.published(self, run, offset, receivers)

    def failed(self, error: BusError) -> None:
        if self.is_answered:
            self.session.settle_early(self, is_committed=False)
        else:
            PendingPublish.failed(self, error)
