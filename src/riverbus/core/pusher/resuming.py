"""WebSocket clients that resume by name. pusher-js sends its `wsPath: "/page/NAME"` with each reconnect.

Such a client can't say which event it had last. So it gets a `pusher:ping` now and then, which pusher-js answers by
itself: then all that was sent before has arrived. The pong confirms a *mark* (core/state/web_offsets.py), which is
saved as a checkpoint when the connection ends. When the client is back, at any node, its channels resume after the
mark: nothing is missing, and some events come again. Until all of its channels are back, the mark stays where it is.

If a node dies, its clients resume from where the slowest of them was. A *lagging* client is saved as if it had left, so
that it holds back no others.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any
from zlib import crc32

from riverbus import limits
from riverbus.commands import Command, WebClientLeft, WebClientOpen, WebClientsAt, WebClientsLost
from riverbus.core.delivery.checkpoints import Checkpoints
from riverbus.core.model.levels import AT_HOME
from riverbus.core.ports.queries import AppliedTime, ResumePosition
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.writing import write
from riverbus.messages import SEQ_MAX, MessageId
from riverbus.messages.pusher import Failure

if TYPE_CHECKING:
    from riverbus.core.model.presence import Mark, WebOffset
    from riverbus.core.sessions.registry import Registry
    from riverbus.messages import BusError

_RETRY_MS = 1000
_OPEN_PINGS_MAX = 4  # a client may stay for ever by answering ping frames alone
_AWAY_S = limits.WEB_AWAY_MS / 1000


class NamedSession(WebSession):
    __slots__ = (
        "asked",
        "asked_at",
        "began_at",
        "digests",
        "mark",
        "marked_at",
        "number",
        "quiet_bytes",
        "resumed",
        "returns",
        "shard",
        "web_client",
    )

    def __init__(self, returns: Returns, web_client: bytes, *known: Any, **more: Any) -> None:
        super().__init__(*known, **more)
        self.returns = returns
        self.web_client = web_client
        self.shard = self.backend.shard_of(web_client)
        self.began_at = self.heard_at
        self.number = 0  # the number of its place in the log; 0: it has none yet
        self.mark: Mark = ()  # what the page has confirmed
        self.marked_at = self.began_at  # when everything up to `mark` had been sent
        self.digests: set[int] | None = set()  # the digests of the channels that it had before. None: nobody knows
        self.resumed: set[int] = set()  # the digests of those channels that it has again
        # For each open ping: the mark that it confirms, and its time.
        self.asked: deque[tuple[Mark, float] | None] = deque()
        self.asked_at = 0.0
        self.quiet_bytes = -1  # if no more were sent, the page has everything

    def greet(self, more: Mapping[str, object]) -> None:
        """Greets the page once its place is known, because it subscribes as soon as it is greeted."""
        self.returns.open(self, partial(WebSession.greet, self, more))

    def take_place(self, place: WebOffset) -> None:
        self.number, self.mark = place.number, place.mark
        self.digests = None if place.digests is None else set(place.digests)
        self.sockets.update([socket.decode() for socket in place.sockets])

    @property
    def is_returning(self) -> bool:
        """Some of its channels may still be missing."""
        is_whole = self.digests is not None and self.digests <= self.resumed
        return bool(self.mark) and not is_whole and self.backend.time() < self.began_at + _AWAY_S

    def digests_now(self) -> tuple[int, ...] | None:
        """The digests of the page's channels, and of those that it may still come back to."""
        digests = {crc32(channel) for channel in self.subscribed["bus"]}
        if self.is_returning:
            if self.digests is None or len(self.digests) > limits.WEB_CHANNELS_MAX:  # or each return would add some
                return None
            digests |= self.digests
        return tuple(sorted(digests))

    def missed_since(self, channel: bytes) -> MessageId | None:
        digest = crc32(channel)
        if not self.is_returning or digest in self.resumed:
            return None
        if self.digests is not None and digest not in self.digests:
            return None
        self.resumed.add(digest)
        return MessageId(max(self.mark[self.backend.shard_of(channel)] - 1, 0), SEQ_MAX)

    def ping(self) -> None:
        if len(self.asked) >= _OPEN_PINGS_MAX:
            self.send(self.encoder.keepalive())
            return
        is_late = self.is_blocked or self.is_joining or (self.catch_up is not None and not self.catch_up.is_empty)
        self.asked.append(None if is_late or self.is_returning else (self.returns.mark, self.backend.time()))
        is_empty = not self.outbox.unsent
        super().ping()
        self.quiet_bytes = self.taken_bytes + self.outbox.unsent_bytes if is_empty else -1

    def on_pong(self) -> None:
        if self.asked and (asked := self.asked.popleft()) is not None:
            self._come_to(*asked)

    def _come_to(self, mark: Mark, at: float) -> None:
        self.mark, self.marked_at = mark, at
        self.returns.take_back(self)

    def confirm(self) -> bool:
        """Find out how far the page has come. False: it is still on its way, so it is too early."""
        self.asked_at = self.backend.time()
        if self.asked:
            return True
        if self.is_blocked or self.is_returning or (self.catch_up is not None and not self.catch_up.is_empty):
            return False
        if not self.outbox.unsent and self.taken_bytes == self.quiet_bytes:
            self._come_to(self.returns.mark, self.asked_at)
        else:
            self.ping()
        return True

    def on_end(self) -> None:
        self.returns.on_end(self)
        super().on_end()


