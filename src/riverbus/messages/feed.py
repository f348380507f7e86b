"""The records between a gateway and its home. A frame is a msgpack array of records, and is handled as a whole.

The order of records matters: a reply shows the state at the feed's position, which earlier records have brought.
A field at a record's end is ignored by a side that does not know it. A new record goes only to gateways that know its
level (`Attach`), and to homes only once that level is in force (`View`).
Any other change needs a new `VERSION`. Tags are never reused.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Any, Literal, TypeAlias

from msgspec import Meta, Raw, Struct, msgpack

from riverbus.commands import Dismiss, PresenceUpdate, WebClientsLost
from riverbus.limits import (
    FAILOVER_WAIT_S,
    FEED_TAILS_AT_ONCE,
    REQUEST_BYTES_MAX,
    STREAM_NODE_ENTRIES,
    STREAM_PAGE_BYTES,
)
from riverbus.messages import MessageId
from riverbus.messages.history_pages import HistoryQuery
from riverbus.messages.http_streams import LeaseRequest, Start
from riverbus.messages.pusher import App
from riverbus.messages.revocations import Row

VERSION = 1

Number = Annotated[int, Meta(ge=0)]
# The four kinds of subscriptions; a channel whose history the gateway reads; a channel whose members it follows.
Space: TypeAlias = Literal["channel", "pattern", "shard", "bus", "history", "members"]
FedRun: TypeAlias = tuple[bytes, int, MessageId, list[bytes]]  # channel, kind, first id, payloads
# A name, what XREAD finds there, the id that `$` stands for, and an id above which there is no entry. "other" is a key
# of another type, or a channel with messages.
TailState: TypeAlias = tuple[bytes, Literal["stream", "absent", "other"], MessageId, MessageId]
Room: TypeAlias = tuple[tuple[bytes, bytes, tuple[int, ...]], ...]  # each member's id, info and origins


class Record(Struct, array_like=True, gc=False): ...


class Position(Record, tag=1):
    """The gateway has all that it watches of the shard's log up to this entry. `term` is that of the last commit."""

    shard: Number
    index: Number
    time_ms: Number
    term: Number


class Answer(Record, tag=2):
    """To a request, or to `Ask`. `error` is the text of a refusal."""

    number: Number
    value: Raw
    error: str = ""


class ClientState(Struct, array_like=True):
    """What commands can change of a connection that is not pinned."""

    user: bytes
    is_authenticated: bool
    protocol: Literal[2, 3]
    database: Annotated[int, Meta(ge=0, lt=16)]
    name: bytes
    library: dict[str, bytes]
    flags: list[str]
    moving_endpoint: str | None
    user_created: int | None = None  # `User.created`, as of the login


# --- from the gateway -------------------------------------------------------------------------------------------------


class Attach(Record, tag=10):
    """The first record of a link. `origin` names this boot of the gateway, as in the log."""

    version: int
    origin: Number = 0
    level: int = 9  # the highest that the gateway knows
    revoked: list[Row] = []  # its newest revocations; an older home ignores them, and sends all


class Interest(Record, tag=11):
    """How many subscribers each name has now. The home feeds all names above 0."""

    counts: list[tuple[Space, bytes, Annotated[int, Meta(ge=0, lt=2**32)]]]


class Resume(Record, tag=12):
    """All interests have been sent: feed from these positions on. A new gateway has none."""

    positions: list[Position]


class Submit(Record, tag=13):
    """A batch for the leader of this term. `is_first`: the gateway waits for no earlier one."""

    shard: Number
    term: Number
    is_first: bool
    batch: bytes
    users_index: Number = 0  # see core/consensus/batch_numbers.py


class Request(Record):
    number: Number


class Sync(Request, tag=14):
    """Answered once all earlier interests are fed."""


