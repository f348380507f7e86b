"""Simulated browsers that listen for events in two apps, with publishing backends, unauthorized clients and a checker.

A browser is either plain pusher-js, or resumes with resume.js, or resumes by a name in its URL.

E5: A client receives the events of its channel in order, starting from its subscription. A client that resumes is
notified of missing events by a gap, which never covers an event that the channel still retains. Plain pusher-js is
disconnected instead (C35). Across reconnects, the guarantee depends on the client:

- With resume.js, the order holds across all connections, and each event arrives exactly once.
- With a name in the URL, the guarantee also spans connections, but a new connection may repeat events.
- Plain pusher-js starts over with each connection.

E6: An event that excludes a socket ID never reaches that client, not even from history.

E7: A client receives only events that were sent to its app and channel, and only if it is authorized to subscribe.
In a private channel, it receives no event that was acknowledged before its first request to subscribe. A gap for that
reason may cover only events from before the client's first confirmed subscription.
"""

from __future__ import annotations

from functools import partial
from random import Random
from typing import Any, NamedTuple

import msgspec

from riverbus.core.pusher.publishing import NewEvent, Outcome, publish
from riverbus.core.pusher.signatures import sign
from riverbus.limits import WEB_AWAY_MS
from riverbus.messages import BusError, MessageId
from riverbus.messages.pusher import USER_CHANNEL, Event
from riverbus.messages.refusals import Cause
from riverbus.sim.browsers import APP, OTHER_APP, PusherJs, WebClients, WebSocketClient
from riverbus.sim.cluster import SimCluster

CHANNELS = ("news", "private-news")
USER = f"{USER_CHANNEL}ann"
_APPS = (APP, OTHER_APP)
_KINDS = ("resume.js", "name", "plain")
_PACE_S = 0.25  # the time between two events of an app
_SOCKETS = 4  # a node remembers eight, also of connections that ended before their web clients knew them
_REMEMBERED_S = 0.8 * WEB_AWAY_MS / 1000  # clocks drift


class EventListener(PusherJs):
    def __init__(self, listeners: Listeners, number: int, random: Random) -> None:
        self.kind = _KINDS[number % 3] if listeners.has_names else _KINDS[number % 2 * 2]
        path = f"page-{number}" if self.kind == "name" else ""
        super().__init__(listeners.web_clients, f"listener {number}", random, _APPS[number % 2], path)
        self.checker = listeners.checker
        self.heard = {channel: Heard() for channel in CHANNELS}
        self.sockets: list[str] = []  # the ids of its connections, as far as a node can know them
        self.all_sockets: set[str] = set()
        self.seen_at = 0.0  # when it was last connected, as far as it knows
        self._is_greeted = False
        self._last: dict[str, str] = {}  # by channel: the id of its newest event, for resume.js
        self._said = 0

    def choose(self, socket: WebSocketClient) -> None:
        what = self.random.choice(("reload", "vanish", "away", "doze", "tunnel", "tunnel", "speak", "speak"))
        self.do(what, socket)
        if what == "tunnel":  # nothing arrives any more, and after a while the web client notices
            socket.stop_reading()
            self.clock.after(self.random.uniform(0.5, 8.0), lambda: self._leave_tunnel(socket))
        elif what == "speak":
            self._said += 1
            text = f"{self.name} {self._said}"
            self.web_clients.checker.hooks.said.add(text)
            socket.say("client-hello", text, "private-news")

    def _leave_tunnel(self, socket: WebSocketClient) -> None:
        if self.socket is socket:
            self.do(self.random.choice(("reload", "vanish")), socket)

    def on_lost(self) -> None:
        if self._is_greeted:
            self._is_greeted, self.seen_at = False, self.clock.now

    def on_message(self, socket: WebSocketClient, message: dict[str, Any], data: Any) -> None:
        channel = message.get("channel", "")
        if "id" in message:
            self._last[channel] = message["id"]
        match message["event"]:
            case "pusher:connection_established":
                self.checker.on_greeted(self)
                self._is_greeted = True
                self.sockets.append(data["socket_id"])
                self.all_sockets.add(data["socket_id"])
                for name in CHANNELS:
                    self.clock.after(self.random.uniform(0.0, 0.1), partial(self._join, socket, name))
            case "pusher_internal:subscription_succeeded":
                self.checker.on_subscribed(self, channel)
            case "pusher:gap":
                is_withheld = data.get("reason") == Cause.HISTORY_NOT_GRANTED.code
                self.checker.on_gap(self, channel, MessageId(*map(int, data["until"].split("-"))), is_withheld)
            case "number":
                self.checker.on_event(self, channel, data)
            case "client-hello":
                self.web_clients.checker.hooks.on_heard(self.app.id, data)
            case "pusher:subscription_error":
                raise AssertionError(f"a bug in Riverbus: a web client was refused: {data}")

    def _join(self, socket: WebSocketClient, channel: str) -> None:
        more: dict[str, Any] = {"since": self._last.get(channel, "now"), "was": self.sockets[:-1][-8:]}
        more["issued"] = channel in self._last
        self.subscribe(socket, channel, **(more if self.kind == "resume.js" else {}))


