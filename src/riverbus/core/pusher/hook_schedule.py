"""Chooses the events for a webhook's next request, and decides when to give up an event. It performs no I/O.

To preserve the order of a channel's events, at most one request at a time contains events of that channel. Between
requests, the channel waits in one of four queues.

A failed request does not show whether the receiver is down or has rejected one of the events, so a failure alone
changes nothing. A failed channel is *retried* once the receiver has accepted another request. If the retry fails too,
its events are to blame: a batch is halved, and a single event uses up a part of its `retry` period.

Until the receiver accepts a request, failed channels are only *probed*, with single events at a limited rate. A failed
probe is blamed on nobody, so an outage leaves the backlog as it was.

If the failing channels are the only ones, no request is ever accepted. So when a probe fails after the `retry` period,
a *lookahead* tries the channel's next events, one by one. If the receiver accepts one of them, each overtaken event has
a last attempt. That attempt saves the event if an outage has ended during the lookahead, although the order has then
changed. Lookaheads are short and rare, so that this seldom happens.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from math import ceil, inf

from msgspec import Struct

from riverbus import limits
from riverbus.core.pusher.hook_backlog import Channel, Lookahead
from riverbus.messages.pusher import Webhook


class _ChannelQueue(Struct, eq=False):
    heap: list[tuple[float, int, bytes, Channel]] = []  # by due time. The shard and the name break ties
    active: int = 0  # requests in flight
    probed_at: float = -inf

    def push(self, due_at: float, channel: Channel) -> None:
        heappush(self.heap, (due_at, channel.shard, channel.name, channel))


class Request(Struct):
    """The channels of one request, each with its events up to `sending_until`."""

    posted_at: float
    queue: _ChannelQueue
    is_retry: bool  # the receiver has accepted another request since these events last failed
    channels: list[Channel] = []
    numbers: dict[int, list[int]] = {}  # by shard
    count: int = 0  # of events
    size: int = 0  # of the events, in bytes


class Schedule:
    def __init__(self, webhook: Webhook) -> None:
        self.webhook = webhook
        self.fresh = _ChannelQueue()  # channels whose first event has not failed
        self._failed = _ChannelQueue()
        self._rejected = _ChannelQueue()  # channels whose first event has used a part of its `retry` period
        self._ahead = _ChannelQueue()  # channels in a lookahead
        self._queues = [self.fresh, self._failed, self._rejected, self._ahead]  # they take turns
        self._active = 0
        self._accepted_at = -inf  # when the last accepted request was posted
        self._failures = 0  # since the last accepted request
        self.failing_since = inf  # the first of these failures, perhaps at an earlier leader
        self._lookahead_at = -inf  # when the next lookahead may begin, in any channel

    @property
    def fill_s(self) -> float:
        """How long a new event waits for others to join its batch."""
        return limits.HOOK_FILL_S if self.webhook.batch > 1 else 0.0

    @property
    def is_failing(self) -> bool:
        troubled = self._failed, self._rejected, self._ahead
        return self.failing_since < inf or any(queue.heap or queue.active for queue in troubled)

    def continue_outage(self, since: float) -> None:
        """Takes over the outage that an earlier leader has seen, unless the receiver has accepted a request since."""
        if since > self._accepted_at:
            self.failing_since = min(self.failing_since, since)

    def forget(self, shard: int) -> None:
        for queue in self._queues:
            queue.heap = [entry for entry in queue.heap if entry[1] != shard]
            heapify(queue.heap)

    # --- the next request ---------------------------------------------------------------------------------------------

    def next_request_at(self) -> float:
        """Returns when a request is due, or infinity if only a new event or a response can make one due."""
        return min(map(self._due_at, self._queues)) if self._active < self.webhook.concurrency else inf

    def next_request(self, now: float) -> Request:
        """Takes the channels of the next request, which must be due. The caller must later `release` the request."""
        queue = next(queue for queue in self._queues if self._due_at(queue) <= now)
        self._queues.remove(queue)
        self._queues.append(queue)
        is_probe = queue is self._ahead or self._needs_probe(queue.heap[0][3])
        request = Request(now, queue, is_retry=not is_probe and queue is not self.fresh)
        self._active += 1
        queue.active += 1
        if is_probe:
            queue.probed_at = now
        self._fill(request, most=1 if is_probe else self.webhook.batch)
        return request

    def _needs_probe(self, channel: Channel) -> bool:
        return self._failures >= limits.HOOK_DOWN_AFTER or channel.failed_at > self._accepted_at

    def _due_at(self, queue: _ChannelQueue) -> float:
        # Rejected events may make the receiver hang, so they leave half of the concurrency to the others.
        if not queue.heap or (queue is self._rejected and 2 * queue.active >= self.webhook.concurrency):
            return inf
        due_at, _, _, channel = queue.heap[0]
        if queue is self._ahead or not self._needs_probe(channel):
            return due_at
        # An event that has failed alone may be a rejected one, so its probes slow down as the outage continues.
        backoff_s = (queue.probed_at - self.failing_since) / 10 if channel.pause_s else 0.0
        return max(due_at, queue.probed_at + min(max(backoff_s, limits.HOOK_PROBE_S), limits.HOOK_PROBE_S_MAX))

    def _fill(self, request: Request, most: int) -> None:
        heap = request.queue.heap
        due_by = request.posted_at + (self.fill_s if request.queue is self.fresh else 0.0)
        for _ in range(most):
            if not heap or heap[0][0] > due_by:
                return
            channel = heap[0][3]
            if channel.batch_max < most:
                most = channel.batch_max
            if request.count >= most or (request.is_retry and self._needs_probe(channel)):
                return
            numbers = request.numbers.setdefault(channel.shard, [])
            for number, _, size in channel.rows.first(most - request.count, channel.sending_from):
                if request.count and request.size + size > limits.HOOK_BODY_BYTES_MAX:
                    break
                numbers.append(number)
                channel.sending_until = number
                request.count += 1
                request.size += size
            if request.count and channel.rows and not channel.sending_until:  # the request is full
                return
            request.channels.append(heappop(heap)[3])

    # --- the outcome of a request -------------------------------------------------------------------------------------

    def release(self, request: Request) -> None:
        self._active -= 1
        request.queue.active -= 1

    def on_accepted(self, request: Request) -> None:
        self._accepted_at = max(self._accepted_at, request.posted_at)
        self._failures, self.failing_since, self._lookahead_at = 0, inf, -inf
        for channel in request.channels:
            if channel.lookahead is None:
                channel.batch_max, channel.overtaken_by = limits.HOOK_BATCH_MAX, 0
            else:
                channel.batch_max, channel.overtaken_by, channel.lookaheads = 1, channel.sending_until, 0

    def on_failed(self, now: float) -> None:
        self._failures += 1
        self.failing_since = min(self.failing_since, now)

    def retry(self, channel: Channel, request: Request, now: float) -> bool:
        """Queues a channel of a failed request again. Returns False instead if its first event must be given up."""
        is_alone, retry_s = request.count == 1, self.webhook.retry_s
        if channel.lookahead is not None:
            self._continue_lookahead(channel, channel.lookahead, now)
            return True
        if is_alone and channel.first_number < channel.overtaken_by:
            return False
        if is_alone and now - max(self.failing_since, channel.oldest_at) >= limits.HOOK_OUTAGE_S_MAX:
            request.queue.probed_at = -inf  # further events have probably expired too
            return False
        if request.is_retry:
            channel.batch_max = ceil(request.count / 2)
            if is_alone and channel.pause_s:
                channel.rejected_s += channel.pause_s
                if channel.rejected_s >= retry_s:
                    return False
                if self._accepted_at >= request.posted_at:  # or else an outage may have begun, which must not count
                    channel.rejected_s += now - request.posted_at
        backoff_s = min(channel.rejected_s, retry_s - channel.rejected_s, limits.HOOK_RETRY_S_MAX)
        channel.pause_s = max(backoff_s, limits.HOOK_RETRY_S) if is_alone else 0.0
        channel.tries += 1
        if is_alone or not request.is_retry:  # the halves of a batch follow at once
            channel.failed_at = request.posted_at
        if channel.tries == 1:
            channel.lookahead_at = now + retry_s
        if is_alone and not request.is_retry and now >= max(channel.lookahead_at, self._lookahead_at):
            duration_s = max(limits.HOOK_LOOKAHEAD_S, now - request.posted_at) * 2 ** min(channel.lookaheads, 16)
            self._continue_lookahead(channel, Lookahead(request.posted_at, now + duration_s), now)
        else:
            self._queue_failed(channel, now)
        return True

    def _queue_failed(self, channel: Channel, now: float) -> None:
        channel.sending_from, channel.sending_until, channel.lookahead = 0, 0, None
        (self._rejected if channel.rejected_s else self._failed).push(now + channel.pause_s, channel)

    def _continue_lookahead(self, channel: Channel, lookahead: Lookahead, now: float) -> None:
        """Queues the event behind the one that has just failed, or else returns to the channel's first event."""
        retry_s, rows = self.webhook.retry_s, channel.rows.first(2, channel.sending_until)
        can_pass = len(rows) == 2 and now - rows[0][1] >= retry_s  # each event waits for the `retry` period first
        goes_on = can_pass and now < lookahead.ends_at and self._accepted_at < lookahead.started_at
        if goes_on or channel.lookahead is not None:
            # The first lookahead continues as soon as it may pass the event that has stopped it.
            is_early = len(rows) == 2 and not can_pass and not channel.lookaheads
            wait_s = rows[0][1] + retry_s - now if is_early else retry_s
            pause_s = max(wait_s, limits.HOOK_LOOKAHEAD_PAUSE * (now - lookahead.started_at))
            channel.lookahead_at, self._lookahead_at = now + pause_s, now + pause_s / 2  # other channels come first
        if goes_on:
            channel.sending_from, channel.sending_until, channel.lookahead = rows[1][0], 0, lookahead
            self._ahead.push(now, channel)
        else:
            channel.lookaheads += channel.lookahead is not None
            self._queue_failed(channel, now)
