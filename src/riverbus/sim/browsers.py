"""Simulated browsers that reconnect like pusher-js 8, including the browsers that join a presence channel.

A client reconnects immediately after close codes 4200 to 4299, never after codes 4000 to 4099, and after one second in
all other cases. After reconnecting, it forgets the channel's members, requests a signature from its backend, and
subscribes again. A client pings a node that has been silent for 30 s, and disconnects if the node stays silent for
another 30 s.

presence_checkers.py checks what these clients see. The browsers that listen for events are in listeners.py.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from functools import partial
from random import Random
from typing import Any

import msgspec

from riverbus._native import WebSocketReader
from riverbus.core.pusher.admissions import id_writer
from riverbus.core.pusher.ports import HookAnswer
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.signatures import sign
from riverbus.limits import HOOK_ANSWER_S, WEB_ACTIVITY_S, WEB_MESSAGE_BYTES_MAX
from riverbus.messages.pusher import App, Webhook
from riverbus.sim.bounds import SMALL_TABLE
from riverbus.sim.clients import SimSocket
from riverbus.sim.cluster import SimCluster
from riverbus.sim.presence_checkers import FILLER, ROOM, PresenceChecker
from riverbus.sim.process import SimProcess
from riverbus.wire.pusher.encoder import encoders_for
from riverbus.wire.pusher.reading import read

_DOWN = Webhook(url="https://down", batch=100)  # it keeps events in the queue that the other webhook has accepted
APP = App(id="1", key="key", secret="a secret", prefix=b"1:", webhooks=(Webhook(url="https://backend", batch=3), _DOWN))
OTHER_APP = App(id="2", key="other key", secret="another secret, long enough for tokens", prefix=b"2:")
_PONG_S = 30.0
_USERS = 4
_POLL_S = 5.0
_CONFIGURE_S = 0.5
_CLOSE, _TEXT, _PING, _PONG = 0x88, 0x81, 0x89, 0x8A


def _split(data: bytes) -> tuple[list[tuple[int, bytes]], bytes]:
    """The kinds and bodies of the whole frames, and the rest."""
    frames = []
    while len(data) >= 2:
        size, at = data[1], 2
        if size == 126:
            size, at = int.from_bytes(data[2:4]), 4
        if len(data) < at + size:
            break
        frames.append((data[0], data[at : at + size]))
        data = data[at + size :]
    return frames, data


class WebSocketClient(SimSocket):
    """The WebSocket of a web client."""

    session: WebSession

    def __init__(self, owner: PusherJs, node: SimProcess) -> None:
        super().__init__(owner.clock, owner.random, node, lambda: owner.on_closed(self))
        self._owner = owner
        self._reader = WebSocketReader(WEB_MESSAGE_BYTES_MAX, sys.maxsize)  # nothing paces it here
        self._frames = b""
        self.sent_code = 0  # with which the session has closed it; that may not arrive
        self._checker = owner.web_clients.world.gateway_checker
        self._opened_at = owner.clock.now
        self._received: dict[bytes, int] = {}  # by subscribed channel, with the app's prefix: the number of events
        self._authorizing_at: float | None = None  # when it sent its first credential
        pusher = node.input().pusher
        # As runtime/pusher/connection.py does.
        encoders = encoders_for(owner.app, partial(id_writer, pusher, owner.app.id))
        self.session = pusher.open(self, encoders, owner.app, "page", web_client=owner.path)
        self.session.greet({})

    def say(self, event: str, data: object, channel: str | None = None) -> None:
        text = msgspec.json.encode({"event": event, "data": data} | ({} if channel is None else {"channel": channel}))
        assert len(text) < 65_536
        if self._authorizing_at is None and isinstance(data, dict) and data.get("auth"):
            self._authorizing_at = self._owner.clock.now
        if event == "pusher:subscribe" and isinstance(data, dict):
            self._received.setdefault(self._owner.app.prefix + data["channel"].encode(), 0)
        elif event.startswith("client-") and channel is not None:
            self._checker.relayed.add(self._owner.app.prefix + channel.encode())
        self.send(bytes([_TEXT, 0x80 | 126]) + len(text).to_bytes(2) + bytes(4) + text)  # masked by zeros

    def may_be_ended(self) -> bool:
        """True if the client lacks events that it can no longer receive, or nobody could check its access (G1)."""
        if self._authorizing_at is not None and self._checker.may_lack_lease(self.node, self._authorizing_at):
            return True
        return self._checker.has_missed(self.node, self._opened_at, self._received, keeps_order=False)

    def write(self, data: bytes) -> None:
        if self.session.is_closing:
            codes = [int.from_bytes(body[:2]) for kind, body in _split(data)[0] if kind == _CLOSE]
            self.sent_code = max([self.sent_code, *codes])
        super().write(data)

    def on_sent(self, data: bytes) -> None:
        self.session.handle([read(item) for item in self._reader.receive_data(data) if isinstance(item, (str, bytes))])

    def on_received(self, data: bytes) -> None:
        frames, self._frames = _split(self._frames + data)
        for kind, body in frames:
            if kind == _CLOSE:
                self._owner.on_code(int.from_bytes(body[:2]))
            elif kind == _PING:
                self.send(bytes([_PONG, 0x80 | len(body)]) + bytes(4) + body)
            else:
                message = msgspec.json.decode(body)
                channel = self._owner.app.prefix + message.get("channel", "").encode()
                if channel in self._received and not message["event"].startswith("pusher"):
                    self._received[channel] += 1
                self._owner.on_text(self, message)


class Backend:
    """Takes webhooks of the app (`Poster` of core/pusher/ports.py), but not always, and not always in time.

    The webhook `_DOWN` takes nothing until the faults end.
    """

    def __init__(self, web_clients: WebClients, node: SimProcess, random: Random) -> None:
        self._web_clients = web_clients
        self._node = node
        self._boot = node.boot
        self._random = random

    def post(self, url: str, headers: Mapping[str, str], body: bytes, done: Callable[[HookAnswer], None]) -> None:
        delay_s, is_lost = self._random.uniform(0.001, 0.05), self._random.random() < 0.02
        checker, names = self._web_clients.checker.hooks, headers["X-Riverbus-Hook"]
        if url != _DOWN.url:
            checker.on_posted(self._node, names)

        def answer(is_taken: bool) -> None:
            if self._node.boot == self._boot:
                self._node.on_client_bytes(lambda: done(HookAnswer(200 if is_taken else 503)))
                if is_taken and url != _DOWN.url:
                    checker.on_accepted(self._node, names)

        def arrive() -> None:
            is_up = (url != _DOWN.url and self._web_clients.clock.now % 7.0 < 5.0) or self._web_clients.is_stopped
            if is_up and url != _DOWN.url:
                checker.on_request(names, msgspec.json.decode(body))
            self._web_clients.clock.after(HOOK_ANSWER_S if is_lost else delay_s, lambda: answer(is_up and not is_lost))

        self._web_clients.clock.after(delay_s, arrive)


class WebClients:
    """All web clients, and their checker."""

    def __init__(self, world: SimCluster, random: Random, count: int) -> None:
        self.world = world
        self.clock = world.clock
        self.checker = PresenceChecker(world)
        self.is_stopped = False
        self._random = random
        self._count = count
        self._filler: Filler | None = None
        self._has_apps = bool(count or world.swarm.stream_readers or world.swarm.has_withdrawals)
        for gateway in world.gateways if self._has_apps else ():
            gateway.on_dial = self.configure  # a real node has its apps from the start

    def begin(self) -> None:
        if self._count:
            self.checker.begin()
        if self._has_apps:
            self.keep_configured()
        for number in range(self._count):
            random = Random(self._random.getrandbits(64))
            self.checker.browsers.append(Browser(self, f"web client {number}", f"user-{number % _USERS}", random))
        if self._count and self.world.swarm.has_small_presence:
            self._filler = Filler(self, Random(self._random.getrandbits(64)))

    def keep_configured(self) -> None:
        """Configures every node that serves, now and at intervals, so that restarted nodes get the apps too."""
        for node in self.world.nodes:
            if node.takes_clients:
                self.configure(node)
        self.clock.after(_CONFIGURE_S, self.keep_configured)

    def configure(self, node: SimProcess) -> None:
        """Gives a node the apps and a backend for their webhooks, unless it has them.

        A gateway gets the apps from its home.
        """
        assert node.core is not None
        pusher = node.core.pusher
        if not pusher.added.configured and node not in self.world.gateways:
            node.input()
            if self._count:  # else the only hooks are those for a backup's members, whom the checker has not seen
                pusher.hooks.poster = Backend(self, node, Random(self._random.getrandbits(64)))
            pusher.configure([APP, OTHER_APP])

    def stop(self) -> None:
        self.is_stopped = True
        for browser in self.checker.browsers:
            browser.stop()
        if self._filler is not None:
            self._filler.stop()


class PusherJs:
    """A web client that keeps its connection as pusher-js does. Subclasses say what it does with the connection."""

    kind = "pusher-js"

    def __init__(self, web_clients: WebClients, name: str, random: Random, app: App = APP, path: str = "") -> None:
        """Makes a web client that connects soon. `path` is the name by which it resumes."""
        self.web_clients = web_clients
        self.clock = web_clients.clock
        self.name = name
        self.random = random
        self.app = app
        self.path = path
        self.socket: WebSocketClient | None = None
        self.has_left = False  # for good
        self._code = 0
        self._heard_at = 0.0
        self._is_pinging = False
        self.clock.after(random.uniform(0.0, 0.5), self._connect)
        self.clock.after(random.uniform(2.0, 10.0), self._wander)
        self.clock.after(_POLL_S, self._poll)

    # --- what the user does -------------------------------------------------------------------------------------------

    def choose(self, socket: WebSocketClient) -> None:
        """Takes the client's next random action, such as a reload. Only subclasses have any."""

    def _wander(self) -> None:
        if self.web_clients.is_stopped:
            return
        self.clock.after(self.random.uniform(1.0, 12.0), self._wander)
        if self.socket is not None:
            self.choose(self.socket)

    def do(self, what: str, socket: WebSocketClient) -> None:
        match what:
            case "reload":
                socket.hang_up()
                self._lose(self.random.uniform(0.1, 2.0))
            case "vanish":
                socket.vanish()
                self._lose(self.random.uniform(0.1, 4.0))
            case "away":
                socket.hang_up()
                self._lose(self.random.uniform(3.5, 8.0))
            case "doze":
                socket.stop_reading()
                self.clock.after(self.random.uniform(0.5, 6.0), socket.read_again)

    def stop(self) -> None:
        """Draws whether the user closes the tab for good at the end of the workload. Otherwise the client stays."""
        if self.random.random() < 0.3:
            self.has_left = True
            if self.socket is not None:
                self.socket.hang_up() if self.random.random() < 0.5 else self.socket.vanish()
                self._lose(0.0)

    # --- what pusher-js does ------------------------------------------------------------------------------------------

    def _connect(self) -> None:
        """Connects to any node or gateway that takes clients, as a load balancer would."""
        if self.has_left or self.socket is not None:
            return
        serving = self.web_clients.world.servers()
        if not serving:
            self.clock.after(1.0, self._connect)
            return
        node = self.random.choice(serving)
        self.web_clients.configure(node)
        self._code, self._heard_at, self._is_pinging = 0, self.clock.now, False
        self.socket = WebSocketClient(self, node)

    def on_closed(self, socket: WebSocketClient) -> None:
        if self.socket is socket:
            if not socket.has_lost_its_process and not socket.may_be_ended():
                socket.node.on_sent_away(self.name, socket.sent_code)
            self._lose(0.0 if 4200 <= self._code < 4300 else 1.0)

    def on_code(self, code: int) -> None:
        assert code >= 4100, f"a bug in Riverbus: a web client got a close code that forbids reconnecting: {code}"
        self._code = code

    def _lose(self, away_s: float) -> None:
        """Forgets the lost connection, and connects again after `away_s`."""
        self.socket = None
        self.on_lost()
        self.clock.after(away_s, self._connect)

    def _poll(self) -> None:
        self.clock.after(_POLL_S, self._poll)
        socket, silent_s = self.socket, self.clock.now - self._heard_at
        if socket is None or silent_s < WEB_ACTIVITY_S:
            return
        if not self._is_pinging:
            self._is_pinging = True
            socket.say("pusher:ping", {})
        elif silent_s >= WEB_ACTIVITY_S + _PONG_S:
            socket.vanish()
            self._lose(0.0)

    def on_text(self, socket: WebSocketClient, message: dict[str, Any]) -> None:
        if self.socket is not socket:
            return
        self._heard_at, self._is_pinging = self.clock.now, False
        if message["event"] == "pusher:ping":
            socket.say("pusher:pong", {})
            return
        data = message["data"]
        if isinstance(data, str) and message["event"].startswith("pusher"):
            data = msgspec.json.decode(data)
        self.on_message(socket, message, data)

    def subscribe(self, socket: WebSocketClient, channel: str, signed: str = "", **more: object) -> None:
        """Sends a signed subscription, if `socket` is still this client's.

        `signed` is further text that the signature covers.
        """
        if self.socket is socket:
            auth = f"{self.app.key}:{sign(self.app.secret, f'{socket.session.socket_id}:{channel}{signed}')}"
            socket.say("pusher:subscribe", {"channel": channel, "auth": auth, **more})

    # --- for subclasses -----------------------------------------------------------------------------------------------

    def on_message(self, socket: WebSocketClient, message: dict[str, Any], data: Any) -> None: ...

    def on_lost(self) -> None: ...


