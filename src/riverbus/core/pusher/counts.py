"""Tells pages, and webhooks, how many subscribers a channel has on all nodes together, where its app wants it.

Once a second the other nodes are asked for their numbers. So a channel whose subscribers come and go costs no more than
one that is quiet. Large channels are told less often.

Each node tells its own pages. The log has what webhooks were told, and the leader of a shard writes what is new.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING

from riverbus import limits
from riverbus.commands import COUNTS, CountSubscribers
from riverbus.core.delivery import cluster_query
from riverbus.core.model.levels import AT_HOME
from riverbus.core.ports.queries import LoggedCounts
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.wanted import hooks_wanted
from riverbus.core.pusher.writing import write
from riverbus.messages.pusher import Notice

if TYPE_CHECKING:
    from riverbus.core.sessions.registry import Registry
    from riverbus.messages.pusher import App

COUNT = "pusher_internal:subscription_count"
_LARGE, _LARGE_S = 100, 5.0  # above so many subscribers, a count is told at most once in so many seconds
_POLL_S = 1.0


class SubscriberCounts:
    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._backend = registry.backend
        self._told = OrderedDict[bytes, tuple[int, float]]()  # by channel: the last count, and when it was told
        self._written: dict[bytes, float] = {}  # by large channel: when the log was last told
        self._has_hooks = self._is_looking = False
        self._next = 0  # an index into the channels that a leader counts: they take turns if they are too many

    def configure(self, apps: Sequence[App]) -> None:
        self._has_hooks = any(hooks_wanted(app) & COUNTS for app in apps)
        if self._has_hooks and not self._is_looking:
            self._look_for_hooks()

    def on_subscribed(self, session: WebSession, channel: bytes) -> None:
        if session.app.has_counts:
            self._told[channel] = 0, self._told.get(channel, (0, 0.0))[1]  # a new page has not heard the old count
            if len(self._told) > limits.COUNTED_CHANNELS_MAX:  # pages may leave channels faster than `poll` finds out
                for oldest in list(islice(self._told, 2)):
                    told = self._told.pop(oldest)
                    if self._registry.fanout.subscriber_count(oldest, shard=False):
                        self._told[oldest] = told

    def _ask(self, channels: Sequence[bytes], done: Callable[[dict[bytes, int]], None]) -> None:
        """Finds out how many subscribers these channels have."""

        def add_up(answers: Sequence[bytes]) -> None:
            counted = [answer.counts for answer in cluster_query.decode_answers(answers, cluster_query.Counts)]
            if whole := [counts for counts in counted if len(counts) == len(channels)]:
                done(dict(zip(channels, map(sum, zip(*whole, strict=True)), strict=True)))

        self._registry.ask_cluster(cluster_query.encode(cluster_query.Numsub(list(channels), shard=False)), add_up)

    # --- pages --------------------------------------------------------------------------------------------------------

    def poll(self) -> None:
        """Call it once a second."""
        channels = list(islice(self._told, limits.COUNTED_CHANNELS_MAX))
        for channel in channels:  # if there are more, they have their turn
            self._told[channel] = self._told.pop(channel)
        if channels:
            self._ask(channels, self._on_counts)

    def _on_counts(self, counts: dict[bytes, int]) -> None:
        now = self._backend.time()
        for channel, count in counts.items():
            if not self._registry.fanout.subscriber_count(channel, shard=False):
                self._told.pop(channel, None)
                continue
            last, told_at = self._told.get(channel, (0, 0.0))
            if count != last and (count <= _LARGE or now - told_at >= _LARGE_S):
                self._told[channel] = count, now
                self._tell(channel, count)

    def _tell(self, channel: bytes, count: int) -> None:
        self._registry.fanout.spill()
        frames: dict[str, bytes] = {}
        for (space, _, _), outboxes in self._registry.fanout.receiving([channel]):
            for outbox in outboxes if space == "bus" else ():
                session = outbox.session
                if not isinstance(session, WebSession) or session.is_blocked:
                    continue
                if (frame := frames.get(session.encoder.key)) is None:
                    name = channel[len(session.app.prefix) :].decode()
                    frame = session.encoder.tell(Notice(COUNT, {"subscription_count": count}, name))
                    frames[session.encoder.key] = frame
                session.send(frame)

    # --- webhooks -----------------------------------------------------------------------------------------------------

    def _look_for_hooks(self) -> None:
        self._is_looking = self._has_hooks
        if not self._is_looking:
            return
        self._backend.schedule(self._backend.time() + _POLL_S, self._look_for_hooks)
        led = filter(self._backend.leads, self._backend.view.shards)
        ours = [self._backend.query(shard, LoggedCounts()) for shard in led]
        most, total = limits.COUNTED_CHANNELS_MAX, sum(map(len, ours))
        self._next = self._next if self._next < total else 0
        channels = list(islice(chain.from_iterable(ours), self._next, self._next + most))
        self._next += len(channels)
        if channels:
            self._ask(channels, self._write)

    def _write(self, counts: dict[bytes, int]) -> None:
        """Writes the counts that are new to the log. A write that fails is made again at the next look."""
        now = self._backend.time()
        self._written = {channel: at for channel, at in self._written.items() if now - at < _LARGE_S}
        new: defaultdict[int, list[tuple[bytes, int]]] = defaultdict(list)
        for channel, count in counts.items():
            known = self._backend.query(self._backend.shard_of(channel), LoggedCounts()).get(channel, count)
            if count != known and (count <= _LARGE or channel not in self._written):
                new[self._backend.shard_of(channel)].append((channel, count))
                self._written[channel] = now
        for shard, some in new.items():
            for at in range(0, len(some), limits.PRESENCE_UPDATE_MAX):
                write(
                    self._backend,
                    shard,
                    CountSubscribers(tuple(some[at : at + limits.PRESENCE_UPDATE_MAX])),
                    level=AT_HOME,
                )
