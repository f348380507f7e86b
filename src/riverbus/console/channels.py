"""The reports about channels: `channels` searches for them, and `channel` describes one.

Names are text as in core/delivery/reports.py. They come from clients, so whoever shows them must escape them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Any

import msgspec

from riverbus.commands import APART_PREFIX, OTHERS, XInfoGroups
from riverbus.core.delivery.reports import Given, name_of_text, text_of
from riverbus.core.local.state import keyspace_of, machine_of, machines_of
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task, slices
from riverbus.core.model.glob import Glob
from riverbus.core.sessions.clients import listeners_of
from riverbus.core.state.channels.channel import Channel
from riverbus.core.state.scanning import Scanner
from riverbus.limits import CHANNELS_FOUND_MAX, DATABASES
from riverbus.quoting import echoed

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry

WILDCARDS = frozenset(b"*?[")


class FoundChannel(msgspec.Struct):
    """A channel that a search has found at one node. `subscribers` are that node's own, without those of patterns."""

    name: str
    messages: int
    bytes: int
    latest_ms: int  # when its newest message came; 0 if it keeps none
    rate: float  # messages a second, since the oldest that is kept
    subscribers: int


# What comes first, the highest number: of a channel in the store, and of a `FoundChannel`. Names break a tie.
_RANKS: dict[str, tuple[Callable[[Channel], int], Callable[[FoundChannel], int]]] = {
    "latest": (attrgetter("last_ms"), attrgetter("latest_ms")),
    "messages": (attrgetter("length"), attrgetter("messages")),
    "bytes": (attrgetter("retained_bytes"), attrgetter("bytes")),
    "name": (lambda _: 0, lambda _: 0),
}


def number_of(given: Given, name: str, default: int, most: int) -> int:
    """Reads the parameter `name` as a whole number, capped at `most`. Raises ValueError if it is no number."""
    text = given.get(name, str(default))
    if not text.isdecimal():
        raise ValueError(f"{name} must be a whole number, got {echoed(text)}")
    return min(int(text), most)


def database_of(given: Given) -> int:
    """Reads the parameter `database`, which is 0 by default. Raises ValueError if there is no such database."""
    if (database := number_of(given, "database", 0, DATABASES)) == DATABASES:
        raise ValueError(f"database must be below {DATABASES}, got {echoed(given['database'])}")
    return database


# --- a search ---------------------------------------------------------------------------------------------------------


def find(registry: Registry, given: Given) -> Task[object]:
    """Searches this node's channels, for the report `channels`.

    It takes `match`: a part of the name, or a pattern with `*`, `?` or `[`; `order`: a key of _RANKS; `limit`.

    `count` is of all that match and keep messages, or have a subscriber here.
    """
    is_wanted, order, limit = _matcher(given), _order_of(given), number_of(given, "limit", 50, CHANNELS_FOUND_MAX)
    rank, _ = _RANKS[order]
    best: list[tuple[int, bytes]] = []  # lower is better
    count = least = 0
    volume = registry.reads.volume
    for page in _pages(registry, is_wanted):  # a hot path: there may be millions
        channels = yield from page
        found = [each for each in channels if each.length]
        if is_wanted is not None:
            found = [each for each in found if is_wanted(each.name.removeprefix(APART_PREFIX))]
        if any(machine.keyspace.others or machine.keyspace.store.may_have_apart for machine in machines_of(registry)):
            found = yield from _listed(registry, found)
        count += len(found)
        ranked = [(-rank(each), each.name.removeprefix(APART_PREFIX)) for each in found if rank(each) >= least]
        if len(best) == limit > 0:
            worst = best[-1]
            ranked = [each for each in ranked if each < worst]
        best = sorted(best + ranked)[:limit]
        least = -best[-1][0] if len(best) == limit > 0 else 0
        yield len(channels)
    names = registry.fanout.names(shard=False)
    for part in slices(names):
        some = part if is_wanted is None else [name for name in part if is_wanted(name)]
        silent = []
        for name in some:
            if not (yield from fetching(volume, partial(_length, registry, name))):
                silent.append((0, name))
            yield 2
        count += len(silent)
        best = sorted(best + silent)[:limit]
        yield len(part)
    rows = []
    for _, name in best:
        rows.append((yield from fetching(volume, partial(_found, registry, name))))
    return {"count": count, "channels": rows}


def _listed(registry: Registry, channels: list[Channel]) -> Task[list[Channel]]:
    """Leaves out the streams of other databases, and those that their channels hide."""
    found = [each for each in channels if not each.name.startswith(OTHERS)]
    for each in [each for each in channels if each.name.startswith(APART_PREFIX)]:
        if (yield from fetching(registry.reads.volume, partial(_is_shown, registry, each.name))):
            found.append(each)
        yield 5
    return found


