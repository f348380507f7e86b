"""Authorizes a Pusher client's subscription to a channel, and starts the subscription.

A new subscriber receives frames in this order:

1. `subscription_succeeded`.
2. In a cache channel, the newest event, or `cache_miss` if there is none.
3. A gap notification, if the client requested more history than it may receive (admissions.py), or if the data was
   rolled back.
4. The events that the client has missed.
5. Live events.

A rollback, such as to a snapshot of the host, leaves no trace in the log. It is detected by the client's *witness*, an
ID that the server issued earlier (docs/decisions/0015). If the history lacks the witness even after a read index, the
client has seen events that no longer exist. Without a witness, `since` is checked (delivery/positions.py). The
confirmation waits for this check, so that the gap follows it directly.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import COUNTS, OCCUPANCY
from riverbus.core.access.tokens import Grant, Tokens, is_token
from riverbus.core.delivery.positions import may_be_lost
from riverbus.core.delivery.starts import shards_of
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import MEMBERS_FULL, RESTORE_GAP, WEB_UNSIGNED
from riverbus.core.model.rules import NONE
from riverbus.core.ports.queries import PresenceMembers
from riverbus.core.pusher import admissions, grants, signed_urls
from riverbus.core.pusher.hooks import hooks_wanted
from riverbus.core.pusher.resuming import NamedSession
from riverbus.core.pusher.session import FAILED, PRIVATE, Past, WebSession
from riverbus.core.pusher.signatures import auth_refusal
from riverbus.core.pusher.user_connections import OUTDATED, subscription_error, user_named_in
from riverbus.core.pusher.watches import HISTORY, SUBSCRIPTION
from riverbus.messages import ID_MIN, START_SEQ, BusError, Kind, Message, MessageId
from riverbus.messages.pusher import CHANNEL_NAME, USER_CHANNEL, App, Join, Notice, Quit
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.revocations import EVERYTHING

if TYPE_CHECKING:
    from riverbus.core.pusher.members import Presence

SUCCEEDED, CACHE_MISS = "pusher_internal:subscription_succeeded", "pusher:cache_miss"
HISTORY_EVENTS_MAX = 1000  # for `since=-N`: finding the start takes time in proportion to N
_JOIN_US = 200
_CHECK_AGAIN_S = 0.2  # the delay before retrying a failed read index
_PRESENCE = "presence-"
_CACHE = re.compile("(private-encrypted-|private-|presence-)?cache-")


def join(presence: Presence, session: WebSession, wanted: Join) -> None:
    """Handles `pusher:subscribe`: checks the client's right to the channel, and subscribes or refuses it."""
    name = wanted.channel
    channel = session.app.prefix + name.encode()
    grant = grants.grant_of(session, wanted.auth) if name.startswith(PRIVATE) and is_token(wanted.auth) else None
    if isinstance(grant, Grant):
        session.pusher.holders.on_token(grant, name)
    if (refusal := _refusal(session, wanted, channel, grant)) is not None:
        refuse(session, name, refusal)
        return
    assert not isinstance(grant, Reason)
    if name.startswith(PRIVATE) and not _check_user(session, wanted, grant):
        return
    session.is_let_in = session.is_let_in or name.startswith(PRIVATE)
    if grant is not None:
        grants.keep(session, name, grant)
        wanted = replace(wanted, auth="", channel_data=grant.claims.member().decode())
    if admissions.is_restricted(session, name, session.grants.get(grants.SIGN_IN) if name[0] == "#" else grant):
        if isinstance(session, NamedSession):
            session.on_request(name)
        wanted = replace(wanted, floor=_proven_floor(session, wanted))
    session.registry.fanout.spill()
    if name.startswith(_PRESENCE):
        enter(presence, session, wanted, channel)
    elif channel in session.subscribed["bus"]:
        session.notify(SUCCEEDED, {}, name)
    elif name.startswith(USER_CHANNEL):
        begin(session, wanted, channel)
    else:
        then = partial(session.pusher.on_subscribed, session, channel)
        if not _writes_log(session, name, channel) or not session.pusher.join_pace.delays(
            session, channel, partial(begin, session, wanted, channel, then)
        ):
            begin(session, wanted, channel, then)


