"""The session of a browser or other client that uses the Pusher protocol or server-sent events.

Like a Redis session, a `WebSession` is a subscriber (core/delivery/subscriber.py) and receives events through the same
fan-out. A client that has missed events receives `pusher:gap` only if it resumes, and is disconnected otherwise.

Only input proves that a WebSocket client is alive, because a kernel or proxy also accepts output for a dead client. A
silent client is therefore pinged. Since that ping may wait behind megabytes in a proxy's buffer, the output itself also
contains a ping frame every WEB_PING_SPACING_BYTES, which a slow client answers as it reads (native/src/web/pings.rs).
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from riverbus import limits
from riverbus.core.access.tokens import Grant
from riverbus.core.delivery.subscriber import LAST_WORDS_S, Subscriber
from riverbus.core.journal.journal import Party
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import CLIENT_KILLED
from riverbus.core.ports.interfaces import Output
from riverbus.core.pusher.drop_reasons import drop_reason_of
from riverbus.core.pusher.ports import AppTraffic, OriginCheck, WebEncoder, WebSessions
from riverbus.core.pusher.shared_limits import NOTHING
from riverbus.core.pusher.signatures import signer_of
from riverbus.core.pusher.user_connections import OUTDATED, TERMINATED, removal_of
from riverbus.core.pusher.watches import SUBSCRIPTION
from riverbus.messages import ErrorReply, Message, MessageId
from riverbus.messages.pusher import App, ClientEvent, Failure, Join, Notice, Ping, Said, SparingFrames, failure_of
from riverbus.messages.refusals import Cause
from riverbus.messages.revocations import EVERYTHING, ONLY_TOKENS

FAILED = "pusher:subscription_error"
PRIVATE = ("private-", "presence-")
_MISSED = ErrorReply("this client has missed events, and must reconnect")
_POSTPONED_MAX = 4  # further client events don't wait for a subscription
_TIME_OUT_US = 50  # the approximate CPU cost of disconnecting a silent client
_REFUSED = {4001: "connection", 4003: "connection", 4100: "connection", 4301: "client_event", 4302: "message"}
_BAD_FRAMES = {it.socket_code: it for it in (Cause.FRAME_INVALID, Cause.MESSAGE_DAMAGED, Cause.MESSAGE_TOO_LARGE)}


class Past(NamedTuple):
    """What a new subscription needs to know about its channel's history."""

    recent: list[Message]  # the events that decide where it starts, newest first
    is_rolled_back: bool  # the history lacks the client's witness (see `Join`)


@dataclass(slots=True)
class DelayedJoin:
    """An authorized subscription that waits for a rate (join_pace.py)."""

    start: Callable[[], None]
    new_member: bytes  # empty if the join does not count toward the app's rate
    has_passed_pace: bool = False


