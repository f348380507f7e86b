"""Records an app's activity on this process for the debug log, and serves it as the `app log` report.

Recording happens only while someone is watching. Each poll of the report (core/delivery/reports.py) starts or renews a
lease on a watch (watches.py). Without a watch, the code paths for events and streams make no extra calls: callers test
`watches` first, and the node calls a `Watcher` only while one is set.

Rejected requests and connections are the exception. The node's journal always retains the most recent rejections, and a
new watcher receives them first.

Every node applies every event and every presence change, but each should appear in the debug log only once. A batch is
therefore recorded only by the node that submitted it. If a gateway (a worker or an edge) submitted the batch, the
gateway's upstream node records it. No node needs to subscribe to a channel in order to record its events.

stream_log.py records writes to streams, and core/streams/reading.py records stream readers.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, cast

import msgspec
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import PresenceUpdate
from riverbus.core.delivery.fanout import DELIVERED
from riverbus.core.delivery.reports import Given, as_given, ask_gateways, from_given, text_of
from riverbus.core.journal.web_refusals import NO_APP, WebRefusal
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import REASONS
from riverbus.core.model.presence import MemberChange
from riverbus.core.ports.results import AppliedEntry, BatchResult
from riverbus.core.pusher import stream_log, watches
from riverbus.core.pusher.redaction import redacted
from riverbus.core.pusher.watches import AppWatch, Filter, LogQuery, Part, Position, Record, Run, Subject
from riverbus.core.sessions.gateways import title_of
from riverbus.core.sessions.registry import Registry
from riverbus.messages import ID_MIN
from riverbus.messages.pusher import USER_CHANNEL, App
from riverbus.messages.refusals import Reason

if TYPE_CHECKING:
    from riverbus.core.pusher.session import WebSession

REPORT = "app log"
_CLIENT_EVENT, _SENDER = b'{"event":"client-', b',"socket":"'  # as client_events.py encodes one
_NAME_BYTES = limits.WEB_CHANNEL_LENGTH_MAX + 100  # of a channel, an origin or a path that a client has chosen


class DebugLog:
    def __init__(self, registry: Registry, origin: int, app_of: Callable[[str], App | None]) -> None:
        """Starts with no watches. `origin` is this process's boot id. `app_of` takes an app's id."""
        self.watches: dict[tuple[str, Filter], AppWatch] = {}
        self._registry = registry
        self._backend = registry.backend
        self._refusals = registry.journal.web_refusals
        self._origin = origin
        self._app_of = app_of
        self._begun = 0  # watches so far

    # --- watchers -----------------------------------------------------------------------------------------------------

    def report(self, given: Given) -> Task[list[Part]]:
        """Answers a poll of an app's debug log with the records of this process and its gateways. Raises ValueError."""
        asked, linked = from_given(given, LogQuery), self._registry.gateways.linked
        asked.bytes_max //= 1 + len(linked)
        parts = [self._read(asked)]
        yield 50 + len(parts[0].records)
        asked.after = {name: asked.after[name] for origin in linked if (name := f"{origin:x}") in asked.after}
        for _, name, theirs in (yield from ask_gateways(REPORT, as_given(asked), list[Part])):
            parts += [replace(part, gateway=name) for part in theirs]
        return parts

    def _read(self, asked: LogQuery) -> Part:
        """Returns this process's records since the watcher's position. A new watcher gets the last refusals."""
        watch = self._renew(asked)
        process = f"{self._origin:x}"
        after = asked.after.get(process)
        if after is not None and after.watch == watch.number and after.record <= watch.count:
            records, reached = watch.read(after.record, asked.bytes_max)
            left_out = reached - after.record - len(records)
            return Part(process, Position(watch.number, reached, self._refusals.number), records, left_out)
        records, left_out = self._past_refusals(asked, 0 if after is None else after.refusal)
        position = Position(watch.number, watch.count, self._refusals.number)
        return Part(process, position, records, left_out, has_lapsed=after is not None)

    def _past_refusals(self, asked: LogQuery, after: int) -> tuple[list[msgspec.Raw], int]:
        """Returns the records of the newest matching refusals that fit, oldest first, and how many did not fit."""
        records: list[msgspec.Raw] = []
        room = asked.bytes_max
        left_out = 0
        for refusal in reversed(self._refusals.of_app(asked.app, after)):
            if (subject := asked.filter.first_match(watches.REFUSAL, _subjects_of(refusal))) is None:
                continue
            if room <= 0:
                left_out += 1
                continue
            record = Record(refusal.at_ms, watches.REFUSAL, refusal.what, subject, _details_of(refusal))
            records.append(msgspec.Raw(msgspec.json.encode(record)))
            room -= len(records[-1])
        return records[::-1], left_out

    def _renew(self, asked: LogQuery) -> AppWatch:
        """Starts or extends the recording of debug records for the query's app and filter, and returns that watch.

        Raises ValueError.
        """
        if (app := self._app_of(asked.app)) is None:
            raise ValueError(f"this process does not have app {asked.app!r} yet: try again, or check its configuration")
        key, until = (app.id, asked.filter), self._backend.time() + limits.DEBUG_LEASE_S
        if (watch := self.watches.get(key)) is None:
            if len(self.watches) >= limits.DEBUG_WATCHES_MAX:
                raise ValueError(
                    f"{limits.DEBUG_WATCHES_MAX} logs are being watched already: each app and filter counts as one, "
                    f"until {limits.DEBUG_LEASE_S:g} s after its last poll"
                )
            if not self.watches:
                self._registry.watcher = self
                self._backend.schedule(until, self._end_lapsed)
            self._begun += 1
            watch = self.watches[key] = AppWatch(self._begun, app, asked.filter)
        watch.app, watch.until = app, until
        return watch

    def _end_lapsed(self) -> None:
        now = self._backend.time()
        self.watches = {key: watch for key, watch in self.watches.items() if watch.until > now}
        if self.watches:
            self._backend.schedule(min(watch.until for watch in self.watches.values()), self._end_lapsed)
        else:
            self._registry.watcher = None

    def offer(
        self, app: str, kind: str, what: str, subjects: Sequence[Subject], details: dict[str, Any], payload: bytes = b""
    ) -> None:
        """Adds a record to each watched debug log of the app whose filter matches one of the subjects."""
        for watch in self.watches.values():
            if app in (watch.app.id, NO_APP):
                self._offer(watch, kind, what, subjects, details, payload)

    def _offer(
        self,
        watch: AppWatch,
        kind: str,
        what: str,
        subjects: Sequence[Subject],
        details: dict[str, Any],
        payload: bytes,
        gateway: str = "",
    ) -> None:
        if (subject := watch.filter.first_match(kind, subjects)) is None:
            return
        if watch.has_room(kind, self._backend.time()):
            payload = payload[: limits.DEBUG_PAYLOAD_BYTES]
            watch.add(Record(self._backend.wall_ms(), kind, what, subject, details, payload, gateway))
        else:
            watch.count += 1

    def is_watched(self, app: App) -> bool:
        return any(id_ == app.id for id_, _ in self.watches)

    # --- web clients. Call these only if there are `watches` ----------------------------------------------------------

    def note(
        self, session: WebSession, kind: str, what: str, channel: str = "", payload: bytes = b"", **details: object
    ) -> None:
        if self.is_watched(session.app):
            self.offer(session.app.id, kind, what, [subject_of(session, channel)], details, payload)

    def on_opened(self, session: WebSession, origin: str) -> None:
        about = {"address": session.address, "origin": _cut(origin, _NAME_BYTES), "transport": session.transport}
        self.offer(session.app.id, watches.CONNECTION, "opened", [subject_of(session)], about)

    def on_closed(self, session: WebSession) -> None:
        """Records the end of a connection and of its subscriptions.

        Call it while the session still has its channels.
        """
        if not self.is_watched(session.app):
            return
        who = subject_of(session)
        for channel in session.subscribed["bus"]:
            member = session.member_of.get(channel, b"").decode() or who.member
            subject = replace(who, channel=_name_in(session.app, channel), member=member)
            self.offer(session.app.id, watches.SUBSCRIPTION, "unsubscribed", [subject], {})
        code, reason = session.ended_by or (0, REASONS.get(session.party.why) or session.party.why)
        age_s = round(self._backend.time() - session.began_at, 1)
        self.note(session, watches.CONNECTION, "closed", address=session.address, code=code, reason=reason, age_s=age_s)

    # --- refusals -----------------------------------------------------------------------------------------------------

    def refuse_session(self, session: WebSession, what: str, code: int, reason: Reason, channel: str = "") -> None:
        who = subject_of(session, channel)
        refusal = WebRefusal(
            session.app.id, what, code, reason.cause.code, reason, session.address, channel=channel, session=session.id
        )
        refusal.socket_id, refusal.user, refusal.member = who.socket_id, who.user, who.member
        self.refuse(session.app, refusal)

    def refuse(self, app: App | None, refusal: WebRefusal) -> None:
        """Records a refused request or connection for the debug log, with its texts cut and without secrets.

        It also counts the refusal for its app.
        """
        self._registry.counters.apps.count_refusal(refusal.app, cast("Reason", refusal.reason))
        refusal.reason = _kept(refusal.reason, limits.REFUSAL_REASON_BYTES, app)
        refusal.channel, refusal.origin, refusal.request = (
            text and _kept(text, _NAME_BYTES, app) for text in (refusal.channel, refusal.origin, refusal.request)
        )
        refusal.stream = refusal.stream and _kept(refusal.stream, 2 * limits.STREAM_NAME_BYTES_MAX, app)  # escaped
        refusal.prefix = b"" if app is None else app.prefix
        refusal.moment, refusal.at_ms = self._registry.journal.moment, self._backend.wall_ms()
        if self.watches:
            self.offer(refusal.app, watches.REFUSAL, refusal.what, _subjects_of(refusal), _details_of(refusal))
        self._refusals.add(refusal)

    # --- what this node's clients and gateways publish (`Watcher`) ----------------------------------------------------

    def _submitter_of(self, batch: BatchResult) -> str | None:
        """Returns the name of the gateway that has submitted a batch: empty for this node, None for any other."""
        if (linked := self._registry.gateways.linked.get(batch.origin)) is not None:
            return title_of(linked.feed)
        return "" if batch.origin == self._origin else None

    def on_entry(self, entry: AppliedEntry) -> None:
        for watch in self.watches.values():
            for batch in entry.results:
                if (gateway := self._submitter_of(batch)) is not None:
                    stream_log.record_appends(watch, batch, gateway, entry.time_ms, self._registry)
            stream_log.record_changes(watch, entry, self._registry)

    def on_batch(self, batch: BatchResult) -> None:
        if (gateway := self._submitter_of(batch)) is None:
            return
        if PresenceUpdate in map(type, batch.ops):
            for op, changes in zip(batch.ops, batch.outcomes, strict=True):
                if type(op) is PresenceUpdate and isinstance(changes, list):
                    self._on_changes(changes, gateway)
        prefixes = tuple([watch.app.prefix for watch in self.watches.values()])
        if channels := {name: None for name, _ in batch.appended.counts() if name.startswith(prefixes)}:
            self._on_runs(batch.appended.select([channels], DELIVERED), gateway)

    def on_ephemeral(self, channel: bytes, kind: int, payloads: Sequence[bytes]) -> None:
        """Records messages of durability none, except for client events.

        A client event is recorded by the process that has its sender.
        """
        if payloads and not (payloads[0].startswith(_CLIENT_EVENT) and _SENDER in payloads[0]):
            self._on_runs([(channel, kind, ID_MIN, payloads)], "")

    def _on_changes(self, changes: Sequence[MemberChange], gateway: str) -> None:
        for watch in self.watches.values():
            for change in changes:
                if change.member and change.channel.startswith(watch.app.prefix):  # occupancy has no name
                    subject = Subject(_name_in(watch.app, change.channel), member=change.member.decode())
                    what = "added" if change.has_come else "removed"
                    self._offer(watch, watches.MEMBER, what, [subject], {}, change.info, gateway)

    def _on_runs(self, runs: Sequence[Run], gateway: str) -> None:
        for watch in self.watches.values():
            wanted = watch.select(runs)
            end = watch.count + sum([len(run[3]) for run in wanted])
            self._add_events(watch, wanted, gateway)
            watch.count = end

    def _add_events(self, watch: AppWatch, runs: Sequence[Run], gateway: str) -> None:
        """Adds a record of each published message to a watched debug log, up to its limit per second."""
        for channel, kind, first, payloads in runs:
            for at, payload in enumerate(payloads):
                if not watch.has_room(watches.EVENT, self._backend.time()):
                    return
                name = _name_in(watch.app, channel)
                subject = Subject(name, user=name[len(USER_CHANNEL) :] if name.startswith(USER_CHANNEL) else "")
                details: dict[str, Any] = {"bytes": len(payload)}
                details["subscribers"] = self._registry.fanout.receivers(channel, kind)
                if first != ID_MIN:
                    details |= {"id": str(first.plus(at)), "bus_channel": text_of(channel)}
                self._offer(watch, watches.EVENT, "published", [subject], details, payload, gateway)


