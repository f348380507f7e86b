"""Handles the operator commands BUS.APP, BUS.CHANNELS, BUS.ERASE and BUS.ERASED."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from functools import partial
from heapq import nsmallest
from typing import NamedTuple

from riverbus._native import Channel
from riverbus.commands import APART_PREFIX, OTHERS, BusApp, BusChannels, BusErased, Erase, Order, stored_name
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.delivery import cluster_query
from riverbus.core.handlers.reads import expect, read_shards
from riverbus.core.local.state import keyspace_of, machine_of, machines_of
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import NOTHING, Steps, Task, slices
from riverbus.core.model.glob import Glob
from riverbus.core.model.refusals import ANSWER_TOO_LARGE
from riverbus.core.ports.queries import AppliedIndex
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from riverbus.core.sessions.writing import write_to
from riverbus.core.state.scanning import Page, Scanner
from riverbus.limits import CHANNELS_LISTED_MAX, TURN_BUDGET_US
from riverbus.messages import ErrorReply, Reply


class ChannelRow(NamedTuple):
    """A channel's figures in the reply to BUS.CHANNELS. `rank` is lower for those that come first."""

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
    """Handles BUS.CHANNELS, which lists channels with their messages and subscribers.

    The other nodes are asked for their subscribers first, then this node's replicas are read, a part in a turn.
    """
    backend = session.backend
    pending = expect(session, Order.READ)

    def on_answers(answers: list[bytes]) -> None:
        read_shards(session, backend.view.shards, partial(_listed, session, command, answers), pending)

    backend.ask_peers(cluster_query.encode(cluster_query.Subscribed(command.pattern)), on_answers)
    return NOTHING


def _listed(session: Session, command: BusChannels, answers: list[bytes]) -> Steps:
    """Returns the reply to BUS.CHANNELS, from the local replicas and the other nodes' subscriber counts."""
    own = yield from cluster_query.subscribed(session.registry, command.pattern)
    subscribers: Counter[bytes] = Counter()
    for each in (own, *cluster_query.decode_answers(answers, cluster_query.NameCounts)):
        if not each.is_complete:
            return ANSWER_TOO_LARGE
        subscribers.update(dict(zip(each.names, each.counts, strict=True)))
        yield len(each.names)
    rows: list[ChannelRow] = []
    for page in _pages(session.registry, command, subscribers):
        some = yield from page
        rows = nsmallest(command.limit, rows + some)
        if len(rows) > CHANNELS_LISTED_MAX:
            return ErrorReply(f"ERR a reply must list at most {CHANNELS_LISTED_MAX} channels: lower LIMIT or use MATCH")
        yield len(some) + len(rows) // 8
    return [row.shown() for row in rows]


def _pages(registry: Registry, command: BusChannels, subscribers: Counter[bytes]) -> Iterator[Task[list[ChannelRow]]]:
    """Yields tasks that give the rows of all channels with messages or subscribers.

    Each must end before the next is taken.
    """
    glob = None if command.pattern is None else Glob(command.pattern)

    def stored(shard: int, scanner: Scanner[list[Channel]]) -> Task[list[ChannelRow]]:
        rows = []
        for channel in (yield from scanner.next_page()):
            name = channel.name.removeprefix(APART_PREFIX)
            if not name.startswith(OTHERS) and (glob is None or glob.matches(name)):
                figures = yield from _figures(registry, shard, channel)
                if figures is not None and figures[0]:
                    rows.append(_row(command.order, name, *figures, subscribers.get(name, 0)))
            yield 2 if glob is None else min(1 + glob.cost_us(len(name)), TURN_BUDGET_US)
        return rows

    def silent(names: list[bytes]) -> Task[list[ChannelRow]]:
        rows = []
        for name in names:
            if not (yield from fetching(registry.reads.volume, partial(_shown_length, registry, name))):
                rows.append(_row(command.order, name, 0, 0, 0.0, subscribers[name]))
            yield 3
        return rows

    for shard in registry.backend.view.shards:
        scanner = Scanner(partial(keyspace_of, registry, shard), Page.channels)
        while scanner.has_more:
            yield stored(shard, scanner)
    yield from map(silent, slices(subscribers))


def _shown_length(registry: Registry, name: bytes) -> int:
    machine = machine_of(registry, name)
    return machine.length(machine.shown_log(name))


def _figures(registry: Registry, shard: int, channel: Channel) -> Task[tuple[int, int, float] | None]:
    """Returns a channel's messages, bytes and rate, or None for a log that is not listed.

    Most channels need nothing but their record.
    """
    machine, name, now_ms = machines_of(registry)[shard], channel.name, registry.backend.time_ms(shard)
    is_cut = (
        channel.is_on_disk
        and channel.first_id.ms <= machine.keyspace.store.cut_ms(channel, machine.time_ms) < channel.last_ms
    )
    if not is_cut and not name.startswith(APART_PREFIX):
        return machine.figures(channel, now_ms)

    def read() -> tuple[int, int, float] | None:
        machine = machines_of(registry)[shard]
        latest = machine.store.get(name)
        return None if latest is None or machine.shown_name(name) is None else machine.figures(latest, now_ms)

    return (yield from fetching(registry.reads.volume, read))


def _row(order: str, name: bytes, messages: int, size: int, rate: float, subscribers: int) -> ChannelRow:
    ranks = {"name": 0, "messages": -messages, "bytes": -size, "rate": -rate, "subscribers": -subscribers}
    return ChannelRow(ranks[order], name, messages, size, rate, subscribers)


def erase(session: Session, command: Erase) -> Reply:
    [channel] = command.channels
    return write_to(session, session.backend.shard_of(channel), own_stream_first(session, command))


def own_stream_first(session: Session, command: Erase) -> Erase:
    """Returns the `Erase` aimed at the stream in the session's database, if that has entries, or else unchanged.

    Unchanged, it erases from the channel of that name, which all databases share.
    """
    stream = stored_name(command.channels[0], session.database)
    is_own = session.database and machine_of(session.registry, stream).length(stream)
    return command._replace(channels=(stream,)) if is_own else command


def erased(session: Session, _: BusErased) -> Reply:
    """Answers with the number of nodes whose disks may still have erased messages. A node out of reach counts."""
    backend = session.backend
    pending = expect(session, Order.READ)

    def on_answers(answers: list[bytes]) -> None:
        if not session.is_closed:
            clean = sum(each.counts == [1] for each in cluster_query.decode_answers(answers, cluster_query.Counts))
            pending.resolve(not_known - clean)

    status = backend.status()
    not_known = status.nodes if status.erased_on_disk else status.nodes - 1
    applied = [backend.query(shard, AppliedIndex()) for shard in backend.view.shards]
    backend.ask_peers(cluster_query.encode(cluster_query.Cleaned(applied)), on_answers)
    return NOTHING


def prefixes_of_app(session: Session, command: BusApp) -> Reply:
    def produce() -> Reply:
        pusher = session.registry.applied.web_clients
        apps = pusher.by_id if pusher else {}
        if command.stream is not None:
            app = pusher.app_of_stream(command.stream) if pusher else None
        elif command.id is None and not apps:
            return {b"prefix": b""}
        elif command.id is None:
            app = next((each for each in apps.values() if not each.prefix), None)
        else:
            app = apps.get(command.id.decode(errors="replace"))
        if app is None:
            return None
        about: dict[Reply, Reply] = {b"prefix": app.prefix, b"stream_prefix": app.stream_prefix}
        if app.events_per_second:
            about[b"events_per_second"] = app.events_per_second
        return about

    return read_shards(session, (USERS_SHARD,), produce)
