"""Chooses the events for a webhook's next request, and decides when to give up an event. It performs no I/O.

To preserve the order of a channel's events, at most one request at a time contains events of that channel. Between
requests, the channel waits in one of three queues.

A failed request does not show whether the receiver is down or has rejected one of the events, so a failure alone
changes nothing. A failed channel is *retried* once the receiver has accepted another request. If the retry fails too,
its events are to blame: a batch is halved, and a single event uses up a part of its `retry` period.

Until the receiver accepts a request, failed channels are only *probed*, with single events at a limited rate. A failed
probe is blamed on nobody, so an outage leaves the backlog as it was.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from math import ceil, inf

from msgspec import Struct

from riverbus import limits
from riverbus.core.pusher.hook_backlog import Channel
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
        self._queues = [self.fresh, self._failed, self._rejected]  # they take turns
        self._active = 0
        self._accepted_at = -inf  # when the last accepted request was posted
        self._failures = 0  # since the last accepted request
        self._failing_since = inf  # the first of these failures

    @property
    def fill_s(self) -> float:
        """How long a new event waits for others to join its batch."""
        return limits.HOOK_FILL_S if self.webhook.batch > 1 else 0.0

    @property
    def is_failing(self) -> bool:
        return bool(self._failures) or any(queue.heap or queue.active for queue in (self._failed, self._rejected))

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
        is_probe = self._needs_probe(queue.heap[0][3])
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
        if not self._needs_probe(channel):
            return due_at
        # An event that has failed alone may be a rejected one, so its probes slow down as the outage continues.
        backoff_s = (queue.probed_at - self._failing_since) / 10 if channel.pause_s else 0.0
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
            for number, _, size in channel.rows.first(most - request.count):
                if request.count and request.size + size > limits.HOOK_BODY_BYTES_MAX:
                    break
                numbers.append(number)
                channel.sending_until = number
                request.count += 1
                request.size += size
            if channel.rows and not channel.sending_until:  # a channel is empty if all its events were evicted
                return
            request.channels.append(heappop(heap)[3])

    # --- the outcome of a request -------------------------------------------------------------------------------------

    def release(self, request: Request) -> None:
        self._active -= 1
        request.queue.active -= 1

    def on_accepted(self, request: Request) -> None:
        self._accepted_at = max(self._accepted_at, request.posted_at)
        self._failures, self._failing_since = 0, inf
        for channel in request.channels:
            channel.batch_max = limits.HOOK_BATCH_MAX

    def on_failed(self, now: float) -> None:
        self._failures += 1
        self._failing_since = min(self._failing_since, now)

    def retry(self, channel: Channel, request: Request, now: float) -> bool:
        """Queues a channel of a failed request again. Returns False instead if its first event must be given up."""
        is_alone, retry_s = request.count == 1, self.webhook.retry_s
        if is_alone and now - max(self._failing_since, channel.oldest_at) >= limits.HOOK_OUTAGE_S_MAX:
            request.queue.probed_at = -inf  # further events have probably expired too
            return False
        if request.is_retry:
            channel.batch_max = ceil(request.count / 2)
            if is_alone and channel.pause_s:
                channel.rejected_s += channel.pause_s
                if channel.rejected_s >= retry_s:
                    return False
                channel.rejected_s += now - request.posted_at
        backoff_s = min(channel.rejected_s, retry_s - channel.rejected_s, limits.HOOK_RETRY_S_MAX)
        channel.pause_s = max(backoff_s, limits.HOOK_RETRY_S) if is_alone else 0.0
        channel.tries += 1
        if is_alone or not request.is_retry:  # the halves of a batch follow at once
            channel.failed_at = request.posted_at
        channel.sending_until = 0
        (self._rejected if channel.rejected_s else self._failed).push(now + channel.pause_s, channel)
        return True