class ReadHistory(Request, tag=15):
    """The answer has the channel's last id and end, some messages from `after` on, and the `newest` messages.

    Of those only the first has its body. If `checked` is set, the answer also says whether that ID is unknown. A home
    of 0.7 ignores the field, and leaves that part of the answer out.
    """

    channel: bytes
    after: MessageId | None = None
    kinds: Annotated[int, Meta(ge=0, lt=8)] = 0
    newest: Annotated[int, Meta(ge=0, le=1024)] = 0
    checked: MessageId | None = None


class ReadMembers(Request, tag=16):
    """The answer is a `Room` with `count` members from the rank `start` on. A `count` of 0 stands for all."""

    channel: bytes
    start: Annotated[int, Meta(ge=0, lt=2**32)] = 0
    count: Annotated[int, Meta(ge=0, lt=2**32)] = 0


class FindStreams(Request, tag=17):
    """Which of these channels are streams, for ACLs?"""

    channels: list[bytes]


class ReadIndex(Request, tag=18):
    shards: list[Number]


class AskCluster(Request, tag=19):
    """A question for all nodes (core/delivery/cluster_query.py)."""

    question: bytes
    is_for_home: bool = False  # only the home need answer


class PublishEphemeral(Request, tag=20):
    """Publishes of durability none, each a channel, a kind and payloads. The answer has their receivers."""

    publishes: Annotated[
        list[tuple[bytes, Literal[0, 1], Annotated[list[bytes], Meta(min_length=1)]]], Meta(min_length=1)
    ]


class Unparsed(Struct):
    """A forwarded command that the gateway's parser has refused: the fields of `Answered`."""

    error: bytes
    command: str
    is_over_limit: bool


class Receipt(Record, tag=21):
    """So many of a proxy's bytes have reached its client."""

    client: Number
    acknowledged_bytes: Number
    is_blocked: bool


class OpenProxy(Record, tag=22):
    client: Annotated[int, Meta(ge=0, lt=2**53)]
    address: str
    local_address: str
    age_s: Annotated[float, Meta(ge=0, le=2**32)]


class Commands(Record, tag=23):
    """For a proxy that has settled. It first takes `state`, and `subscriptions`, which may have a start."""

    client: Number
    commands: list[Annotated[list[bytes], Meta(min_length=1)] | Unparsed]
    state: ClientState | None = None
    subscriptions: list[tuple[Literal["channel", "pattern", "shard", "bus"], bytes, MessageId | None]] = []


class EndProxy(Record, tag=24):
    """Ends a proxy, in one of these ways.

    `hang_up`: the client sends nothing more. `drain`: the gateway is about to stop. `release`: the proxy is not needed.
    `stop`: the gateway closes the connection, so no more commands may start.
    """

    client: Number
    how: Literal["hang_up", "drain", "release", "stop"]


class Monitored(Record, tag=25):
    """A line for MONITOR."""

    line: str


class Denied(Record, tag=26):
    """An entry for ACL LOG."""

    reason: str
    context: str
    what: bytes
    user: bytes
    client_line: bytes


class Reported(Record, tag=27):
    """What the gateway has counted (core/sessions/gateways.py). `round` is that of the home's question, or 0."""

    round: Number
    report: bytes


class ReadTails(Request, tag=28):
    """Waits for a read index of these shards. The home feeds the tails of `names` from its answer on.

    That has their `TailState`s, and those of the shards in which a key's time is over before the log says so.
    """

    shards: list[Number]
    names: Annotated[list[bytes], Meta(max_length=FEED_TAILS_AT_ONCE)]


class ForgetTails(Record, tag=29):
    names: list[bytes]


class ReadPage(Request, tag=30):
    """`ReadStream` of core/ports/queries.py, at the feed's position. The answer is the `StreamPage` and a state.

    If it `follows`, that is the stream's `TailState`, and the home feeds its tail from then on.
    """

    key: bytes
    after: Start
    incarnation: Number | None
    bytes_max: Annotated[int, Meta(ge=0, le=STREAM_PAGE_BYTES)]
    follows: bool


