"""Chooses the events for a webhook's next request, and decides how to retry failed requests. It performs no I/O.

To preserve the order of a channel's events, at most one request at a time contains events of that channel. Between
requests, the channel waits in one of the schedule's queues.

A failed request does not show whether the receiver is down or has rejected one of the events, so the schedule infers
the cause from the preceding requests:

- While other requests succeed, an event is probably at fault. The failed events are retried in requests of half the
  size, until the rejected event is isolated. Only that event's channel then waits for the backoff. These retries are
  expected to fail, so their failures are not taken as evidence that the receiver is down.
- After HOOK_PROBE_AFTER consecutive failures, the receiver is probably at fault. Each request is then a *probe* with a
  single event, and a failed probe splits no batch. After the first success, the backlog is sent in full batches.

Events are delivered even if the schedule infers the wrong cause, because any accepted request ends the probing.

A request that hangs occupies a request slot for a long time. Channels whose request hung therefore share a few
additional slots, so that they cannot use up the slots of healthy channels.
"""

from __future__ import annotations

from heapq import heapify, heappop, heappush
from math import ceil, inf
from typing import TypeAlias

from msgspec import Struct

from riverbus import limits
from riverbus.core.pusher.hook_backlog import Channel
from riverbus.messages.pusher import Webhook

# A heap. The time at which a channel is due comes first, and its shard and name break ties.
_Queue: TypeAlias = list[tuple[float, int, bytes, Channel]]


class Request(Struct):
    """The channels of one request, each with its events up to `sending_until`."""

    posted_at: float
    is_probe: bool
    uses_hung_slot: bool
    channels: list[Channel] = []
    numbers: dict[int, list[int]] = {}  # by shard
    count: int = 0  # of events
    size: int = 0  # of the events, in bytes