def subject_of(session: WebSession, channel: str = "") -> Subject:
    """Returns the client's channel, socket id, user, member and stream, by which debug records are filtered.

    If it is no member of this channel, its member id in another presence channel is used.
    """
    members = session.member_of
    member = members.get(session.app.prefix + channel.encode()) or next(filter(None, members.values()), b"")
    return Subject(channel, session.socket_id, session.app_user, member.decode(), session.stream)


def _name_in(app: App, channel: bytes) -> str:
    return channel[len(app.prefix) :][: 4 * _NAME_BYTES].decode(errors="backslashreplace")


def _subjects_of(refusal: WebRefusal) -> list[Subject]:
    return [Subject(name, refusal.socket_id, refusal.user, refusal.member, refusal.stream) for name in refusal.channels]


def _details_of(refusal: WebRefusal) -> dict[str, Any]:
    details = {name: getattr(refusal, name) for name in ("reason", "code", "address", "origin", "request", "count")}
    return details | {"error_code": refusal.error_code, "has_no_app": refusal.app == NO_APP}


def _kept(text: str, size: int, app: App | None) -> str:
    """Returns the text without secrets, cut to `size` bytes.

    The first cut bounds the work, and leaves room for a secret that the second one would split.
    """
    return _cut(redacted(text[: size + limits.KIB], app), size)


def _cut(text: str, size: int) -> str:
    data = text.encode(errors="replace")
    return data[:size].decode(errors="ignore") + "..." * (len(data) > size)
