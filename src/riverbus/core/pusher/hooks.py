"""Dispatches webhook events from the shards that this node leads, and removes finished events from the queue.

Webhook events (`hooks` in the code) wait in a replicated queue in each shard (core/state/hooks.py). hook_sender.py
posts them to one webhook. A new leader starts with every event that is still in the queue, so a webhook may receive an
event twice. Both copies have the same sequence number.

An event that no webhook subscribes to is normally removed immediately. A node that has had no webhooks since it started
waits for a while first, because an operator may be in the middle of adding the first webhook to each node's
configuration file.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Hashable, Sequence
from functools import lru_cache, partial
from itertools import takewhile
from typing import TypeAlias

from msgspec import Struct

from riverbus import limits
from riverbus._native import GlobIndex
from riverbus.commands import COUNTS, MEMBERS, OCCUPANCY, Hook, HooksSent
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.model.counters import HOOK_REFUSED
from riverbus.core.model.glob import Glob, literal
from riverbus.core.model.status import WebhookStatus
from riverbus.core.ports.interfaces import Done
from riverbus.core.ports.queries import EvictedHooks, QueuedHooks
from riverbus.core.pusher.debug_log import DebugLog
from riverbus.core.pusher.hook_sender import STEP_S, HookSender
from riverbus.core.pusher.ports import Poster, write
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
_SENT_S = 0.25  # the time between two entries that say which hooks have arrived

_Route: TypeAlias = tuple[HookSender, frozenset[str]]  # a sender, and the names of the events that it wants


def _identity(app: App, webhook: Webhook) -> Hashable:
    return app.prefix, webhook.url, webhook.events, webhook.channels


class _LedShard(Struct):
    """This node's progress in the queue of a shard that it leads."""

    dropped: int  # how many hooks the queue had no room for, as last counted
    seen: int = 0  # the number of the last hook that was offered to the webhooks
    finished: list[int] = []  # hooks that no webhook needs any more, until the log has removed them
    skipped: frozenset[int] = frozenset()  # those that were finished when the webhooks last changed
    is_flushing: bool = False


class Hooks:
    """Posts the hooks of the shards that this node leads to the apps' webhooks.

    The world provides `poster`. If it is None, or if there are no webhooks, nothing is posted.
    """

    def __init__(self, registry: Registry, catch_up: Callable[[Done], None], debug: DebugLog) -> None:
        """Starts with no webhooks. `catch_up` waits until this process knows all apps (`PusherService.catch_up`)."""
        self._catch_up = catch_up
        self.poster: Poster | None = None
        self._debug = debug
        self._backend = registry.backend
        self._registry = registry
        self._counters = registry.counters
        self._senders: list[HookSender] = []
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
        if (current := set(self._senders)) != set(before):
            for shard, led in self._led.items():
                led.seen, led.skipped = 0, frozenset(led.finished)
                for removed in [sender for sender in before if sender not in current]:
                    removed.forget(shard)
            if self._led:
                self._poll_soon()
        if self._senders and not self._is_polling:
            self._poll_again()

    def status(self) -> dict[str, WebhookStatus]:
        """Returns the status of each app that has webhooks."""
        by_app, now, statuses = defaultdict[str, list[HookSender]](list), self._backend.time(), {}
        for sender in self._senders:
            by_app[sender.app.id].append(sender)
        for app_id, senders in by_app.items():
            oldest_at, url = min((min(now, sender.oldest_at()), sender.webhook.url) for sender in senders)
            failures = tuple(filter(None, map(HookSender.failures, senders)))
            statuses[app_id] = WebhookStatus(round((now - oldest_at) * 1000), redacted_url(url), failures)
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
        for shard in self._backend.view.shards:
            if self._backend.leads(shard):
                self._poll_shard(shard)
            elif self._led.pop(shard, None) is not None:  # another node posts its hooks now
                for sender in self._senders:
                    sender.forget(shard)

    def _poll_shard(self, shard: int) -> None:
        led = self._led.get(shard)
        hooks, dropped = self._backend.query(shard, QueuedHooks(0 if led is None else led.seen))
        if led is None:
            led = self._led[shard] = _LedShard(dropped)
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

    def _offer(self, shard: int, hooks: Sequence[tuple[int, Hook]]) -> None:
        """Adds hooks to the backlogs of the webhooks that want them."""
        wanted = defaultdict[HookSender, list[int]](list)
        for number, (name, channel, _) in hooks:
            for routes in self._by_prefix.matching(channel):
                for sender, names in routes:
                    webhook = sender.webhook
                    if name in names and (webhook.channels == "*" or is_for(sender.app, webhook, channel)):
                        wanted[sender].append(number)
        added = {number for sender, numbers in wanted.items() for number in sender.add(shard, numbers)}
        if others := [row for row in hooks if row[0] not in added]:
            self.on_finished(shard, others)
        for sender in wanted:
            sender.send_soon()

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

    # --- what need not be posted any more -----------------------------------------------------------------------------

    def on_finished(self, shard: int, events: Sequence[tuple[int, Hook]], sender: HookSender | None = None) -> None:
        """Removes the hooks that a sender has delivered or abandoned from the log, unless another sender has them."""
        if (led := self._led.get(shard)) is not None:
            led.finished += [
                number for number, hook in events if not self._holders(shard, number, hook.channel, sender)
            ]
            self._flush_later(shard, led, _SENT_S)

    def _holders(self, shard: int, number: int, channel: bytes, excluded: HookSender | None = None) -> list[HookSender]:
        """Returns the senders whose backlogs have a hook."""
        holders = []
        for routes in self._by_prefix.matching(channel):
            for sender, _ in routes:
                if sender is not excluded and shard in sender.backlogs and sender.backlogs[shard].has(number, channel):
                    holders.append(sender)
        return holders

    def _flush_later(self, shard: int, led: _LedShard, pause_s: float) -> None:
        if led.finished and not led.is_flushing:
            led.is_flushing = True
            self._backend.schedule(self._backend.time() + pause_s, partial(self._flush, shard, led))

    def _flush(self, shard: int, led: _LedShard) -> None:
        """Submits the removal of some finished hooks from a shard's queue."""
        numbers = tuple(led.finished[: limits.TABLE_ROWS_PER_STEP])

        def on_flushed(error: BusError | None) -> None:
            if error is None:
                del led.finished[: len(numbers)]
            led.is_flushing = False
            is_behind = error is None and len(led.finished) >= limits.TABLE_ROWS_PER_STEP
            self._flush_later(shard, led, STEP_S if is_behind else _SENT_S)

        if self._led.get(shard) is led:
            write(self._backend, shard, HooksSent(numbers), on_flushed)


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