def _is_shown(registry: Registry, log_name: bytes) -> bool:
    return machine_of(registry, log_name).shown_name(log_name) is not None


def _pages(registry: Registry, is_wanted: Callable[[bytes], bool] | None) -> Iterator[Task[list[Channel]]]:
    """Tasks that give all wanted channels, and perhaps others. Each must end before the next is taken."""
    matches = None if is_wanted is None else lambda name: is_wanted(name.removeprefix(APART_PREFIX))
    for shard in registry.backend.view.shards:
        scanner = Scanner(partial(keyspace_of, registry, shard), lambda page: page.channels(matches))
        while scanner.has_more:
            yield scanner.next_page()


def _matcher(given: Given) -> Callable[[bytes], bool] | None:
    """Returns a test of names for the parameter `match`, or None if all names match."""
    wanted = name_of_text(given.get("match", ""))
    if WILDCARDS.intersection(wanted):
        return Glob(wanted).matches
    return (lambda name: wanted in name) if wanted else None


def _order_of(given: Given) -> str:
    order = given.get("order", "latest")
    if order not in _RANKS:
        raise ValueError(f"order must be one of {', '.join(_RANKS)}, got {echoed(order)}")
    return order


def _length(registry: Registry, name: bytes) -> int:
    machine = machine_of(registry, name)
    channel = machine.store.get(machine.shown_log(name))
    return 0 if channel is None else channel.length


def _found(registry: Registry, name: bytes) -> FoundChannel:
    backend = registry.backend
    machine, subscribers = machine_of(registry, name), registry.fanout.subscriber_count(name, shard=False)
    channel = machine.store.get(machine.shown_log(name))
    if channel is None or not channel.length:
        return FoundChannel(text_of(name), 0, 0, 0, 0.0, subscribers)
    count, size, rate = machine.figures(channel, backend.time_ms(backend.shard_of(name)))
    return FoundChannel(text_of(name), count, size, channel.last_ms if count else 0, round(rate, 3), subscribers)


def joined_channels(answers: list[Any], given: Given) -> dict[str, object]:
    """Merges all nodes' answers to a search of channels. Nodes hold the same messages, but their subscribers add up."""
    order, limit = _order_of(given), number_of(given, "limit", 50, CHANNELS_FOUND_MAX)
    found: dict[str, FoundChannel] = {}
    for answer in answers:
        for channel in msgspec.convert(answer["channels"], list[FoundChannel]):
            other = found.setdefault(channel.name, channel)
            if other is not channel:
                other.subscribers += channel.subscribers
    _, rank = _RANKS[order]
    best = sorted(found.values(), key=lambda each: (-rank(each), each.name))[:limit]
    count = max([len(best), *(answer["count"] for answer in answers)])
    return {"count": count, "channels": best}


# --- one channel ------------------------------------------------------------------------------------------------------


def describe(registry: Registry, given: Given) -> Task[object]:
    """Describes the channel in the parameter `channel`: what this node has of it, and who listens to it here."""
    name = name_of_text(given.get("channel", ""))
    listeners = yield from listeners_of(registry, name)
    found = yield from fetching(registry.reads.volume, partial(_described, registry, name))
    return {**found, "listeners": listeners.count, "subscribers": listeners.some}


def _described(registry: Registry, name: bytes) -> dict[str, object]:
    backend = registry.backend
    machine, rule = machine_of(registry, name), backend.view.rule_of(name)
    channel, now_ms = machine.store.get(machine.shown_log(name)), backend.time_ms(backend.shard_of(name))
    groups = machine.query(XInfoGroups(name), now_ms)
    return {
        **msgspec.structs.asdict(_found(registry, name)),
        "shard": backend.shard_of(name),
        "is_stream": channel is not None and channel.is_explicit,
        "is_on_disk": channel is not None and channel.is_on_disk,
        "added": 0 if channel is None else channel.added,
        "last_id": str(machine.last_id(machine.shown_log(name))),
        "rule": {name: value for name, value in msgspec.structs.asdict(rule).items() if name != "omitted"}
        | {"streams": rule.streams_at(machine.level), "storage": rule.storage or None},
        "groups": [worded(group) for group in groups] if isinstance(groups, list) else [],
    }


def worded(group: Any) -> Mapping[str, object]:
    """A part of XINFO's reply, as JSON has it."""
    return {
        name.decode().replace("-", "_"): text_of(value) if isinstance(value, bytes) else value
        for name, value in group.items()
    }