class Stranger(PusherJs):
    """A web client that knows an app's key but not its secret, and tries what it has no right to."""

    kind = "stranger"

    def __init__(self, listeners: Listeners, random: Random) -> None:
        super().__init__(listeners.web_clients, "a stranger", random)
        self._checker = listeners.checker

    def choose(self, socket: WebSocketClient) -> None:
        self.do(self.random.choice(("reload", "doze")), socket)

    def on_message(self, socket: WebSocketClient, message: dict[str, Any], data: Any) -> None:
        if message["event"] == "pusher:connection_established":
            self._try(socket, data["socket_id"])
        elif message["event"] not in ("pusher:subscription_error", "pusher:error", "pusher:pong"):
            self._checker.say("E7", self, "", f"may hear nothing, and got {message}")

    def _try(self, socket: WebSocketClient, own: str) -> None:
        """Tries forbidden things: no signature, that of another app or connection, another user's channel, an event."""
        for channel in ("private-news", "presence-room", USER):
            for app, id_ in ((OTHER_APP, own), (APP, "1.1"), (None, own)):
                signature = "" if app is None else sign(app.secret, f"{id_}:{channel}")
                data = {"channel": channel, "auth": f"{APP.key}:{signature}", "since": "-50"}
                socket.say("pusher:subscribe", data)
        socket.say("client-hello", "a stranger speaks", "private-news")


class Latecomer(PusherJs):
    """A web client that its backend admits to the private channel, and that asks for earlier events too."""

    kind = "latecomer"

    def __init__(self, listeners: Listeners, random: Random) -> None:
        super().__init__(listeners.web_clients, "a latecomer", random)
        self._listeners = listeners
        self._earlier: frozenset[str] = frozenset()

    def choose(self, socket: WebSocketClient) -> None:
        self.do(self.random.choice(("reload", "away")), socket)

    def on_message(self, socket: WebSocketClient, message: dict[str, Any], data: Any) -> None:
        if message["event"] == "pusher:connection_established":
            self._earlier = frozenset(self._listeners.acknowledged)
            self.subscribe(socket, "private-news", since=self.random.choice((None, "now", "0", "-50")))
        elif message["event"] == "number" and data in self._earlier:
            self._listeners.checker.say("E7", self, message["channel"], f"got {data!r}, from before its admission")


class Listeners:
    """All listening web clients, and their checker."""

    def __init__(self, web_clients: WebClients, random: Random, has_names: bool) -> None:
        """Prepares the listeners' checker.

        `has_names`: web clients may resume by name, because the log's time is right.
        """
        self.web_clients = web_clients
        self.has_names = has_names
        self.checker = EventChecker(web_clients.world)
        self._random = random
        self._count = web_clients.world.swarm.browsers
        self._published = 0
        self.acknowledged: set[str] = set()  # the texts of the events

    def begin(self) -> None:
        """Starts the listeners, a stranger, and the backend that publishes to them."""
        if not self._count:
            return
        for number in range(self._count):
            self.checker.watch(EventListener(self, number, Random(self._random.getrandbits(64))))
        seed = self._random.getrandbits(64)
        Stranger(self, Random(seed))
        Latecomer(self, Random(seed + 1))
        self._publish()

    def _publish(self) -> None:
        """Publishes at any node or gateway, as a backend does. Some events spare the web client that caused them."""
        if self.web_clients.is_stopped:
            return
        self.web_clients.clock.after(self._random.uniform(0.0, 2 * _PACE_S / len(_APPS)), self._publish)
        app = self._random.choice(_APPS)
        channel = self._random.choice((*CHANNELS, *CHANNELS, USER))
        serving = self.web_clients.world.servers()
        if not serving:
            return
        node = self._random.choice(serving)
        sockets = [
            web_client.sockets[-1]
            for web_client in self.checker.web_clients
            if web_client.app is app and web_client.sockets
        ]
        spared = self._random.choice(sockets) if sockets and self._random.random() < 0.3 else None
        self._published += 1
        text = f"{app.id} {channel} {self._published}"
        event = NewEvent("number", text, channel=channel, socket_id=spared)
        node.on_client_bytes(lambda: publish(node.input().registry, app, [event], partial(self._on_published, text)))

    def _on_published(self, text: str, outcome: Outcome) -> None:
        if not isinstance(outcome, BusError):
            self.acknowledged.add(text)

    def stop(self) -> None:
        for web_client in self.checker.web_clients:
            web_client.stop()


