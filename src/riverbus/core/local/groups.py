"""Reports the backlog of each consumer group: how many entries are waiting, and for how long.

Only the leader of a stream's shard reports on the stream, so each group appears once.

Finding the streams that have groups requires examining all keys in memory. The scan is limited to EXAMINED_PER_S keys
per second, regardless of how often reports are requested.
"""

from __future__ import annotations

from functools import partial
from heapq import nlargest
from typing import Any

import msgspec

from riverbus.commands import XInfoGroups, split_name
from riverbus.core.delivery.reports import Given, limit_of, text_of
from riverbus.core.local.state import LocalState
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.slots import PARTITIONS
from riverbus.core.ports.interfaces import Backend
from riverbus.core.state.channels.history import pieces_from
from riverbus.core.state.keys.key import StreamKey

EXAMINED_PER_S = 20_000


class GroupReport(msgspec.Struct, frozen=True):
    """The backlog of one consumer group. Ages are in seconds, and None where there is nothing."""

    stream: str
    group: str
    consumers: int
    pending: int
    lag: int | None  # entries that were never delivered. None: that can't be known, as in XINFO GROUPS
    waits_s: float | None  # the seconds since the first of those entries came
    silent_s: float | None  # the seconds since a consumer last asked for entries
    oldest_s: float | None  # the seconds since the earliest delivery of a pending entry
    oldest_consumer: str = ""  # the consumer that has the oldest pending entry
    database: int = 0  # as in SELECT

    @property
    def weight(self) -> float:
        return (self.lag or 0) + self.pending


class Groups:
    """Reports on the consumer groups in the shards that this node leads."""

    def __init__(self, backend: Backend, local: LocalState) -> None:
        self._local = local
        self._backend = backend
        self._streams: list[tuple[int, bytes]] = []  # the shard and name of each stream that has groups
        self._poll_at = float("-inf")

    def report(self, given: Given) -> Task[list[GroupReport]]:
        """Returns the report `groups`: up to `limit` consumer groups, those with the largest backlog first."""
        limit = limit_of(given)
        if self._backend.time() >= self._poll_at:
            yield from self._poll()
        found: list[GroupReport] = []
        volume = self._local.machines[0].store.volume
        for shard, name in self._streams:
            if self._backend.leads(shard):
                for head in (yield from fetching(volume, partial(self._heads, shard, name))):
                    if group := (yield from fetching(volume, partial(self._group, shard, name, head))):
                        found.append(group)
                    yield 80
        return nlargest(limit, found, key=lambda group: group.weight)

    def _poll(self) -> Task[None]:
        """Scans the keys in memory for streams that have groups, and sets the time of the next scan."""
        streams: list[tuple[int, bytes]] = []
        examined = 0
        for shard in self._local.view.shards:
            for number in range(PARTITIONS):
                keys = self._local.machines[shard].keyspace.partitions[number].values()
                streams += [(shard, key.name) for key in keys if isinstance(key, StreamKey) and key.groups]
                examined += len(keys)
                yield 1 + len(keys)
        self._streams = streams
        self._poll_at = self._backend.time() + examined / EXAMINED_PER_S

    def _heads(self, shard: int, name: bytes) -> list[dict[bytes, Any]]:
        """Returns the reply of XINFO GROUPS for a stream, or an empty list if that is an error."""
        heads = self._local.query(shard, XInfoGroups(name))
        return heads if isinstance(heads, list) else []

    def _group(self, shard: int, name: bytes, head: dict[bytes, Any]) -> GroupReport | None:
        """Builds a group's report from its row of XINFO GROUPS. Returns None if the group is gone."""
        channel, now_ms = self._local.machines[shard].keyspace.store.log_of(name), self._backend.time_ms(shard)
        if channel is None or (stream := channel.stream) is None or head[b"name"] not in stream.groups:
            return None  # removed between two steps
        database, shown = split_name(name)
        group = stream.groups[head[b"name"]]
        waiting = None
        if head[b"lag"] != 0 and group.last_id < channel.last_id:
            waiting = next(pieces_from(channel, *group.last_id.next()), None)
        seen_ms = max((consumer.seen_ms for consumer in group.consumers.values()), default=None)
        oldest = group.pending.longest_held()
        return GroupReport(
            stream=text_of(shown),
            group=text_of(group.name),
            consumers=head[b"consumers"],
            pending=head[b"pending"],
            lag=head[b"lag"],
            # An ID that lies decades in the past, such as 1-0, was chosen by a client and is not a time.
            waits_s=None if waiting is None or waiting.ms < now_ms // 2 else _seconds(now_ms - waiting.ms),
            silent_s=None if seen_ms is None else _seconds(now_ms - seen_ms),
            oldest_s=None if oldest is None else _seconds(now_ms - oldest[0]),
            oldest_consumer="" if oldest is None else text_of(group.numbers[oldest[1]].name),
            database=database,
        )


def _seconds(ms: int) -> float:
    return max(0, ms) / 1000
