"""BUS.CHANNELS, BUS.ERASE and BUS.ERASED: commands for people who look after channels."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from heapq import nsmallest
from itertools import repeat
from typing import TYPE_CHECKING, NamedTuple

from riverbus.commands import BusChannels, BusErased, Erase, Order, stored_name
from riverbus.core.delivery import census
from riverbus.core.delivery.outbox import PendingReply, error_reply
from riverbus.core.glob import Glob
from riverbus.core.local.state import machine_of, machines_of
from riverbus.core.queries import AppliedIndex
from riverbus.core.refusals import ANSWER_TOO_LARGE
from riverbus.core.sessions.writing import write_to
from riverbus.core.slots import PARTITIONS
from riverbus.core.steps import NOTHING, Steps, slices
from riverbus.limits import CHANNELS_LISTED_MAX, TURN_BUDGET_US
from riverbus.messages import BusError, ErrorReply, Reply

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session


class ChannelRow(NamedTuple):
    """`rank` is lower for those that come first."""

    rank: float
    name: bytes
    messages: int
    bytes: int
    rate: float
    subscribers: int

    def shown(self) -> Reply:
        return {
            "name": self.name,
            "messages": self.messages,
            "bytes": self.bytes,
            "rate": round(self.rate, 3),
            "subscribers": self.subscribers,
        }


def bus_channels(session: Session, command: BusChannels) -> Reply:
    """The other nodes are asked for their subscribers first, then this node's replicas are read, a part in a turn."""
    backend = session.backend
    pending = PendingReply(session.pipeline.owner, Order.READ)
    session.pipeline.expect(pending)

    def on_answers(answers: list[bytes]) -> None:
        backend.await_read_index(backend.view.shards, lambda error: on_fresh(answers, error))

    def on_fresh(answers: list[bytes], error: BusError | None) -> None:
        if session.is_closed:
            return
        if error is not None:
            pending.resolve(error_reply(error))
        else:
            others = census.decode_answers(answers, census.NameCounts)
            session.pipeline.answer_with(pending, lambda: _listed(session, command, others))

    backend.ask_peers(census.encode(census.Subscribed(command.pattern)), on_answers)
    return NOTHING


def _listed(session: Session, command: BusChannels, others: list[census.NameCounts]) -> Steps:
    own = yield from census.subscribed(session.registry, command.pattern)
    subscribers: Counter[bytes] = Counter()
    for each in (own, *others):
        if not each.is_complete:
            return ANSWER_TOO_LARGE
        subscribers.update(dict(zip(each.names, each.counts, strict=True)))
        yield len(each.names)
    rows: list[ChannelRow] = []
    for some in slices(_rows(session, command, subscribers)):
        rows = nsmallest(command.limit, [*rows, *filter(None, some)])
        if len(rows) > CHANNELS_LISTED_MAX:
            return ErrorReply(f"ERR a reply lists at most {CHANNELS_LISTED_MAX} channels: lower LIMIT or use MATCH")
        yield len(some)
    return [row.shown() for row in rows]


def _rows(session: Session, command: BusChannels, subscribers: Counter[bytes]) -> Iterator[ChannelRow | None]:
    """The rows of all channels with messages or subscribers. It yields None for each microsecond without a row."""
    glob = None if command.pattern is None else Glob(command.pattern)
    backend = session.backend
    for shard, machine in enumerate(machines_of(session.registry)):
        now_ms = backend.time_ms(shard)
        for number in range(PARTITIONS):
            for channel in list(machine.partition(number)):
                if (name := machine.shown_name(channel.name)) is None:
                    yield None
                elif (glob is None or glob.matches(name)) and (figures := machine.figures(channel, now_ms))[0]:
                    yield _row(command.order, name, *figures, subscribers.get(name, 0))
                else:
                    yield None
                if glob is not None and name is not None:
                    yield from repeat(None, min(glob.cost_us(len(name)) - 1, TURN_BUDGET_US))
    for name, count in subscribers.items():
        machine = machine_of(session.registry, name)
        has_messages = machine.length(machine.shown_log(name))
        yield None if has_messages else _row(command.order, name, 0, 0, 0.0, count)


def _row(order: str, name: bytes, messages: int, size: int, rate: float, subscribers: int) -> ChannelRow:
    ranks = {"name": 0, "messages": -messages, "bytes": -size, "rate": -rate, "subscribers": -subscribers}
    return ChannelRow(ranks[order], name, messages, size, rate, subscribers)


def erase(session: Session, command: Erase) -> Reply:
    [channel] = command.channels
    return write_to(session, session.backend.shard_of(channel), own_stream_first(session, command))


def own_stream_first(session: Session, command: Erase) -> Erase:
    """A stream of the session's database goes before the channel of that name, which all databases share."""
    stream = stored_name(command.channels[0], session.database)
    return command._replace(channels=(stream,)) if machine_of(session.registry, stream).length(stream) else command


def erased(session: Session, _: BusErased) -> Reply:
    """A node out of reach counts as one that still has the erased messages."""
    backend = session.backend
    pending = PendingReply(session.pipeline.owner, Order.READ)
    session.pipeline.expect(pending)

    def on_answers(answers: list[bytes]) -> None:
        if not session.is_closed:
            clean = sum(each.counts == [1] for each in census.decode_answers(answers, census.Counts))
            pending.resolve(not_known - clean)

    status = backend.status()
    not_known = status.nodes if status.erased_on_disk else status.nodes - 1
    applied = [backend.query(shard, AppliedIndex()) for shard in backend.view.shards]
    backend.ask_peers(census.encode(census.Cleaned(applied)), on_answers)
    return NOTHING
