"""Judges which events web clients get in the channels of two apps (listeners.py).

E5: a client gets the events of its channel in order, from its subscription on. With resume.js this holds across all its
connections, and each event comes once. With a name in its address it holds too, but a new connection may repeat events.
Any other client begins anew with each connection. Missing events are announced as a gap, and a gap covers nothing that
the channel still has. E6: an event never reaches the client whose socket it names, not even from history.

E7: a client gets only what was sent to its app and channel, and only if it may subscribe to that.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from riverbus.limits import WEB_AWAY_MS
from riverbus.messages import MessageId
from riverbus.messages.pusher import Event
from riverbus.sim.browsers import PusherJs
from riverbus.sim.checkers import Violation

if TYPE_CHECKING:
    from riverbus.sim.clock import Clock
    from riverbus.sim.observer import Observer

_SOCKETS = 4  # a node remembers eight, also of connections that ended before their web clients knew them
_REMEMBERED_S = 0.8 * WEB_AWAY_MS / 1000  # clocks drift


class _Kept(NamedTuple):
    id: MessageId
    text: str
    socket: str | None


class _Log:
    """What a channel of the bus has had, in the order of its log."""

    def __init__(self) -> None:
        self.raw: list[tuple[MessageId, bytes]] = []  # the observer appends to it
        self._events: list[_Kept] = []
        self._offsets: dict[str, int] = {}

    def events(self) -> list[_Kept]:
        for id_, payload in self.raw[len(self._events) :]:
            event = msgspec.json.decode(payload, type=Event)
            text = msgspec.json.decode(event.data, type=str)
            self._offsets[text] = len(self._events)
            self._events.append(_Kept(id_, text, event.socket))
        return self._events

    def offset(self, text: str) -> int | None:
        self.events()
        return self._offsets.get(text)


class Heard:
    """The events that one web client got in one channel. Offsets count the events in the channel's log."""

    def __init__(self) -> None:
        self.due: int | None = None  # from here on the web client must have everything
        self.last = -1  # the last offset in this connection
        self.newest = -1  # the newest offset in any connection


class Receiver(PusherJs):
    """What the checker knows of a browser that listens to events."""

    heard: dict[str, Heard]  # by channel
    sockets: list[str]  # the ids of its connections, as far as a node can know them
    all_sockets: set[str]
    seen_at = 0.0  # when it was last connected, as far as it knows


class EventChecker:
    def __init__(self, clock: Clock, observer: Observer, on_gap: Callable[[str, MessageId], None]) -> None:
        """`on_gap` checks that a gap names nothing that the channel still has."""
        self.web_clients: list[Receiver] = []
        self.violations: list[Violation] = []
        self._clock = clock
        self._observer = observer
        self._on_gap = on_gap
        self._logs: dict[bytes, _Log] = {}

    def _log(self, web_client: Receiver, channel: str) -> _Log:
        name = web_client.app.prefix + channel.encode()
        if (log := self._logs.get(name)) is None:
            log = self._logs[name] = _Log()
            self._observer.watched[name] = log.raw
        return log

    def watch(self, web_client: Receiver) -> None:
        for channel in web_client.heard:
            self._log(web_client, channel)
        self.web_clients.append(web_client)

    def on_greeted(self, web_client: Receiver) -> None:
        """Its connection is open. One that was away for too long is not remembered."""
        if web_client.kind == "plain" or (
            web_client.kind == "name" and self._clock.now - web_client.seen_at > _REMEMBERED_S
        ):
            web_client.sockets.clear()
            for heard in web_client.heard.values():
                heard.due = None

    def on_subscribed(self, web_client: Receiver, channel: str) -> None:
        heard = web_client.heard[channel]
        heard.last = -1
        if heard.due is None:  # an event that nobody has applied yet comes later than this answer
            heard.due = len(self._log(web_client, channel).events())

    def on_event(self, web_client: Receiver, channel: str, text: str) -> None:
        log, heard = self._log(web_client, channel), web_client.heard[channel]
        if not text.startswith(f"{web_client.app.id} {channel} "):
            self._say("E7", web_client, channel, f"got {text!r}")
            return
        events, at = log.events(), log.offset(text)
        if at is None:
            self._say("E5", web_client, channel, f"got {text!r}, which the log does not have")
            return
        if events[at].socket in web_client.sockets[-_SOCKETS:]:
            self._say("E6", web_client, channel, f"got {text!r}, which spares its socket {events[at].socket}")
        due = at if heard.due is None else heard.due
        if at <= (heard.newest if web_client.kind == "resume.js" else heard.last):
            self._say("E5", web_client, channel, f"got {text!r} again, or too late")
        if missing := self._missing(web_client, channel, due, at):
            self._say("E5", web_client, channel, f"got {text!r} without {missing[:3]}")
        heard.last, heard.newest, heard.due = at, max(at, heard.newest), max(due, at + 1)

    def _missing(self, web_client: Receiver, channel: str, start: int, end: int) -> list[str]:
        events = self._log(web_client, channel).events()[start:end]
        return [event.text for event in events if event.socket is None or event.socket not in web_client.all_sockets]

    def on_gap(self, web_client: Receiver, channel: str, until: MessageId) -> None:
        self._on_gap(web_client.app.prefix.decode() + channel, until)
        heard, events = web_client.heard[channel], self._log(web_client, channel).events()
        behind = sum(event.id <= until for event in events)
        heard.due = max(heard.due or 0, behind)

    def on_trespass(self, web_client: PusherJs, what: object) -> None:
        self._say("E7", web_client, "", f"may hear nothing, and got {what}")

    def _say(self, rule: str, web_client: PusherJs, channel: str, text: str) -> None:
        self.violations.append(
            Violation(rule, channel, f"at {self._clock.now:.3f} {web_client.name} ({web_client.kind}) {text}")
        )

    # --- peace --------------------------------------------------------------------------------------------------------

    def _late(self) -> list[str]:
        return [
            f"{web_client.name} ({web_client.kind}) misses {missing[:3] or 'everything'} in {channel}"
            for web_client in self.web_clients
            if not web_client.has_left
            for channel, heard in web_client.heard.items()
            if (missing := self._missing(web_client, channel, heard.due or 0, 10**9)) or heard.due is None
        ]

    def is_settled(self) -> bool:
        """Each web client that stays has all that it should have."""
        return not self._late()

    def describe(self) -> str:
        return "; ".join(self._late())
