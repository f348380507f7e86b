"""Posts pending webhook events (`hooks` in the code) to one webhook URL.

Each webhook has its own pool of request slots, so a slow webhook does not delay the others. Events of one channel are
posted in order, while different channels are posted concurrently. A rejected event is retried for as long as the app's
settings allow, and it delays only its own channel.

A request carries one event or, with the `batch` setting, up to that many events that are ready. A batch is sent once
its oldest event has waited for HOOK_FILL_S, and includes newer events too, so a backlog drains without pauses. A
rejected event is retried in a request of its own, so that an event that always fails does not block the rest of its
batch.

The sender protects itself and the webhook from two kinds of failure:

- A webhook may hang for some channels while it serves the rest. Channels whose last request hung therefore share a
  small, separate pool of request slots, and cannot use up the slots of healthy channels.
- A webhook that rejects requests immediately could be flooded with retries. Each immediate rejection therefore removes
  one request slot, until only one is left. The next accepted event restores all slots.

When requests hang, most queued events are never attempted at all, so events are also abandoned because of their age.
The age limit applies to the events of hung channels, or to all events if the webhook accepts nothing. A webhook that is
merely slow loses no events.
"""

from __future__ import annotations

import hmac
from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from math import inf
from typing import NamedTuple, Protocol

import msgspec

from riverbus import limits
from riverbus.commands import Hook
from riverbus.core.model.counters import HOOK_REFUSED
from riverbus.core.model.status import WebhookStatus
from riverbus.core.ports.queries import QueuedHooks
from riverbus.core.pusher.debug_log import DebugLog
from riverbus.core.pusher.hook_backlog import HUNG, LANES, READY, HookBacklog, WaitingHook
from riverbus.core.pusher.ports import HookAnswer, Poster
from riverbus.core.pusher.redaction import redacted_answer, redacted_url
from riverbus.core.pusher.watches import WEBHOOK, Subject
from riverbus.core.sessions.registry import Registry
from riverbus.messages.http_streams import END_HOOKS
from riverbus.messages.pusher import App, Webhook

STEP_S = 0.002  # between the steps of a long queue
_SWEEP_S = 1.0  # between two searches for hooks whose `retry` is over. A last try has so long to get a slot
_OVERDUE = HookAnswer(error="its retry ended while it waited behind requests that failed")


class HookSource(Protocol):
    """What a sender needs of `Hooks`."""

    poster: Poster | None

    def on_finished(self, sender: HookSender, shard: int, number: int) -> None: ...


class _Job(NamedTuple):
    """A hook in a request."""

    backlog: HookBacklog
    hook: WaitingHook
    event: bytes


class _Posted(msgspec.Struct):
    """The fields of `_Job.event` by which the debug log is filtered."""

    name: str
    channel: str
    socket_id: str = ""
    user_id: int | str = ""


_posted = msgspec.json.Decoder(_Posted)