class RenewLease(Request, tag=31):
    """A call of core/delivery/lease_calls.py. The answer is the `LeaseNews`."""

    key: bytes
    request: LeaseRequest


class ReadHistoryPage(Request, tag=32):
    """A backend's read. The answer is the `HistoryPage`."""

    channel: bytes
    query: HistoryQuery


class ReadKeys(Request, tag=39):
    """`read` of core/pusher/provider_keys.py. The answer is the `FetchedKeys`."""

    source: str
    kid: str | None


ToHome: TypeAlias = (
    Attach
    | Interest
    | Resume
    | Submit
    | Sync
    | ReadHistory
    | ReadMembers
    | FindStreams
    | ReadIndex
    | AskCluster
    | PublishEphemeral
    | Receipt
    | OpenProxy
    | Commands
    | EndProxy
    | Monitored
    | Denied
    | Reported
    | ReadTails
    | ForgetTails
    | ReadPage
    | RenewLease
    | ReadKeys
    | ReadHistoryPage
    | Answer
)


# --- from the home ----------------------------------------------------------------------------------------------------


class Welcome(Record, tag=40):
    cluster_id: str
    node: int
    shards: Annotated[int, Meta(ge=1, le=2**16)]


class Dismissal(Record, tag=41):
    """The home ends the link."""

    reason: str


class View(Record, tag=42):
    """What sessions need of the configuration. It comes once the home has reached the gateway, and at each change."""

    levels: list[int]
    rules: list[bytes]
    users: bytes  # without their passwords' digests
    apps: list[App]
    config: dict[str, str]
    is_monitored: bool
    paused_s: float
    pauses_only_writes: bool
    slowlog: tuple[int, Number]  # from how many microseconds on a command is slow, and how many are kept
    stream_node_entries: Number = STREAM_NODE_ENTRIES
    removed_apps: list[str] | None = None  # their keys. If it is set, `apps` has only those that have changed


class Pulse(Record, tag=43):
    """It comes at each tick, and when a leader changes."""

    terms: list[int]  # by shard: the term whose leader is in reach, or 0 until the home has an entry of it
    times_ms: list[int]
    leaders: list[int]
    nodes: list[tuple[int, str, int]]
    is_majority: bool
    is_unfit: bool  # the home drains, or is cut off
    is_catching_up: bool = False  # it has yet to get entries from a leader that the gateway has seen already
    is_cut_off: bool = False  # it reaches no majority now
    wait_s: float = FAILOVER_WAIT_S  # its setting, and the time that long transactions have taken meanwhile
    request_bytes: int = REQUEST_BYTES_MAX  # see core/model/request_budget.py
    sends_away: bool = False  # it disconnects its listeners (core/observe/fitness.py)


class LastResortPulse(Pulse, tag=61):
    """The pulse of a home that is unfit only for its full disk, while no other voter has room. Only workers get it."""


class Fed(Record, tag=44):
    shard: Number
    runs: list[FedRun]


class Passed(Record, tag=45):
    """The last ids of watched channels that have messages of the position's own millisecond."""

    shard: Number
    last_ids: list[tuple[bytes, MessageId]]


class Ephemeral(Record, tag=46):
    """Messages that no log has: those of durability none, or a keyspace event."""

    channel: bytes
    kind: int
    payloads: list[bytes]
    is_event: bool


class PresenceUpdated(Record, tag=47):
    """What a `PresenceUpdate` has done in the channels whose members the gateway follows."""

    shard: Number
    command: PresenceUpdate
    is_full: bool


class UserDismissed(Record, tag=48):
    command: Dismiss


class OffsetsLost(Record, tag=49):
    command: WebClientsLost


class Outcome(Record, tag=50):
    """The gateway's batch is applied. Each operation has a result.

    That of a run is its first id and its receivers. Text is an error, and a status is a list of its text.
    """

    shard: Number
    seq: Number
    results: list[Any]
    duplicates: list[int] = []  # the operations that are an XADD with IDMP, and have appended nothing


