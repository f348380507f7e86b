"""Presence: which users are subscribed to a presence channel, on any node.

The log holds the members (core/state/presence.py). This module reconciles the log with this node's web clients. It
compares the two wherever they may differ, and writes a turn's differences as one operation per shard. So the next
comparison repairs a lost write, or the removals of a leader that took this node for dead.

A client is subscribed once its member is in the log. It gets the member list of that moment, and then changes and
messages in log order. A member outlasts its last connection by the app's grace period, so that nobody notices a reload.

The clients of one user may have different infos. Others see the info of the first one. If a user returns within the
grace period with another info, one operation removes and adds the member, so that everybody sees the new info. That
does not happen while the user also has a client at another node.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import lru_cache, partial
from itertools import groupby, islice
from typing import NamedTuple

import msgspec

from riverbus import limits
from riverbus.commands import COUNTS, OCCUPANCY, PresenceMember, PresenceUpdate
from riverbus.core.loop.steps import Task
from riverbus.core.model.levels import AT_HOME
from riverbus.core.model.presence import MemberChange, Pair, Present, notified_count
from riverbus.core.ports.interfaces import Backend
from riverbus.core.ports.queries import IsPresenceFull, PresenceMembers
from riverbus.core.pusher import subscribing
from riverbus.core.pusher.hooks import hooks_wanted
from riverbus.core.pusher.ports import write
from riverbus.core.pusher.session import WebSession
from riverbus.core.sessions.registry import Registry
from riverbus.messages import BusError, Message, MessageId, OutcomeUnknown
from riverbus.messages.pusher import Failure, Join, Notice, decode_json

ADDED, REMOVED = "pusher_internal:member_added", "pusher_internal:member_removed"
_RETRY_S = 0.2
_MIDDLE = b',"user_info":'  # within JSON text the quotes would have a backslash


def members_of(backend: Backend, channel: bytes) -> list[str]:
    """The ids of a presence channel's members, as this node's replica has them. `channel` is the name on the bus."""
    return [member.decode() for member in backend.query(backend.shard_of(channel), PresenceMembers(channel))]


class _Wait(NamedTuple):
    """A subscription that waits for the log: the request, when it came, and the signed info."""

    wanted: Join
    since: float
    info: bytes


@dataclass(eq=False, slots=True)
class _Local:
    """A member that this node has, or had until `until`. `web_clients` have the infos that were signed for them.

    `info` is that of the first client. It changes only when all clients have left and another one comes.
    """

    hooks: int
    info: bytes = b""
    web_clients: dict[WebSession, _Wait | bytes] = field(default_factory=dict)
    until: float = 0.0


class Presence:
    def __init__(self, registry: Registry, origin: int) -> None:
        """`origin` is this process's boot id, which names it in the log."""
        self._registry = registry
        self._backend = registry.backend
        self._origin = origin
        self._local: dict[Pair, _Local] = {}
        self._audience: dict[bytes, dict[WebSession, bytes]] = {}  # by channel: subscribed clients, and their members
        self._lists: dict[bytes, subscribing.Answer] = {}  # by channel: the answer for a client that subscribes now
        self._unsure: defaultdict[int, dict[Pair, None]] = defaultdict(dict)  # by shard: to be compared with the log
        self._writing: set[int] = set()  # shards with a write in flight
        self._unknown: set[int] = set()  # shards where a write of unknown outcome may still be applied
        self._is_turn_asked = False

    # --- clients come and go ------------------------------------------------------------------------------------------

    def join(self, session: WebSession, wanted: Join, channel: bytes) -> None:
        """Joins an authorized client to the channel. It is answered once its member is in the log."""
        if session in self._audience.get(channel, ()):
            self._send_list(session, channel)
            return
        if channel in session.member_of:
            return  # it waits already
        try:
            signed_in = None if wanted.channel_data else session.signed_in
            member, info = signed_in or read_member(wanted.channel_data or "", session.app.member_bytes_max)
        except ValueError as error:
            subscribing.refuse(session, wanted.channel, str(error), 401)
            return
        present = self._members(channel)
        if member not in present and len(present) >= session.app.members_max:
            self._refuse_full(session, wanted, channel)
            return
        wait = _Wait(wanted, self._backend.time(), info)
        self.hold(session, channel, member, wait, hooks_wanted(session.app) & ~COUNTS)

    def hold(
        self,
        session: WebSession,
        channel: bytes,
        member: bytes,
        web_client: _Wait | bytes = b"",
        hooks: int = 0,
    ) -> None:
        """Keeps the member in the channel for this client.

        A client that waits is subscribed once the log has the member.
        """
        local = self._local.setdefault((channel, member), _Local(hooks))
        local.hooks |= hooks
        if not local.web_clients:
            local.info = web_client.info if isinstance(web_client, _Wait) else web_client
        local.web_clients[session] = web_client
        session.member_of[channel] = member
        self._recheck((channel, member))

    def occupy(self, session: WebSession, channel: bytes) -> None:
        """The client has subscribed to a channel without members. Its app may want to know which ones are occupied."""
        can_count = self._backend.view.levels[self._backend.shard_of(channel)] >= AT_HOME
        if hooks := hooks_wanted(session.app) & (OCCUPANCY | COUNTS if can_count else OCCUPANCY):
            self.hold(session, channel, b"", hooks=hooks)

    def web_clients_of(self, pair: Pair) -> list[WebSession]:
        """The clients of this member on this node."""
        local = self._local.get(pair)
        return [] if local is None else list(local.web_clients)

    def signed_id(self, channel: bytes, member: bytes) -> int | str:
        """The id of a member of one of this node's clients, as the app's backend has signed it."""
        return _ids.decode(parts_of(self._local[channel, member].info)[0])

    def quit(self, session: WebSession, channel: bytes, grace_s: float = 0.0) -> None:
        """Removes the client from the channel. `grace_s` is for a lost connection, whose client may return."""
        member = session.member_of.pop(channel, None)
        if member is None:
            return
        audience = self._audience.get(channel, {})
        audience.pop(session, None)
        if not audience:
            self._audience.pop(channel, None)
            self._lists.pop(channel, None)
        local = self._local[channel, member]
        del local.web_clients[session]
        local.until = max(local.until, self._backend.time() + grace_s)
        if not local.web_clients:
            self._backend.schedule(local.until, partial(self._recheck, (channel, member)))

    def on_end(self, session: WebSession) -> None:
        for channel in list(session.member_of):
            self.quit(session, channel, session.app.grace_s)

    def on_writable(self, session: WebSession) -> None:
        """Sends the current lists to a client that missed changes while its socket was full, as after a reconnect.

        Its subscriptions that have waited for room go on.
        """
        missed, session.missed_members = session.missed_members, {}
        for channel in missed:
            if session in self._audience.get(channel, ()):
                self._send_list(session, channel)
            elif channel in session.member_of:
                self._recheck((channel, session.member_of[channel]))

    # --- reconciling the log ------------------------------------------------------------------------------------------

    def _recheck(self, pair: Pair) -> None:
        self._unsure[self._backend.shard_of(pair[0])][pair] = None
        if not self._is_turn_asked:
            self._is_turn_asked = True
            self._backend.schedule(self._backend.time(), self._on_turn)

    def _on_turn(self) -> None:
        self._is_turn_asked = True  # until the task ends
        if not self._registry.queue.advance(task := self._compare_all()):  # now, to be in this turn's batch
            self._registry.spawn(task)

    def _compare_all(self) -> Task[None]:
        while shards := [shard for shard, pairs in self._unsure.items() if pairs and shard not in self._writing]:
            for shard in shards:
                if shard not in self._writing:
                    self._compare(shard)
                yield 5 + min(len(self._unsure[shard]), limits.PRESENCE_UPDATE_MAX)
        self._is_turn_asked = False

    def _compare(self, shard: int) -> None:
        """Subscribes the clients whose members are in the log, and writes the differences."""
        if shard in self._unknown:  # an empty write is ordered behind the unknown one, and so settles its outcome
            self._write(shard, PresenceUpdate(self._origin))
            return
        now = self._backend.time()
        come: list[PresenceMember] = []
        gone: list[Pair] = []
        size = notified = 0
        pairs = self._unsure[shard]
        for pair in list(islice(pairs, limits.PRESENCE_UPDATE_MAX)):
            local = self._local.get(pair)
            is_here = local is not None and (bool(local.web_clients) or now < local.until)
            members = self._members(pair[0])
            present = members.get(pair[1])
            is_old = local is not None and present is not None and self._is_old(present, local)
            if is_here == self._is_held(present) and not is_old:
                if self._registry.queue.left <= 0:
                    continue
                del pairs[pair]
                if local is not None and is_here:
                    self._registry.queue.spend(80 * self._subscribe(pair, local))  # each gets the list of members
                else:
                    self._local.pop(pair, None)
                continue
            if local is not None and is_here:
                come.append(PresenceMember(*pair, local.info, local.hooks))
                size += len(local.info)
            if is_old or not is_here:
                gone.append(pair)
            notified += notified_count(members, pair[1], self._origin) * (1 + is_old)
            if size > limits.ENTRY_BYTES_TARGET or notified > limits.PRESENCE_NOTIFIED_MAX:
                break
            if len(come) + len(gone) >= limits.PRESENCE_UPDATE_MAX:
                break
        if come or gone:
            self._write(shard, PresenceUpdate(self._origin, tuple(come), tuple(gone)))

    def _members(self, channel: bytes) -> Mapping[bytes, Present]:
        return self._backend.query(self._backend.shard_of(channel), PresenceMembers(channel))

    def _is_held(self, present: Present | None) -> bool:
        return present is not None and self._origin in present.origins

    def _is_old(self, present: Present, local: _Local) -> bool:
        """Does the log have the user's info from before the user left, while only this node has clients of the user?"""
        return present.origins == (self._origin,) and bool(local.web_clients) and present.info != local.info

    def _write(self, shard: int, command: PresenceUpdate) -> None:
        self._writing.add(shard)
        write(self._backend, shard, command, partial(self._on_written, shard))

    def _on_written(self, shard: int, error: BusError | None) -> None:
        """A write has ended, and may or may not be in the log. The shard is compared again."""
        now, pause_s = self._backend.time(), 0.0
        if error is not None:
            if isinstance(error, OutcomeUnknown):
                self._unknown.add(shard)
            self._give_up(shard, now - limits.WEB_JOIN_S)
            pause_s = _RETRY_S
        else:
            self._unknown.discard(shard)
            if self._backend.query(shard, IsPresenceFull()):
                self._on_full(shard)
        self._backend.schedule(now + pause_s, partial(self._go_on, shard))

    def _go_on(self, shard: int) -> None:
        self._writing.discard(shard)
        if self._unsure[shard] and not self._is_turn_asked:
            self._on_turn()

    def _give_up(self, shard: int, since: float) -> None:
        """Disconnects clients that waited too long: pusher-js reconnects, but never retries a refused subscription."""
        locals_ = [local for pair in self._unsure[shard] if (local := self._local.get(pair)) is not None]
        for session, wait in [web_client for local in locals_ for web_client in local.web_clients.items()]:
            if isinstance(wait, _Wait) and wait.since < since:
                session.fail(Failure(4100, "this member can't be written to the log now"))

    def _on_full(self, shard: int) -> None:
        """The shard is full and left some members out.

        Clients that wait are refused; no other member is tried again.
        """
        pairs = self._unsure[shard]
        for pair in [pair for pair in pairs if pair in self._local]:
            if self._is_held(self._members(pair[0]).get(pair[1])):
                continue
            for session, wait in list(self._local[pair].web_clients.items()):
                if isinstance(wait, _Wait):
                    self.quit(session, pair[0])
                    subscribing.refuse(session, wait.wanted.channel, "the cluster has as many members as it may", 413)
            if self._local[pair].web_clients:
                del pairs[pair]

    # --- notifying clients --------------------------------------------------------------------------------------------

    def _subscribe(self, pair: Pair, local: _Local) -> int:
        """Returns how many clients have waited for it."""
        channel, member = pair
        members = self._members(channel)
        subscribed = 0
        for session, wait in list(local.web_clients.items()):
            if not isinstance(wait, _Wait):
                continue
            most = session.app.members_max
            if len(members) > most and member not in islice(members, most):  # many have come at the same time
                self._refuse_full(session, wait.wanted, channel)
                continue
            if session.is_blocked:  # the lists of all its channels may be more than a client can leave unread
                session.missed_members[channel] = None
                continue
            subscribing.with_history(session, wait.wanted, channel, partial(self._confirm, session, pair, local, wait))
            subscribed += 1
        return subscribed

    def _confirm(self, session: WebSession, pair: Pair, local: _Local, wait: _Wait, recent: list[Message]) -> None:
        channel, member = pair
        if local.web_clients.get(session) is wait:
            local.web_clients[session] = local.info if wait.info == local.info else wait.info  # one copy for all
            self._audience.setdefault(channel, {})[session] = member
            subscribing.confirm(session, wait.wanted, channel, recent, self._list_for(session, channel))

    def _refuse_full(self, session: WebSession, wanted: Join, channel: bytes) -> None:
        self.quit(session, channel)
        reason = f"a channel may have {session.app.members_max} members: the app's setting is members"
        subscribing.refuse(session, wanted.channel, reason, 413)

    def _list_for(self, session: WebSession, channel: bytes) -> subscribing.Answer:
        """The list for one client, with the info that was signed for it.

        Others may see an older info of the same user.
        """
        members, member = self._members(channel), session.member_of[channel]
        info = self._local[channel, member].web_clients[session]
        if member in members and isinstance(info, bytes) and members[member].info != info:
            return subscribing.Answer(list_of({**members, member: Present(info, ())}))
        return self._list(channel)

    def _list(self, channel: bytes) -> subscribing.Answer:
        """The list of a channel. It is made once for all clients that get it before the next change."""
        if (known := self._lists.get(channel)) is None:
            members = self._members(channel)
            known = self._lists[channel] = subscribing.Answer(list_of(members))
        return known

    def _send_list(self, session: WebSession, channel: bytes) -> None:
        if session.is_blocked:
            session.missed_members[channel] = None
            return

        def send(last_id: MessageId) -> None:
            self._registry.fanout.spill()
            if session in self._audience.get(channel, ()):
                self._list_for(session, channel).give(session, channel[len(session.app.prefix) :].decode(), last_id)

        self._registry.reads.call(
            partial(self._backend.history.last_id, channel), send, session.on_unreadable, is_patient=True
        )

    def on_presence_update(self, command: PresenceUpdate, changes: Sequence[MemberChange]) -> None:
        """Follows an applied update of presence, from any node."""
        # Compare again if the log may now disagree with this node: a leader took this node for dead, its clients have
        # changed since the write, or a user's last client at another node has left and the logged info is stale.
        came = [each[:2] for each in command.come] if command.origin == self._origin else []
        for pair in [pair for pair in command.gone if pair in self._local] + [p for p in came if p not in self._local]:
            self._recheck(pair)
        for channel, some in groupby(changes, lambda change: change.channel):
            self._lists.pop(channel, None)
            if (web_clients := self._audience.get(channel)) is not None:
                self._send_changes(channel, web_clients, list(some))

    def _send_changes(self, channel: bytes, web_clients: dict[WebSession, bytes], changes: list[MemberChange]) -> None:
        """Sends the changes to subscribed clients. No client gets those of its own member."""
        self._registry.fanout.spill()
        concerned = {change.member for change in changes}
        joined: dict[str, bytes] = {}  # by the encoder's key: one append for each client
        for session, member in web_clients.items():
            if session.is_blocked:
                session.missed_members[channel] = None
                continue
            key = session.encoder.key
            if member in concerned:
                session.send(_frames(session, channel, [change for change in changes if change.member != member]))
                continue
            if key not in joined:
                joined[key] = _frames(session, channel, changes)
            session.send(joined[key])

    def on_state_replaced(self, shard: int) -> None:
        """A snapshot has replaced the shard's state, and its changes are unknown: sends every list again."""
        self._lists.clear()
        for pair in self._local:
            if self._backend.shard_of(pair[0]) == shard:
                self._recheck(pair)
        for channel, web_clients in self._audience.items():
            if self._backend.shard_of(channel) == shard:
                for session in web_clients:
                    self._send_list(session, channel)