class WebSession(Subscriber):
    """The session of one web client, made by `PusherService.open`.

    The socket's owner calls `handle`, and the methods of any subscriber.
    """

    encoder: WebEncoder
    traffic: AppTraffic
    is_counted_at_once = False
    __slots__ = (
        "access_stamp",
        "app",
        "began_at",
        "channels_peak",
        "checks_grants_at",
        "delayed",
        "encoders",
        "ended_by",
        "grace_s",
        "grants",
        "has_keepalives",
        "heard_at",
        "is_joining",
        "is_let_in",
        "is_mute",
        "is_pinged",
        "is_resuming",
        "joining",
        "joins_paid_at",
        "last_words",
        "member_of",
        "missed_counts",
        "missed_members",
        "origin_refusal",
        "postponed",
        "pusher",
        "second",
        "signed_in",
        "signers",
        "socket_id",
        "sockets",
        "users",
        "watched",
        "withdrawn",
    )

    def __init__(
        self,
        pusher: WebSessions,
        id_: int,
        output: Output,
        encoders: tuple[WebEncoder, WebEncoder],
        app: App,
        socket_id: str,
        address: str,
        is_mute: bool = False,
    ) -> None:
        """Makes a session without subscriptions.

        `encoders`: without events' ids, and with them for a client that resumes. `is_mute`: it only listens.
        """
        super().__init__(pusher.registry, id_, output, encoders[0], address)
        self.pusher = pusher
        self.encoders = encoders
        self.app = app
        self.traffic = pusher.traffic[app.id]
        self.socket_id = socket_id
        self.sockets = {socket_id}  # also the client's earlier sockets: an event may be for all but one socket
        self.began_at = self.heard_at = self.backend.time()
        self.ended_by: tuple[int, str] | None = None  # the code and reason of its end, if either side has given one
        self.is_let_in = False  # it was let into a channel for which its app's backend has signed
        self.grants: dict[str, Grant] = {}  # by the names of the channels that it has by a token (grants.py)
        self.checks_grants_at = 0.0  # when the next of them expires, if that is soon
        self.signers: tuple[str, ...] = ()  # the secrets of the Pusher signatures that it has presented
        self.last_words: Failure | None = None  # of `send_away`
        self.grace_s: float | None = None  # how long its members outlast it, if not as long as its app says
        self.origin_refusal: OriginCheck | None = None  # the socket's owner sets it
        # Subscriptions that wait for the disk, in order.
        self.joining: dict[bytes, tuple[Join, Callable[[Past], None]]] = {}
        self.is_joining = False  # a task works on them
        self.delayed: dict[bytes, DelayedJoin] = {}  # subscriptions that wait for a rate (join_pace.py)
        self.channels_peak = 0  # the most channels that it has had at a time
        self.joins_paid_at = 0.0  # when its pace will have caught up with its joins
        self.postponed: tuple[ClientEvent, ...] = ()  # these wait for that task
        self.is_mute = is_mute
        self.ping_spacing_bytes = 0 if is_mute else limits.WEB_PING_SPACING_BYTES
        self.has_keepalives = False  # it has asked for frequent ones (keepalives.py)
        self.is_pinged = False  # it was pinged, and has not answered yet
        self.is_resuming = is_mute  # a client that resumes, as every SSE reader does, receives gap notifications
        self.signed_in: tuple[bytes, bytes] | None = None  # the id and info of its user, as a member has them
        self.watched: tuple[str, ...] = ()  # the client is notified when these users come and go
        self.member_of: dict[bytes, bytes] = {}  # its user in each presence channel, also in one that it waits for
        # Channels in which the client missed a change of members, as its socket was full. An empty name stands for the
        # watchlist.
        self.missed_members: dict[bytes, None] = {}
        self.missed_counts: dict[bytes, None] = {}  # likewise, those in which it missed a count of subscribers
        self.users: tuple[str, ...] = ()  # all that its credentials have named (user_connections.py)
        self.access_stamp = self.backend.view.revocations.stamp
        self.withdrawn: tuple[str, ...] = ()  # the channels that it has lost. It may outlast their rows
        self.second = NOTHING  # counts its client events

    @property
    def party(self) -> Party:
        party = super().party
        party.is_web_client, party.name, party.user = True, self.socket_id, self.app.id
        return party

    @property
    def transport(self) -> str:
        return "sse" if self.is_mute else "websocket"

    @property
    def app_user(self) -> str:
        """The user that the client has signed in as, or else the first that a credential has named."""
        if self.signed_in is not None:
            return self.signed_in[0].decode()
        return self.users[0] if self.users else ""

    @property
    def stream(self) -> str:
        """The name of the stream that the client reads, if it is such a reader."""
        return ""

    @property
    def manner(self) -> tuple[str, float]:
        return "", self.backend.time() - self.heard_at

    @property
    def message_bytes_max(self) -> int:
        """The largest message that the client may send. Only a client that a backend has signed for may send events."""
        return limits.WEB_MESSAGE_BYTES_MAX + (self.app.data_max if self.is_let_in else 0)

    def greet(self, more: Mapping[str, object]) -> None:
        """Sends `pusher:connection_established` with the socket id. `more` is for clients that know what it means."""
        about = {"socket_id": self.socket_id, "activity_timeout": limits.WEB_ACTIVITY_S}
        self.notify("pusher:connection_established", {**about, **more})

    def handle(self, messages: Sequence[Said]) -> None:
        """Handles the client's messages in order. A control frame has none, but shows that the client is alive."""
        self.traffic.received_messages += len(messages)
        self.heard_at = self.backend.time()
        self.is_pinged = False
        for message in messages:
            if self.is_closed or self.is_closing or self.is_cut_off:
                return
            if not self.pusher.token_waits.holds(self, message):
                self.handle_one(message)
        if self.has_leftover:  # replies that wait behind the backlog never reach the socket, which would weigh them
            self.pusher.registry.client_memory.weigh(self)

    def handle_one(self, message: Said) -> None:
        """Handles a message that waits for no token."""
        if self.is_joining and type(message) is ClientEvent and len(self.postponed) < _POSTPONED_MAX:
            self.postponed += (message,)
            return
        if self.postponed:
            self.handle_postponed()
        self.pusher.handlers[type(message)](self, message)

    def handle_postponed(self) -> None:
        """Handles the client events that have waited for the subscriptions sent before them."""
        events, self.postponed = self.postponed, ()
        for event in events:
            if not self.is_closed and not self.is_closing and not self.is_cut_off:
                self.pusher.handlers[ClientEvent](self, event)

    def on_cache_miss(self, channel: bytes) -> None:
        self.pusher.on_cache_miss(self, channel)

    def give_ids(self) -> None:
        """Switches to the encoder whose events carry their ids, for a client that resumes."""
        self.is_resuming = True
        if self.encoder is not self.encoders[1]:
            self.write_with(self.encoders[1])

    def wants_gaps(self, space: str) -> bool:
        return self.is_resuming

    def farewell(self) -> bytes:
        """Returns an error with a code that makes the client reconnect."""
        self.ended_by = self.ended_by or (Cause.CLIENT_DROPPED.socket_code, _MISSED.text)
        return b"" if self.is_closing else self.encoder.encode(_MISSED)

    def poll(self, now: float) -> None:
        """Pings a silent client, and disconnects it if it does not answer. It is called every WEB_POLL_S."""
        silent_s = now - self.heard_at
        if self.is_mute:
            if silent_s >= limits.WEB_POLL_S:
                self.heard_at = now
                self.send_keepalive(self.encoder.keepalive())
        elif self.is_withheld:  # a ping would not be written, so this time does not count as silence
            self.heard_at = now
        elif silent_s >= limits.WEB_SILENT_S and not self.is_pinged:
            self.is_pinged = True
            self.ping()
        elif self.is_pinged:
            deadline = self.heard_at + limits.WEB_SILENT_S + limits.WEB_ANSWER_S
            if deadline <= now + limits.WEB_POLL_S:  # the next poll may be too late
                self.backend.schedule(deadline, partial(self.registry.spawn, self._time_out(self.heard_at)))

    def _time_out(self, heard_at: float) -> Task[None]:
        """Disconnects the client unless it has sent something since `heard_at`.

        This is a task because all clients behind a failed proxy can reach their deadline in the same turn.
        """
        if self.heard_at == heard_at and not self.is_closed and not self.is_closing:
            self.fail(failure_of(Cause.PING_UNANSWERED()))
            # End the session now. Otherwise the client would remain a member while its full socket fails to drain.
            self.output.write(self.take_last())
            self.on_closed()
            self.output.close()
            self.backend.schedule(self.backend.time() + LAST_WORDS_S, self.output.abort)
            yield _TIME_OUT_US

    # --- withdrawals of access (user_connections.py) ------------------------------------------------------------------

    def accepts(self, auth: str, text: str) -> bool:
        """True if `auth` is the app's signature of the text. The connection then ends if that secret is dropped."""
        secret = signer_of(self.app, auth, text)
        if secret is not None and secret not in self.signers:
            self.signers += (secret,)
        return secret is not None

    def name_of(self, channel: bytes) -> str:
        return channel[len(self.app.prefix) :].decode()

    def _all_channels(self) -> list[bytes]:
        """Returns the channels that the client has, or waits for."""
        return list({**self.subscribed["bus"], **self.joining, **self.delayed, **self.member_of})

    def private_names(self) -> list[str]:
        return [name for name in map(self.name_of, self._all_channels()) if name.startswith(PRIVATE)]

    @property
    def is_starting(self) -> bool:
        """True if the client may have been admitted to a channel whose subscription has not begun."""
        return (
            self.is_joining
            or bool(self.delayed)
            or any(self.app.prefix + name.encode() not in self.subscribed["bus"] for name in self.grants)
        )

    def withdraw(self, scope: str) -> None:
        """Takes away the channel of this name, EVERYTHING, or with ONLY_TOKENS what revoked tokens have granted."""
        if scope == ONLY_TOKENS:
            self.pusher.check_grants(self)
            return
        if scope == EVERYTHING:
            self.end_access(TERMINATED)
            return
        channel = self.app.prefix + scope.encode()
        if channel not in self._all_channels():
            return
        if scope not in self.withdrawn:
            self.withdrawn += (scope,)
        self.pusher.debug.note(self, SUBSCRIPTION, "removed", scope)
        self.pusher.expel(self, channel)
        if self.has_withheld_output:  # it may include this channel's events
            self.send_away(OUTDATED)
        self.notify_removed(scope)

    def notify_removed(self, name: str) -> None:
        self.notify(FAILED, removal_of(name), name)

    def end_access(self, failure: Failure) -> None:
        """Ends all subscriptions, and then the connection. A closing one would get events until its socket is gone."""
        for channel in self._all_channels():
            self.pusher.expel(self, channel)
        self.fail(failure)

    def send_away(self, failure: Failure, refused: str = "") -> None:
        """Stops all deliveries now, and closes the connection with an error.

        Unlike `end_access`, this is for a client that may come back. It keeps its grace period in presence channels,
        and the position from which it resumes. The run queue ends the session, so many can be sent away in one turn.
        """
        if not self.is_closed and not self.is_cut_off:
            self.registry.fanout.spill()
            self._record(failure, refused)
            self.last_words, self.is_cut_off = failure, True
            self.need_catch_up()
            self.want_turn()

    def close_without_backlog(self) -> None:
        if self.last_words is None or self.is_closing:
            super().close_without_backlog()
            return
        self.output.write(self.take_last())
        self.on_closed()
        self.is_closing = True
        self.output.write(self.encoder.fail(self.last_words))
        self.output.close()

    # --- for clients that resume by name (resuming.py) ----------------------------------------------------------------

    def on_pong(self) -> None:
        """Does nothing here. A session that resumes by name takes a pong as proof that earlier events have arrived."""

    def may_resume(self, channel: bytes) -> bool:
        """True if the client has reconnected by name, and has yet to return to this channel."""
        return False

    def missed_since(self, channel: bytes) -> MessageId | None:
        """Returns the id after which a returning client resumes, if it had the channel before."""
        return None

    # --- what the client gets -----------------------------------------------------------------------------------------

    def notify(self, event: str, data: object, channel: str | None = None) -> None:
        self.send(self.encoder.notice(Notice(event, data, channel)))

    def pong(self) -> bytes:
        return self.encoder.pong()

    def on_ping(self, ping: Ping) -> None:
        self.send_keepalive(self.pong())
        if ping.keepalive:
            self.pusher.keepalives.add(self)

    def ping(self) -> None:
        """Sends `pusher:ping`.

        A silent client also gets a ping frame: some libraries, such as Pusher's for iOS, answer nothing else.
        """
        if self.is_pinged:
            self.send(self.encoder.keepalive())
        self.notify("pusher:ping", {})

    def fail(self, failure: Failure, refused: str = "") -> None:
        """Sends an error to the client. Some codes end the connection.

        `refused` says what the client has asked for in vain (core/journal/web_refusals.py), unless the code does.
        """
        if self.is_cut_off:
            return
        if self.is_withheld and failure.is_final:
            self.send_away(failure, refused)
            return
        self._record(failure, refused)
        self.send(self.encoder.fail(failure))
        self.is_closing = self.is_closing or failure.is_final

    def _record(self, failure: Failure, refused: str) -> None:
        """Notes an error in the app's debug log, and counts its drop reason if the error ends the connection."""
        if not self.is_closed and not self.is_closing:
            if refused := refused or _REFUSED.get(failure.code, ""):
                self.pusher.debug.refuse_session(self, refused, failure.code, failure.message, failure.channel or "")
            if failure.is_final:
                self.ended_by = failure.code, str(failure.message)
                self._count_cause(failure.message.cause)

    def _count_cause(self, cause: Cause) -> None:
        if (reason := drop_reason_of(cause)) is not None:
            self.count_drop(reason)

    def on_close_frame(self, code: int, reason: str) -> None:
        """Records the code and reason of the frame that closes the WebSocket.

        The frame is the client's own, or one that refuses what it has sent.
        """
        self.ended_by = self.ended_by or (code, reason)
        if code in _BAD_FRAMES:
            self.pusher.debug.refuse_session(self, "message", code, _BAD_FRAMES[code](problem=reason))
            self._count_cause(_BAD_FRAMES[code])

    def disconnect(self, reason: str) -> None:
        if reason == CLIENT_KILLED:
            self.ended_by = self.ended_by or (0, "an operator disconnected it")
        super().disconnect(reason)

    def send(self, frame: bytes) -> None:
        if not self.is_closed and not self.is_closing and not self.is_cut_off:
            self.add_reply(frame)

    def send_keepalive(self, frame: bytes) -> None:
        """Sends a frame that only shows that the node is alive, and may therefore overtake withheld output."""
        if not self.is_withheld:
            self.send(frame)
        elif not (self.is_socket_full or self.is_closed or self.is_closing or self.is_cut_off):
            self.output.write(frame)

    def own_part(self, frames: SparingFrames) -> bytes:
        """Returns shared frames without the events that exclude this client's sockets. `take` calls it."""
        own, left_out = frames.without(self.sockets)
        if left_out:
            self.counters.apps.add_delivered(self.app.prefix, -left_out)
        return own

    def on_writable(self) -> None:
        super().on_writable()
        if not self.is_blocked:
            self.pusher.on_writable(self)

    def on_end(self) -> None:
        self.delayed.clear()
        self.pusher.forget(self)