class Unproposed(Record, tag=51):
    """The leader has refused the batch whose number ends with these 32 bits."""

    shard: Number
    seq: Number
    code: str
    reason: str


class Skipped(Record, tag=52):
    """The home no longer has the entries up to `position`. The channels of `last_ids` may have messages in them."""

    position: Position
    last_ids: list[tuple[bytes, MessageId]]
    forgotten_until: MessageId


class Replies(Record, tag=53):
    """A proxy's output. `is_settled`: it has answered all commands; `is_pinned` and `state` are known then."""

    client: Number
    data: bytes
    is_settled: bool = False
    is_pinned: bool = False
    state: ClientState | None = None  # if it has changed


class TakenOver(Record, tag=54):
    """From here on the proxy delivers the client's subscriptions."""

    client: Number


class ProxyClosed(Record, tag=55):
    client: Number
    is_aborted: bool


class Ask(Record, tag=56):
    """A question for the gateway (core/delivery/cluster_query.py)."""

    number: Number
    question: bytes


class UsersChanged(Record, tag=57):
    """At this position in the log, these users are new or changed. With `is_whole` there are no others."""

    users: bytes  # as in `View`
    deleted: list[str]
    is_whole: bool = False


class TokensRevoked(Record, tag=79):
    """Rows to add (core/feeds/revocations.py): the missing ones before a link's first `View`, and then new ones."""

    rows: list[Row]


class Withheld(Record, tag=58):
    """Runs that may have been erased since, each with its channel and its first and last id. History has the rest."""

    shard: Number
    runs: list[tuple[bytes, MessageId, MessageId]]


class TailsFed(Record, tag=59):
    """What one entry of the log has done to the streams of `ReadTails`.

    A run has its stream, its first id, its bodies, and the id up to which entries may be gone by now. The `states` are
    those of streams that have changed in another way. `expiries` has the new sliding TTL and expiry of the others, if
    the home has answered a `ReadPage` about them.
    """

    runs: list[tuple[bytes, MessageId, Annotated[list[bytes], Meta(min_length=1)], MessageId]]
    states: list[TailState]
    expiries: list[tuple[bytes, Number | None, Number | None]] = []


class TailsLost(Record, tag=60):
    """Any stream of the shard may have changed."""

    shard: Number


ToGateway: TypeAlias = (
    Welcome
    | Dismissal
    | View
    | Pulse
    | LastResortPulse
    | Position
    | Fed
    | Passed
    | Ephemeral
    | PresenceUpdated
    | UserDismissed
    | OffsetsLost
    | Outcome
    | Unproposed
    | Skipped
    | Replies
    | TakenOver
    | ProxyClosed
    | Ask
    | Answer
    | UsersChanged
    | TokensRevoked
    | Withheld
    | TailsFed
    | TailsLost
)

_encoder = msgpack.Encoder()
_ARRAY_32 = b"\xdd\0\0\0\0"  # msgpack's header, whose count is filled in last


class Frame:
    """Gathers the records of one turn, at either end of a feed.

    A record is encoded when it is added, so `data` has the true size. `on_first` says that it is not empty.
    """

    __slots__ = ("_on_first", "count", "data")

    def __init__(self, on_first: Callable[[], object] | None = None) -> None:
        self._on_first = on_first
        self.data = bytearray(_ARRAY_32)
        self.count = 0

    def add(self, record: Record) -> None:
        self.data += _encoder.encode(record)
        self.count += 1
        if self.count == 1 and self._on_first is not None:
            self._on_first()

    def take(self) -> bytes:
        data, self.data = self.data, bytearray(_ARRAY_32)
        data[1:5], self.count = self.count.to_bytes(4), 0
        return bytes(data)


def answer_of(number: int, value: object, error: str = "") -> Answer:
    return Answer(number, Raw(_encoder.encode(value)), error)