class HookSender:
    def __init__(
        self, source: HookSource, registry: Registry, debug: DebugLog, serial: int, app: App, webhook: Webhook
    ) -> None:
        self.serial = serial
        self.backlogs: dict[int, HookBacklog] = {}  # by shard. If one is taken away, its requests are void
        self._source = source
        self._backend = registry.backend
        self._counters = registry.counters
        self._debug = debug
        self._active = dict.fromkeys(LANES, 0)  # requests
        self._refusals = 0  # in a row, without the requests that hung
        self._taken_at = self._failed_at = -inf
        self._wakes: set[float] = set()  # the times for which `pump` is scheduled
        self._is_sweeping = False
        self.configure(app, webhook)

    def configure(self, app: App, webhook: Webhook) -> None:
        """Takes new settings for the next requests. Those in flight go on, and their channels wait for them."""
        self.app = app
        self.webhook = webhook
        self._slots = {READY: webhook.concurrency, HUNG: min(webhook.concurrency, limits.HOOKS_HUNG_AT_ONCE)}
        self._fill_s = limits.HOOK_FILL_S if webhook.batch > 1 else 0.0
        for backlog in self.backlogs.values():
            backlog.fill_s = self._fill_s

    def add(self, shard: int, number: int, channel: bytes) -> None:
        """Queues a hook for the next `pump`."""
        if shard not in self.backlogs:
            self.backlogs[shard] = HookBacklog(shard, self._fill_s)
        self.backlogs[shard].add(number, channel, self._backend.time())

    def status(self) -> WebhookStatus:
        now = self._backend.time()
        began_at = min([now, *(backlog.oldest_began_at() for backlog in self.backlogs.values())])
        is_failing = now - self._failed_at <= limits.HOOK_RETRY_S_MAX + limits.HOOK_ANSWER_S
        return WebhookStatus(round((now - began_at) * 1000), redacted_url(self.webhook.url), is_failing)

    def _finish(self, shard: int, number: int) -> None:
        """Stops posting a hook."""
        self.backlogs[shard].remove(number)
        self._source.on_finished(self, shard, number)

    # --- requests -----------------------------------------------------------------------------------------------------

    def pump(self) -> None:
        """Posts waiting hooks for as long as there are free request slots."""
        now = self._backend.time()
        for lane in LANES:
            while self._active[lane] < max(self._slots[lane] - self._refusals, 1):
                _, turn_at = self._next_backlog(lane)
                jobs = self._gather(lane) if turn_at <= now else []
                if not jobs:
                    self._wake_at(max(turn_at, now + STEP_S))
                    break
                self._post(lane, jobs)

    def _next_backlog(self, lane: int) -> tuple[HookBacklog | None, float]:
        """Returns the backlog with the lane's next turn, and the time of that."""
        first, first_at = None, inf
        for backlog in self.backlogs.values():
            if (at := backlog.next_turn_at(lane)) < first_at:
                first, first_at = backlog, at
        return first, first_at

    def _wake_at(self, at: float) -> None:
        """Schedules `pump` for this time, unless it runs sooner anyway."""
        if at < min(self._wakes, default=inf):
            self._wakes.add(at)
            self._backend.schedule(at, partial(self._wake, at))

    def _wake(self, at: float) -> None:
        self._wakes.remove(at)
        self.pump()

    def _gather(self, lane: int) -> list[_Job]:
        """Gathers the hooks of one request, in order for each channel. Their channels wait until the request ends."""
        jobs: list[_Job] = []
        most = 1 if lane == HUNG else self.webhook.batch
        size = examined = 0
        now = self._backend.time()
        while len(jobs) < most and size < limits.HOOK_BODY_BYTES_MAX and examined < limits.TABLE_ROWS_PER_STEP:
            backlog, turn_at = self._next_backlog(lane)
            due_by = now + self._fill_s if jobs else now
            if backlog is None or turn_at > due_by:
                break
            hooks = backlog.next_hooks(lane, most - len(jobs))
            if hooks[0].tries:  # it was refused: it comes alone
                if jobs:
                    break
                most = 1
            for hook in hooks[:most]:
                examined += 1
                if (job := self._job_of(backlog, hook)) is None:
                    self._finish(backlog.shard, hook.number)
                    continue
                backlog.begin_request(hook, lane)
                jobs.append(job)
                size += len(job.event)
                if size >= limits.HOOK_BODY_BYTES_MAX:
                    break
        return jobs

    def _job_of(self, backlog: HookBacklog, hook: WaitingHook) -> _Job | None:
        """Reads a hook from its shard's queue. Returns None if it was evicted, or another leader has posted it."""
        following, _ = self._backend.query(backlog.shard, QueuedHooks(hook.number - 1, most=1))
        stored = dict(following).get(hook.number)
        return None if stored is None else _Job(backlog, hook, _event_of(self.app, stored))

    def _post(self, lane: int, jobs: Sequence[_Job]) -> None:
        """Signs and sends one request with these hooks."""
        events = b",".join([job.event for job in jobs])
        body = b'{"time_ms":%d,"events":[%b]}' % (self._backend.wall_ms(), events)
        secrets = self.app.secrets  # while the secret changes, some backends know only one: each has its turn
        secret = secrets[jobs[0].hook.tries % len(secrets)]
        headers = {
            "Content-Type": "application/json",
            "X-Pusher-Key": self.app.key,
            "X-Pusher-Signature": hmac.new(secret.encode(), body, sha256).hexdigest(),
            "X-Riverbus-Hook": ",".join([f"{job.backlog.shard}-{job.hook.number}" for job in jobs]),
        }
        assert self._source.poster is not None
        self._active[lane] += 1
        done = partial(self._on_answer, lane, jobs, self._backend.time())
        self._source.poster.post(self.webhook.url, headers, body, done)

    # --- answers ------------------------------------------------------------------------------------------------------

    def _on_answer(self, lane: int, jobs: Sequence[_Job], posted_at: float, answer: HookAnswer) -> None:
        """Handles the end of a request: finishes its hooks or schedules their retry, and posts the next ones."""
        now = self._backend.time()
        if self._debug.is_watched(self.app):
            self._note(jobs, now - posted_at, answer)
        self._active[lane] -= 1
        has_hung = len(jobs) == 1 and now - posted_at >= limits.HOOK_HUNG_S
        if answer.is_taken:
            self._refusals = 0
            self._taken_at = now
            lane = READY
        elif has_hung:
            lane = HUNG
        else:
            self._refusals += 1
        if not answer.is_taken:
            self._failed_at = now
            self._sweep_after(STEP_S)
        ours = [job for job in jobs if self.backlogs.get(job.backlog.shard) is job.backlog]
        self._end_request(lane, ours, answer.is_taken, now)
        self.pump()

    def _end_request(self, lane: int, jobs: Sequence[_Job], is_taken: bool, now: float) -> None:
        """Finishes the hooks of a request that need no retry, and gives their channels the next turn in `lane`."""
        retries: dict[tuple[HookBacklog, int], float] = {}  # by channel: when its first hook is tried again
        for backlog, hook, _ in jobs:
            if backlog.find(hook.number) is None:  # it was evicted
                continue
            last_try_at = hook.began_at + self.webhook.retry_s
            if is_taken:
                self._finish(backlog.shard, hook.number)
            elif now >= last_try_at:
                self._give_up(backlog, hook)
            else:
                backlog.count_try(hook)
                pause_s = min(1 << hook.tries, limits.HOOK_RETRY_S_MAX)  # a float would overflow within a day
                retries.setdefault((backlog, hook.channel), min(now + pause_s, last_try_at))
        for backlog, channel in dict.fromkeys([(job.backlog, job.hook.channel) for job in jobs]):
            backlog.end_request(channel, lane, retries.get((backlog, channel), now))

    def _give_up(self, backlog: HookBacklog, hook: WaitingHook) -> None:
        self._finish(backlog.shard, hook.number)
        self._counters.drop(HOOK_REFUSED, redacted_url(self.webhook.url))

    def _sweep_after(self, pause_s: float) -> None:
        if not self._is_sweeping and any(self.backlogs.values()):
            self._is_sweeping = True
            self._backend.schedule(self._backend.time() + pause_s, self._sweep)

    def _sweep(self) -> None:
        """Gives up some hooks whose `retry` has ended while they waited behind requests that failed."""
        self._is_sweeping = False
        now = self._backend.time()
        is_down = self._failed_at > self._taken_at and now - self._taken_at >= limits.HOOK_ANSWER_S
        patience_s = max(self.webhook.retry_s + _SWEEP_S, limits.HOOK_ANSWER_S)
        for backlog in self.backlogs.values():
            if overdue := backlog.overdue(now - patience_s, only_hung=not is_down):
                for hook in overdue:
                    if self._debug.is_watched(self.app) and (job := self._job_of(backlog, hook)):
                        self._note([job], 0.0, _OVERDUE)
                    self._give_up(backlog, hook)
                self._sweep_after(STEP_S)
                return
        self._sweep_after(_SWEEP_S)

    def _note(self, jobs: Sequence[_Job], took_s: float, answer: HookAnswer) -> None:
        """Records a finished webhook request in the app's debug log, with its events, response and duration."""
        app, webhook = self.app, self.webhook
        is_late = self._backend.time() >= jobs[0].hook.began_at + webhook.retry_s
        what = "taken" if answer.is_taken else "given_up" if is_late else "failed"
        events = [_posted.decode(job.event) for job in jobs]
        body = redacted_answer(answer.body.decode(errors="replace"), app, webhook.url)
        details = {
            "url": redacted_url(webhook.url),
            "names": list(dict.fromkeys([event.name for event in events])),
            "status": answer.status,
            "error": redacted_answer(answer.error, app, webhook.url),
            "body": body.encode()[: limits.DEBUG_HOOK_BODY_BYTES].decode(errors="ignore"),
            "duration_ms": round(took_s * 1000),
            "attempt": jobs[0].hook.tries + 1,
        }
        subjects = [Subject(event.channel, event.socket_id, member=str(event.user_id)) for event in events]
        self._debug.offer(app.id, WEBHOOK, what, subjects, details, b"[%b]" % b",".join([job.event for job in jobs]))


def _event_of(app: App, hook: Hook) -> bytes:
    """Returns a hook as the JSON object that a webhook gets."""
    name = msgspec.json.encode(hook.channel[len(app.prefix) :].decode(errors="replace"))
    event = b'{"name":%b,"channel":%b' % (msgspec.json.encode(hook.name), name)
    if hook.name in END_HOOKS.values():  # it has a channel too, which handlers of all events expect
        event += b',"stream":%b' % name
    return event + b"," * (len(hook.more) > 2) + hook.more[1:]