def _frames(session: WebSession, channel: bytes, changes: Sequence[MemberChange]) -> bytes:
    name = channel[len(session.app.prefix) :].decode()
    frames = []
    for change in changes:
        data = msgspec.Raw(change.info) if change.has_come else {"user_id": parts_of(change.info)[0]}
        frames.append(session.encoder.notice(Notice(ADDED if change.has_come else REMOVED, data, name)))
    return b"".join(frames)


# --- a member's signed data, as the log stores it and as web clients get it -------------------------------------------
# It stays JSON all the way: `{"user_id":ID,"user_info":ANYTHING}`.


class _Signed(msgspec.Struct):
    """`channel_data`, as an app's backend signs it."""

    user_id: int | str
    user_info: msgspec.Raw = msgspec.Raw(b"null")


_signed = msgspec.json.Decoder(_Signed)
_ids: msgspec.json.Decoder[int | str] = msgspec.json.Decoder(int | str)


def read_member(channel_data: str, bytes_max: int = limits.WEB_USER_BYTES_MAX) -> tuple[bytes, bytes]:
    """The member's id and info. Raises ValueError, which says what is wrong."""
    try:
        signed = decode_json(_signed, channel_data)
    except RecursionError:
        raise ValueError("channel_data is nested too deeply") from None
    return member_of(signed.user_id, signed.user_info, bytes_max)


