"""Implements presence channels, which track the users that are subscribed to a channel on any node.

The members are replicated through the Raft log (core/state/presence.py), and this module reconciles the replicated
members with the clients on this node. Whenever the two may differ, it compares them. The differences found in one event
loop iteration are written as one operation per shard. The next comparison therefore repairs a lost write, and restores
members that a leader removed because it believed that this node had crashed.

A client's subscription begins once its member is in the log. The client receives the member list as of that moment,
followed by member changes and messages in log order. A member remains for the app's grace period after its last
connection ends, so that other users do not notice a page reload.

Several clients of one user may have different `user_info` values, and other users see the value of the first client. If
a user reconnects within the grace period with a new value, a single operation replaces the value, so that all clients
see it. The user has not left, so webhooks receive nothing. The replacement waits while another node has the user too.

A shard that is full does not store new members. A client that is still waiting for its subscription then receives an
error. Signed-in users, occupied channels and already subscribed clients are unaffected locally, and their members are
written again, oldest first, when the shard has free capacity.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import groupby, islice
from typing import NamedTuple

import msgspec

from riverbus import limits
from riverbus.commands import COUNTS, OCCUPANCY, PresenceMember, PresenceUpdate
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import PRESENCE_FULL
from riverbus.core.model.presence import UNFETCHED, MemberChange, Pair, Present, notified_count
from riverbus.core.ports.queries import IsPresenceFull, PresenceMembers
from riverbus.core.pusher import subscribing
from riverbus.core.pusher.hooks import hooks_wanted
from riverbus.core.pusher.member_lists import MIDDLE, MemberList, parts_of
from riverbus.core.pusher.ports import write
from riverbus.core.pusher.session import Past, WebSession
from riverbus.core.sessions.registry import Registry
from riverbus.messages import BusError, MessageId, OutcomeUnknown
from riverbus.messages.pusher import USER_CHANNEL, BadRequest, Join, Notice, decode_json, failure_of
from riverbus.messages.refusals import Cause

ADDED, REMOVED = "pusher_internal:member_added", "pusher_internal:member_removed"
_RETRY_S = 0.2
_FIRST_RETRIES = 16  # members that find out whether there is room; their number doubles while there is
_COMPARE_US, _FETCH_US, _ANSWER_US = 5, 20, 80


class _Wait(NamedTuple):
    """A subscription that waits for the log: the request, when it came, and the signed info."""

    wanted: Join
    since: float
    info: bytes
    may_lag: bool  # it also waits for a read index, because its member needs no new write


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
    """Keeps the log's presence members in step with this process's clients, and sends those the changes."""

    def __init__(self, registry: Registry, origin: int) -> None:
        """Starts with no members. `origin` is this process's boot id, which names it in the log."""
        self._registry = registry
        self._backend = registry.backend
        self._origin = origin
        self._local: dict[Pair, _Local] = {}
        self._audience: dict[bytes, dict[WebSession, bytes]] = {}  # by channel: subscribed clients, and their members
        self._channels = Counter[bytes]()  # how many members of `_local` each has
        self._lists: dict[bytes, MemberList] = {}  # by channel
        self._generations = Counter[int]()  # by shard: how often its state was replaced
        self._outdated: dict[int, dict[bytes, None]] = {}  # by shard: channels whose clients need a list since then
        self._unfetched: dict[bytes, dict[Pair, None]] = {}  # by channel: to be compared once the gateway has it
        self._left_out: dict[int, OrderedDict[Pair, None]] = {}  # by shard, which then has a timer; the oldest first
        self._unsure: defaultdict[int, dict[Pair, None]] = defaultdict(dict)  # by shard: to be compared with the log
        self._writing: set[int] = set()  # shards with a write in flight
        self._unknown: set[int] = set()  # shards where a write of unknown outcome may still be applied
        self._is_turn_asked = False

    # --- clients come and go ------------------------------------------------------------------------------------------

    def join(self, session: WebSession, wanted: Join, channel: bytes, has_waited: bool) -> None:
        """Joins an authorized client to the channel. It is answered once its member is in the log.

        `has_waited` is True if the join has already been delayed for a rate (join_pace.py).
        """
        if session in self._audience.get(channel, ()):
            self._send_list(session, channel)
            return
        if channel in session.member_of:
            return  # it waits already
        try:
            signed_in = None if wanted.channel_data else session.signed_in
            member, info = signed_in or read_member(wanted.channel_data or "", session.app.member_bytes_max)
        except BadRequest as error:
            subscribing.refuse(session, wanted.channel, error.reason)
            return
        present = self._members(channel)
        if member not in present and len(present) >= session.app.members_max:
            self._refuse_full(session, wanted, channel)
            return
        pair = channel, member
        is_new = member not in present and pair not in self._local and not session.may_resume(channel)
        again = partial(subscribing.enter, self, session, wanted, channel, has_waited=True)
        if not has_waited and session.pusher.join_pace.delays(session, channel, again, member if is_new else b""):
            return
        wait = _Wait(wanted, self._backend.time(), info, may_lag=pair in self._local)
        self.hold(session, channel, member, wait, hooks_wanted(session.app) & ~COUNTS)
        if wait.may_lag:
            self._catch_up(session, pair, wait)

    def _catch_up(self, session: WebSession, pair: Pair, wait: _Wait) -> None:
        """Lets a client subscribe once this process has applied the events from before its request."""
        backend = self._backend

        def on_read_index(error: BusError | None) -> None:
            local = self._local.get(pair)
            if local is None or local.web_clients.get(session) is not wait:
                return
            if error is None:
                local.web_clients[session] = wait._replace(may_lag=False)
                self._recheck(pair)
            elif backend.time() > wait.since + limits.WEB_JOIN_S:
                session.fail(failure_of(Cause.MEMBER_NOT_STORED()))
            else:
                backend.schedule(backend.time() + _RETRY_S, partial(self._catch_up, session, pair, wait))

        backend.await_read_index([backend.shard_of(pair[0])], on_read_index)

    def hold(
        self,
        session: WebSession,
        channel: bytes,
        member: bytes,
        web_client: _Wait | bytes = b"",
        hooks: int = 0,
    ) -> None:
        """Registers the client as this member of the channel, and schedules adding the member to the log if needed.

        A client that waits is subscribed once the log has the member.
        """
        pair = channel, member
        if (local := self._local.get(pair)) is None:
            local = self._local[pair] = _Local(hooks)
            self._channels[channel] += 1
        local.hooks |= hooks
        if not local.web_clients:
            local.info = web_client.info if isinstance(web_client, _Wait) else web_client
        local.web_clients[session] = web_client
        session.member_of[channel] = member
        is_left_out = self._left_out and pair in self._left_out.get(self._backend.shard_of(channel), ())
        if isinstance(web_client, _Wait) or not is_left_out:
            self._recheck(pair)

    @property
    def has_members(self) -> bool:
        return bool(self._local)

    def has_members_in(self, channel: bytes) -> bool:
        """True if this process has a member of the channel, whether or not the log has it."""
        return channel in self._channels

    def web_clients_of(self, pair: Pair) -> list[WebSession]:
        local = self._local.get(pair)
        return [] if local is None else list(local.web_clients)

    def occupy(self, session: WebSession, channel: bytes) -> None:
        """Marks a channel without members as occupied by this client, if webhooks want occupancy or counts."""
        if hooks := hooks_wanted(session.app) & (OCCUPANCY | COUNTS):
            self.hold(session, channel, b"", hooks=hooks)

    def end_grace(self, pair: Pair) -> None:
        """Lets a member go without waiting for its lost connections to return."""
        if (local := self._local.get(pair)) is not None:
            local.until = 0.0
            self._recheck(pair)

    def signed_id(self, channel: bytes, member: bytes) -> int | str:
        """Returns the id of a member of one of this node's clients, as the app's backend has signed it."""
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
        session.missed_members.pop(channel, None)
        local = self._local[channel, member]
        del local.web_clients[session]
        local.until = max(local.until, self._backend.time() + grace_s)
        if not local.web_clients:
            self._backend.schedule(local.until, partial(self._recheck, (channel, member)))

    def on_end(self, session: WebSession) -> None:
        for channel in list(session.member_of):
            self.quit(session, channel, session.grace_s or session.app.grace_s)

    def on_writable(self, session: WebSession) -> None:
        """Sends the current lists to a client that missed changes while its backlog was full, as after a reconnect.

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
        """Schedules a check that adds this channel member to the log or removes it, to match the local clients."""
        self._unsure[self._backend.shard_of(pair[0])][pair] = None
        if not self._is_turn_asked:
            self._is_turn_asked = True
            self._backend.schedule(self._backend.time(), self._on_turn)

    def _on_turn(self) -> None:
        self._is_turn_asked = True  # until the task ends
        self._start(self._compare_all())  # now, to be in this turn's batch

    def _start(self, task: Task[None]) -> None:
        """Runs a task for one quantum, and leaves the rest to the run queue."""
        queue = self._registry.queue
        if not queue.advance(task) and not queue.park(partial(queue.add, task)):
            self._registry.spawn(task)

    def on_fetched(self, channel: bytes) -> None:
        """Resumes the joins and leaves that have waited for this gateway to fetch the channel's members."""
        for pair in self._unfetched.pop(channel, ()):
            self._recheck(pair)

    def _compare_all(self) -> Task[None]:
        while shards := [shard for shard, pairs in self._unsure.items() if pairs and shard not in self._writing]:
            for shard in shards:
                if shard not in self._writing:
                    self._compare(shard)
                yield 5 + min(len(self._unsure[shard]), limits.MEMBER_CHANGES_MAX)
        self._is_turn_asked = False

    def _compare(self, shard: int) -> None:
        """Submits the local joins and leaves that the log lacks, and subscribes clients whose members it has."""
        if shard in self._unknown:  # an empty write is ordered behind the unknown one, and so settles its outcome
            self._write(shard, PresenceUpdate(self._origin))
            return
        now = self._backend.time()
        come: list[PresenceMember] = []
        gone: list[Pair] = []
        size = notified = 0
        pairs = self._unsure[shard]
        queue = self._registry.queue
        for pair in list(islice(pairs, limits.MEMBER_CHANGES_MAX)):
            channel, member = pair
            local = self._local.get(pair)
            is_here = local is not None and (bool(local.web_clients) or now < local.until)
            members = self._members(channel)
            if members is UNFETCHED:
                del pairs[pair]
                self._unfetched.setdefault(channel, {})[pair] = None
                queue.spend(_FETCH_US)
                continue
            present = members.get(member)
            is_old = local is not None and present is not None and self._is_old(shard, present, local)
            is_log_right = is_here == self._is_held(present) and not is_old
            if is_log_right:
                if queue.left <= 0:
                    break
                self._settle(shard, pair, local if is_here else None, members)
                continue
            if local is not None and is_here:
                come.append(PresenceMember(*pair, local.info, local.hooks))
                size += len(local.info)
            if is_old or not is_here:
                gone.append(pair)
            # After a leader has taken this node for dead, it has more subscribers than the log has members.
            subscribers = len(self._audience.get(channel, ())) if present is None else 0
            changes = 2 if is_old else 1  # a member with an old info is removed, and then added
            notified += changes * max(subscribers, notified_count(members, member, self._origin))
            is_write_full = size > limits.ENTRY_BYTES_TARGET or len(come) + len(gone) >= limits.MEMBER_CHANGES_MAX
            if is_write_full or notified > limits.PRESENCE_NOTIFIED_MAX:
                break
        if come or gone:
            self._write(shard, PresenceUpdate(self._origin, tuple(come), tuple(gone)))

    def _settle(self, shard: int, pair: Pair, local: _Local | None, members: Mapping[bytes, Present]) -> None:
        """Completes a join or leave that the log reflects: subscribes the member's waiting clients, or forgets it.

        `local` is None if the member has left. A join stays pending until the channel's member list is encoded.
        """
        channel, member = pair
        queue = self._registry.queue
        if local is not None and member and not self._list(channel).extend(members):
            queue.spend(limits.QUANTUM_US)
            return
        queue.spend(_COMPARE_US)
        del self._unsure[shard][pair]
        if shard in self._left_out:
            self._left_out[shard].pop(pair, None)
        if local is None:
            self._forget(pair)
        elif member:  # no client waits for a user's or an occupied channel's member
            queue.spend(_ANSWER_US * self._subscribe(pair, local))

    def _forget(self, pair: Pair) -> None:
        if self._local.pop(pair, None) is None:
            return
        channel = pair[0]
        self._channels[channel] -= 1
        if not self._channels[channel]:
            del self._channels[channel]
            self._lists.pop(channel, None)

    def _members(self, channel: bytes) -> Mapping[bytes, Present]:
        return self._backend.query(self._backend.shard_of(channel), PresenceMembers(channel))

    def _is_held(self, present: Present | None) -> bool:
        """True if the log has the member as one of this process's."""
        return present is not None and self._origin in present.origins

    def _is_old(self, shard: int, present: Present, local: _Local) -> bool:
        """True if the log's info of a user is to be replaced, because only this node has clients of the user.

        A full shard keeps the old info if the new info is longer.
        """
        if present.origins != (self._origin,) or not local.web_clients or present.info == local.info:
            return False
        return len(local.info) <= len(present.info) or not self._backend.query(shard, IsPresenceFull())

    def _write(self, shard: int, command: PresenceUpdate) -> None:
        self._writing.add(shard)
        write(self._backend, shard, command, partial(self._on_written, shard, command))

    def _on_written(self, shard: int, command: PresenceUpdate, error: BusError | None) -> None:
        """Schedules the shard's next comparison when a write has ended, whether or not it is in the log.

        After an error, clients that have waited too long are disconnected.
        """
        now = self._backend.time()
        if error is None:
            self._unknown.discard(shard)
            self._backend.schedule(now, partial(self._on_applied, shard, command))  # a gateway gets its effect next
            return
        if isinstance(error, OutcomeUnknown):
            self._unknown.add(shard)
        self._start(self._give_up(shard, now - limits.WEB_JOIN_S))

    def _on_applied(self, shard: int, command: PresenceUpdate) -> None:
        if self._backend.query(shard, IsPresenceFull()):
            self._start(self._on_full(shard, command))
            return
        if shard in self._left_out:  # the first of them may be those of this write
            self._retry(shard, _FIRST_RETRIES + 3 * len(command.come))
        self._go_on(shard)

    def _go_on(self, shard: int) -> None:
        self._writing.discard(shard)
        if self._unsure[shard] and not self._is_turn_asked:
            self._on_turn()

    def _give_up(self, shard: int, since: float) -> Task[None]:
        """Disconnects clients that waited too long: pusher-js reconnects, but never retries a refused subscription."""
        for pair in list(self._unsure[shard]):
            late = [session for session, wait in self._waiting(pair) if wait.since < since]
            for session in late:
                session.fail(failure_of(Cause.MEMBER_NOT_STORED()))
            yield 2 + _ANSWER_US * len(late)
        self._backend.schedule(self._backend.time() + _RETRY_S, partial(self._go_on, shard))

    def _waiting(self, pair: Pair) -> list[tuple[WebSession, _Wait]]:
        """Returns the clients of a member that wait for their subscription."""
        local = self._local.get(pair)
        if local is None or not pair[1]:
            return []
        return [(session, wait) for session, wait in local.web_clients.items() if isinstance(wait, _Wait)]

    # --- a full shard -------------------------------------------------------------------------------------------------

    def _on_full(self, shard: int, command: PresenceUpdate) -> Task[None]:
        """Refuses the waiting subscriptions of members that a full shard has left out of an applied write.

        Members that still have clients are retried when there is room.
        """
        for channel, member, _, _ in command.come:
            members = self._members(channel)
            if members is not UNFETCHED and not self._is_held(members.get(member)):
                self._refuse_waiting((channel, member))
                self._wait_for_room(shard, (channel, member))
                yield _ANSWER_US
            yield _COMPARE_US
        self._go_on(shard)

    def _refuse_waiting(self, pair: Pair) -> None:
        for session, wait in self._waiting(pair):
            self.quit(session, pair[0])
            session.counters.drop(PRESENCE_FULL, session.label)
            subscribing.refuse(session, wait.wanted.channel, Cause.PRESENCE_FULL())

    def _wait_for_room(self, shard: int, pair: Pair) -> None:
        """Queues a member that a full shard has refused for a retry, if it still has clients.

        It is reported once, however often it is tried.
        """
        local = self._local[pair]
        if not local.web_clients:
            local.until = 0.0  # nobody sees this member, so it needs no grace period
            return
        del self._unsure[shard][pair]
        if shard not in self._left_out:
            self._left_out[shard] = OrderedDict()
            self._poll_later(shard)
        if pair not in self._left_out[shard]:
            self._left_out[shard][pair] = None
            _report_left_out(next(iter(local.web_clients)), pair)

    def _poll_later(self, shard: int) -> None:
        self._backend.schedule(self._backend.time() + limits.PRESENCE_RETRY_S, partial(self._poll_for_room, shard))

    def _poll_for_room(self, shard: int) -> None:
        """Retries adding the members that a full shard has refused, if it has room now, and schedules the next check.

        Room may come without a change of members, as by a higher budget.
        """
        if not self._left_out[shard]:
            del self._left_out[shard]
            return
        self._poll_later(shard)
        if not self._backend.query(shard, IsPresenceFull()):
            self._retry(shard, _FIRST_RETRIES)

    def _retry(self, shard: int, count: int) -> None:
        for pair in islice(self._left_out[shard], count):
            self._recheck(pair)

    # --- notifying clients --------------------------------------------------------------------------------------------

    def _subscribe(self, pair: Pair, local: _Local) -> int:
        """Subscribes the clients that wait for this member to be in the log, and returns how many have waited."""
        channel, member = pair
        count = len(self._members(channel))
        waiting = [(session, wait) for session, wait in self._waiting(pair) if not wait.may_lag]
        for session, wait in waiting:
            most = session.app.members_max
            if count > most and not self._list(channel).is_among_first(member, most):  # many have come at once
                self._refuse_full(session, wait.wanted, channel)
                continue
            if session.is_blocked:  # the lists of all its channels may be more than a client can leave unread
                session.missed_members[channel] = None
                continue
            subscribing.with_history(session, wait.wanted, channel, partial(self._confirm, session, pair, local, wait))
        return len(waiting)

    def _confirm(self, session: WebSession, pair: Pair, local: _Local, wait: _Wait, past: Past) -> None:
        """Subscribes a client and sends it the member list, unless it has stopped waiting."""
        channel, member = pair
        if local.web_clients.get(session) is wait:
            local.web_clients[session] = local.info if wait.info == local.info else wait.info  # one copy for all
            self._audience.setdefault(channel, {})[session] = member
            session.missed_members.pop(channel, None)
            subscribing.confirm(session, wait.wanted, channel, past, self._list_for(session, channel))

    def _refuse_full(self, session: WebSession, wanted: Join, channel: bytes) -> None:
        self.quit(session, channel)
        reason = Cause.MEMBERS_TOO_MANY(most=session.app.members_max)
        subscribing.refuse(session, wanted.channel, reason)

    def _list_for(self, session: WebSession, channel: bytes) -> subscribing.Answer:
        member = session.member_of[channel]
        info = self._local[channel, member].web_clients[session]
        assert isinstance(info, bytes)
        return self._list(channel).answer(self._members(channel), member, info)

    def _list(self, channel: bytes) -> MemberList:
        generation = self._generations[self._backend.shard_of(channel)] if self._generations else 0
        known = self._lists.get(channel)
        if known is None or known.generation != generation:
            known = self._lists[channel] = MemberList(generation)
        return known

    def _send_list(self, session: WebSession, channel: bytes) -> None:
        """Sends the list again to a subscribed client, which gets no changes until then."""
        session.missed_members[channel] = None
        if not session.is_blocked:
            self._start(self._sending_list(session, channel))

    def _sending_list(self, session: WebSession, channel: bytes) -> Task[None]:
        """Completes the channel's member list in steps, and sends it if the client can still take it."""

        def read() -> tuple[Mapping[bytes, Present], MessageId]:
            return self._members(channel), self._backend.history.last_id(channel)

        reads = self._registry.reads
        while True:
            try:
                members, last_id = yield from fetching(reads.volume, read, is_patient=True)
            except OSError as error:
                session.on_unreadable(reads.report(error))
                return
            if session.is_blocked or session not in self._audience.get(channel, ()):
                return
            if members is not UNFETCHED and self._list(channel).extend(members):
                break
            yield limits.QUANTUM_US
        self._registry.fanout.spill()
        self._registry.queue.spend(_ANSWER_US)
        session.missed_members.pop(channel, None)
        self._list_for(session, channel).give(session, channel[len(session.app.prefix) :].decode(), last_id)

    def on_presence_update(self, command: PresenceUpdate, changes: Sequence[MemberChange]) -> None:
        """Updates member lists and notifies subscribers after joins and leaves from any node were applied."""
        # Compare again if the log may now disagree with this node: a leader took this node for dead, its clients have
        # changed since the write, or a user's last client at another node has left and the logged info is stale.
        came = [each[:2] for each in command.come] if command.origin == self._origin else []
        for pair in [pair for pair in command.gone if pair in self._local] + [p for p in came if p not in self._local]:
            self._recheck(pair)
        for channel, group in groupby(changes, lambda change: change.channel):
            if channel not in self._lists:
                continue
            some = list(group)
            self._lists[channel].on_changes(some)
            is_outdated = self._outdated and channel in self._outdated.get(self._backend.shard_of(channel), ())
            if channel in self._audience and not is_outdated:
                self._send_changes(channel, self._audience[channel], some)

    def _send_changes(self, channel: bytes, web_clients: dict[WebSession, bytes], changes: list[MemberChange]) -> None:
        """Sends the changes to subscribed clients. No client gets those of its own member."""
        self._registry.fanout.spill()
        concerned = {change.member for change in changes}
        frames: dict[str, list[tuple[bytes, bytes]]] = {}  # by the encoder's key
        joined: dict[str, bytes] = {}  # likewise: one append for each client
        for session, member in web_clients.items():
            if (session.is_blocked and session.is_backlog_full) or channel in session.missed_members:
                session.missed_members[channel] = None
                continue
            key = session.encoder.key
            if key not in joined:
                frames[key] = _frames(session, channel, changes)
                joined[key] = b"".join([frame for _, frame in frames[key]])
            if member in concerned:
                session.send(b"".join([frame for changed, frame in frames[key] if changed != member]))
            elif not session.is_closing:
                session.deliver(joined[key])

    def on_state_replaced(self, shard: int) -> None:
        """Sends every member list of the shard again after a snapshot, whose changes are unknown."""
        self._generations[shard] += 1
        self._outdated[shard] = dict.fromkeys(self._audience)  # those of other shards are left out in steps
        self._start(self._start_over(shard, self._generations[shard]))

    def _start_over(self, shard: int, generation: int) -> Task[None]:
        """Rechecks the shard's local members against the log after a snapshot, and resends clients their member lists.

        The task of a later generation takes over.
        """
        for pair in list(self._local):
            if self._backend.shard_of(pair[0]) == shard:
                self._recheck(pair)
            yield 3
        while generation == self._generations[shard]:
            if not self._outdated[shard]:
                del self._outdated[shard]
                return
            channel, _ = self._outdated[shard].popitem()
            sessions = list(self._audience.get(channel, ())) if self._backend.shard_of(channel) == shard else []
            for session in sessions:
                session.missed_members[channel] = None
            for session in sessions:
                if channel in session.missed_members:
                    self._send_list(session, channel)
                yield _FETCH_US
            yield 2


