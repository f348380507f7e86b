"""Lets WebSocket clients resume by name after a reconnect, even though they do not track event IDs.

pusher-js cannot report the last event that it received, but it does send its `wsPath: "/page/NAME"` on every reconnect.
The server therefore tracks the position for each name:

1. The server periodically sends `pusher:ping`, which pusher-js answers automatically.
2. The pong proves that all output before the ping has arrived. It confirms a *mark*, which is a time in the log of each
   shard (core/state/web_offsets.py).
3. When the connection ends, the mark is saved as a checkpoint.
4. When the client reconnects to any node, its channels resume after the mark. No event is lost, but some events may be
   delivered twice.

After a reconnect, the mark does not advance until the client has subscribed to all of its channels again.

A mark can be older than the client's admission to a private channel, so the log also stores those admissions
(admissions.py). Each is written before its subscription is confirmed.

If a node crashes, all of its clients resume from the mark of its slowest client. To keep one *lagging* client from
holding that shared mark back, a lagging client's checkpoint is saved individually, as if the client had disconnected.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from itertools import islice
from typing import Any
from zlib import crc32

from riverbus import limits
from riverbus.commands import Command, WebClientAdmitted, WebClientLeft, WebClientOpen, WebClientsAt, WebClientsLost
from riverbus.core.delivery.checkpoints import Checkpoints
from riverbus.core.model.presence import Mark, WebOffset
from riverbus.core.ports.queries import AppliedTime, ResumePosition
from riverbus.core.pusher.admissions import Admission, Admissions, digest_of, pack, unpack
from riverbus.core.pusher.ports import write
from riverbus.core.pusher.session import WebSession
from riverbus.core.sessions.registry import Registry
from riverbus.messages import SEQ_MAX, BusError, MessageId
from riverbus.messages.pusher import failure_of
from riverbus.messages.refusals import Cause

_RETRY_MS = 1000
_OPEN_PINGS_MAX = 4  # a client may stay for ever by answering ping frames alone
_AWAY_S = limits.WEB_AWAY_MS / 1000
_NO_ROOM = failure_of(Cause.RESUME_NAMES_FULL())


class NamedSession(WebSession):
    """The session of a WebSocket client that resumes by name."""

    __slots__ = (
        "admissions",
        "asked",
        "asked_at",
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

    def __init__(self, returns: NamedSessions, web_client: bytes, *known: Any, **more: Any) -> None:
        super().__init__(*known, **more)
        self.is_resuming = True
        self.returns = returns
        self.web_client = web_client
        self.shard = self.backend.shard_of(web_client)
        self.number = 0  # the number of its offset in the log; 0: it has none yet
        self.mark: Mark = ()  # what the client has confirmed
        self.marked_at = self.began_at  # when everything up to `mark` had been sent
        self.digests: set[int] | None = set()  # of the channels that it had before, and lacks yet. None: unknown
        self.admissions: Admissions = {}
        self.resumed: set[bytes] = set()  # the channels that it has again
        # For each open ping: the mark that it confirms, and its time.
        self.asked: deque[tuple[Mark, float] | None] = deque()
        self.asked_at = 0.0
        self.quiet_bytes = -1  # while its output is no longer than this, the client has everything

    def greet(self, more: Mapping[str, object]) -> None:
        """Sends `pusher:connection_established` once the log has given the offset from which the client resumes.

        The client subscribes as soon as it is greeted.
        """
        name, self.web_client = self.web_client, b""  # a session without a name writes nothing when it ends
        self.pusher.join_pace.after_pace(self, name, partial(self._open, name, more))

    def _open(self, name: bytes, more: Mapping[str, object]) -> None:
        self.web_client = name
        self.returns.open(self, partial(WebSession.greet, self, more))

    def take_offset(self, offset: WebOffset) -> None:
        self.number, self.mark = offset.number, offset.mark
        self.digests = None if offset.digests is None else set(offset.digests)
        self.sockets.update([socket.decode() for socket in offset.sockets])
        self.admissions = unpack(offset.admissions)

    def admit(self, name: str, admission: Admission, then: Callable[[], None]) -> None:
        """Logs an admission, and calls `then` afterward. Those of channels that the client has left are dropped."""
        if not self.is_returning or len(self.admissions) >= 2 * self.app.channels_max:
            channels = *self.subscribed["bus"], *self.joining, *self.delayed
            held = {digest_of(self.name_of(channel)) for channel in channels}
            self.admissions = {digest: each for digest, each in self.admissions.items() if digest in held}
        follows_gap = self.may_resume(self.app.prefix + name.encode())
        self.admissions[digest_of(name)] = admission._replace(follows_gap=follows_gap)
        self._save_admissions(then)

    def renew(self, name: str, admission: Admission, then: Callable[[], None]) -> None:
        """Logs that an admission has outlasted a removal from the channel, and calls `then` afterward."""
        self.admissions[digest_of(name)] = admission
        self._save_admissions(then)

    def follows_gap(self, name: str) -> bool:
        """True if the client may have missed events from before its admission to the channel.

        The log remembers this, because the connection may end before the first gap notification arrives.
        """
        admission = self.admissions.get(digest_of(name))
        return admission is not None and admission.follows_gap

    def on_request(self, name: str) -> None:
        """Drops the admission to a requested channel, unless the client still has that channel or is resuming it."""
        channel = self.app.prefix + name.encode()
        is_held = channel in self.subscribed["bus"] or channel in self.joining or channel in self.member_of
        if not is_held and channel not in self.delayed and not self.may_resume(channel):
            self.admissions.pop(digest_of(name), None)

    def _save_admissions(self, then: Callable[[], None]) -> None:
        def on_written(error: BusError | None) -> None:
            step = then if error is None else partial(self._save_admissions, then)
            self.backend.schedule(self.backend.time() + (0 if error is None else _RETRY_MS / 1000), step)

        if self.web_client and self.number:
            command = WebClientAdmitted(self.web_client, self.socket_id.encode(), pack(self.admissions))
            write(self.backend, self.shard, command, on_written)
        else:
            on_written(None)

    @property
    def is_returning(self) -> bool:
        """True while a client that has reconnected may still resume some of its former channels."""
        is_whole = self.digests is not None and not self.digests
        return bool(self.mark) and not is_whole and self.backend.time() < self.began_at + _AWAY_S

    def digests_now(self) -> tuple[int, ...] | None:
        """Returns the digests of the client's channels, and of those that it may still come back to.

        None: all may resume.
        """
        digests = {crc32(channel) for channel in self.subscribed["bus"]}
        if len(digests) < len(self.subscribed["bus"]):  # two channels share one
            return None
        if self.is_returning:
            if self.digests is None or len(self.digests) > self.app.channels_max:  # or each return would add some
                return None
            digests |= self.digests
        return tuple(sorted(digests))

    def may_resume(self, channel: bytes) -> bool:
        is_known = self.digests is None or crc32(channel) in self.digests
        return self.is_returning and is_known and channel not in self.resumed

    def missed_since(self, channel: bytes) -> MessageId | None:
        if not self.may_resume(channel):
            return None
        if self.digests is not None:
            self.digests.remove(crc32(channel))
        self.resumed.add(channel)
        return MessageId(max(self.mark[self.backend.shard_of(channel)] - 1, 0), SEQ_MAX)

    def ping(self) -> None:
        """Pings the client, and notes the log times up to which its pong will prove that it has received all events."""
        if len(self.asked) >= _OPEN_PINGS_MAX:
            self.send(self.encoder.keepalive())
            return
        is_late = self.is_blocked or self.is_joining or (self.catch_up is not None and not self.catch_up.is_empty)
        self.asked.append(None if is_late or self.is_returning else (self.returns.mark, self.backend.time()))
        is_empty = not self.has_output
        super().ping()
        self.quiet_bytes = self.taken_bytes + self.ready_reply_bytes if is_empty else -1

    def on_pong(self) -> None:
        if self.asked and (asked := self.asked.popleft()) is not None:
            self._come_to(*asked)

    def _come_to(self, mark: Mark, at: float) -> None:
        self.mark, self.marked_at = mark, at
        self.returns.take_back(self)

    def confirm(self) -> bool:
        """Advances the point from which the client would resume, or pings it to prove that its output has arrived.

        Returns False if the client is still catching up.
        """
        self.asked_at = self.backend.time()
        if self.asked:
            return True
        if (
            self.is_blocked
            or self.is_cut_off
            or self.is_returning
            or (self.catch_up is not None and not self.catch_up.is_empty)
        ):
            return False
        if not self.has_output and self.taken_bytes == self.quiet_bytes:
            self._come_to(self.returns.mark, self.asked_at)
        else:
            self.ping()
        return True

    def on_end(self) -> None:
        self.returns.on_end(self)
        super().on_end()


class NamedSessions(Checkpoints[NamedSession]):
    """This node's web clients that resume by name."""

    def __init__(self, registry: Registry, origin: int) -> None:
        """Starts with no clients. `origin` is this process's boot id, which names it in the log."""
        super().__init__(registry, _RETRY_MS)
        self.mark: Mark = ()  # the mark of all that was sent by now to clients that keep up
        self._origin = origin
        self._web_clients: dict[bytes, NamedSession] = {}
        self._early: list[NamedSession] = []  # polled every second, until their first confirmation
        self._queue: deque[NamedSession] = deque()  # the clients in the order in which they are asked
        self._ended: dict[NamedSession, WebClientLeft] = {}  # their last checkpoints, until these are saved
        self._lagging: dict[NamedSession, bool] = {}  # False: its checkpoint may not be saved yet
        self._unsure: dict[NamedSession, int] = {}  # each with a shard whose log may have offsets unknown here
        self._numbers: dict[int, int] = {}  # by shard: the newest offset
        self._logged: dict[int, WebClientsAt] = {}  # by shard
        self._log_at = 0.0

    @property
    def is_busy(self) -> bool:
        return bool(self._early or self._queue or self._ended)

    def _advance_mark(self) -> None:
        self._registry.fanout.spill()
        self.mark = tuple([self._backend.query(shard, AppliedTime()) for shard in self._backend.view.shards])

    # --- clients come and go ------------------------------------------------------------------------------------------

    def open(self, session: NamedSession, greet: Callable[[], None]) -> None:
        """Registers a session under its client's name, opens its resume offset in the log, and then calls `greet`."""
        if (former := self._web_clients.get(session.web_client)) is not None:  # its end was not noticed yet
            self.on_end(former)
        self._web_clients[session.web_client] = session
        self._advance_mark()
        self._open(session, greet)

    def _open(self, session: NamedSession, greet: Callable[[], None]) -> None:
        if not session.web_client:  # another connection has taken the name: this client is like any other
            greet()
            return
        command = WebClientOpen(session.web_client, session.socket_id.encode(), self._origin, self.mark)
        write(self._backend, session.shard, command, partial(self._on_opened, session, greet))

    def _try_again(self, session: NamedSession, greet: Callable[[], None]) -> None:
        if not self.retry_open(partial(self._open, session, greet), session.began_at + limits.WEB_JOIN_S):
            session.fail(failure_of(Cause.RESUME_UNAVAILABLE()))

    def _on_opened(self, session: NamedSession, greet: Callable[[], None], error: BusError | None) -> None:
        """Greets a client once the log has opened its offset, or tries again."""
        if not session.web_client:
            greet()
            return
        if error is not None:
            self._unsure[session] = session.shard
            self._try_again(session, greet)
            return
        self._unsure.pop(session, None)
        if (offset := self._offset_of(session)) is not None:
            session.take_offset(offset)
            self._early.append(session)
        elif self._backend.query(session.shard, ResumePosition(session.web_client)) is not None:
            self._try_again(session, greet)  # an earlier connection of the client came to the log later than this one
            return
        greet()
        if offset is None:
            session.fail(_NO_ROOM)

    def _offset_of(self, session: NamedSession) -> WebOffset | None:
        """Returns the client's offset in the log.

        None if the log had no room, or if another connection of the client has taken or released the offset since.
        """
        offset = self._backend.query(session.shard, ResumePosition(session.web_client))
        if offset is None or not offset.number or offset.sockets[-1] != session.socket_id.encode():
            return None
        self._numbers[session.shard] = max(offset.number, self._numbers.get(session.shard, 0))
        return offset

    def on_end(self, session: NamedSession) -> None:
        """Unregisters an ended or replaced session, and logs where its client resumes if it reconnects by name."""
        web_client, session.web_client = session.web_client, b""
        if not web_client:
            return
        del self._web_clients[web_client]
        self._lagging.pop(session, None)
        command = WebClientLeft(web_client, session.socket_id.encode())
        if session.number:
            command = command._replace(mark=session.mark, digests=session.digests_now())
        else:
            self._unsure[session] = session.shard
        self._ended[session] = command
        self.save_now(session)  # ahead of the WebClientOpen of the client's next connection

    def on_lost(self, command: WebClientsLost) -> None:
        """Schedules logging that clients are still connected here, after an entry has declared them lost.

        This node was only cut off.
        """
        for web_client in command.web_clients if command.origin == self._origin else ():
            if (session := self._web_clients.get(web_client)) is not None:
                self._lagging.pop(session, None)
                self.want_saved(session)

    # --- checkpoints --------------------------------------------------------------------------------------------------

    def _encode(self, checkpoints: Iterable[NamedSession]) -> list[tuple[Command, list[NamedSession]]]:
        return [
            (self._checkpoint_of(session), [session]) for session in islice(checkpoints, limits.TABLE_ROWS_PER_STEP)
        ]

    def _checkpoint_of(self, session: NamedSession) -> Command:
        if not session.web_client:
            return self._ended[session]
        if session in self._lagging:
            return WebClientLeft(session.web_client, session.socket_id.encode(), session.mark, session.digests_now())
        return WebClientOpen(session.web_client, session.socket_id.encode(), self._origin, session.mark)

    def _on_saved(self, session: NamedSession, command: Command) -> None:
        if not session.web_client:
            if command is self._ended.get(session):
                del self._ended[session]
                self._unsure.pop(session, None)
        elif isinstance(command, WebClientOpen):
            self._offset_of(session)
        elif session in self._lagging:
            self._lagging[session] = True
        else:  # it has caught up meanwhile
            self.want_saved(session)

    def _on_unsaved(self, session: NamedSession, command: Command) -> None:
        # Otherwise the session has ended, and its last checkpoint has replaced this one.
        if session.web_client or command is self._ended.get(session):
            self.want_saved(session)

    # --- confirming marks ---------------------------------------------------------------------------------------------

    def poll(self, now: float) -> None:
        """Advances the points from which named clients would resume, by pings, and logs those of the slowest.

        Call it once a second, while there is something to do.
        """
        if not self.is_busy:
            return
        self._advance_mark()
        self._flush()
        self._confirm_new_clients()
        self._confirm_due_clients(now)
        if now >= self._log_at:
            self._log_at = now + limits.WEB_MARK_S
            self._save_lagging(now)
            self._log_slowest()

    def _confirm_new_clients(self) -> None:
        """Advances the resume points of newly connected clients, by a ping where needed.

        Those that still catch up are tried again at the next poll.
        """
        early, self._early = self._early, []
        for session in early:
            if not session.web_client:
                continue
            if session.confirm():
                self._queue.append(session)
            else:
                self._early.append(session)

    def _confirm_due_clients(self, now: float) -> None:
        """Advances the resume points of one second's share of the clients, by a ping where needed.

        So each client is reached every WEB_MARK_S.
        """
        for _ in range(len(self._queue) // limits.WEB_MARK_S + 1):
            is_due = self._queue and self._queue[0].asked_at + limits.WEB_MARK_S <= now
            if not is_due:
                break
            session = self._queue.popleft()
            if session.web_client:
                session.confirm()
                self._queue.append(session)

    def _save_lagging(self, now: float) -> None:
        """Saves the clients that are furthest behind as if they had left, so that they hold back no others."""
        behind = [session for session in (*self._early, *self._queue) if self._is_behind(session, now)]
        behind.sort(key=lambda session: session.marked_at)
        for session in behind[: limits.WEB_BEHIND_PER_MARK]:
            self._lagging.setdefault(session, False)
            self.save_now(session)  # also if it was lagging before, or its checkpoint would expire

    def _is_behind(self, session: NamedSession, now: float) -> bool:
        return session.number > 0 and session.web_client != b"" and session.marked_at + limits.WEB_BEHIND_S < now

    def take_back(self, session: NamedSession) -> None:
        """Stops treating a client as lagging. If it was saved as absent, the next flush records that it is here."""
        if self._lagging.pop(session, None) is not None:
            self.want_saved(session)

    def _log_slowest(self) -> None:
        """Logs up to when the slowest client has received all events. If this node dies, its clients resume there."""
        here = (*self._early, *self._queue, *self._ended)
        marks = {session.mark for session in here if session.number and not self._lagging.get(session)}
        if not marks:
            return
        oldest = tuple(map(min, zip(*marks, strict=True)))
        for shard, number in self._numbers.items():
            command = WebClientsAt(self._origin, number, oldest)
            if shard not in self._unsure.values() and command != self._logged.get(shard):
                self._logged[shard] = command
                write(self._backend, shard, command)
