"""Pipelined publishes to different channels travel together, as a bundle. So do XADDs with MAXLEN, and numbered runs.

A bundle has one place in the line of replies, and one in the queue of its shard. So most of a command's bookkeeping is
done once for all. Each has the effect and the reply that it would have alone. In the log each publish is a run of its
own. The others become one `XAddCapped`, or one `PublishRuns`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Protocol, cast

from riverbus.commands import (
    PUBLISH_NAMES,
    Command,
    Order,
    Publish,
    PublishRun,
    PublishRuns,
    XAdd,
    XAddCapped,
    name_of,
    stored_name,
)
from riverbus.core.delivery.outbox import Outbox, Owner, PendingPublish, PendingReply, PendingWrite, error_reply
from riverbus.core.sessions.pending import Publisher, is_early_by_rule
from riverbus.core.state.levels import BUNDLED_WRITES
from riverbus.core.state.rules import NONE
from riverbus.core.state.streams.trimming import TRIM_NODES
from riverbus.limits import BUNDLE_MESSAGES_MAX, BUNDLE_PUBLISHES_MIN, PUBLISH_RUN_BYTES_MAX
from riverbus.messages import XADD, BusError, Encoded, ErrorReply, MessageId, Reply, RunIds, Several

if TYPE_CHECKING:
    from riverbus.core.access.rights import Rights
    from riverbus.core.counters import Counters
    from riverbus.core.ports import Backend

_HELD_BYTES = 64  # a write in flight holds so many bytes more than its key and its payloads
Expect = Callable[[PendingReply], None]


class Sender(Publisher, Protocol):
    """The session whose commands these are."""

    backend: Backend
    counters: Counters
    outbox: Outbox
    rights: Rights | None
    database: int
    active_at: float
    published: int
    published_bytes: int

    @property
    def pipeline(self) -> Owner: ...

    @property
    def node_entries(self) -> int: ...


def next_of(waiting: deque[Command], most: int = BUNDLE_MESSAGES_MAX) -> list[Command]:
    """The first of the waiting commands, as far as they may be a bundle."""
    if len(waiting) < BUNDLE_PUBLISHES_MIN or type(waiting[0]) not in BUNDLED:
        return []
    return list(islice(waiting, min(most, BUNDLE_MESSAGES_MAX)))


def start_publishes(session: Sender, commands: Sequence[Command], at: int, owner: Owner, expect: Expect) -> int:
    """Starts the bundle that begins with the publish `commands[at]`. Returns how many commands it has, or 0.

    `expect` gives it its place in the line of `owner`. Only the session's pipeline answers before the commit.
    """
    first, backend = cast(Publish, commands[at]), session.backend
    is_early = backend.has_special_rules and is_early_by_rule(backend, first)
    if is_early is None or (first.kind == XADD and session.database):
        return 0
    bundle, count, size = _gather(session, first, commands[at : at + BUNDLE_MESSAGES_MAX], is_early)
    if len(bundle) < BUNDLE_PUBLISHES_MIN:
        return 0
    name, names = PUBLISH_NAMES[first.kind, first.style], tuple([each[0] for each in bundle])
    pending = PendingBundle(
        owner, Order.WRITE, count, size, name, first, session.active_at, names, with_ids=first.style == "id",
        bundle=bundle, session=session, encode=session.outbox.encoder.encode,
    )  # fmt: skip
    session.counters.commands[name] += count
    expect(pending)
    backend.publish_bundle(bundle, pending, is_early and owner is session.pipeline)
    return len(bundle)


def _gather(
    session: Sender, first: Publish, commands: Sequence[Command], is_early: bool
) -> tuple[list[Publish], int, int]:
    """Those in a row that are the same command, are allowed, and have the same durability; their messages and bytes."""
    backend, rights = session.backend, session.rights
    kind, style, has_rules = first.kind, first.style, backend.has_special_rules
    bundle, count, size = [], 0, 0
    for each in commands:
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
    return bundle, count, size


class PendingBundle(PendingPublish, eq=False, kw_only=True):
    """A `PublishedBundle`. The client gets the replies when all are known."""

    bundle: list[Publish]
    session: Sender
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
            self.session.counters.count_error(reply, len(payloads))
            self.session.counters.failed[self.name] += len(payloads)
        self.ended += 1
        if self.ended == len(self.bundle):
            self._end()

    def _end(self) -> None:
        if self.is_answered:
            self.session.settle_early(self, self.refused)
        else:
            self.resolve(Encoded(b"".join(self.replies)))


class _PendingWrites(PendingWrite, eq=False, kw_only=True):
    """The place of a bundle that is one operation. Its reply is a list of those of its commands."""

    session: Sender

    def written(self, reply: Reply) -> None:
        assert isinstance(reply, list)
        if self.is_abandoned():
            return
        session = self.session
        session.counters.published_messages += self.messages
        session.published += self.messages or self.count
        session.published_bytes += self.charge_bytes
        self.resolve(Encoded(session.outbox.encoder.encode(Several(tuple(reply)))))

    def failed(self, error: BusError) -> None:
        self.resolve(Several((error_reply(error),) * self.count))


# --- XADD with MAXLEN -------------------------------------------------------------------------------------------------


def _start_adds(session: Sender, commands: Sequence[Command], at: int, owner: Owner, expect: Expect) -> int:
    """Like `start_publishes`, if `commands[at]` is an XADD with options."""
    noun = capped_adds(session, commands[at : at + BUNDLE_MESSAGES_MAX], PUBLISH_RUN_BYTES_MAX)
    if noun is None:
        return 0
    count, names = len(noun.keys), tuple(dict.fromkeys(noun.keys))
    size = _HELD_BYTES * count + sum(map(len, noun.keys)) + sum(map(len, noun.bodies))
    pending = _PendingAdds(
        owner, Order.WRITE, count, size, "xadd", commands[at], session.active_at, names, noun=noun, session=session
    )
    session.counters.commands["xadd"] += count
    expect(pending)
    session.backend.write(names[0], noun, pending)
    return count


def capped_adds(session: Sender, commands: Sequence[Command], room_bytes: int) -> XAddCapped | None:
    """The first commands as one operation: those that differ only in their fields, and in their streams of one shard.

    None if they are too few, or have other options than MAXLEN. Their keys must be as the client has sent them.
    """
    first, backend = commands[0], session.backend
    if type(first) is not XAdd or (trim := first.trim) is None or trim.maxlen is None or trim.references != "keepref":
        return None
    options, machine = first[2:], backend.machine(first.key)
    if first.id is not None or first.no_mkstream or first.producer is not None or machine.level < BUNDLED_WRITES:
        return None
    most, rights, has_rules = session.node_entries, session.rights, backend.has_special_rules
    streams: dict[bytes, tuple[bytes, int]] = {}  # the stored name of each, and the entries of its nodes
    targets, bodies = [], []
    for each in commands:
        if type(each) is not XAdd or each[2:] != options or (room_bytes := room_bytes - len(each.body)) < 0:
            break
        if (stream := streams.get(each.key)) is None:
            key = stored_name(each.key, session.database)
            if backend.machine(key) is not machine or (rights is not None and rights.denial(each) is not None):
                break
            node = machine.entries_of_node(key, most, len(each.body)) if trim.is_approximate else 1
            stream = streams[each.key] = key, node
        if has_rules and len(each.body) > backend.rule_of(stream[0]).payload:
            break
        targets.append(stream)
        bodies.append(each.body)
    if len(bodies) < BUNDLE_PUBLISHES_MIN:
        return None
    keys, nodes = zip(*targets, strict=True)
    limit = TRIM_NODES * most if trim.is_approximate and trim.limit is None else trim.limit or 0
    return XAddCapped(keys, tuple(bodies), nodes, trim.maxlen, limit)


class _PendingAdds(_PendingWrites, eq=False, kw_only=True):
    noun: XAddCapped

    def written(self, reply: Reply) -> None:
        assert isinstance(reply, list)
        session = self.session
        for key, body, each in zip(self.noun.keys, self.noun.bodies, reply, strict=True):
            if type(each) is ErrorReply and not self.is_abandoned():
                session.counters.count_error(each)
                session.counters.failed[self.name] += 1
                session.published -= 1
                session.published_bytes -= _HELD_BYTES + len(key) + len(body)
        _PendingWrites.written(self, reply)


# --- BUS.PUBLISHRUN ---------------------------------------------------------------------------------------------------


def _start_runs(session: Sender, commands: Sequence[Command], at: int, owner: Owner, expect: Expect) -> int:
    """Like `start_publishes`, for runs of one producer and one shard whose numbers follow each other."""
    first, backend, rights = cast(PublishRun, commands[at]), session.backend, session.rights
    if (machine := backend.machine(first.channel)).level < BUNDLED_WRITES:
        return 0
    channels, runs, count, size = [], [], 0, 0
    for each in commands[at : at + BUNDLE_MESSAGES_MAX]:
        if type(each) is not PublishRun or each.sequence != first.sequence + count or each.producer != first.producer:
            break
        channel, _, _, payloads = each
        more, rule = sum(map(len, payloads)), backend.rule_of(channel) if backend.has_special_rules else None
        if (
            count + len(payloads) > BUNDLE_MESSAGES_MAX
            or size + more > PUBLISH_RUN_BYTES_MAX
            or backend.machine(channel) is not machine
            or (rights is not None and rights.denial(each) is not None)
            or (rule is not None and (rule.durability == NONE or more > rule.payload))
        ):
            break
        channels.append(channel)
        runs.append(list(payloads))
        count += len(payloads)
        size += more
    if len(runs) < BUNDLE_PUBLISHES_MIN:
        return 0
    noun, name = PublishRuns(tuple(channels), first.producer, first.sequence, tuple(runs)), name_of(first)
    size += _HELD_BYTES * len(runs)
    pending = _PendingWrites(
        owner, Order.WRITE, len(runs), size, name, first, session.active_at, noun.channels, messages=count,
        session=session,
    )  # fmt: skip
    session.counters.commands[name] += len(runs)
    expect(pending)
    backend.write(first.channel, noun, pending)
    return len(runs)


BUNDLED: dict[type, Callable[[Sender, Sequence[Command], int, Owner, Expect], int]] = {
    Publish: start_publishes,
    XAdd: _start_adds,
    PublishRun: _start_runs,
}