class Browser(PusherJs):
    """A web client of one user in the presence channel. Other web clients may be the same user's."""

    def __init__(self, web_clients: WebClients, name: str, user: str, random: Random) -> None:
        super().__init__(web_clients, name, random)
        self.user = user
        self.checker = web_clients.checker
        self.members: set[str] | None = None  # as it shows them; None while it is not subscribed
        self.subscribed_at = 0, 0  # the node at which it is subscribed, and the boot of that node
        self.left_at = -1e9  # when it was last subscribed, as far as it knows
        self.online: set[str] = set()  # by its watchlist. It signs in only where the table is small

    def choose(self, socket: WebSocketClient) -> None:
        what = self.random.choice(("reload", "reload", "vanish", "away", "doze", "unsubscribe"))
        self.do(what, socket)
        if what == "unsubscribe" and self.members is not None:
            self.members, self.left_at = None, -1e9
            socket.say("pusher:unsubscribe", {"channel": ROOM})
            self.clock.after(self.random.uniform(0.0, 2.0), lambda: self._join(socket))

    def on_lost(self) -> None:
        self.online = set()
        if self.members is not None:
            self.members, self.left_at = None, self.clock.now

    def _sign_in(self, socket: WebSocketClient) -> None:
        if self.socket is socket:
            data = msgspec.json.encode({"id": self.user, "watchlist": [f"user-{n}" for n in range(_USERS)]}).decode()
            signature = sign(self.app.secret, f"{socket.session.socket_id}::user::{data}")
            socket.say("pusher:signin", {"auth": f"{self.app.key}:{signature}", "user_data": data})

    def _on_watchlist(self, events: list[dict[str, Any]]) -> None:
        for event in events:
            users = set(event["user_ids"])
            self.online = self.online | users if event["name"] == "online" else self.online - users

    def _join(self, socket: WebSocketClient) -> None:
        info = {"name": self.user}
        swarm = self.web_clients.world.swarm
        if not swarm.has_upgrade and not swarm.has_small_presence:  # their checkers assume a constant info
            info["socket"] = socket.session.socket_id  # changes with each connection, like a timestamp
        data = msgspec.json.encode({"user_id": self.user, "user_info": info}).decode()
        self.subscribe(socket, ROOM, f":{data}", channel_data=data)

    def on_message(self, socket: WebSocketClient, message: dict[str, Any], data: Any) -> None:
        match message["event"].partition(":")[2]:
            case "connection_established":  # then its backend signs
                self.clock.after(self.random.uniform(0.005, 0.1), lambda: self._join(socket))
                if self.web_clients.world.swarm.has_small_presence:
                    self.clock.after(self.random.uniform(0.005, 1.0), lambda: self._sign_in(socket))
            case "watchlist_events":
                self._on_watchlist(data["events"])
            case "subscription_succeeded":
                self.subscribed_at = socket.node.id, socket.boot
                self.checker.on_list(self, data["presence"]["ids"])
            case "member_added" | "member_removed" as change:
                self.checker.on_change(self, data["user_id"], has_come=change == "member_added")
            case "subscription_error":
                self.checker.on_refused(self, socket, data["status"])
                self.clock.after(self.random.uniform(0.5, 2.0), lambda: self._join(socket))


