"""Counts the activity of a node's client sessions, for /metrics, INFO and `riverbus status`.

The counters are plain numbers. Every case in which a message or a connection is dropped is counted in `dropped`, by
reason.

A gateway (a worker or an edge) reports the increase in its `totals` to its upstream node, which adds the increase to
its own counters (core/sessions/gateways.py).

Each command is counted once, under the name that the client used, even if Riverbus batches, splits or retries the
command. A command queued by MULTI is counted only if it runs. The counting methods accept whole batches, because one
Python call per command would slow down batch processing.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import accumulate

import msgspec

from riverbus._native import observe_latency
from riverbus.commands import FACTS, Command, Publish, count_of, name_of
from riverbus.core.model.app_usage import AppUsage
from riverbus.limits import ERROR_CODES_MAX
from riverbus.messages import ErrorReply

WINDOW_PASSED = "window_passed"  # a slow subscriber was passed by its channel's window: notified or disconnected
RESTORE_GAP = "restore_gap"  # a subscriber read past the point where a backup was restored or the cluster began
UNSUBSCRIBED_BEHIND = "unsubscribed_behind"  # a subscriber left a channel in which it still had a cursor
TOO_MANY_CURSORS = "too_many_cursors"  # a slow subscriber lagged in too many channels: disconnected
HISTORY_UNREADABLE = "history_unreadable"  # a client needed history from a damaged file: an error, then disconnected
REPLIES_UNREAD = "replies_unread"  # a client didn't read its replies: disconnected
CLIENTS_MEMORY = "clients_memory"  # clients held too much of the node's memory, and this one the most: disconnected
COMMANDS_ABANDONED = "commands_abandoned"  # a client had gone, and its commands stalled or met a freeze: dropped
USER_REVOKED = "user_revoked"  # its user was deleted, or lost the right to what it is subscribed to: disconnected
ACCESS_UNCONFIRMED = "access_unconfirmed"  # the process could not renew its access lease: disconnected
MONITOR_SLOW = "monitor_slow"  # a MONITOR's socket was full: disconnected
HOME_LOST = "home_lost"  # a gateway's client had state or a command at a home that was lost: disconnected
CLIENT_KILLED = "client_killed"  # an operator asked for it, with CLIENT KILL or the console: disconnected
PROTOCOL_ERROR = "protocol_error"  # a client's input could not be parsed: disconnected
NODE_STOPPING = "node_stopping"  # the process drains or stops: disconnected, to try elsewhere
API_UNSIGNED = "api_unsigned"  # a request of a backend without a valid signature, secret or token: refused
API_CROWDED = "api_crowded"  # a backend's connection, the oldest of those that are too many: closed
EVENTS_UNREAD = "events_unread"  # a subscriber may have missed keyspace events, which are in no log: disconnected
RELAY_DROPPED = "relay_dropped"  # a message of durability none for a node without a link, or that does not keep up
EPHEMERAL_UNREAD = "fleeting_unread"  # a subscriber may have missed messages of durability none: disconnected
CURSORS_UNSAVED = "cursors_unsaved"  # the last saves of durable subscribers, which no leader took: more comes twice
CURSORS_EVICTED = "cursors_evicted"  # a durable offset made room for a newer one: its subscriber starts afresh
LAPSES_FORGOTTEN = "lapses_forgotten"  # an expired or evicted durable offset left no id: its subscriber gets no gap
DURABLE_UNAVAILABLE = "durable_unavailable"  # a durable SUBSCRIBE found no leader: disconnected, to try elsewhere
NODE_UNFIT = "node_unfit"  # a listener of a process that cannot deliver messages: disconnected, to try elsewhere
MEMORY_UNCONFIRMED = "memory_unconfirmed"  # a message of durability memory, answered, then not seen committed in time
POP_UNDELIVERED = "pop_undelivered"  # an element whose blocked client left during the pop: not confirmed as put back
WEB_SILENT = "page_silent"  # a web client did not answer a ping: disconnected
WEB_REFUSED = "page_refused"  # its app does not take this web client, or the node has no majority: disconnected
WEB_UNSIGNED = "page_unsigned"  # a web client was not authorized to subscribe, sign in or read a stream: refused
WEB_FULL = "pages_full"  # its app or this node has too many web clients: disconnected, to try elsewhere
WEB_TOO_FAST = "pages_fast"  # too many web clients of one address came in a second: disconnected, to try elsewhere
WEB_OVERLOADED = "web_overloaded"  # a busy process had no time for a new web client: disconnected, to try again
WEB_OVERSIZED = "web_oversized"  # a WebSocket message, or a request's URL and headers, was too long: disconnected
WEB_ACCESS_ENDED = "web_access_ended"  # a ban, removal or revocation concerns a web client, or might: disconnected
WEB_FAILED = "web_failed"  # a web client received any other error that ends its connection: disconnected
TOKEN_EXPIRED = "token_expired"  # a web client did not renew its token in time: disconnected
APP_CHANGED = "app_changed"  # a web client's app was removed or disabled, or its prefix or secret changed: disconnected
MEMBERS_FULL = "members_full"  # a presence channel has too many members, or a web client too many channels: refused
PRESENCE_FULL = "presence_full"  # a full shard left a member out: refused, or written again when there is room
CLIENT_EVENTS_FAST = "client_events_fast"  # a web client sent too many events in a second: refused
EVENTS_FAST = "events_fast"  # an app's backends published too many events in a second: refused
EVENT_LARGE = "event_large"  # a web client or a backend sent more data than an event may have: refused
HOOK_REFUSED = "hook_refused"  # a webhook did not take a hook in the time that its app allows, or too many waited
WEB_OFFSETS_FULL = "web_offsets_full"  # the offset of a web client that resumes by name was refused or evicted
REVOCATIONS_FULL = "revocations_full"  # a revocation of tokens found no room: refused
APPS_FULL = "apps_full"  # a new app found no room: refused
GAPS_KEPT = 64

# Every reason, with its event in the log (runtime/admin/logs.py). None: it is only counted.
REASONS: dict[str, str | None] = {
    WINDOW_PASSED: "a subscriber fell behind the retained history: it was notified of the gap, or disconnected",
    RESTORE_GAP: (
        "a subscriber may have missed messages that the cluster has lost: it was notified of the gap, or disconnected"
    ),
    UNSUBSCRIBED_BEHIND: "a subscriber unsubscribed before it had caught up: a plain Redis client was disconnected",
    TOO_MANY_CURSORS: "a subscriber fell behind in too many channels: it was disconnected",
    HISTORY_UNREADABLE: "a client needed history that this node can't read: it was disconnected",
    REPLIES_UNREAD: "a client did not read its replies: it was disconnected",
    CLIENTS_MEMORY: "a client held too much of the node's memory: it was disconnected",
    COMMANDS_ABANDONED: "dropped the stalled commands of a client that had disconnected",
    USER_REVOKED: "a client was disconnected: its user was deleted or lost a required permission",
    ACCESS_UNCONFIRMED: "authorized clients were disconnected: this process cannot confirm their access",
    MONITOR_SLOW: "a client of MONITOR did not keep up: it was disconnected",
    HOME_LOST: "clients were disconnected: their commands or state were on an upstream node that was lost",
    CLIENT_KILLED: "a client was disconnected at an operator's request",
    PROTOCOL_ERROR: "a client was disconnected: its input violated the protocol",
    NODE_STOPPING: "clients were disconnected, to try another node: this process is stopping",
    API_UNSIGNED: "a backend's request was refused: it has no valid signature, secret or token",
    API_CROWDED: "a backend's connection was closed to make room for others",
    EVENTS_UNREAD: "a subscriber may have missed keyspace events: it was disconnected",
    RELAY_DROPPED: "messages of durability none were dropped: another node was unreachable or too slow",
    EPHEMERAL_UNREAD: "a subscriber may have missed messages of durability none: it was disconnected",
    CURSORS_UNSAVED: None,
    CURSORS_EVICTED: "durable offsets were evicted: disconnected subscribers will miss messages",
    LAPSES_FORGOTTEN: (
        "records of expired durable offsets were dropped: returning subscribers will not be notified of the gap"
    ),
    DURABLE_UNAVAILABLE: "a durable subscriber found no leader: it was disconnected, to try another node",
    NODE_UNFIT: "listeners were disconnected, to try another node: this process cannot deliver messages",
    MEMORY_UNCONFIRMED: "messages of durability memory were acknowledged, but not confirmed on disk in time",
    POP_UNDELIVERED: "popped elements may be lost: their client had left, and putting them back failed",
    WEB_SILENT: "a web client was disconnected: it did not answer a ping",
    WEB_REFUSED: None,
    WEB_UNSIGNED: None,
    WEB_FULL: "web clients were rejected: their app or this node has reached its connection limit",
    WEB_TOO_FAST: "web clients were rejected: their address opens connections too fast",
    WEB_OVERLOADED: "new web clients were rejected: this process is too busy. Add workers, edges or nodes",
    WEB_OVERSIZED: "a web client was disconnected: a message, or its URL and headers, was too long",
    WEB_ACCESS_ENDED: "a web client was disconnected: access was withdrawn by a ban, a removal or a revocation",
    WEB_FAILED: "a web client was disconnected with an error: the app's debug log has the cause",
    TOKEN_EXPIRED: "a web client was disconnected: its token has expired",
    APP_CHANGED: "web clients were disconnected: their app was removed, disabled or changed",
    MEMBERS_FULL: None,
    PRESENCE_FULL: (
        "presence is full: members were refused, or signed-in users and occupied channels are waiting for free capacity"
    ),
    CLIENT_EVENTS_FAST: None,
    EVENTS_FAST: "a backend's events were refused: its app exceeded events_per_second",
    EVENT_LARGE: None,
    WEB_OFFSETS_FULL: "web clients cannot resume by name: the table of offsets is full",
    REVOCATIONS_FULL: "tokens were not revoked: the table of revocations is full",
    APPS_FULL: "an app was not added: the table of apps is full",
    HOOK_REFUSED: "webhook events were dropped because their receiver did not accept them, or their queue was full",
}
# These occur in normal operation, so their events are not logged as warnings.
ROUTINE_REASONS = frozenset(
    (UNSUBSCRIBED_BEHIND, CLIENT_KILLED, NODE_STOPPING, WEB_SILENT, WEB_ACCESS_ENDED, TOKEN_EXPIRED, APP_CHANGED)
)


class LostHistory(msgspec.Struct, frozen=True):
    """A record that a subscriber came too late for its unread messages, and was notified of a gap."""

    at: float  # monotonic seconds
    channel: bytes
    needed_ms: int  # with so long a history it would have missed nothing
    client: str


@dataclass(slots=True, eq=False)
class Latency:
    """How long commands of one name took until they were answered, waiting for disks included.

    `counts[n]` counts those that took less than 2**n microseconds, and not less than half of that. The clock is read
    once a turn, so a command that is answered in its own turn took no time.
    """

    usec: float = 0.0
    counts: list[int] = field(default_factory=([0] * 64).copy)

    def observe(self, usec: float, times: int = 1) -> None:
        observe_latency(self, usec, times)

    def add(self, other: Latency) -> None:
        self.usec += other.usec
        self.counts = [one + more for one, more in zip(self.counts, other.counts, strict=True)]

    def table(self) -> dict[str, int]:
        """Returns the sum and the buckets that are not empty, in the form that `add_table` takes."""
        return {"usec": round(self.usec), **{str(bits): count for bits, count in enumerate(self.counts) if count}}

    def add_table(self, table: Mapping[str, int]) -> None:
        self.usec += table.get("usec", 0)
        self.counts = [count + table.get(str(bits), 0) for bits, count in enumerate(self.counts)]

    def percentile(self, percent: float) -> int:
        """Returns about how many microseconds were enough for this percentage of the commands."""
        wanted = sum(self.counts) * percent / 100
        bits = next((bits for bits, count in enumerate(accumulate(self.counts)) if count >= wanted), 0)
        return (1 << bits) - 1


PUBLISHES = ("publish", "spublish", "bus.publish", "bus.publishrun", "bus.outbox|publish", "xadd")

Totals = dict[str, dict[str, int]]  # by table and key
# Gateways report none of these: they see the same log as their node, which also answers their reads of keys.
_OF_KEYS = ("expired_keys", "evicted_keys", "keyspace_hits", "keyspace_misses")
_NUMBERS = (
    "published_messages",
    "delivered_messages",
    "early_answers",
    "connections_opened",
    "bytes_read",
    "bytes_written",
    "other_publish_failures",
)
_TABLES = ("dropped", "commands", "errors", "api_answers", "failed", "rejected")
_LATENCY = "latency of "
_MAY_LACK_ROOM = ("OOM", "EXECABORT")  # the codes of errors that may report a shortage
_tally = partial(defaultdict[str, int], int)


@dataclass(slots=True, eq=False)  # every read counts here, and assigning to a field of a `Struct` is slower
class Counters:
    """All totals since the start. `commands` counts pipelined publishes one by one."""

    dropped: dict[str, int] = field(default_factory=lambda: dict.fromkeys(REASONS, 0))
    last_dropped: dict[str, str] = field(default_factory=dict)  # by reason: the client that it happened to last
    gaps: deque[LostHistory] = field(default_factory=lambda: deque(maxlen=GAPS_KEPT))
    commands: defaultdict[str, int] = field(default_factory=_tally)
    commands_per_second: float = 0.0
    _measured: tuple[float, int] = (0.0, 0)  # when the rate was measured, and how many commands there were then
    published_messages: int = 0
    delivered_messages: int = 0
    apps: AppUsage = field(default_factory=AppUsage)
    errors: defaultdict[str, int] = field(default_factory=_tally)  # replies by their code: the first word, as `ERR`
    early_answers: int = 0  # publishes of durability memory, before they were committed
    api_answers: defaultdict[str, int] = field(default_factory=_tally)  # the answers of the HTTP API, by status
    slow_path_scripts: defaultdict[str, int] = field(default_factory=_tally)  # by reason; only a node runs scripts
    lease_reads: int = 0  # read indexes that this node has taken from its lease
    connections_opened: int = 0
    expired_keys: int = 0
    evicted_keys: int = 0
    keyspace_hits: int = 0
    keyspace_misses: int = 0
    deliveries: Latency = field(default_factory=Latency)  # a sample each turn: the first message that subscribers got
    other_publishes: Latency = field(default_factory=Latency)  # see `count_publishes`
    other_publish_failures: int = 0
    # Connections, keys, errors and commands.
    before_reset: tuple[int, dict[str, int], dict[str, int], dict[str, int]] = field(
        default_factory=lambda: (0, {}, {}, {})
    )
    _publishes_before_reset: Latency = field(default_factory=Latency)

    # Since the reset:
    bytes_read: int = 0  # the traffic of clients and web clients
    bytes_written: int = 0
    latencies: defaultdict[str, Latency] = field(default_factory=lambda: defaultdict(Latency))  # by command
    failed: defaultdict[str, int] = field(default_factory=_tally)  # failed commands that were carried out
    rejected: defaultdict[str, int] = field(default_factory=_tally)  # commands that were refused before they ran

    def measure_rate(self, now: float) -> None:
        """Measures the commands per second since the last measurement, if that was at least a second ago."""
        at, before = self._measured
        if now - at >= 1.0:
            total = sum(self.commands.values())
            self.commands_per_second = (total - before) / (now - at)
            self._measured = now, total

    def drop(self, reason: str, client: str) -> None:
        self.dropped[reason] += 1
        self.last_dropped[reason] = client

    def count_publishes(self, count: int, seconds: float, has_failed: bool) -> None:
        """Counts the latency and failures of messages that no command of PUBLISHES answers.

        Those are events, and the messages of transactions or scripts.
        """
        self.other_publishes.observe(seconds * 1e6, count)
        self.other_publish_failures += count if has_failed else 0

    def count_commands(self, commands: Iterable[Command]) -> None:
        """Counts commands as their clients do: a `Publish` once for each payload."""
        counts = self.commands
        for command in commands:  # `name_of` and `count_of`, inlined to save each command two calls
            name = FACTS[type(command)].name
            times = len(command.payloads) if type(command) is Publish else 1
            counts[name if isinstance(name, str) else name(command)] += times

    def count_calls(self, calls: Iterable[tuple[str, int]]) -> None:
        """Counts commands whose names are known already, each so many times."""
        counts = self.commands
        for name, times in calls:
            counts[name] += times

    def count_failure(self, name: str, error: ErrorReply, times: int = 1) -> None:
        """Counts the error of a command that has run."""
        self.count_error(error, times)
        self.failed[name] += times

    def count_rejection(self, command: Command) -> None:
        """Counts a command that was refused before it ran."""
        self.rejected[name_of(command)] += count_of(command)

    def count_error(self, reply: ErrorReply, times: int = 1) -> None:
        code = reply.text.partition(" ")[0]
        if code in _MAY_LACK_ROOM:
            self.apps.count_error(reply.text, times)
        if code not in self.errors and len(self.errors) >= ERROR_CODES_MAX:
            code = "ERRORSTATS_OVERFLOW"
        self.errors[code] += times

    @property
    def error_replies(self) -> int:
        return sum(self.errors.values())

    def reset(self) -> None:
        """Resets the counts that INFO shows, for CONFIG RESETSTAT. Totals that monitoring reads never go back."""
        of_keys = {name: getattr(self, name) for name in _OF_KEYS}
        self.before_reset = (self.connections_opened, of_keys, dict(self.errors), dict(self.commands))
        for name in self.latencies.keys() & PUBLISHES:
            self._publishes_before_reset.add(self.latencies[name])
        self.bytes_read = self.bytes_written = 0
        for figures in (self.latencies, self.failed, self.rejected):
            figures.clear()

    def _counts(self) -> Totals:
        numbers = {name: getattr(self, name) for name in _NUMBERS}
        return {"numbers": numbers, **{name: dict(getattr(self, name)) for name in _TABLES}}

    def totals(self) -> Totals:
        return {
            **self._counts(),
            "deliveries": self.deliveries.table(),
            "other_publishes": self.other_publishes.table(),
            **{_LATENCY + name: latency.table() for name, latency in self.latencies.items()},
        }

    def add(self, more: Totals) -> None:
        """Adds the counts of a gateway to these. It ignores unknown ones: an edge may be of a newer release."""
        for name, table in more.items():
            if name in _TABLES:
                counts = getattr(self, name)
                for key, count in table.items():
                    counts[key] = counts.get(key, 0) + count
            elif name.startswith(_LATENCY):
                self.latencies[name.removeprefix(_LATENCY)].add_table(table)
            elif name in ("deliveries", "other_publishes"):
                getattr(self, name).add_table(table)
            elif name == "numbers":
                for key in table.keys() & _NUMBERS:
                    setattr(self, key, getattr(self, key) + table[key])

    def since_reset(self, now: float, other: Counters | None = None) -> Counters:
        """Returns a copy for INFO, in which all counts begin at the last reset. Those of `other` are added."""
        total = Counters()
        for each in (self,) if other is None else (self, other):
            opened, of_keys, errors, commands = each.before_reset
            before = {"numbers": {"connections_opened": opened}, "errors": errors, "commands": commands}
            total.add(growth(each._counts(), before))
            for name, latency in each.latencies.items():
                total.latencies[name].add(latency)
            for name in _OF_KEYS:
                setattr(total, name, getattr(total, name) + getattr(each, name) - of_keys.get(name, 0))
            each.measure_rate(now)
            total.commands_per_second += each.commands_per_second
        return total

    @property
    def acknowledgements(self) -> Latency:
        """Returns the latency of all publishes since the start, from their arrival at this node to their answer."""
        found = Latency()
        for latency in (self._publishes_before_reset, self.other_publishes, *map(self.latencies.get, PUBLISHES)):
            if latency is not None:
                found.add(latency)
        return found


def growth(now: Totals, before: Totals) -> Totals:
    """Returns by how much each count has risen, and leaves out those that have not."""
    return {name: more for name, table in now.items() if (more := _more(table, before.get(name, {})))}


def _more(now: dict[str, int], before: dict[str, int]) -> dict[str, int]:
    return {name: count - before.get(name, 0) for name, count in now.items() if count > before.get(name, 0)}