# --- the checker ------------------------------------------------------------------------------------------------------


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


class EventChecker:
    def __init__(self, world: SimCluster) -> None:
        self.web_clients: list[EventListener] = []
        self._world = world
        self._logs: dict[bytes, _Log] = {}

    def _log(self, web_client: EventListener, channel: str) -> _Log:
        name = web_client.app.prefix + channel.encode()
        if (log := self._logs.get(name)) is None:
            log = self._logs[name] = _Log()
            self._world.observer.watched[name] = log.raw
        return log

    def watch(self, web_client: EventListener) -> None:
        for channel in web_client.heard:
            self._log(web_client, channel)
        self.web_clients.append(web_client)

    def on_greeted(self, web_client: EventListener) -> None:
        """Forgets what is due to a newly connected web client, if it can't resume or was away for too long."""
        if web_client.kind == "plain" or (
            web_client.kind == "name" and self._world.clock.now - web_client.seen_at > _REMEMBERED_S
        ):
            web_client.sockets.clear()
            for heard in web_client.heard.values():
                heard.due = None

    def on_subscribed(self, web_client: EventListener, channel: str) -> None:
        heard = web_client.heard[channel]
        heard.last = -1
        if heard.due is None:  # an event that nobody has applied yet comes later than this answer
            heard.due = len(self._log(web_client, channel).events())

    def on_event(self, web_client: EventListener, channel: str, text: str) -> None:
        log, heard = self._log(web_client, channel), web_client.heard[channel]
        if not text.startswith(f"{web_client.app.id} {channel} "):
            self.say("E7", web_client, channel, f"got {text!r}")
            return
        events, at = log.events(), log.offset(text)
        if at is None:
            self.say("E5", web_client, channel, f"got {text!r}, which the log does not have")
            return
        if events[at].socket in web_client.sockets[-_SOCKETS:]:
            self.say("E6", web_client, channel, f"got {text!r}, which spares its socket {events[at].socket}")
        due = at if heard.due is None else heard.due
        if at <= (heard.newest if web_client.kind == "resume.js" else heard.last):
            self.say("E5", web_client, channel, f"got {text!r} again, or too late")
        if missing := self._missing(web_client, channel, due, at):
            self.say("E5", web_client, channel, f"got {text!r} without {missing[:3]}")
        heard.last, heard.newest, heard.due = at, max(at, heard.newest), max(due, at + 1)

    def _missing(self, web_client: EventListener, channel: str, start: int, end: int) -> list[str]:
        events = self._log(web_client, channel).events()[start:end]
        return [event.text for event in events if event.socket is None or event.socket not in web_client.all_sockets]

    def on_gap(self, web_client: EventListener, channel: str, until: MessageId, is_withheld: bool) -> None:
        if web_client.kind == "plain":
            self.say("C35", web_client, channel, "was sent a gap notification, which it has not asked for")
        heard, events = web_client.heard[channel], self._log(web_client, channel).events()
        behind = sum(event.id <= until for event in events)
        if not is_withheld:
            self._world.on_gap(web_client.app.prefix.decode() + channel, until)
        elif missing := self._missing(web_client, channel, heard.due or 0, behind):
            self.say("E5", web_client, channel, f"was refused {missing[:3]}, from after its admission")
        heard.due = max(heard.due or 0, behind)

    def say(self, rule: str, web_client: PusherJs, channel: str, text: str) -> None:
        self._world.say(rule, channel, f"{web_client.name} ({web_client.kind}) {text}")

    # --- peace --------------------------------------------------------------------------------------------------------

    def unsettled(self) -> list[str]:
        """Returns a text for each channel in which a remaining web client still misses events."""
        return [
            f"{web_client.name} ({web_client.kind}) misses {missing[:3] or 'everything'} in {channel}"
            for web_client in self.web_clients
            if not web_client.has_left
            for channel, heard in web_client.heard.items()
            if (missing := self._missing(web_client, channel, heard.due or 0, 10**9)) or heard.due is None
        ]