class Schedule:
    def __init__(self, webhook: Webhook) -> None:
        self.fresh: _Queue = []  # channels whose events have not failed
        self._retries: _Queue = []  # channels whose events have failed only together with others
        self._rejected: _Queue = []  # channels whose event has failed alone
        self._probed: _Queue = []  # the same for probes. They are due as soon as the receiver accepts any request
        self._hung: _Queue = []
        self._queues = [self.fresh, self._retries, self._rejected, self._probed, self._hung]  # they take turns
        self._active = self._active_hung = 0  # requests
        self._failures = 0  # in a row, without those of channels that were already known to fail
        self.failed_at = -inf
        self.failing_since = inf  # the first failure since the receiver accepted a request
        self.configure(webhook)

    def configure(self, webhook: Webhook) -> None:
        self._webhook = webhook
        self._bytes_max = limits.HOOK_BODY_BYTES_MAX
        self.fill_s = limits.HOOK_FILL_S if webhook.batch > 1 else 0.0

    def add(self, channel: Channel, now: float) -> None:
        """Queues a channel whose first event has not failed, or has to wait for no backoff."""
        if channel.suspect_until:
            _push(self._retries, now, channel)
        else:
            _push(self.fresh, max(now, channel.oldest_at + self.fill_s), channel)

    def forget(self, shard: int) -> None:
        for queue in self._queues:
            queue[:] = [entry for entry in queue if entry[1] != shard]
            heapify(queue)

    # --- the next request ---------------------------------------------------------------------------------------------

    def next_request_at(self) -> float:
        """Returns when a request is due, or infinity if only a new event or an answer can make one due."""
        return min(map(self._due_at, self._queues))

    def next_request(self, now: float) -> Request:
        """Takes the channels of the next request, which must be due. Each must later be retried or added again."""
        is_probe = self._failures >= limits.HOOK_PROBE_AFTER
        due = [each for each in enumerate(self._queues) if self._due_at(each[1]) <= now]
        if is_probe:  # an event that has not failed alone is more likely to end the probing
            due.sort(key=lambda each: each[1] is self._rejected or each[1] is self._probed)
        at, queue = due[0]
        self._queues.append(self._queues.pop(at))
        request = Request(now, is_probe, uses_hung_slot=queue is self._hung)
        if request.uses_hung_slot:
            self._active_hung += 1
        else:
            self._active += 1
        if request.is_probe and queue is self.fresh:
            # The last item of a heap is usually its newest. If only a burst of older channels fails, this one succeeds.
            self._take(request, queue.pop()[3], 1)
        else:
            self._fill(request, queue, most=1 if request.is_probe or request.uses_hung_slot else self._webhook.batch)
        return request

    def _due_at(self, queue: _Queue) -> float:
        if not queue:
            return inf
        concurrency = self._webhook.concurrency
        if queue is self._hung:
            return queue[0][0] if self._active_hung < min(concurrency, limits.HOOKS_HUNG_AT_ONCE) else inf
        if self._failures >= limits.HOOK_DOWN_AFTER:
            return inf if self._active else max(queue[0][0], self.failed_at + limits.HOOK_PROBE_S)
        return queue[0][0] if self._active < max(concurrency - self._failures, 1) else inf

    def _fill(self, request: Request, queue: _Queue, most: int) -> None:
        due_by = request.posted_at + (self.fill_s if queue is self.fresh else 0.0)
        for _ in range(most):
            if not queue or queue[0][0] > due_by:
                return
            channel = queue[0][3]
            if channel.batch_max < most:
                most = channel.batch_max
            if request.count >= most or not self._take(request, channel, most - request.count):
                return
            heappop(queue)

    def _take(self, request: Request, channel: Channel, most: int) -> bool:
        """Adds a channel's first events to a request. Returns False if not even one fits."""
        numbers = request.numbers.setdefault(channel.shard, [])
        for number, _, size in channel.rows.first(most):
            if request.count and request.size + size > self._bytes_max:
                break
            numbers.append(number)
            channel.sending_until = number
            request.count += 1
            request.size += size
        if channel.rows and not channel.sending_until:  # a channel is empty if all its events were dropped
            return False
        request.channels.append(channel)
        return True

    # --- the outcome of a request -------------------------------------------------------------------------------------

    def release(self, request: Request) -> None:
        """Frees a request's slot."""
        if request.uses_hung_slot:
            self._active_hung -= 1
        else:
            self._active -= 1

    def on_accepted(self, request: Request, now: float) -> None:
        self._failures, self.failing_since = 0, inf
        while self._probed:
            _push(self._rejected, now, self._probed.pop()[3])
        for channel in request.channels:
            if channel.failing_since < inf or channel.suspect_until:
                channel.tries, channel.pause_s, channel.failing_since, channel.is_hung = 0, 0.0, inf, False
                if channel.sending_until >= channel.suspect_until:
                    channel.suspect_until, channel.batch_max = 0, limits.HOOK_BATCH_MAX

    def on_failed(self, request: Request, now: float, is_too_large: bool) -> None:
        self.failed_at, self.failing_since = now, min(self.failing_since, now)
        is_alone, has_hung = request.count == 1, now - request.posted_at >= limits.HOOK_HUNG_S
        was_expected = (is_alone and has_hung) or all(channel.suspect_until for channel in request.channels)
        if not was_expected:
            self._failures += 1
        if is_too_large and not is_alone:
            self._bytes_max = min(self._bytes_max, request.size // 2)
        for channel in request.channels:
            if is_alone or not channel.tries:
                channel.pause_s = min(2 * channel.pause_s or 1.0, limits.HOOK_RETRY_S_MAX)
            else:
                channel.pause_s = 0.0  # the halves are different requests, and need no further backoff
            channel.tries += 1
            channel.failing_since = min(channel.failing_since, now)
            channel.is_hung = is_alone and has_hung
            if not request.is_probe:
                channel.suspect_until = max(channel.suspect_until, channel.sending_until)
                channel.batch_max = 1 if has_hung else ceil(request.count / 2)  # each halving would hang again

    def retry(self, channel: Channel, request: Request, at: float) -> None:
        """Queues a channel of a failed request."""
        if channel.is_hung:
            queue = self._hung
        elif request.is_probe and self._failures > 0:
            queue = self._probed
        else:
            queue = self._rejected if request.count == 1 else self._retries
        _push(queue, at, channel)


def _push(queue: _Queue, due_at: float, channel: Channel) -> None:
    heappush(queue, (due_at, channel.shard, channel.name, channel))