class Returns(Checkpoints[NamedSession]):
    """The pages of a node that have names."""

    def __init__(self, registry: Registry, origin: int) -> None:
        """`origin` names this life of the node in the log."""
        super().__init__(registry, _RETRY_MS)
        self.mark: Mark = ()  # the mark of all that was sent by now to pages that keep up
        self._origin = origin
        self._web_clients: dict[bytes, NamedSession] = {}
        self._early: list[NamedSession] = []  # looked at every second, until they are asked for the first time
        self._line: deque[NamedSession] = deque()  # the pages in the order in which they are asked
        self._leaving: dict[
            NamedSession, WebClientLeft
        ] = {}  # the last checkpoints of ended sessions, until they are saved
        self._lagging: dict[NamedSession, bool] = {}  # False: its checkpoint may not be saved yet
        self._unsure: dict[NamedSession, int] = {}  # each with a shard whose log may have places unknown here
        self._numbers: dict[int, int] = {}  # by shard: the newest place
        self._told: dict[int, WebClientsAt] = {}  # by shard
        self._tell_at = 0.0

    @property
    def is_busy(self) -> bool:
        return bool(self._early or self._line or self._leaving)

    def _look_at_logs(self) -> None:
        self._registry.fanout.spill()
        self.mark = tuple([self._backend.query(shard, AppliedTime()) for shard in self._backend.view.shards])

    # --- pages come and go --------------------------------------------------------------------------------------------

    def open(self, session: NamedSession, greet: Callable[[], None]) -> None:
        if (former := self._web_clients.get(session.web_client)) is not None:  # its end was not noticed yet
            self.on_end(former)
        self._web_clients[session.web_client] = session
        self._look_at_logs()
        self._open(session, greet)

    def _open(self, session: NamedSession, greet: Callable[[], None]) -> None:
        if not session.web_client:  # another connection has taken the name: this page is like any other
            greet()
            return
        if not self._is_at_level(session.web_client):  # or this node has just started, and does not know yet
            self._backend.await_read_index((session.shard,), partial(self._on_read_index, session, greet))
            return
        command = WebClientOpen(session.web_client, session.socket_id.encode(), self._origin, self.mark)
        write(self._backend, session.shard, command, partial(self._on_opened, session, greet), AT_HOME)

    def _is_at_level(self, web_client: bytes) -> bool:
        return self._backend.view.levels[self._backend.shard_of(web_client)] >= AT_HOME

    def _on_read_index(self, session: NamedSession, greet: Callable[[], None], error: BusError | None) -> None:
        if not session.web_client:
            greet()
        elif error is not None:
            self._try_again(session, greet)
        elif self._is_at_level(session.web_client):
            self._open(session, greet)
        else:  # an upgrade is under way: this page is like any other
            self.on_end(session)
            greet()

    def _try_again(self, session: NamedSession, greet: Callable[[], None]) -> None:
        if not self.retry_open(partial(self._open, session, greet), session.began_at + limits.WEB_JOIN_S):
            session.fail(Failure(4100, "this client's resume position is unavailable now"))

    def _on_opened(self, session: NamedSession, greet: Callable[[], None], error: BusError | None) -> None:
        if not session.web_client:
            greet()
            return
        if error is not None:
            self._unsure[session] = session.shard
            self._try_again(session, greet)
            return
        self._unsure.pop(session, None)
        if (place := self._place_of(session)) is not None:
            session.take_place(place)
            self._early.append(session)
        elif self._backend.query(session.shard, ResumePosition(session.web_client)) is not None:
            self._try_again(session, greet)  # an earlier connection of the page came to the log later than this one
            return
        greet()

    def _place_of(self, session: NamedSession) -> WebOffset | None:
        """The page's place as the log has it now. None if the log had no room, or the page is somewhere else by now."""
        place = self._backend.query(session.shard, ResumePosition(session.web_client))
        if place is None or place.sockets[-1] != session.socket_id.encode():
            return None
        self._numbers[session.shard] = max(place.number, self._numbers.get(session.shard, 0))
        return place

    def on_end(self, session: NamedSession) -> None:
        web_client, session.web_client = session.web_client, b""
        if not web_client:
            return
        del self._web_clients[web_client]
        self._lagging.pop(session, None)
        if not self._is_at_level(web_client):
            return
        command = WebClientLeft(web_client, session.socket_id.encode())
        if session.number:
            command = command._replace(mark=session.mark, digests=session.digests_now())
        else:
            self._unsure[session] = session.shard
        self._leaving[session] = command
        self.save_now(session)  # ahead of the WebClientOpen of the client's next connection

    def on_lost(self, command: WebClientsLost) -> None:
        """This node was only cut off: its clients are still here, and the next flush says so."""
        for web_client in command.web_clients if command.origin == self._origin else ():
            if (session := self._web_clients.get(web_client)) is not None:
                self._lagging.pop(session, None)
                self.want_saved(session)

    # --- checkpoints --------------------------------------------------------------------------------------------------

    def _encode(self, checkpoints: Iterable[NamedSession]) -> list[tuple[Command, list[NamedSession]]]:
        return [
            (self._checkpoint_of(session), [session]) for session in islice(checkpoints, limits.PRESENCE_UPDATE_MAX)
        ]

    def _checkpoint_of(self, session: NamedSession) -> Command:
        if not session.web_client:
            return self._leaving[session]
        if session in self._lagging:
            return WebClientLeft(session.web_client, session.socket_id.encode(), session.mark, session.digests_now())
        return WebClientOpen(session.web_client, session.socket_id.encode(), self._origin, session.mark)

    def _on_saved(self, session: NamedSession, command: Command) -> None:
        if not session.web_client:
            if command is self._leaving.get(session):
                del self._leaving[session]
                self._unsure.pop(session, None)
        elif isinstance(command, WebClientOpen):
            self._place_of(session)
        elif session in self._lagging:
            self._lagging[session] = True
        else:  # it has caught up meanwhile
            self.want_saved(session)

    def _on_unsaved(self, session: NamedSession, command: Command) -> None:
        if session.web_client or command is self._leaving.get(
            session
        ):  # else its last checkpoint has replaced this one
            self.want_saved(session)

    # --- how far they have come ---------------------------------------------------------------------------------------

    def poll(self, now: float) -> None:
        """Call it once a second, while there is something to do."""
        if not self.is_busy:
            return
        self._look_at_logs()
        self._flush()
        early, self._early = self._early, []
        for session in early:
            if session.web_client:
                (self._line if session.confirm() else self._early).append(session)
        for _ in range(len(self._line) // limits.WEB_MARK_S + 1):
            if not self._line or self._line[0].asked_at + limits.WEB_MARK_S > now:
                break
            session = self._line.popleft()
            if session.web_client:
                session.confirm()
                self._line.append(session)
        if now >= self._tell_at:
            self._tell_at = now + limits.WEB_MARK_S
            behind = [session for session in (*self._early, *self._line) if self._is_behind(session, now)]
            for session in sorted(behind, key=lambda session: session.marked_at)[: limits.PRESENCE_UPDATE_MAX]:
                self._lagging.setdefault(session, False)
                self.save_now(session)  # also if it was lagging before, or its checkpoint would expire
            self._tell()

    def _is_behind(self, session: NamedSession, now: float) -> bool:
        return session.number > 0 and session.web_client != b"" and session.marked_at + limits.WEB_BEHIND_S < now

    def take_back(self, session: NamedSession) -> None:
        """The page keeps up again. If the log believes that it is away, the next look says that it is here."""
        if self._lagging.pop(session, None) is not None:
            self.want_saved(session)

    def _tell(self) -> None:
        """Tells the log how far the slowest page has come. If this node dies, its pages go on from there."""
        here = (*self._early, *self._line, *self._leaving)
        marks = {session.mark for session in here if session.number and not self._lagging.get(session)}
        if not marks:
            return
        oldest = tuple(map(min, zip(*marks, strict=True)))
        for shard, number in self._numbers.items():
            command = WebClientsAt(self._origin, number, oldest)
            if shard not in self._unsure.values() and command != self._told.get(shard):
                self._told[shard] = command
                write(self._backend, shard, command, level=AT_HOME)
