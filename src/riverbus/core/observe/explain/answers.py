"""Defines the JSON answers about past messages: each node's own answer, and the combined answers of /api/explain.

Times are Unix milliseconds, according to the clocks of the majority of the nodes.

`OUTCOMES` lists what can happen to a message for one subscriber, ordered from best to worst. The order matters when
nodes report different outcomes, because a client that received the message at one node did not miss it at another.
"""

from __future__ import annotations

from zlib import crc32

import msgspec

AT_ONCE = "at_once"  # handed to its socket when the message was applied
LATER = "later"  # it lagged, and read the message from the history
UNDER_WAY = "under_way"  # handed to its socket, and not confirmed by its machine yet
WAITING = "waiting"  # it lags: the message waits in the history
CUT_OFF = "cut_off"  # handed to its socket; the connection ended before its machine had confirmed it
LEFT_BEHIND = "left_behind"  # it lagged, and ended before it had read so far
GAP = "gap"  # it lagged, and the history had dropped the message meanwhile
REFUSED = "refused"  # its subscription was refused
OTHER_KIND = "other_kind"  # it was subscribed, but this kind of message goes to other subscribers, or to none
NOT_YET = "not_yet"  # it subscribed only later
GONE = "gone"  # it had left before
UNKNOWN = "unknown"  # no node knows it as a subscriber; a node that has forgotten may have served it
OUTCOMES = (AT_ONCE, LATER, UNDER_WAY, WAITING, CUT_OFF, LEFT_BEHIND, GAP, REFUSED, OTHER_KIND, NOT_YET, GONE)
DELIVERED = (AT_ONCE, LATER)
PENDING = (UNDER_WAY, WAITING)
AWAY = (NOT_YET, GONE)
_NOBODY = "the node itself, or a request over HTTP,"


class Who(msgspec.Struct, frozen=True, omit_defaults=True, rename={"is_web_client": "is_page"}):
    """A client. `id` is that of CLIENT LIST at its node, 0 if a node or an HTTP request published by itself."""

    id: int = 0
    name: str = ""
    user: str = ""
    address: str = ""
    is_web_client: bool = False
    gateway: str = ""  # the worker or edge that it is connected to


def described(who: Who) -> str:
    """Returns a phrase that identifies a client in the output of `explain`, by its kind and its name or id."""
    if not who.id and not who.is_web_client:
        return f"a request over HTTP, or a browser, at {who.gateway}" if who.gateway else _NOBODY
    kind = "browser" if who.is_web_client else "client"
    name = f"{kind} {who.name or who.id}" if who.id else "a browser"  # a refused event stream has no session
    user = who.user and f"{'app' if who.is_web_client else 'user'} {who.user}"
    about = ", ".join(part for part in (who.address, user, who.gateway and f"at {who.gateway}") if part)
    return f"{name} ({about})" if about else name


def digest_of(who: Who) -> int:
    """Returns a digest that is the same for all connections of a client that has a name."""
    return crc32(f"{who.user} {who.name}".encode())


class Missed(msgspec.Struct, omit_defaults=True):
    """A subscriber without the message. `at_ms` is when it ended, came, was refused, or was notified of the gap."""

    who: Who
    what: str  # one of OUTCOMES
    at_ms: int
    back_ms: int | None = None  # it had left, and came back then
    why: str = ""  # this node ended its connection for this reason (core/model/counters.py), or gave it this error


class Sent(msgspec.Struct, omit_defaults=True):
    """How a message was sent. The node whose client published it reports this."""

    who: Who
    received_ms: int
    sent_ms: int  # when it was sent to the shard's leader
    leader: str
    why: str  # why it was not sent earlier
    others: int  # messages in the same batch


class SeenEntry(msgspec.Struct, omit_defaults=True):
    """The entry of the log that has the message, as one node has seen it."""

    shard: int
    index: int
    term: int
    proposed_ms: int  # by the time of the log
    applied_ms: int
    leader: str = ""  # who proposed it, if this node knows
    on_disk_ms: int | None = None
    is_older: bool = False  # the entry is older than the node's last start: it was read from the node's own log
    is_early: bool = False  # it was applied before its commit: durability `memory`