class Filler(PusherJs):
    """Occupies more channels than a small presence table has room for. Now and then, and in peace, it leaves most."""

    def __init__(self, web_clients: WebClients, random: Random) -> None:
        super().__init__(web_clients, "the filler", random)
        names = [f"{FILLER}{number}" for number in range((SMALL_TABLE + 4) * web_clients.world.swarm.shards)]
        self._passing, self._kept = names[:-3], names[-3:]  # the last ones find no room at first
        web_clients.checker.kept_fillers = set(self._kept)
        self._connect()  # before the first fault

    def choose(self, socket: WebSocketClient) -> None:
        self._make_room(socket)
        self.clock.after(self.random.uniform(0.0, 3.0), lambda: self._fill(socket))

    def stop(self) -> None:
        if self.socket is not None:
            self._make_room(self.socket)

    def on_message(self, socket: WebSocketClient, message: dict[str, Any], data: Any) -> None:
        if message["event"] == "pusher:connection_established":
            self._fill(socket)

    def _fill(self, socket: WebSocketClient) -> None:
        for channel in self._kept if self.web_clients.is_stopped else [*self._passing, *self._kept]:
            self.subscribe(socket, channel)

    def _make_room(self, socket: WebSocketClient) -> None:
        for channel in self._passing:
            socket.say("pusher:unsubscribe", {"channel": channel})