def enter(presence: Presence, session: WebSession, wanted: Join, channel: bytes, has_waited: bool = False) -> None:
    """Joins an authorized client to a presence channel. `has_waited`: the join was delayed, and may start now."""
    start = partial(presence.join, session, wanted, channel, has_waited)
    if channel in session.member_of:
        start()
    else:  # this only loads the channel. The client is admitted once it is a member
        with_history(session, replace(wanted, floor=ID_MIN), channel, lambda _: start())


def _writes_log(session: WebSession, name: str, channel: bytes) -> bool:
    """True if a subscription to a channel without members may write the log, or repeats one that is delayed."""
    if channel in session.joining:
        return False
    is_watched = bool(session.app.webhooks) and bool(hooks_wanted(session.app) & (OCCUPANCY | COUNTS))
    return is_watched or channel in session.delayed or (isinstance(session, NamedSession) and name.startswith(PRIVATE))


def _proven_floor(session: WebSession, wanted: Join) -> MessageId | None:
    """Returns the floor of the client's earlier admission to the channel, or None if it cannot prove one."""
    name = wanted.channel
    admission = admissions.read_signed_id(session.app, name, wanted.proof) if wanted.proof else None
    if admission is None and isinstance(session, NamedSession):
        admission = session.admissions.get(admissions.digest_of(name))
    return admissions.floor_of(session, name, admission)


def _check_user(session: WebSession, wanted: Join, grant: Grant | None) -> bool:
    """Notes the user that a valid credential names. Refuses it and returns False if it may predate a withdrawal."""
    holders, name = session.pusher.holders, wanted.channel
    user = user_named_in(wanted.channel_data) if grant is None else grant.user
    if user is not None and not holders.identify(session, user):
        return False
    if grant is not None:
        is_removed = grants.is_removed(session.backend.view.revocations, grant, name)
        must_reconnect = False
    else:
        is_removed = holders.is_outdated(session, [name])
        must_reconnect = is_removed or holders.is_outdated(session, [EVERYTHING])
    if is_removed:
        reason = Cause.USER_REMOVED(channel=name)
        session.pusher.debug.refuse_session(session, SUBSCRIPTION, reason.cause.status, reason, name)
        session.counters.drop(WEB_UNSIGNED, session.label)
        session.notify_removed(name)
    if must_reconnect:
        session.send_away(OUTDATED)
    return not (is_removed or must_reconnect) and holders.admit(session, name, grant)


def refuse(session: WebSession, name: str, reason: Reason) -> None:
    """Sends the client a subscription error, and records it."""
    status = reason.cause.status
    session.pusher.debug.refuse_session(session, SUBSCRIPTION, status, reason, name)
    grants.release(session, name)
    is_unauthorized = status in (401, 403)
    kind = "AuthError" if is_unauthorized else "LimitReached"
    if status != 400:
        session.counters.drop(WEB_UNSIGNED if is_unauthorized else MEMBERS_FULL, session.label)
    session.notify(FAILED, subscription_error(kind, reason), name)