def _report_left_out(session: WebSession, pair: Pair) -> None:
    """Counts a member that waits for room, and puts the reason into its app's debug log."""
    name = pair[0][len(session.app.prefix) :].decode()
    if name.startswith(USER_CHANNEL):
        effect = "the user is offline in watchlists"
    elif pair[1]:
        effect = "the others don't see this member"
    else:
        effect = "webhooks don't report this channel"
    session.counters.drop(PRESENCE_FULL, session.label)
    reason = Cause.PRESENCE_DELAYED(effect=effect)
    session.pusher.debug.refuse_session(session, "presence", reason.cause.status, reason, name)


def _frames(session: WebSession, channel: bytes, changes: Sequence[MemberChange]) -> list[tuple[bytes, bytes]]:
    """Returns the member and the frame of each change."""
    name = channel[len(session.app.prefix) :].decode()
    frames = []
    for change in changes:
        data = change.info if change.has_come else b'{"user_id":%b}' % parts_of(change.info)[0]
        notice = Notice(ADDED if change.has_come else REMOVED, msgspec.Raw(data), name)
        frames.append((change.member, session.encoder.notice(notice)))
    return frames


# --- a member's signed data, as the log stores it and as web clients get it -------------------------------------------


class _Signed(msgspec.Struct):
    """`channel_data`, as an app's backend signs it."""

    user_id: int | str
    user_info: msgspec.Raw = msgspec.Raw(b"null")


