"""Simulated web clients of two apps that listen to events, backends that publish them, and strangers who try to listen.

A client is plain pusher-js, or resumes with resume.js, or by a name in its address. event_checkers.py judges them.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any

from riverbus.core.model.levels import AT_HOME
from riverbus.core.pusher.publishing import NewEvent, publish
from riverbus.core.pusher.signatures import sign
from riverbus.messages import MessageId
from riverbus.messages.pusher import USER_CHANNEL
from riverbus.sim.browsers import APP, OTHER_APP, PusherJs, WebClients, WebSocketClient
from riverbus.sim.event_checkers import EventChecker, Heard, Receiver

if TYPE_CHECKING:
    from riverbus.sim.observer import Observer

CHANNELS = ("news", "private-news")
USER = f"{USER_CHANNEL}ann"
_APPS = (APP, OTHER_APP)
_KINDS = ("resume.js", "name", "plain")
_PACE_S = 0.25  # the time between two events of an app


class EventListener(Receiver):
    def __init__(self, listeners: Listeners, number: int, random: Random) -> None:
        self.kind = _KINDS[number % 3] if listeners.has_names else _KINDS[number % 2 * 2]
        path = f"page-{number}" if self.kind == "name" else ""
        super().__init__(listeners.web_clients, f"listener {number}", random, _APPS[number % 2], path)
        self.checker = listeners.checker
        self.heard = {channel: Heard() for channel in CHANNELS}
        self.sockets = []
        self.all_sockets = set()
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
            self.web_clients.checker.hooks.on_said(text)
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
                self.checker.on_gap(self, channel, MessageId(*map(int, data["until"].split("-"))))
            case "number":
                self.checker.on_event(self, channel, data)
            case "client-hello":
                self.web_clients.checker.hooks.on_heard(self.app.id, data)
            case "pusher:subscription_error":
                raise AssertionError(f"a web client was refused: {data}")

    def _join(self, socket: WebSocketClient, channel: str) -> None:
        more: dict[str, Any] = {"since": self._last.get(channel, "now"), "was": self.sockets[:-1][-8:]}
        self.subscribe(socket, channel, **(more if self.kind == "resume.js" else {}))


class Stranger(PusherJs):
    """Knows the key of an app, and not its secret."""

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
            self._checker.on_trespass(self, message)

    def _try(self, socket: WebSocketClient, own: str) -> None:
        """Tries forbidden things: no signature, that of another app or connection, another user's channel, an event."""
        for channel in ("private-news", "presence-room", USER):
            for app, id_ in ((OTHER_APP, own), (APP, "1.1"), (None, own)):
                signature = "" if app is None else sign(app.secret, f"{id_}:{channel}")
                data = {"channel": channel, "auth": f"{APP.key}:{signature}", "since": "-50"}
                socket.say("pusher:subscribe", data)
        socket.say("client-hello", "a stranger speaks", "private-news")


class Listeners:
    """All listening web clients, and their checker."""

    def __init__(
        self,
        web_clients: WebClients,
        random: Random,
        observer: Observer,
        on_gap: Callable[[str, MessageId], None],
        count: int,
        has_names: bool,
    ) -> None:
        """`has_names`: the log can store the offsets of named web clients, and its time is right."""
        self.web_clients = web_clients
        self.has_names = has_names
        self.checker = EventChecker(web_clients.clock, observer, on_gap)
        self._random = random
        self._count = count
        self._published = 0

    def begin(self) -> None:
        """Begins once a new cluster is at its level. Before that, a web client with a name is like any other."""
        if not self._count:
            return
        machines = [
            machine for node in self.web_clients.nodes if node.engine is not None for machine in node.engine.machines
        ]
        if self.has_names and min([machine.level for machine in machines], default=0) < AT_HOME:
            self.web_clients.clock.after(0.1, self.begin)
            return
        for number in range(self._count):
            self.checker.watch(EventListener(self, number, Random(self._random.getrandbits(64))))
        Stranger(self, Random(self._random.getrandbits(64)))
        self._publish()

    def _publish(self) -> None:
        """Publishes at any node or gateway, as a backend does. Some events spare the web client that caused them."""
        if self.web_clients.is_stopped:
            return
        self.web_clients.clock.after(self._random.uniform(0.0, 2 * _PACE_S / len(_APPS)), self._publish)
        app = self._random.choice(_APPS)
        channel = self._random.choice((*CHANNELS, *CHANNELS, USER))
        serving = self.web_clients.servers()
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
        event = NewEvent("number", f"{app.id} {channel} {self._published}", channel=channel, socket_id=spared)
        node.on_client_bytes(lambda: publish(node.input().registry, app, [event], lambda outcome: None))

    def stop(self) -> None:
        for web_client in self.checker.web_clients:
            web_client.stop()
