"""Dispatches webhook events from the shards that this node leads, and removes finished events from the queue.

Webhook events (`hooks` in the code) wait in a replicated queue in each shard (core/state/hooks.py). hook_sender.py
posts them to one webhook, and hook_reports.py records each webhook's progress in the log. A new leader repeats the
events whose delivery was not recorded yet. Both copies have the same sequence number.

An event that no webhook subscribes to is normally removed immediately. A node that has had no webhooks since it started
waits for a while first, because an operator may be in the middle of adding the first webhook to each node's
configuration file.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence
from functools import lru_cache, partial
from itertools import filterfalse, takewhile
from typing import TypeAlias

from msgspec import Struct

from riverbus import limits
from riverbus._native import GlobIndex
from riverbus.commands import COUNTS, MEMBERS, OCCUPANCY, Hook
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.model.counters import HOOK_REFUSED
from riverbus.core.model.glob import Glob, literal
from riverbus.core.model.status import WebhookStatus
from riverbus.core.ports.interfaces import Done
from riverbus.core.ports.queries import AboutHookQueue, EvictedHooks, HookProgress, HookQueueFacts, QueuedHooks
from riverbus.core.pusher.debug_log import DebugLog
from riverbus.core.pusher.hook_reports import HookReports
from riverbus.core.pusher.hook_sender import STEP_S, HookSender
from riverbus.core.pusher.ports import Poster
from riverbus.core.pusher.redaction import redacted_url
from riverbus.core.sessions.registry import Registry
from riverbus.messages import BusError
from riverbus.messages.http_streams import END_HOOKS, OWN_ENDS
from riverbus.messages.pusher import App, Webhook

EVENTS = (
    "channel_occupied",
    "channel_vacated",
    "member_added",
    "member_removed",
    "client_event",
    "cache_miss",
    "subscription_count",
    *END_HOOKS.values(),
)
_ONLY_BY_NAME = frozenset(END_HOOKS[end] for end in OWN_ENDS)  # each answer has one, so no wildcard brings them
_POLL_S = 1.0

_Route: TypeAlias = tuple[HookSender, frozenset[str]]  # a sender, and the names of the events that it wants


def _identity(app: App, webhook: Webhook) -> Hashable:
    return app.prefix, webhook.url, webhook.events, webhook.channels


class _LedShard(Struct):
    """This node's progress in the queue of a shard that it leads."""

    dropped: int  # how many hooks the queue had no room for, as last counted
    level: int
    seen: int = 0  # the number of the last hook that was offered to the webhooks
    skipped: frozenset[int] = frozenset()  # hooks whose removal was under way when `seen` was last reset
    has_read_all: bool = False