class Portion(msgspec.Struct):
    """Messages of a channel that follow each other. All had the same outcome for one subscriber."""

    first: str  # id
    last: str
    count: int
    what: str  # one of OUTCOMES, or UNKNOWN


class Connection(msgspec.Struct, omit_defaults=True):
    """A subscription to the channel, or to the pattern `name`."""

    who: Who
    name: str
    since_ms: int
    until_ms: int | None = None
    why: str = ""  # why this node ended the connection


class RefusedTo(msgspec.Struct, omit_defaults=True):
    """A client's refused commands: `count` in a row, the last one at `at_ms`."""

    who: Who
    command: str
    error: str
    at_ms: int
    count: int = 1


class Followed(msgspec.Struct, omit_defaults=True):
    """One node's answer about a subscriber, named by its name or id, and a channel."""

    connections: list[Connection] = []
    portions: list[Portion] = []  # they cover all messages of the channel that the node knows, the oldest first
    refusals: list[RefusedTo] = []
    others: list[Who] = []  # connections by this name that have no subscription to the channel


class Brief(msgspec.Struct, omit_defaults=True):
    """One of a channel's newest messages."""

    id: str
    at_ms: int
    bytes: int
    who: Who | None = None  # reported by the node whose client it was
    text: str = ""  # how it begins, if the history has it


class Newest(msgspec.Struct, omit_defaults=True):
    """One node's answer about a channel's last messages, and about refused commands."""

    messages: list[Brief] = []
    refusals: list[RefusedTo] = []


class Trip(msgspec.Struct, omit_defaults=True):
    """One node's answer about a message."""

    begins_ms: int  # the node knows nothing about entries from before this time
    leaver_ms: int  # the node knows nothing about subscribers that left before this time
    is_kept: bool  # the message is in the history
    last_id: str  # the channel's last id
    entry: SeenEntry | None = None
    sent: Sent | None = None
    delivered: dict[str, int] = {}  # subscriptions here, by outcome
    had: list[int] = []  # the `digest_of` each client with a name that has the message
    missed: list[Missed] = []
    left_out: int = 0  # how many are missing in `missed`, because there are too many to name
    heard: list[int] = []  # the origins of the gateways whose subscribers are included
    forgetful: dict[int, str] = {}  # by origin: gateways that may have delivered it, and can't be asked by this node
    lagging: list[str] = []  # gateways that have not been fed the message yet


# --- the answers of all nodes, joined ---------------------------------------------------------------------------------


class Step(msgspec.Struct):
    """One step on a message's way.

    `after_ms` is since the first step; `what` is received, waited, sent, proposed, on_disk or applied.
    """

    after_ms: int
    at_ms: int
    node: str
    what: str
    text: str


class Absent(msgspec.Struct, omit_defaults=True):
    """A subscriber that did not get the message. `what` is one of OUTCOMES."""

    node: str
    who: Who
    what: str
    text: str
    has_elsewhere: bool = False  # another connection of this name has the message


class Timeline(msgspec.Struct):
    channel: str
    id: str
    is_known: bool  # some node knows its entry in the log
    is_kept: bool  # it is in the channel's history now
    is_settled: bool  # all nodes have answered and have applied it, and it is on its way to nobody
    summary: str
    entry: dict[str, int]  # shard, index, term
    leader: str  # the node that proposed it, if it is known
    steps: list[Step]
    deliveries: dict[str, dict[str, int]]  # by node: subscriptions, by outcome
    missed: list[Absent]
    left_out: int  # the number of further ones, which are not named
    remarks: list[str]  # what can't be known, and why
    silent: dict[str, str]  # nodes that gave no answer, with the reason


class DescribedPortion(Portion):
    """A portion with its outcome as a sentence."""

    text: str


class Following(msgspec.Struct):
    """The joined answer about one subscriber.

    By node: connections, refusals, and connections by this name that are not subscribed to the channel.
    """

    channel: str
    subscriber: str
    summary: str
    connections: dict[str, list[Connection]]
    portions: list[DescribedPortion]
    refusals: dict[str, list[RefusedTo]]
    others: dict[str, list[Who]]
    silent: dict[str, str]
