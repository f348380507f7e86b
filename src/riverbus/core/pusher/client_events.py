"""Handles client events, which a Pusher client sends directly to the other subscribers of a channel.

Client events do not pass through the app's backend, and they are not stored in the channel's history.

If a webhook subscribes to client events, an event is delivered only after its webhook event (a `hook` in the code) is
in the Raft log. The webhook therefore learns of every event that a client has seen, even if a node crashes.
`ClientWebhookEvents` logs these webhook events. It also logs cache misses, the other kind of client-triggered webhook
event.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable
from functools import partial
from math import inf
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from riverbus import limits
from riverbus.commands import Hook, HooksSeen, Publish
from riverbus.core.model.counters import CLIENT_EVENTS_FAST, EVENT_LARGE, HOOK_REFUSED
from riverbus.core.model.rules import NONE
from riverbus.core.model.shares import Shares, room_of
from riverbus.core.model.tenants import OUTSIDE
from riverbus.core.ports.writes import Result, submit_one
from riverbus.core.pusher.hooks import wants
from riverbus.core.pusher.members import Presence
from riverbus.core.pusher.ports import write
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.shared_limits import spend
from riverbus.core.pusher.subscribing import CACHE_MISS
from riverbus.core.pusher.watches import EVENT
from riverbus.messages import BusError, Kind, MessageId, NotAccepted
from riverbus.messages.pusher import ClientEvent, Event, failure_of
from riverbus.messages.refusals import Cause, Reason

if TYPE_CHECKING:
    from riverbus.core.pusher.service import PusherService

_RETRY_S = 0.2


def pass_on(
    client_webhook_events: ClientWebhookEvents, presence: Presence, session: WebSession, said: ClientEvent
) -> None:
    """Publishes a client event to the others in its channel, or refuses it. Its hook, if wanted, is logged first."""
    if (reason := _refusal(session, said)) is not None:
        _refuse(session, said, reason)
        return
    channel = session.app.prefix + said.channel.encode()
    member = session.member_of.get(channel)  # the client's user, if this is a presence channel
    user_id = presence.signed_id(channel, member) if member else None
    payload = msgspec.json.encode(Event(said.event, said.data, session.socket_id, user_id))
    if session.pusher.debug.watches:
        session.pusher.debug.note(session, EVENT, "client_event", said.channel, payload, bytes=len(payload))
    done = partial(_count, session, session.backend.time())
    publish = partial(_publish, session, channel, payload, done)
    if not wants(session.app, "client_event", channel):
        publish()
        return
    text = bytes(said.data).decode(errors="replace")
    data = msgspec.Raw(text.encode()) if text.startswith('"') else text  # a webhook gets text, as clients do
    about: dict[str, object] = {"event": said.event, "data": data, "socket_id": session.socket_id}
    if member:
        about["user_id"] = member.decode()

    def on_logged(is_known: bool) -> None:
        if is_known:
            publish()
        else:
            done(NotAccepted("the log did not take its hook"))
            _refuse(session, said, Cause.CLIENT_EVENT_NOT_STORED(event=said.event))

    if not client_webhook_events.add(Hook("client_event", channel, msgspec.json.encode(about)), on_logged):
        session.counters.drop(CLIENT_EVENTS_FAST, session.label)
        _refuse(session, said, Cause.WEBHOOKS_BUSY())


def _publish(session: WebSession, channel: bytes, payload: bytes, done: Callable[[Result], None]) -> None:
    """Submits an event. With several apps, it counts as in flight meanwhile (runtime/pusher/input_scheduler.py)."""
    if session.pusher.app_count > 1:
        weight = 1 + len(payload) // limits.KIB
        session.pusher.events_in_flight.add(session.app.id, weight)
        done = partial(_land, session, weight, done)
    submit_one(session.backend, None, Publish(channel, Kind.PUBLISH, [payload]), done, ack=NONE)


def _land(session: WebSession, weight: int, done: Callable[[Result], None], result: Result) -> None:
    session.pusher.events_in_flight.add(session.app.id, -weight)
    done(result)


def _count(session: WebSession, began: float, result: Result) -> None:
    session.counters.count_publishes(1, session.backend.time() - began, isinstance(result, BusError))


def _refuse(session: WebSession, said: ClientEvent, reason: Reason) -> None:
    session.fail(failure_of(reason, channel=said.channel))


def _refusal(session: WebSession, said: ClientEvent) -> Reason | None:
    """Returns why the client may not send this event, or None. An allowed event counts against its rate."""
    name = said.channel
    if not session.app.has_client_events:
        return Cause.CLIENT_EVENTS_OFF()
    if not name.startswith(("private-", "presence-")) or name.startswith("private-encrypted-"):
        return Cause.CLIENT_EVENT_CHANNEL_INVALID(got=name)
    channel = session.app.prefix + name.encode()
    if channel not in session.subscribed["bus"] and (channel not in session.joining or name.startswith("presence-")):
        return Cause.CLIENT_EVENT_UNSUBSCRIBED(channel=name)
    if session.is_withheld:
        return Cause.ACCESS_UNCONFIRMED()
    if len(said.event) > limits.WEB_EVENT_LENGTH_MAX:
        return Cause.EVENT_NAME_INVALID(most=limits.WEB_EVENT_LENGTH_MAX, got=said.event)
    app = session.app
    if len(said.data) > app.data_max:
        session.counters.drop(EVENT_LARGE, session.label)
        return Cause.EVENT_TOO_LARGE(most=app.data_max, got=len(said.data))
    if (second := spend(session.second, app.client_events_per_second, session.backend.time())) is None:
        session.counters.drop(CLIENT_EVENTS_FAST, session.label)
        return Cause.CLIENT_EVENTS_TOO_FAST(most=app.client_events_per_second)
    session.second = second
    return None


class _PendingHook(NamedTuple):
    hook: Hook
    on_logged: Callable[[bool], None]
    at: float


class ClientWebhookEvents:
    """Logs the hooks that this node's web clients cause: client events and cache misses.

    A hook is logged before any client sees its event. So the webhook gets every event that a client got, even if a node
    dies. Each shard has one write in flight, with all hooks that gathered meanwhile. A write of unknown outcome is
    repeated with the same sequence number, by which the log ignores duplicates. A hook is dropped if the log does not
    take it in time, or if it exceeds the rate that webhooks could take. Then no client sees its event either.
    """

    def __init__(self, pusher: PusherService, origin: int) -> None:
        """Starts with no hooks to log. `origin` is this process's boot id, which names it in the log."""
        self._pusher = pusher
        self._backend = pusher.registry.backend
        self._counters = pusher.registry.counters
        self._origin = origin
        self._gathered: defaultdict[int, deque[_PendingHook]] = defaultdict(deque)  # by shard
        self._writing: dict[int, tuple[int, list[_PendingHook]]] = {}  # by shard: the write's number and its hooks
        self._sequence = 0
        self._second_began = -inf
        self._spent = Shares()  # the KiB of hooks in that second
        self._missed: dict[bytes, float] = {}  # by channel: no other hook for a miss until then
        # By channel: the calls to make once the log has the hook.
        self._missing: dict[bytes, list[Callable[[], None]]] = {}

    def add(self, hook: Hook, on_logged: Callable[[bool], None]) -> bool:
        """Adds a hook. `on_logged` is called once, in a later turn, with whether the log has it.

        Returns False if its app has too many hooks. Then `on_logged` is not called.
        """
        now = self._backend.time()
        if now - self._second_began >= 1.0:
            self._second_began = now
            self._spent = Shares()
        app, spent = self._pusher.app_of(hook.channel), self._spent
        app_id = OUTSIDE if app is None else app.id
        if room_of(spent.held_by(app_id), spent.total, limits.HOOKS_SEEN_PER_SECOND, self._pusher.app_count) <= 0:
            return False
        spent.add(app_id, 1 + len(hook.more) // limits.KIB)
        shard = self._backend.shard_of(hook.channel)
        self._gathered[shard].append(_PendingHook(hook, on_logged, now))
        if shard not in self._writing:
            self._begin(shard)
        return True

    def on_cache_miss(self, session: WebSession, channel: bytes) -> None:
        """Notifies a client that its cache channel is empty, after logging a hook if the app wants one.

        Clients that subscribe at the same time share one hook.
        """
        now, name = self._backend.time(), channel[len(session.app.prefix) :].decode()
        if now < self._missed.get(channel, 0.0) or not wants(session.app, "cache_miss", channel):
            session.notify(CACHE_MISS, {}, name)
            return
        read = partial(self._backend.history.last_id, channel)
        last = read()  # the subscription has just made the channel resident

        def notify(latest: MessageId) -> None:
            if channel in session.subscribed["bus"] and latest == last:
                session.notify(CACHE_MISS, {}, name)

        waiting = self._missing.setdefault(channel, [])
        waiting.append(partial(session.registry.reads.call, read, notify, session.on_unreadable, is_patient=True))
        if len(waiting) == 1 and not self.add(Hook("cache_miss", channel), partial(self._on_miss_logged, channel)):
            self._on_miss_logged(channel, is_known=False)

    def _on_miss_logged(self, channel: bytes, is_known: bool) -> None:
        now = self._backend.time()
        if is_known:
            self._missed = {name: until for name, until in self._missed.items() if until > now}
            self._missed[channel] = now + limits.CACHE_MISS_S
        else:
            self._counters.dropped[HOOK_REFUSED] += 1
        for notify in self._missing.pop(channel):
            notify()

    # --- to the log ---------------------------------------------------------------------------------------------------

    def _begin(self, shard: int) -> None:
        """Starts a write of as many of the shard's gathered hooks as fit."""
        gathered, size = self._gathered[shard], 0
        some: list[_PendingHook] = []
        while gathered and len(some) < limits.TABLE_ROWS_PER_STEP and size < limits.ENTRY_BYTES_TARGET // 2:
            some.append(gathered.popleft())
            size += len(some[-1].hook.more)
        if some:
            self._sequence += 1
            self._writing[shard] = self._sequence, some
            self._write(shard)

    def _write(self, shard: int) -> None:
        sequence, some = self._writing[shard]
        hooks = tuple([each.hook for each in some])
        command = HooksSeen(self._origin, sequence, hooks)
        write(self._backend, shard, command, partial(self._on_written, shard))

    def _on_written(self, shard: int, error: BusError | None) -> None:
        """Repeats a failed write of hooks while there is time, or else reports its outcome.

        Both wait for a later turn, because an entry may be applied just now.
        """
        now, oldest = self._backend.time(), self._writing[shard][1][0].at
        if error is not None and now - oldest < limits.WEB_JOIN_S:
            self._backend.schedule(now + _RETRY_S, partial(self._write, shard))
        else:
            self._backend.schedule(now, partial(self._settle, shard, error is None))

    def _settle(self, shard: int, is_known: bool) -> None:
        """Reports to each hook's caller whether the log has it, and starts the shard's next write."""
        _, some = self._writing.pop(shard)
        for each in some:
            each.on_logged(is_known)
        if shard not in self._writing:
            self._begin(shard)