class Hooks:
    """Posts the hooks of the shards that this node leads to the apps' webhooks.

    The world provides `poster`. If it is None, or if there are no webhooks, nothing is posted.
    """

    def __init__(self, registry: Registry, catch_up: Callable[[Done], None], debug: DebugLog) -> None:
        """Starts with no webhooks. `catch_up` waits until this process knows all apps (`PusherService.catch_up`)."""
        self._catch_up = catch_up
        self.poster: Poster | None = None
        self.failing: dict[HookSender, None] = {}  # senders add themselves, so that idle webhooks cost no time
        self._debug = debug
        self._backend = registry.backend
        self._registry = registry
        self._counters = registry.counters
        self._senders: list[HookSender] = []
        self._webhook_ids: set[int] = set()
        self._reports: dict[int, HookReports] = {}  # by shard
        self._by_prefix = GlobIndex[list[_Route]]()
        self._checked: dict[int, int] = {}  # by shard: this node knows the apps of all hooks up to this number
        self._checking: set[int] = set()
        self._led: dict[int, _LedShard] = {}
        self._is_polling = self._is_watching = self._is_step_due = False

    def configure(self, apps: Sequence[App]) -> None:
        """Replaces the webhooks by those of these apps.

        A webhook keeps its backlog while its URL and filters stay the same. After any other change, the queues are read
        again, so that new webhooks get the unfinished hooks, and hooks that only removed webhooks wanted are dropped.
        """
        before, self._senders = self._senders, []
        known = {_identity(each.app, each.webhook): each for each in before}
        by_prefix = defaultdict[bytes, list[_Route]](list)
        for app, webhook in [(each, webhook) for each in apps for webhook in each.webhooks]:
            if (sender := known.pop(_identity(app, webhook), None)) is None:
                sender = HookSender(self, self._registry, self._debug, app, webhook)
            sender.configure(app, webhook)
            self._senders.append(sender)
            by_prefix[app.prefix].append((sender, _names_of(webhook.events)))
        self._by_prefix = GlobIndex((literal(prefix) + b"*", some) for prefix, some in by_prefix.items())
        self._webhook_ids = {sender.webhook_id for sender in self._senders}
        if (current := set(self._senders)) != set(before):
            for shard in self._led:
                self._rewind(shard)
                for removed in [sender for sender in before if sender not in current]:
                    removed.forget(shard)
            if self._led:
                self._poll_soon()
        if self._senders and not self._is_polling:
            self._poll_again()

    def _rewind(self, shard: int) -> None:
        """Makes the next polls read the shard's queue from its start."""
        led = self._led[shard]
        led.seen, led.skipped, led.has_read_all = 0, frozenset(self._reports[shard].removed), False

    def status(self) -> dict[str, WebhookStatus]:
        """Returns the status of each app that has webhooks."""
        by_app, statuses = defaultdict[str, list[HookSender]](list), {}
        for sender in self._senders:
            by_app[sender.app.id].append(sender)
        for app_id, senders in by_app.items():
            slowest = min(senders, key=lambda sender: (sender.oldest_at(), sender.webhook.url))
            url = redacted_url(slowest.webhook.url)
            failures = tuple(filter(None, map(HookSender.failures, senders)))
            statuses[app_id] = WebhookStatus(slowest.oldest_ms(), url, failures, slowest.waiting())
        return statuses

    def watch_unwanted(self) -> None:
        """Lets a node without webhooks remove hooks that were left behind. Call it once the node has its apps."""
        if not self._is_watching:
            self._is_watching = True
            self._find_unwanted_later(had_hooks=False)

    def _find_unwanted_later(self, had_hooks: bool) -> None:
        if not self._is_polling:
            at = self._backend.time() + limits.HOOKS_UNWANTED_S
            self._backend.schedule(at, partial(self._find_unwanted, had_hooks))

    def _find_unwanted(self, had_hooks: bool) -> None:
        """Starts polling if hooks wait in this node's shards at two checks in a row."""
        if self._is_polling:
            return
        backend = self._backend
        led = filter(backend.leads, backend.view.shards)
        has_hooks = any(backend.query(shard, QueuedHooks(0, most=1))[0] for shard in led)
        if had_hooks and has_hooks:
            self._poll_again()
        else:
            self._find_unwanted_later(has_hooks)

    # --- what is to be posted -----------------------------------------------------------------------------------------

    def _poll_again(self) -> None:
        self._is_polling = True
        self.poll()
        self.failing = {sender: None for sender in self.failing if sender.has_outage}
        for shard, led in self._led.items():
            if led.has_read_all:
                self._report_outages(shard)
        self._backend.schedule(self._backend.time() + _POLL_S, self._poll_again)

    def _poll_soon(self) -> None:
        """Schedules a `poll` that goes on with a long queue of webhook events. Until then, `poll` does nothing."""

        def go_on() -> None:
            self._is_step_due = False
            self.poll()

        if not self._is_step_due:
            self._is_step_due = True
            self._backend.schedule(self._backend.time() + STEP_S, go_on)

    def poll(self) -> None:
        """Picks up new hooks from the log, and follows changes of leadership."""
        lacks_poster = self._senders and self.poster is None
        if not self._is_polling or lacks_poster or self._is_step_due:
            return
        self.forget_lost_shards()
        for shard in filter(self._backend.leads, self._backend.view.shards):
            self._poll_shard(shard)

    def forget_lost_shards(self) -> None:
        """Stops posting the hooks of the shards that another node leads now."""
        for shard in list(filterfalse(self._backend.leads, self._led)):
            del self._led[shard]
            for sender in self._senders:
                sender.forget(shard)

    def _poll_shard(self, shard: int) -> None:
        led = self._led.get(shard)
        hooks, dropped = self._backend.query(shard, QueuedHooks(0 if led is None else led.seen))
        if led is None:
            led = self._led[shard] = _LedShard(dropped, self._backend.query(shard, AboutHookQueue()).level)
            self._reports.setdefault(shard, HookReports(self._backend, shard))
            self._rewind(shard)
        if dropped > led.dropped:
            self._on_evicted(shard, dropped - led.dropped)
        led.dropped = dropped
        known = hooks if shard == USERS_SHARD else list(takewhile(partial(self._knows_app, shard), hooks))
        if known:
            led.seen = known[-1][0]
            self._offer(shard, [row for row in known if row[0] not in led.skipped])
        if len(known) < len(hooks):
            self._check(shard, hooks[-1][0])
        elif len(hooks) >= limits.TABLE_ROWS_PER_STEP:
            self._poll_soon()
        else:
            led.has_read_all = True

    def _offer(self, shard: int, hooks: Sequence[tuple[int, Hook]]) -> None:
        """Adds hooks to the backlogs of the webhooks that still need them, and reports what others have finished."""
        queue, now = self._backend.query(shard, AboutHookQueue()), self._backend.time()
        logged = self._backend.query(shard, HookProgress([number for number, _ in hooks]))
        added, needed = defaultdict[HookSender, list[tuple[int, float]]](list), set()
        unreported = defaultdict[HookSender, list[tuple[int, Hook]]](list)
        for number, hook in hooks:
            progress, queued_at = logged.get(number, {}), now - _age_s(hook, queue)
            for sender in self._wanting(hook):
                if sender.is_new(shard, number) and not self._has_finished(sender, progress):
                    added[sender].append((number, queued_at))
                    needed.add(number)
                elif sender.has(shard, number, hook.channel):
                    needed.add(number)
                elif not progress.get(sender.webhook_id):
                    unreported[sender].append((number, hook))
        for sender, rows in added.items():
            sender.add(shard, rows, queue.outages.get(sender.webhook_id))
        for sender, some in unreported.items():
            self.on_finished(shard, [row for row in some if row[0] in needed], sender)
        for number, _ in hooks:
            if number not in needed:
                self._reports[shard].remove(number)
        for sender in added:
            sender.send_soon()

    def _wanting(self, hook: Hook) -> list[HookSender]:
        """Returns the senders whose filters match a hook."""
        return [
            sender
            for routes in self._by_prefix.matching(hook.channel)
            for sender, names in routes
            if hook.name in names
            if sender.webhook.channels == "*" or is_for(sender.app, sender.webhook, hook.channel)
        ]

    def _has_finished(self, sender: HookSender, progress: dict[int, bool]) -> bool:
        """Returns whether a hook's progress in the log makes its delivery to this webhook unnecessary.

        A webhook whose URL was edited has a new ID. It takes over from the webhooks that no longer exist, so it skips
        the hook if all of those had finished with it.
        """
        if sender.webhook_id in progress:
            return progress[sender.webhook_id]
        return {progress[webhook] for webhook in progress.keys() - self._webhook_ids} == {True}

    def _on_evicted(self, shard: int, count: int) -> None:
        """Counts the hooks for which the shard's queue had no room, and removes them from the backlogs."""
        self._counters.dropped[HOOK_REFUSED] += count
        for number, channel in self._backend.query(shard, EvictedHooks(count)):
            for sender in self._holders(shard, number, channel):
                sender.count_dropped(channel)
                sender.backlogs[shard].discard(number, channel)

    def _knows_app(self, shard: int, row: tuple[int, Hook]) -> bool:
        """False if the hook may belong to an app that this node does not know yet.

        A hook without a webhook is dropped. But this node may lead its shard, and be behind in the one with apps.
        """
        return row[0] <= self._checked.get(shard, 0) or bool(self._by_prefix.matching(row[1].channel))

    def _check(self, shard: int, number: int) -> None:
        """Catches up with the table of apps, and then goes on with the shard's hooks up to `number`."""

        def on_caught_up(error: BusError | None) -> None:
            self._checking.remove(shard)
            if error is None:
                self._checked[shard] = number
                self.poll()

        if shard not in self._checking:
            self._checking.add(shard)
            self._catch_up(on_caught_up)

    # --- what the log must know ---------------------------------------------------------------------------------------

    def on_finished(self, shard: int, events: Sequence[tuple[int, Hook]], sender: HookSender) -> None:
        """Reports the hooks that a sender has delivered or given up, and removes those that no other sender needs."""
        seen, reports = self._led[shard].seen if shard in self._led else 0, self._reports[shard]
        for number, hook in events:
            if number <= seen and not self._holders(shard, number, hook.channel, sender):
                reports.remove(number)
            else:
                wanting = {other.webhook_id: False for other in self._wanting(hook)}
                reports.add_progress(number, wanting | {sender.webhook_id: True})

    def _holders(self, shard: int, number: int, channel: bytes, excluded: HookSender | None = None) -> list[HookSender]:
        """Returns the senders whose backlogs have a hook."""
        senders = [sender for routes in self._by_prefix.matching(channel) for sender, _ in routes]
        return [sender for sender in senders if sender is not excluded and sender.has(shard, number, channel)]

    def _report_outages(self, shard: int) -> None:
        """Updates the log if an outage has ended, or has lasted another HOOK_OUTAGE_REPORT_S."""
        queue, led = self._backend.query(shard, AboutHookQueue()), self._led[shard]
        if queue.level != led.level:  # the log can now store the progress that only the senders know
            led.level = queue.level
            self._rewind(shard)
        outages = {sender.webhook_id: ms for sender in self.failing if (ms := sender.outage_ms(shard))}
        changes = [abs(ms - queue.outages.get(webhook, 0)) for webhook, ms in outages.items()]
        if queue.outages.keys() - outages.keys() or max(changes, default=0) >= 1000 * limits.HOOK_OUTAGE_REPORT_S:
            self._reports[shard].set_outages(outages)