_signed = msgspec.json.Decoder(_Signed)
_ids: msgspec.json.Decoder[int | str] = msgspec.json.Decoder(int | str)


def read_member(channel_data: str, bytes_max: int = limits.WEB_USER_BYTES_MAX) -> tuple[bytes, bytes]:
    """Returns the member's id and info. Raises BadRequest, which says what is wrong."""
    try:
        signed = decode_json(_signed, channel_data)
    except (ValueError, RecursionError) as error:
        raise BadRequest(Cause.MEMBER_DATA_INVALID(problem=error if channel_data else "it is missing")) from None
    return member_of(signed.user_id, signed.user_info, bytes_max)


def member_of(user_id: int | str, user_info: msgspec.Raw, bytes_max: int) -> tuple[bytes, bytes]:
    """Returns a member's id and info as the log stores them.

    Raises BadRequest if the id is empty, or either is too long.
    """
    member = str(user_id)
    if not 0 < len(member) <= limits.WEB_USER_LENGTH_MAX:
        raise BadRequest(Cause.MEMBER_ID_INVALID(most=limits.WEB_USER_LENGTH_MAX, got=len(member)))
    info = b'{"user_id":%b%b%b}' % (msgspec.json.encode(user_id), MIDDLE, bytes(user_info))
    if len(info) > bytes_max:
        raise BadRequest(Cause.MEMBER_TOO_LARGE(most=bytes_max, got=len(info)))
    return member.encode(), info
