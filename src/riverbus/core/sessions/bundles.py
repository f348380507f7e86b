"""Pipelined publishes to different channels travel together, as a bundle.

A bundle has one place in the line of replies, and one in the queue of its shard. So most of a publish's bookkeeping is
done once for all. In the log each publish is a run of its own, and each has its own reply.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, cast

from riverbus.commands import Command, Publish
from riverbus.core.delivery.outbox import PendingPublish, error_reply
from riverbus.core.sessions.pending import Publisher, is_early_by_rule
from riverbus.limits import BUNDLE_MESSAGES_MAX, BUNDLE_PUBLISHES_MIN, PUBLISH_RUN_BYTES_MAX
from riverbus.messages import BusError, Encoded, MessageId, Reply, RunIds

if TYPE_CHECKING:
    from riverbus.core.access.rights import Rights
    from riverbus.core.counters import Counters
    from riverbus.core.ports import Backend


def gather(
    commands: Sequence[Command], at: int, backend: Backend, rights: Rights | None
) -> tuple[list[Publish], int, int] | None:
    """The bundle that begins with the publish `commands[at]`, the number of its messages, and their bytes.

    None if too few publishes in a row are the same command, are allowed, and have the same durability.
    """
    first, enough = cast(Publish, commands[at]), at + BUNDLE_PUBLISHES_MIN
    if enough > len(commands) or type(commands[enough - 1]) is not Publish:
        return None
    kind, style, has_rules = first.kind, first.style, backend.has_special_rules
    is_early = has_rules and is_early_by_rule(backend, first)
    bundle, count, size = [], 0, 0
    for each in commands[at : at + BUNDLE_MESSAGES_MAX]:
        if type(each) is not Publish or each.kind != kind or each.style != style:
            break
        payloads = each.payloads
        more = len(payloads[0]) if len(payloads) == 1 else sum(map(len, payloads))
        if (
            count + len(payloads) > BUNDLE_MESSAGES_MAX
            or size + more > PUBLISH_RUN_BYTES_MAX
            or (rights is not None and rights.publish_denial(each) is not None)
            or (has_rules and is_early_by_rule(backend, each) is not is_early)
        ):
            break
        bundle.append(each)
        count += len(payloads)
        size += more
    return (bundle, count, size) if len(bundle) >= BUNDLE_PUBLISHES_MIN else None


class PendingBundle(PendingPublish, eq=False, kw_only=True):
    """A `PublishedBundle`. The client gets the replies when all are known."""

    bundle: list[Publish]
    session: Publisher
    counters: Counters
    encode: Callable[[Reply], bytes]
    replies: list[bytes] = []
    ended: int = 0  # publishes whose outcome is known
    is_answered: bool = False  # before the commit: see pending.py

    def held(self, receivers: int) -> None:
        replies = self.replies
        replies.append(self.encode(receivers) * len(self.bundle[len(replies)].payloads))
        if len(replies) == len(self.bundle):
            self.is_answered = self.session.answer_early(self, Encoded(b"".join(replies)))

    def published(self, run: MessageId, offset: int, receivers: int) -> None:
        if not self.is_answered:
            count = len(self.bundle[self.ended].payloads)
            self.replies.append(
                self.encode(RunIds(run.plus(offset), count)) if self.with_ids else self.encode(receivers) * count
            )
        self.ended += 1
        if self.ended == len(self.bundle):
            self._end()

    def all_published(self, firsts: list[MessageId], receivers: list[int]) -> None:
        if self.with_ids or self.is_answered or self.count > len(self.bundle):
            for first, count in zip(firsts, receivers, strict=True):
                self.published(first, 0, count)
            return
        encoded = {count: self.encode(count) for count in set(receivers)}
        self.resolve(Encoded(b"".join(map(encoded.__getitem__, receivers))))

    def failed(self, error: BusError) -> None:
        payloads, reply = self.bundle[self.ended].payloads, error_reply(error)
        self.refused += len(payloads)
        self.refused_bytes += sum(map(len, payloads))
        if not self.is_answered and not self.is_abandoned():
            self.replies.append(self.encode(reply) * len(payloads))
            self.counters.count_error(reply, len(payloads))
            self.counters.failed[self.name] += len(payloads)
        self.ended += 1
        if self.ended == len(self.bundle):
            self._end()

    def _end(self) -> None:
        if self.is_answered:
            self.session.settle_early(self, self.refused)
        else:
            self.resolve(Encoded(b"".join(self.replies)))
