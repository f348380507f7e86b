"""The Pusher service of a node, worker or edge, which manages its apps and the sessions of their clients.

The runtime or the simulator calls `open` for each new connection, and then calls the methods of the resulting session.
Pusher sessions share the message fan-out, the event loop scheduling and the client memory limit with the Redis sessions
of the same process (core/sessions/registry.py).
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Reversible, Sequence
from functools import partial
from itertools import count, starmap
from math import inf
from typing import cast

from msgspec.structs import asdict

from riverbus import limits
from riverbus._native import GlobIndex
from riverbus.commands import (
    AppRemove,
    AppSet,
    Command,
    Dismiss,
    PresenceUpdate,
    RevokeTokens,
    StreamTake,
    WebClientsLost,
    WithdrawAccess,
)
from riverbus.core.access.logins import host_of
from riverbus.core.access.tokens import Tokens
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.model.app_usage import DELIVERIES, PUBLISHED
from riverbus.core.model.counters import ACCESS_UNCONFIRMED, NODE_UNFIT, WEB_FULL, WEB_TOO_FAST
from riverbus.core.model.glob import literal
from riverbus.core.model.presence import MemberChange
from riverbus.core.model.shares import Shares
from riverbus.core.model.tenants import OUTSIDE
from riverbus.core.ports.interfaces import Done, Output
from riverbus.core.pusher import client_events, debug_log, displacement, grants, search, subscribing, withdrawals
from riverbus.core.pusher.client_events import ClientWebhookEvents
from riverbus.core.pusher.counts import SubscriberCounts
from riverbus.core.pusher.debug_log import DebugLog
from riverbus.core.pusher.event_gate import EventGate
from riverbus.core.pusher.hooks import Hooks, hooks_wanted, wants
from riverbus.core.pusher.join_pace import JoinPace
from riverbus.core.pusher.keepalives import Keepalives
from riverbus.core.pusher.members import Presence
from riverbus.core.pusher.ports import AppTraffic, Handlers, WebEncoder
from riverbus.core.pusher.provider_keys import FetchKeys, ProviderKeys
from riverbus.core.pusher.resuming import NamedSession, NamedSessions
from riverbus.core.pusher.served_apps import AddedApps
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.shared_limits import APP_WEB_CLIENTS, ARRIVALS, DISPLACED, EVENTS, WEB_CLIENTS, Rates, Tally
from riverbus.core.pusher.token_waits import TokenWaits
from riverbus.core.pusher.user_connections import AccessHolders
from riverbus.core.pusher.users import SignedIn
from riverbus.core.sessions.listeners import SendAway
from riverbus.core.sessions.registry import Registry
from riverbus.messages import BusError, NotAccepted
from riverbus.messages.http_streams import END_HOOKS, OWN_ENDS
from riverbus.messages.pusher import (
    USER_CHANNEL,
    App,
    ClientEvent,
    Failure,
    Join,
    Malformed,
    Ping,
    Pong,
    Quit,
    Renew,
    SignIn,
    failure_of,
)
from riverbus.messages.refusals import Cause, Reason
from riverbus.messages.revocations import ONLY_TOKENS, Revocation

_POLL_S = 1.0
_LANES = 1 << 16  # see `Connection.lane`
_CUT_OFF = Failure(4200, Cause.NO_MAJORITY())  # the client may try another node at once
_READER_CUT_OFF = NotAccepted(str(_CUT_OFF.message))
_NO_TRAFFIC = AppTraffic()
_NO_USAGE = {PUBLISHED: 0, DELIVERIES: 0}  # Prometheus would miss the first increase of a counter that is absent


class PusherService:
    def __init__(
        self,
        registry: Registry,
        origin: int,
        *,
        keys_from_home: FetchKeys | None = None,
    ) -> None:
        """Puts the service together, and attaches it to the registry.

        `origin` is this process's boot id, a random number of 64 bits. A gateway passes `keys_from_home`.
        """
        self.registry = registry
        self.provider_keys = ProviderKeys(registry, keys_from_home)
        self.tokens = Tokens(lambda: registry.backend.view.revocations, self.provider_keys.keys_of)
        self.token_waits = TokenWaits(registry, self.tokens, self.provider_keys)
        self.holders = AccessHolders(registry)
        table = registry.backend.view.revocations
        self._followed = table, table.changes
        registry.access_lease.users.append(self)
        self.debug = DebugLog(registry, origin, lambda app_id: self.by_id.get(app_id))
        self.hooks = Hooks(registry, self.catch_up, self.debug)
        self.client_webhook_events = ClientWebhookEvents(self, origin)
        self.presence = Presence(registry, origin)
        self.users = SignedIn(self.presence, registry)
        self.counts = SubscriberCounts(registry)
        self.keepalives = Keepalives(registry.backend)
        self.returns = NamedSessions(registry, origin)
        registry.applied.web_clients = self
        self.added = AddedApps()
        registry.on_users_changed = self._follow_users
        self.apps: dict[str, App] = {}  # by key. A change replaces the dict
        self.by_id: dict[str, App] = {}
        self.built_in: App | None = None
        self.app_count = 1  # the divisor of an equal share of this process's resources
        self._by_prefix: GlobIndex[App] | None = None  # made on demand
        self._by_stream_prefix: GlobIndex[App] | None = None
        # The world gets the keys of the apps that have come, changed or gone, and their sessions.
        self.on_apps: Callable[[Sequence[str], Sequence[WebSession]], None] = lambda _keys, _sessions: None
        self._sessions_of: dict[str, dict[WebSession, None]] = {}  # by the app's key
        self.traffic = defaultdict[str, AppTraffic](AppTraffic)  # by app id
        self.sessions: dict[str, WebSession] = {}  # by socket id
        registry.web_clients = self.sessions
        self._readers = 0  # live readers of streams that have no session (core/streams/)
        self.handlers: Handlers = {
            Join: partial(subscribing.join, self.presence),
            Quit: partial(subscribing.quit_, self.presence),
            SignIn: self.users.sign_in,
            Renew: grants.renew,
            ClientEvent: partial(client_events.pass_on, self.client_webhook_events, self.presence),
            Ping: WebSession.on_ping,
            Pong: lambda session, _: session.on_pong(),
            Malformed: lambda session, said: session.fail(failure_of(Cause.MESSAGE_INVALID(problem=said.reason))),
        }
        self._origin = origin
        self._opened = 0
        self._lanes = defaultdict[str, int](count(1).__next__)  # by app id. Lane 0 is for Redis clients
        self.events_in_flight = Shares()  # client events that have no outcome yet, by app id
        self.tally = Tally()
        self.tally.spenders[DISPLACED] = partial(displacement.displace_here, self)
        self.event_rates = Rates(self.tally, EVENTS)  # of events, writes of streams and joins, by the app's id
        self.gate = EventGate(self.event_rates, self.app_of, self.app_of_stream)
        self.join_pace = JoinPace(registry, self.event_rates)
        self._arrivals = Rates(self.tally, ARRIVALS)  # by key and address
        self._queue: deque[WebSession] = deque()  # the clients, in the order in which they are polled
        self._queue_lengths: deque[int] = deque(maxlen=limits.WEB_POLL_S)  # at the latest polls
        self._is_polling = False
        registry.listeners.of_web = self._listeners

    def add_reports(self) -> None:
        self.registry.reports.add(debug_log.REPORT, self.debug.report)
        self.registry.reports.add(search.REPORT, partial(search.report, self.sessions))
        self.registry.confirmations.on_withdrawal = partial(withdrawals.on_confirming, self)

    def configure(self, apps: Sequence[App]) -> None:
        """Sets the apps of a node's configuration, or those of a gateway's home."""
        self.added.configured = apps
        self._follow_apps()
        self.hooks.watch_unwanted()

    def catch_up(self, done: Done) -> None:
        """Calls `done` when this process follows all changes of apps that were answered before, or with an error.

        Only then may it say that there is no such app: clients take that as final.
        """
        backend = self.registry.backend

        def on_read_index(error: BusError | None) -> None:  # at a gateway, the view may follow in the same frame
            backend.schedule(backend.time(), partial(done, error))

        self.registry.access_lease.renew(on_read_index)

    def _follow_users(self) -> None:
        if self.added.follow_users(self.registry.users):
            self._follow_apps()

    def _follow_apps(self) -> None:
        """Updates the served apps, and disconnects the clients that their new settings would not have admitted."""
        old = self.apps
        served = self.added.served(self.registry.backend.view.apps)
        changed = {app.key: app for app in served if old.get(app.key) != app}
        apps = {app.key: changed.get(app.key) or old[app.key] for app in served}
        if not changed and len(apps) == len(old):
            return
        self.apps = apps
        self.by_id = {app.id: app for app in apps.values()}
        self._by_prefix = self._by_stream_prefix = None
        self.registry.counters.apps.follow(apps.values())
        self.built_in = next((app for app in apps.values() if app.is_local), None)
        self.app_count = max(1, len(apps))
        keys = [*changed, *(key for key in old if key not in apps)]
        sessions = [session for key in keys for session in self._sessions_of.get(key, ())]
        self.hooks.configure(list(apps.values()))
        self.provider_keys.configure(apps.values())
        self.counts.configure(list(apps.values()))
        for session in sessions:
            self._follow_app(session)
        self._check_readers()
        self.on_apps(keys, sessions)

    def _follow_app(self, session: WebSession) -> None:
        before = session.app
        app = self.apps.get(before.key)
        if (refusal := self.refusal(before.key)) is not None:
            session.send_away(refusal)
        elif app is None or (before.id, before.prefix) != (app.id, app.prefix):
            session.send_away(failure_of(Cause.APP_CHANGED()))
        else:
            session.app = app
            if not set(session.signers) <= set(app.secrets):
                session.send_away(failure_of(Cause.APP_CHANGED()))
            elif session.origin_refusal is not None and (refusal := session.origin_refusal(app)):
                session.send_away(refusal)
            elif not grants.has_lapsed(session):
                self._start_wanted(session, before)

    def _check_readers(self) -> None:
        for reader in list(self.holders.readers):
            reader.check_access()

    def app_of(self, channel: bytes) -> App | None:
        """Returns the app whose prefix the channel has. The built-in app's is empty, so any other goes first."""
        if self._by_prefix is None:
            self._by_prefix = GlobIndex((literal(app.prefix) + b"*", app) for app in self.apps.values())
        return max(self._by_prefix.matching(channel), key=lambda app: len(app.prefix), default=None)

    def app_of_stream(self, key: bytes) -> App | None:
        """Returns the app whose `stream_prefix` the key has."""
        if self._by_stream_prefix is None:
            self._by_stream_prefix = GlobIndex((literal(app.stream_prefix) + b"*", app) for app in self.apps.values())
        return max(self._by_stream_prefix.matching(key), key=lambda app: len(app.stream_prefix), default=None)

    def hook_channel_of(self, key: bytes) -> bytes:
        """Returns the channel under which the end of a stream is queued for webhooks. Empty if none wants it."""
        app = self.app_of_stream(key)
        if app is None:
            return b""
        channel = (app.prefix + key.removeprefix(app.stream_prefix))[: limits.CHANNEL_BYTES_MAX]
        return channel if any(wants(app, event, channel) for event in END_HOOKS.values()) else b""

    def with_hooks(self, take: StreamTake) -> StreamTake:
        """Returns the take with what the app's webhooks want to know of its end."""
        channel = self.hook_channel_of(take.key)
        if not channel or (app := self.app_of_stream(take.key)) is None:
            return take
        ends = tuple(end for end in OWN_ENDS if wants(app, END_HOOKS[end], channel))
        return take._replace(hook_channel=channel, hooked_ends=ends)

    def _start_wanted(self, session: WebSession, before: App) -> None:
        """Starts the counts and hooks that the app has turned on since the client subscribed."""
        has_counts = session.app.has_counts and not before.has_counts
        has_hooks = bool(hooks_wanted(session.app) & ~hooks_wanted(before)) and not session.is_mute
        if not has_counts and not has_hooks:
            return
        own = session.app.prefix + USER_CHANNEL.encode()
        for channel in session.subscribed["bus"]:
            if session.member_of.get(channel) or channel.startswith(own):
                continue
            if has_counts:
                self.counts.on_subscribed(session, channel)
            if has_hooks:
                self.presence.occupy(session, channel)

    def status(self, only: str | None = None) -> dict[str, dict[str, int]]:
        """Returns the traffic and usage of each tenant by id, or only of the app with this id."""
        ids = self.by_id if only is None else self.by_id.keys() & {only}
        usage = self.registry.counters.apps.totals()
        found = {it: asdict(self.traffic.get(it, _NO_TRAFFIC)) | _NO_USAGE | usage.get(it, {}) for it in ids}
        if only is None and found:
            found[OUTSIDE] = _NO_USAGE | usage.get(OUTSIDE, {})
        return found

    def refusal(self, key: str) -> Failure | None:
        """Returns why nobody can connect by this key, or None."""
        if (app := self.apps.get(key)) is None:
            return failure_of(Cause.APP_KEY_UNKNOWN())
        if not app.is_enabled:
            return failure_of(Cause.APP_DISABLED())
        return failure_of(Cause.NO_MAJORITY()) if self.registry.listeners.are_unwanted else None

    @property
    def connection_count(self) -> int:
        """The connections that count against the node's limit, with those of other workers."""
        return len(self.sessions) + self._readers + self.tally.of_others(WEB_CLIENTS)

    def connections_of(self, app_id: str) -> int:
        """Returns an app's part of `connection_count`."""
        return self.traffic.get(app_id, _NO_TRAFFIC).connected + self.tally.of_others(APP_WEB_CLIENTS, app_id)

    def sessions_of(self, app: App) -> Reversible[WebSession]:
        return self._sessions_of.get(app.key, ())

    def crowd(
        self, app: App, address: str, web_clients_max: int, is_new: bool = True, lacks_file: bool = False
    ) -> Failure | None:
        """Returns why a limit refuses one more client now, or None. pusher-js then reconnects, perhaps to another node.

        If the node is full or the process `lacks_file`, this may disconnect a larger app's client (displacement.py).
        A long poll is not `is_new`: its client sends one for every message.
        """
        larger = None
        is_full = lacks_file or self.connection_count >= web_clients_max
        if is_full and (larger := displacement.larger_app(self, app, must_be_here=lacks_file)) is None:
            return self._over_limit(WEB_FULL, address, Cause.NODE_FULL())
        if app.web_clients_max and self.connections_of(app.id) >= app.web_clients_max:
            return self._over_limit(WEB_FULL, address, Cause.APP_FULL())
        who = f"{app.key} {host_of(address)}"
        if is_new and self._arrivals.is_over(who, app.web_clients_per_second, self.registry.backend.time()):
            return self._over_limit(WEB_TOO_FAST, address, Cause.CONNECTIONS_TOO_FAST())
        if larger is not None:
            displacement.displace(self, larger)
        return None

    def _over_limit(self, drop_reason: str, address: str, reason: Reason) -> Failure:
        self.registry.counters.drop(drop_reason, address)
        return failure_of(reason)

    def open(
        self,
        output: Output,
        encoders: tuple[WebEncoder, WebEncoder],
        app: App,
        address: str,
        *,
        origin: str = "",
        web_client: str = "",
        is_mute: bool = False,
        kind: Callable[..., WebSession] = WebSession,
    ) -> WebSession:
        """Makes and registers the session of a client that has connected.

        See `WebSession` for the arguments. A client that has a name resumes by it. `origin` is a browser's header
        Origin.
        """
        self._opened += 1
        socket_id = f"{self._origin}.{self._opened}"
        known = self, self._opened, output, encoders, app, socket_id, address, is_mute
        session = NamedSession(self.returns, app.prefix + web_client.encode(), *known) if web_client else kind(*known)
        session.lane = self._lanes[app.id] % _LANES
        self.sessions[socket_id] = session
        self._sessions_of.setdefault(app.key, {})[session] = None
        self._count(session, 1)
        session.traffic.opened += 1
        self._queue.append(session)
        if self.debug.watches:
            self.debug.on_opened(session, origin)
        if not self._is_polling:
            self._poll()
        return session

    def forget(self, session: WebSession) -> None:
        """Removes a session that has ended from the service, its presence channels and the watchlists."""
        if self.debug.watches:
            self.debug.on_closed(session)
        del self.sessions[session.socket_id]
        of_app = self._sessions_of[session.app.key]
        del of_app[session]
        if not of_app:
            del self._sessions_of[session.app.key]
        self._count(session, -1)
        self.token_waits.forget(session)
        self.presence.on_end(session)
        self.users.on_end(session)
        self.holders.unidentified.discard(session)
        for user in session.users:
            self.holders.remove(session.app.id, user, session)

    def _count(self, session: WebSession, more: int) -> None:
        session.traffic.connected += more
        self.tally.note(WEB_CLIENTS, "", more)
        self.tally.note(APP_WEB_CLIENTS, session.app.id, more)

    def count_readers(self, app: App, more: int) -> None:
        """Adds `more` to the connection counts, for live readers of streams that have no session."""
        self._readers += more
        if more > 0 and not self._is_polling:
            self._poll()
        self.traffic[app.id].connected += more
        self.tally.note(WEB_CLIENTS, "", more)
        self.tally.note(APP_WEB_CLIENTS, app.id, more)

    def on_writable(self, session: WebSession) -> None:
        """Sends a client the member lists, watchlist and counts that it missed while its socket was full."""
        if session.missed_members:
            self.users.on_writable(session)
            self.presence.on_writable(session)
        if session.missed_counts:
            self.counts.on_writable(session)

    def on_subscribed(self, session: WebSession, channel: bytes) -> None:
        """Updates occupancy and subscriber counts when a client has subscribed to a channel without members."""
        self.presence.occupy(session, channel)
        self.counts.on_subscribed(session, channel)

    def on_cache_miss(self, session: WebSession, channel: bytes) -> None:
        """Notifies the client, and the webhooks that want it, that a cache channel has no event."""
        self.client_webhook_events.on_cache_miss(session, channel)

    # --- withdrawals of access ----------------------------------------------------------------------------------------

    def follow_withdrawals(self) -> None:
        """Acts on the new rows in the table of revocations. Call it before anything later is delivered."""
        table = self.registry.backend.view.revocations
        (followed_table, changes), self._followed = self._followed, (table, table.changes)
        has_clients = bool(self.sessions or self._readers or self.presence.has_members)
        for key in table.withdrawn_after(self.holders.followed_stamp) if has_clients else ():
            self.withdraw(*key, table.stamp_of(*key))
        self.holders.followed_stamp = table.stamp  # only now, because the IDs of the last events must not state it
        if not has_clients:
            return
        if table is followed_table:
            for row in starmap(Revocation, table.since(changes)):
                if row.scope == ONLY_TOKENS:
                    self.withdraw(row.app_id, row.user, ONLY_TOKENS)
        else:  # a snapshot does not say which rows are new
            for session in [session for session in self.sessions.values() if session.grants]:
                grants.has_lapsed(session)
            self._check_readers()

    def withdraw(self, app_id: str, user: str, scope: str, stamp: float = inf) -> None:
        """Takes a channel, EVERYTHING or ONLY_TOKENS from the user's connections that began here before `stamp`."""
        if (app := self.by_id.get(app_id)) is not None:
            self.holders.withdraw(app, user, scope, stamp)
            if scope != ONLY_TOKENS:
                self.presence.end_grace((app.prefix + scope.encode(), user.encode()))

    def on_lease_lapsed(self) -> None:
        """Withholds the output of all clients that have presented a credential, because it may have been withdrawn.

        Stream readers check the lease before they use a page (core/streams/reading.py).
        """
        for session in self.sessions.values():
            if session.signers or session.grants:
                session.withhold_output()

    def on_lease_regained(self) -> None:
        for session in list(self.sessions.values()):
            session.release_output()
        self.token_waits.on_lease_regained()
        for reader in list(self.holders.readers):
            reader.on_lease_regained()

    def on_lease_lost(self) -> None:
        for session in list(self.sessions.values()):
            if session.is_withheld or self.token_waits.awaits_lease(session):
                self._send_away(session, ACCESS_UNCONFIRMED)
        for reader in list(self.holders.readers):
            reader.send_away(ACCESS_UNCONFIRMED, _READER_CUT_OFF)

    def _listeners(self) -> Iterator[SendAway]:
        """Yields a function that disconnects each client and live stream reader (core/sessions/listeners.py)."""
        for session in self.sessions.values():
            if not session.is_closing and not session.is_cut_off:
                yield partial(self._send_away, session, NODE_UNFIT)
        for reader in self.holders.readers:
            yield partial(reader.send_away, NODE_UNFIT, _READER_CUT_OFF)

    def _send_away(self, session: WebSession, reason: str) -> None:
        session.count_drop(reason)
        session.send_away(_CUT_OFF)

    def check_grants(self, session: WebSession) -> None:
        grants.has_lapsed(session)

    def expel(self, session: WebSession, channel: bytes) -> None:
        """Ends a subscription at any stage. Its member gets no grace period."""
        member = session.member_of.get(channel)
        subscribing.quit_(self.presence, session, Quit(session.name_of(channel)))
        if member:
            self.presence.end_grace((channel, member))

    # --- applied writes (`WebClients`) --------------------------------------------------------------------------------

    def on_write(self, command: Command, outcome: object) -> None:
        """Passes an applied command to the part of the service that follows it, and picks up new hooks."""
        if isinstance(command, PresenceUpdate):
            changes = cast("list[MemberChange]", outcome)
            self.presence.on_presence_update(command, changes)
            self.users.on_changes(changes)
        elif isinstance(command, Dismiss):  # only nodes of 0.9 write it
            self.users.disconnect(command.user)
        elif isinstance(command, RevokeTokens | WithdrawAccess):
            self.follow_withdrawals()
        elif isinstance(command, WebClientsLost):
            self.returns.on_lost(command)
        elif isinstance(command, AppSet | AppRemove) and self.added.version != self.registry.backend.view.apps.version:
            self._follow_apps()  # once for all changes of an entry
        self.hooks.poll()

    def on_state_replaced(self, shard: int) -> None:
        if shard == USERS_SHARD:
            self._follow_apps()
            self.follow_withdrawals()
        self.presence.on_state_replaced(shard)
        self.users.on_state_replaced(shard)

    # --- silent clients, and lapsed tokens ----------------------------------------------------------------------------

    def _poll(self) -> None:
        """Checks a share of the clients for silence and lapsed tokens, so that each is checked every WEB_POLL_S.

        It runs once a second. It also renews the access lease, and polls subscriber counts and resume points.
        """
        backend, queue = self.registry.backend, self._queue
        now = backend.time()
        self._is_polling = bool(self.sessions or self._readers) or self.returns.is_busy
        if self._is_polling:
            backend.schedule(now + _POLL_S, self._poll)
            self.registry.access_lease.renew()
            self.counts.poll()
            self.returns.poll(now)
        # The share must not shrink as closed sessions leave the queue, or the clients behind them are checked late.
        self._queue_lengths.append(len(queue))
        for _ in range(min(len(queue), max(self._queue_lengths) // limits.WEB_POLL_S + 1)):
            session = queue.popleft()
            if session.is_closed or session.is_closing or (session.grants and grants.has_lapsed(session)):
                continue
            queue.append(session)
            session.poll(now)
