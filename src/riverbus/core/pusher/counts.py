"""Sends a channel's cluster-wide subscriber count to Pusher clients and webhooks, if the app enables counts.

Counts are polled from the other nodes once a second, so a channel with frequent subscription changes costs no more than
a quiet channel. The counts of large channels are sent less often.

Each node notifies its own clients. For webhooks, the last reported count is stored through the Raft log, and the leader
of the channel's shard writes each change.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from collections.abc import Callable, Sequence
from itertools import islice

from riverbus import limits
from riverbus.commands import COUNTS, CountSubscribers
from riverbus.core.delivery import cluster_query
from riverbus.core.ports.queries import CountedChannels, LoggedCounts
from riverbus.core.pusher.hooks import hooks_wanted
from riverbus.core.pusher.ports import write
from riverbus.core.pusher.session import WebSession
from riverbus.core.sessions.registry import Registry
from riverbus.messages.pusher import App, Notice

COUNT = "pusher_internal:subscription_count"
_LARGE, _LARGE_S = 100, 5.0  # above so many subscribers, a count is sent at most once in so many seconds
_POLL_S = 1.0


class SubscriberCounts:
    def __init__(self, registry: Registry) -> None:
        self._registry = registry
        self._backend = registry.backend
        self._sent = OrderedDict[bytes, tuple[int, float]]()  # by channel: the last count, and when it was sent
        self._written: dict[bytes, float] = {}  # by large channel: when its count was last written to the log
        self._has_hooks = self._is_polling = False
        self._next = 0  # an index into the channels that a leader counts: they take turns if they are too many

    def configure(self, apps: Sequence[App]) -> None:
        self._has_hooks = any(hooks_wanted(app) & COUNTS for app in apps if app.has_counts)
        if self._has_hooks and not self._is_polling:
            self._poll_for_hooks()

    def on_subscribed(self, session: WebSession, channel: bytes) -> None:
        """Has the channel's count sent at a coming poll, if the app wants counts."""
        if session.app.has_counts:
            self._sent[channel] = 0, self._sent.get(channel, (0, 0.0))[1]  # a new client has not seen the count
            if len(self._sent) > limits.COUNTED_CHANNELS_MAX:  # clients may leave channels faster than `poll` finds out
                for oldest in list(islice(self._sent, 2)):
                    sent = self._sent.pop(oldest)
                    if self._registry.fanout.subscriber_count(oldest, shard=False):
                        self._sent[oldest] = sent

    def _ask(self, channels: Sequence[bytes], done: Callable[[dict[bytes, int]], None]) -> None:
        """Finds out how many subscribers these channels have."""

        def add_up(answers: Sequence[bytes]) -> None:
            counted = [answer.counts for answer in cluster_query.decode_answers(answers, cluster_query.Counts)]
            if whole := [counts for counts in counted if len(counts) == len(channels)]:
                done(dict(zip(channels, map(sum, zip(*whole, strict=True)), strict=True)))

        self._registry.ask_cluster(cluster_query.encode(cluster_query.Numsub(list(channels), shard=False)), add_up)

    # --- clients ------------------------------------------------------------------------------------------------------

    def poll(self) -> None:
        """Asks the cluster for the counts of the next channels, and sends clients those that have changed.

        Call it once a second.
        """
        channels = list(islice(self._sent, limits.COUNTED_CHANNELS_MAX))
        for channel in channels:  # if there are more, they have their turn
            self._sent[channel] = self._sent.pop(channel)
        if channels:
            self._ask(channels, self._on_counts)

    def _on_counts(self, counts: dict[bytes, int]) -> None:
        now = self._backend.time()
        for channel, count in counts.items():
            if not self._registry.fanout.subscriber_count(channel, shard=False):
                self._sent.pop(channel, None)
                continue
            last, sent_at = self._sent.get(channel, (0, 0.0))
            if count != last and (count <= _LARGE or now - sent_at >= _LARGE_S):
                self._sent[channel] = count, now
                self._send(channel, count)

    def _send(self, channel: bytes, count: int) -> None:
        self._registry.fanout.spill()
        frames: dict[str, bytes] = {}
        for (space, _, _), sessions in self._registry.fanout.receiving([channel]):
            for session in sessions if space == "bus" else ():
                if not isinstance(session, WebSession):
                    continue
                if session.is_blocked:
                    session.missed_counts[channel] = None
                    continue
                if (frame := frames.get(session.encoder.key)) is None:
                    frame = frames[session.encoder.key] = _frame(session, channel, count)
                session.send(frame)

    def on_writable(self, session: WebSession) -> None:
        """Sends the latest counts to a client that missed some while its socket was full."""
        missed, session.missed_counts = session.missed_counts, {}
        for channel in missed:
            count, _ = self._sent.get(channel, (0, 0.0))  # 0: the next poll sends it to all
            if count and channel in session.subscribed["bus"]:
                session.send(_frame(session, channel, count))

    # --- webhooks -----------------------------------------------------------------------------------------------------

    def _poll_for_hooks(self) -> None:
        """Once a second, counts the subscribers of some channels in shards that this node leads, and logs changes."""
        self._is_polling = self._has_hooks
        if not self._is_polling:
            return
        self._backend.schedule(self._backend.time() + _POLL_S, self._poll_for_hooks)
        led = filter(self._backend.leads, self._backend.view.shards)
        sizes = {shard: len(self._backend.query(shard, LoggedCounts())) for shard in led}
        self._next = self._next if self._next < sum(sizes.values()) else 0
        channels: list[bytes] = []
        start = self._next
        for shard, size in sizes.items():
            if start < size:
                stop = start + limits.COUNTED_CHANNELS_MAX - len(channels)
                found = self._backend.query(shard, CountedChannels(start, stop))
                channels += found
            start = max(0, start - size)
        self._next += len(channels)
        if channels:
            self._ask(channels, self._write)

    def _write(self, counts: dict[bytes, int]) -> None:
        """Submits the channels' subscriber counts that differ from those in the log.

        The next poll repeats a write that fails.
        """
        now = self._backend.time()
        self._written = {channel: at for channel, at in self._written.items() if now - at < _LARGE_S}
        new: defaultdict[int, list[tuple[bytes, int]]] = defaultdict(list)
        for channel, count in counts.items():
            known = self._backend.query(self._backend.shard_of(channel), LoggedCounts()).get(channel, count)
            if count != known and (count <= _LARGE or channel not in self._written):
                new[self._backend.shard_of(channel)].append((channel, count))
                self._written[channel] = now
        for shard, some in new.items():
            for at in range(0, len(some), limits.TABLE_ROWS_PER_STEP):
                command = CountSubscribers(tuple(some[at : at + limits.TABLE_ROWS_PER_STEP]))
                write(self._backend, shard, command)


def _frame(session: WebSession, channel: bytes, count: int) -> bytes:
    name = channel[len(session.app.prefix) :].decode()
    return session.encoder.notice(Notice(COUNT, {"subscription_count": count}, name))
