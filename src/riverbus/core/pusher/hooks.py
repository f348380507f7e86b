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
from itertools import chain, count

from riverbus import limits
from riverbus._native import GlobIndex
from riverbus.commands import COUNTS, MEMBERS, OCCUPANCY, Hook, HooksSent
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.model.counters import HOOK_REFUSED
from riverbus.core.model.glob import Glob, literal
from riverbus.core.model.packed_rows import PackedRows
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
_SENT_BACKLOG_S = 0.025  # the same if the first had no room for all


def _identity(app: App, webhook: Webhook) -> Hashable:
    return app.prefix, webhook.url, webhook.events, webhook.channels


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
        self._senders: dict[int, HookSender] = {}  # by serial
        self._serials = count()
        self._by_prefix = GlobIndex[list[HookSender]]()
        self._due: dict[HookSender, None] = {}  # those that have got hooks or settings since the last poll
        self._checked: dict[int, int] = {}  # by shard: this node knows the apps of all hooks up to this number
        self._checking: set[int] = set()
        self._seen: dict[int, int] = {}  # by shard that this node leads: the number of the last hook read
        # By shard: the number of each unfinished hook, with the serial of each sender that has it.
        self._open = defaultdict[int, PackedRows[tuple[int, int]]](lambda: PackedRows("QI"))
        self._handed: dict[int, int] = {}  # by shard, after a change of webhooks: the last hook that is handed over
        self._new: list[HookSender] = []  # the webhooks that get those hooks
        self._sent: dict[int, list[int]] = {}  # by shard: finished hooks that the log still has
        self._dropped: dict[int, int] = {}  # by shard: how many hooks its log had no room for, as last counted
        self._is_polling = self._is_watching = self._is_flush_due = self._is_step_due = False

    def configure(self, apps: Sequence[App]) -> None:
        """Replaces the webhooks by those of these apps.

        A webhook keeps its queue while its URL and filters stay. New ones get the hooks that others have not finished.
        """
        before = self._senders
        known = {_identity(each.app, each.webhook): each for each in before.values()}
        self._senders, new = {}, []
        by_prefix: dict[bytes, list[HookSender]] = {}
        for app, webhook in [(each, webhook) for each in apps for webhook in each.webhooks]:
            if (sender := known.pop(_identity(app, webhook), None)) is None:
                sender = HookSender(self, self._registry, self._debug, next(self._serials), app, webhook)
                new.append(sender)
            sender.configure(app, webhook)
            self._due[sender] = None
            self._senders[sender.serial] = sender
            by_prefix.setdefault(app.prefix, []).append(sender)
        self._by_prefix = GlobIndex((literal(prefix) + b"*", some) for prefix, some in by_prefix.items())
        removed = before.keys() - self._senders.keys()
        for serial in removed:
            before[serial].backlogs.clear()
        if new or removed:
            self._new = [*self._new, *new] if self._handed else new
            self._handed = dict.fromkeys(self._seen, 0)
            for shard in self._seen:
                self._hand_over(shard)
        if self._senders and not self._is_polling:
            self._poll_again()

    def status(self) -> dict[str, WebhookStatus]:
        """Returns the webhook that is furthest behind, for each app that has webhooks."""
        slowest: dict[str, WebhookStatus] = {}
        for sender in self._senders.values():
            app_id, status = sender.app.id, sender.status()
            if app_id not in slowest or status.oldest_ms > slowest[app_id].oldest_ms:
                slowest[app_id] = status
        return slowest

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

    def _hand_over(self, shard: int) -> None:
        """Takes some unfinished hooks from removed webhooks, and gives them to new ones. Later hooks wait for this."""
        hooks, _ = self._backend.query(shard, QueuedHooks(self._handed.pop(shard)))
        for number, hook in hooks:
            if serials := self._serials_of(shard, number):
                for serial in [each for each in serials if each not in self._senders]:
                    self._open[shard].remove((number, serial))
                self._take(shard, number, hook, self._new)
        if hooks and hooks[-1][0] < self._seen[shard]:
            self._handed[shard] = hooks[-1][0]
            self._poll_soon()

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
            if not self._backend.leads(shard):
                self._forget(shard)
                continue
            hooks, dropped = self._backend.query(shard, QueuedHooks(self._seen.get(shard, 0)))
            if (more := dropped - self._dropped.get(shard, dropped)) > 0:
                self._on_dropped(shard, more)
            self._dropped[shard] = dropped
            if shard in self._handed:
                self._hand_over(shard)
                self._poll_soon()
                continue
            if len(hooks) >= limits.TABLE_ROWS_PER_STEP and shard not in self._checking:
                self._poll_soon()
            for number, hook in hooks:
                if self._may_lack_app(shard, number, hook):
                    self._check(shard, hooks[-1][0])
                    break
                self._seen[shard] = number
                self._take(shard, number, hook)
        due, self._due = self._due, {}
        for sender in due:
            sender.pump()

    def _on_dropped(self, shard: int, dropped: int) -> None:
        """Counts the webhook events for which the shard's queue had no room, and stops trying to post them.

        So that queue's limits hold for this node's queues too.
        """
        self._counters.dropped[HOOK_REFUSED] += dropped
        for number in self._backend.query(shard, EvictedHooks(dropped)):
            for serial in self._serials_of(shard, number):
                self._open[shard].remove((number, serial))
                if (sender := self._senders.get(serial)) is not None:
                    self._counters.last_dropped[HOOK_REFUSED] = redacted_url(sender.webhook.url)
                    sender.backlogs[shard].remove(number)

    def _may_lack_app(self, shard: int, number: int, hook: Hook) -> bool:
        """True if the hook may belong to an app that this node does not know yet.

        A hook without a webhook is dropped. But this node may lead its shard, and be behind in the one with apps.
        """
        is_unchecked = shard != USERS_SHARD and number > self._checked.get(shard, 0)
        return is_unchecked and not self._by_prefix.matching(hook.channel)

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

    def _forget(self, shard: int) -> None:
        """Drops this node's pending webhook events of a shard, because another node posts them now."""
        if self._seen.pop(shard, None) is not None:
            self._sent.pop(shard, None)
            self._dropped.pop(shard, None)
            self._handed.pop(shard, None)
            self._open.pop(shard, None)
            for sender in self._senders.values():
                sender.backlogs.pop(shard, None)

    def _serials_of(self, shard: int, number: int) -> list[int]:
        """Returns the serials of the senders that have not finished a hook. Some may have been removed."""
        return [serial for _, serial in self._open[shard].matching(number)]

    def _take(self, shard: int, number: int, hook: Hook, some: Sequence[HookSender] | None = None) -> None:
        """Queues a new hook for all webhooks that want it, or a known one only for those in `some`."""
        serials = [] if some is None else self._serials_of(shard, number)
        for sender in chain.from_iterable(self._by_prefix.matching(hook.channel)):
            app, webhook = sender.app, sender.webhook
            is_offered = (some is None or sender in some) and sender.serial not in serials
            if is_offered and is_for(app, webhook, hook.channel) and webhook in webhooks_of(app, hook.name):
                sender.add(shard, number, hook.channel)
                self._open[shard].add((number, sender.serial))
                self._due[sender] = None
                serials.append(sender.serial)
        if not serials:
            self._maybe_settle(shard, number)

    # --- what need not be posted any more -----------------------------------------------------------------------------

    def on_finished(self, sender: HookSender, shard: int, number: int) -> None:
        """Notes that a webhook has taken a hook, or that its sender has given up."""
        self._open[shard].remove((number, sender.serial))
        self._maybe_settle(shard, number)

    def _maybe_settle(self, shard: int, number: int) -> None:
        """Lets the log remove a hook, unless a webhook still wants it."""
        if self._open[shard].find(number) is not None:
            return
        self._sent.setdefault(shard, []).append(number)
        self._flush_later()

    def _flush_later(self, pause_s: float = _SENT_S) -> None:
        if not self._is_flush_due:
            self._is_flush_due = True
            self._backend.schedule(self._backend.time() + pause_s, self._flush_sent)

    def _flush_sent(self) -> None:
        """Submits the removal of some finished hooks from each shard's queue."""
        self._is_flush_due = False
        for shard, numbers in self._sent.items():
            if some := tuple(numbers[: limits.TABLE_ROWS_PER_STEP]):
                del numbers[: len(some)]
                write(self._backend, shard, HooksSent(some), partial(self._on_flushed, shard, some))
        if any(self._sent.values()):
            self._flush_later(_SENT_BACKLOG_S)

    def _on_flushed(self, shard: int, numbers: Sequence[int], error: BusError | None) -> None:
        if error is not None and shard in self._seen:
            self._sent.setdefault(shard, []).extend(numbers)
            self._flush_later()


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


def is_event(pattern: str) -> bool:
    """True if the pattern matches the name of some webhook event."""
    return any(_matches([pattern], event) for event in EVENTS)


def _matches(patterns: Sequence[str], name: str) -> bool:
    if name in _ONLY_BY_NAME:
        return name in patterns
    return any(_glob(pattern).matches(name.encode()) for pattern in patterns)