class Answer:
    """The answer to a subscription. It is encoded once for all clients that get the same answer."""

    __slots__ = ("_frames", "_said")

    def __init__(self, said: object) -> None:
        self._said = said
        self._frames: dict[str, tuple[str | None, bytes]] = {}  # by encoder: the last offset, and the frame with it

    def give(self, session: WebSession, name: str, start: MessageId) -> None:
        """Sends the client `subscription_succeeded` for the channel `name`. `start` is for clients that resume."""
        offset = admissions.starting_id(session, name, start) if session.is_resuming else None
        known, frame = self._frames.get(session.encoder.key, (None, b""))
        if known != offset or not frame:
            frame = session.encoder.notice(Notice(SUCCEEDED, self._said, name, offset))
            self._frames[session.encoder.key] = offset, frame
        session.send(frame)
        session.registry.queue.spend(len(frame) // limits.KIB)  # a list of members may have megabytes


@dataclass(slots=True)
class _Confirmer:
    """Confirms a waiting subscription, and then the earlier requests for the channel that it has replaced."""

    session: WebSession
    wanted: Join
    channel: bytes
    then: Callable[[], None]
    replaced: int

    def __call__(self, past: Past) -> None:
        confirm(self.session, self.wanted, self.channel, past, Answer({}))
        for _ in range(self.replaced):
            self.session.notify(SUCCEEDED, {}, self.wanted.channel)
        self.then()


def begin(session: WebSession, wanted: Join, channel: bytes, then: Callable[[], None] = lambda: None) -> None:
    """Subscribes a client that is allowed to, as soon as the history that it needs is available."""
    _, earlier = session.joining.get(channel, (None, None))
    replaced = earlier.replaced + 1 if isinstance(earlier, _Confirmer) else 0
    with_history(session, wanted, channel, _Confirmer(session, wanted, channel, then, replaced))


def with_history(session: WebSession, wanted: Join, channel: bytes, start: Callable[[Past], None]) -> None:
    """Loads the recent events that a new subscription needs, from disk if need be, and calls `start` with them.

    `confirm` needs no disk then. A client has one read under way at most.
    """
    session.joining[channel] = wanted, start
    if not session.is_joining:
        session.is_joining = True
        session.registry.reads.drive(_join_all(session))


def _join_all(session: WebSession, checked: frozenset[Join] = frozenset()) -> Task[None]:
    """Starts the client's waiting subscriptions in order. Those that don't fit the turn go on from the run queue.

    `checked` has the subscriptions that were already waiting when a completed read index was requested.
    """
    reads, queue, joining = session.registry.reads, session.registry.queue, session.joining
    try:
        while joining and not session.is_closed:
            channel, waiting = next(iter(joining.items()))
            wanted, start = waiting
            is_unknown = yield from _is_witness_unknown(session, wanted)
            if (is_unknown or _may_lag(session, wanted, channel)) and wanted not in checked:
                _join_after_read_index(session)
                return
            recent = yield from fetching(
                reads.volume, partial(_recent_events, session, wanted, channel), is_patient=True
            )
            if joining.get(channel) is waiting and not session.is_closed:
                if _saves_admission(session, wanted, channel, checked):
                    return
                del joining[channel]
                start(Past(recent, is_unknown))
            if joining:
                queue.spend(_JOIN_US)
                if queue.left <= 0:
                    session.registry.spawn(_join_rest(session, checked))
                    return
    except OSError as error:
        session.on_unreadable(reads.report(error))
    joining.clear()
    session.is_joining = False
    session.handle_postponed()


def _join_rest(session: WebSession, checked: frozenset[Join]) -> Task[None]:
    session.registry.reads.drive(_join_all(session, checked))
    yield _JOIN_US


def _is_witness_unknown(session: WebSession, wanted: Join) -> Task[bool]:
    name, id_ = wanted.witness or (wanted.channel, wanted.since)
    if not isinstance(id_, MessageId):
        return False
    channel = session.app.prefix + name.encode()
    return (yield from may_be_lost(session, channel, id_, is_issued=wanted.witness is not None))


def _may_lag(session: WebSession, wanted: Join, channel: bytes) -> bool:
    """True if this process could deliver events from before the subscription, because it has not applied them.

    A client that resumes from an ID names its own start, unless that needs an admission. A new member has waited for
    its own write, and an event stream has one read index for all its channels.
    """
    if session.is_mute or wanted.channel.startswith(_PRESENCE):
        return False
    starts_now = not isinstance(wanted.since, MessageId) and bool(shards_of(session.backend, "bus", channel))
    return wanted.floor is None or starts_now


def _join_after_read_index(session: WebSession) -> None:
    """Continues the waiting subscriptions once this process has every event that another one may have delivered."""
    checked = frozenset([wanted for wanted, _ in session.joining.values()])
    registry = session.registry

    def go_on() -> None:
        registry.queue.spend(_JOIN_US)
        if registry.queue.left > 0:
            registry.reads.drive(_join_all(session, checked))
        else:  # a crowd shares one read index, and must not hold up the turn
            registry.spawn(_join_rest(session, checked))

    after_read_index(session, session.joining, go_on)


def after_read_index(session: WebSession, channels: Iterable[bytes], then: Callable[[], None]) -> None:
    """Calls `then` when the channels have all acknowledged events, or the client has left."""
    _await_shards(session, sorted({session.backend.shard_of(channel) for channel in channels}), then)


def _await_shards(session: WebSession, shards: list[int], then: Callable[[], None]) -> None:
    backend = session.backend

    def on_read_index(error: BusError | None) -> None:  # if it named itself, the session would be in a reference cycle
        if error is None or session.is_closed:
            then()
        else:
            backend.schedule(backend.time() + _CHECK_AGAIN_S, partial(_await_shards, session, shards, then))

    backend.await_read_index(shards, on_read_index)


def _saves_admission(session: WebSession, wanted: Join, channel: bytes, checked: frozenset[Join]) -> bool:
    """Logs the admission of a client that resumes by name. True if its subscriptions continue after that write."""
    if not isinstance(session, NamedSession):
        return False
    if wanted.floor is None and _proven_floor(session, wanted) is None:
        admission = admissions.admit(session, wanted.channel, session.backend.history.end(channel))
        save = session.admit
    elif (renewed := admissions.renewed(session, wanted.channel, session.admissions)) is not None:
        admission, save = renewed, session.renew
    else:
        return False
    save(wanted.channel, admission, lambda: session.registry.reads.drive(_join_all(session, checked)))
    return True


def _recent_events(session: WebSession, wanted: Join, channel: bytes) -> list[Message]:
    """Returns the events that decide where a subscription starts, newest first."""
    session.backend.history.last_id(channel)  # makes the channel resident
    if wanted.channel.startswith(_PRESENCE):  # ... and at a gateway its members
        session.backend.query(session.backend.shard_of(channel), PresenceMembers(channel))
    if wanted.since and isinstance(wanted.since, int) and wanted.floor is not None:
        return session.backend.history.newest(channel, min(wanted.since, HISTORY_EVENTS_MAX + 1))
    return session.backend.history.newest(channel, 1) if not wanted.since and _CACHE.match(wanted.channel) else []


def confirm(session: WebSession, wanted: Join, channel: bytes, past: Past, answer: Answer) -> None:
    """Sends `subscription_succeeded`, subscribes the client, and starts sending its cached or missed events."""
    name, since, recent = wanted.channel, wanted.since, past.recent
    session.registry.fanout.spill()
    if since is not None:
        session.give_ids()
    if len(session.sockets) <= 2 * limits.WEB_SOCKETS_MAX:  # an honest client names the same ones each time
        was = wanted.was[-limits.WEB_SOCKETS_MAX :]
        session.sockets.update([socket for socket in was if len(socket) <= limits.WEB_SOCKET_LENGTH_MAX])
    end = start = session.backend.history.end(channel)
    cached: Message | None = None
    withheld: MessageId | None = None
    if session.backend.view.rule_of(channel).durability != NONE:
        if since:
            start, withheld = _limit(session, wanted, channel, _start(recent, end, since))
        elif recent:
            cached = recent[0]
            start = cached.id.previous()
        if since is None and (missed := session.missed_since(channel)) is not None:
            if not session.is_mute:  # an event stream's request was authorized at that time
                missed, withheld = _limit(session, wanted, channel, missed)
            start = min(start, missed)
    # If the connection ends before what was missed has arrived, the client comes back with this id.
    answer.give(session, name, start)
    if withheld is not None:
        reason = Cause.HISTORY_NOT_GRANTED(channel=name)
        session.pusher.debug.refuse_session(session, HISTORY, reason.cause.status, reason, name)
        session.send(session.encoder.gap("bus", channel, None, withheld, start, reason.cause.code))
    elif len(recent) > HISTORY_EVENTS_MAX:
        session.send(session.encoder.gap("bus", channel, None, ID_MIN, start))
    elif past.is_rolled_back:
        session.counters.drop(RESTORE_GAP, session.label)
        session.send(session.encoder.gap("bus", channel, None, start, min(start, end)))
        start = min(start, end)
    session.subscribe("bus", channel)
    if session.pusher.debug.watches:
        session.pusher.debug.note(session, SUBSCRIPTION, "subscribed", name)
    if cached is not None and start == cached.id.previous() and _may_spare(session, cached):
        # The client was excluded from this event as its sender. It has left the channel since, and may have lost it.
        session.send(bytes(session.encoder.deliver("bus", channel, None, cached.id, [cached.body])))
        session.counters.apps.add_delivered(channel, 1)
    elif start != end:
        session.need_catch_up().restart(("bus", channel, None), start)
        session.want_turn()
    elif not isinstance(since, MessageId) and _CACHE.match(name):
        session.on_cache_miss(channel)


def _limit(session: WebSession, wanted: Join, channel: bytes, start: MessageId) -> tuple[MessageId, MessageId | None]:
    """Raises a subscription's start to the client's floor.

    Returns the new start, and the ID after which requested events are withheld, if any are.
    """
    history = session.backend.history
    follows_gap = isinstance(session, NamedSession) and session.follows_gap(wanted.channel)
    if wanted.floor is not None and wanted.since is None and not follows_gap:
        return max(start, wanted.floor), None  # a client that resumes by name was admitted after its mark
    floor = history.end(channel) if wanted.floor is None else wanted.floor
    if wanted.floor is None and isinstance(wanted.since, int):
        start = ID_MIN
    return (floor, start) if start < min(floor, history.last_id(channel)) else (start, None)


def _may_spare(session: WebSession, message: Message) -> bool:
    """True if the event might exclude this client. If not, the client gets it by reading the history."""
    is_event = message.kind in (Kind.PUBLISH, Kind.SPUBLISH)
    return is_event and not session.is_mute and any(socket.encode() in message.body for socket in session.sockets)


def _refusal(session: WebSession, wanted: Join, channel: bytes, grant: Grant | Reason | None) -> Reason | None:
    """Returns why the client may not subscribe, or None.

    `grant` is what the client's token comes to, if it has sent one.
    """
    name, app = wanted.channel, session.app
    if name.startswith(USER_CHANNEL):
        is_own = session.signed_in is not None and name == USER_CHANNEL + session.signed_in[0].decode()
        return None if is_own else Cause.CHANNEL_OF_OTHER_USER(channel=name)
    if CHANNEL_NAME.fullmatch(name) is None:
        return Cause.CHANNEL_NAME_INVALID(got=name)
    if isinstance(grant, Reason):
        return grant
    if grant is not None:
        if not grant.may_subscribe(name):
            return Cause.TOKEN_LACKS_CHANNEL(channel=name)
        if grant.user is None and name.startswith(_PRESENCE):
            return Cause.TOKEN_USER_MISSING(purpose="a presence channel")
        if outdated := grants.outdated_reason(session.backend.view.revocations, grant, name):
            return outdated
    elif name.startswith(PRIVATE):
        texts = _signed_texts(session.socket_id, wanted)
        if not any(session.accepts(wanted.auth, text) for text in texts):
            return auth_refusal(app, wanted.auth, texts[0])
    if _is_one_too_many(session, channel):
        return Cause.CHANNELS_TOO_MANY(most=app.channels_max)
    held = session.subscribed["bus"]
    is_extra = len(held) + len(session.joining) >= limits.WEB_CHANNELS_MAX and channel not in held
    if is_extra and not session.pusher.registry.has_room_for_subscriptions:
        return Cause.SUBSCRIPTIONS_FULL()
    return None


def _is_one_too_many(session: WebSession, channel: bytes) -> bool:
    """True if this channel would exceed the app's limit of channels for one connection.

    Channels that still wait for the disk, the log or a rate count too. A signed-in user's own channel does not.
    """
    held, joining, member_of = session.subscribed["bus"], session.joining, session.member_of
    if len(held) + len(joining) + len(member_of) + len(session.delayed) < session.app.channels_max:
        return False
    channels = {*held, *joining, *member_of, *session.delayed}
    if session.signed_in is not None:
        channels.discard(session.app.prefix + USER_CHANNEL.encode() + session.signed_in[0])
    return len(channels) >= session.app.channels_max and channel not in channels


def _signed_texts(socket_id: str, wanted: Join) -> list[str]:
    """Returns what the backend may have signed.

    Mobile clients send an empty `channel_data` where it has signed none.
    """
    bare = f"{socket_id}:{wanted.channel}"
    if wanted.channel_data:
        return [f"{bare}:{wanted.channel_data}"]
    return [bare] if wanted.channel_data is None else [bare, f"{bare}:"]


def is_private(name: str) -> bool:
    """True if the channel needs authorization: a private or a presence channel."""
    return name.startswith(PRIVATE)


def stream_access(
    tokens: Tokens, app: App, name: str, query: Mapping[str, str], bearer: str, now_s: float
) -> Grant | Reason | None:
    """Returns why an event stream can't have this channel; or else its grant, if it needs one.

    A private channel needs a signature or a token in the URL, or else the token `bearer` from a header.
    """
    if CHANNEL_NAME.fullmatch(name) is None:
        return Cause.CHANNEL_NAME_INVALID(got=name)
    if not name.startswith(PRIVATE):
        return None
    auth = query.get("auth", "")
    has_signature = ":" in auth
    in_url = grants.url_token(query)
    token = in_url or bearer
    if token and not has_signature:
        grant = tokens.check(app, token, now_s, bool(in_url))
        if isinstance(grant, Reason):
            return grant
        return grant if grant.may_subscribe(name) else Cause.TOKEN_LACKS_CHANNEL(channel=name)
    return signed_urls.grant_of(app, name, query, now_s)


def _start(recent: list[Message], end: MessageId, since: MessageId | int) -> MessageId:
    """Returns the id after which the subscription begins.

    An id that this node does not know yet is kept: the client got it from a node that is ahead.
    """
    if isinstance(since, MessageId):
        is_all_of_nothing = since == ID_MIN and end.seq == START_SEQ  # a later cluster would report no gap for 0-0
        return end if is_all_of_nothing else since
    return recent[:HISTORY_EVENTS_MAX][-1].id.previous() if recent else end


def quit_(presence: Presence, session: WebSession, wanted: Quit) -> None:
    """Handles `pusher:unsubscribe`: ends the subscription, with its member, grant and cursor."""
    channel = session.app.prefix + wanted.channel.encode()
    session.registry.fanout.spill()
    session.joining.pop(channel, None)
    session.delayed.pop(channel, None)
    if session.pusher.debug.watches and channel in session.subscribed["bus"]:
        session.pusher.debug.note(session, SUBSCRIPTION, "unsubscribed", wanted.channel)
    session.unsubscribe("bus", channel)
    if not wanted.channel.startswith(USER_CHANNEL):  # a client that leaves its user's channel is still online
        presence.quit(session, channel)
    grants.release(session, wanted.channel)
    if session.catch_up is not None:
        session.catch_up.forget("bus", {channel})