def member_of(user_id: int | str, user_info: msgspec.Raw, bytes_max: int) -> tuple[bytes, bytes]:
    """Like `read_member`, for values that are decoded already."""
    member = str(user_id)
    if not 0 < len(member) <= limits.WEB_USER_LENGTH_MAX:
        raise ValueError(f"a user's id has 1 to {limits.WEB_USER_LENGTH_MAX} characters")
    info = b'{"user_id":%b%b%b}' % (msgspec.json.encode(user_id), _MIDDLE, bytes(user_info))
    if len(info) > bytes_max:
        raise ValueError(
            f"this user has {len(info)} bytes, and may have {bytes_max}: the app's setting is member_bytes"
        )
    return member.encode(), info


def parts_of(info: bytes) -> tuple[msgspec.Raw, msgspec.Raw]:
    """`user_id` and `user_info`, as JSON."""
    user_id, _, user_info = info[len(b'{"user_id":') : -1].partition(_MIDDLE)
    return msgspec.Raw(user_id), msgspec.Raw(user_info or b"null")


def _listed(member: bytes, info: bytes) -> tuple[bytes, bytes]:
    """The id, and the `id:info` pair, as JSON."""
    user_id, user_info = parts_of(info)
    return bytes(user_id), b"%b:%b" % (msgspec.json.encode(member.decode()), bytes(user_info))


# Each change rebuilds a channel's whole list. Large infos stay out of the cache, which outlasts their members.
_cached = lru_cache(16_384)(_listed)


def list_of(members: Mapping[bytes, Present]) -> msgspec.Raw:
    """The list of members that a client gets when it subscribes."""
    parts = [
        (_cached if len(present.info) <= limits.WEB_USER_BYTES_MAX else _listed)(member, present.info)
        for member, present in members.items()
    ]
    ids, infos = b",".join([user_id for user_id, _ in parts]), b",".join([info for _, info in parts])
    return msgspec.Raw(b'{"presence":{"ids":[%b],"hash":{%b},"count":%d}}' % (ids, infos, len(parts)))