def _age_s(hook: Hook, queue: HookQueueFacts) -> float:
    queued_ms = hook.queued_ms or queue.first_report_ms or queue.now_ms
    return max(0, queue.now_ms - queued_ms) / 1000


# --- which webhooks want an event -------------------------------------------------------------------------------------


@lru_cache(2 * limits.APPS_MAX)
def hooks_wanted(app: App) -> int:
    """Returns the flags of the hooks that the app wants, for `PresenceMember.hooks`."""
    occupancy = OCCUPANCY if webhooks_of(app, "channel_occupied") or webhooks_of(app, "channel_vacated") else 0
    members = MEMBERS if webhooks_of(app, "member_added") or webhooks_of(app, "member_removed") else 0
    return occupancy | members | (COUNTS if app.has_counts and webhooks_of(app, "subscription_count") else 0)


@lru_cache(2 * limits.APPS_MAX * len(EVENTS))
def webhooks_of(app: App, name: str) -> tuple[Webhook, ...]:
    """Returns the webhooks that want events of this name, in some channels or in all."""
    return tuple([webhook for webhook in app.webhooks if _matches(webhook.events, name)])


def wants(app: App, name: str, channel: bytes) -> bool:
    """True if one of the app's webhooks wants events of this name in this channel."""
    return any(is_for(app, webhook, channel) for webhook in webhooks_of(app, name))


def is_for(app: App, webhook: Webhook, channel: bytes) -> bool:
    own = channel[len(app.prefix) :]
    return channel.startswith(app.prefix) and _glob(webhook.channels).matches(own)


@lru_cache(2 * limits.APPS_MAX)
def _glob(pattern: str) -> Glob:
    return Glob(pattern.encode())


@lru_cache(2 * limits.APPS_MAX)
def _names_of(patterns: tuple[str, ...]) -> frozenset[str]:
    return frozenset([name for name in EVENTS if _matches(patterns, name)])


def is_event(pattern: str) -> bool:
    """True if the pattern matches the name of some webhook event."""
    return any(_matches([pattern], event) for event in EVENTS)


def _matches(patterns: Sequence[str], name: str) -> bool:
    if name in _ONLY_BY_NAME:
        return name in patterns
    return any(_glob(pattern).matches(name.encode()) for pattern in patterns)
