"""A publish under a rule of durability `memory`: the place of its reply, which is known before the entry is committed.

It is answered once a majority has it in memory, with the subscribers that this node had at that moment. Whatever waits
for the writes of its connection (a read of the channel, a SUBSCRIBE) goes on waiting until it is committed, so that a
connection sees what it has written. A failure after the answer can't be told any more: it is counted.
"""

from __future__ import annotations

from typing import Protocol

from riverbus.commands import Publish
from riverbus.core.delivery.outbox import PendingPublish
from riverbus.core.ports import Backend
from riverbus.core.state.rules import MEMORY, NONE, ChannelRule
from riverbus.messages import BusError, MessageId, Repeated, Reply


def is_answered_early(rule: ChannelRule, command: Publish) -> bool:
    """An id is told only when its entry is committed."""
    return rule.durability == MEMORY and command.style == "receivers"


def is_early_by_rule(backend: Backend, command: Publish) -> bool | None:
    """`is_answered_early` by the channel's rule. None for durability `none`, or if a payload is too large."""
    rule = backend.rule_of(command.channel)
    if rule.durability == NONE or max(map(len, command.payloads)) > rule.payload:
        return None
    return is_answered_early(rule, command)


class Publisher(Protocol):
    """The session of the publish."""

    def answer_early(self, pending: PendingPublish, reply: Reply) -> bool:
        """False if its client has gone."""
        ...

    def settle_early(self, pending: PendingPublish, unconfirmed: int) -> None:
        """`unconfirmed`: how many of its messages have failed after all."""
        ...


class PendingMemory(PendingPublish, eq=False, kw_only=True):
    """A `PublishedInMemory`. If it is committed, or fails, before a majority is known, it is like any publish."""

    session: Publisher
    is_answered: bool = False

    def held(self, receivers: int) -> None:
        self.is_answered = self.session.answer_early(
            self, receivers if self.count == 1 else Repeated(receivers, self.count)
        )

    def published(self, run: MessageId, offset: int, receivers: int) -> None:
        if self.is_answered:
            self.session.settle_early(self, 0)
        else:
            PendingPublish.published(self, run, offset, receivers)

    def failed(self, error: BusError) -> None:
        if self.is_answered:
            self.session.settle_early(self, self.count)
        else:
            PendingPublish.failed(self, error)
