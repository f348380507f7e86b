"""Streams and channels' histories: XADD, XRANGE, XREAD and their kin."""

from __future__ import annotations

from typing import Final, Literal, NamedTuple

from riverbus.commands.bounds import Count, Name, References, Value
from riverbus.commands.facts import EXISTS, READ, SUBSCRIBING, WRITE, Order, Reach, Subjects, command, stream_command
from riverbus.features import DATABASES_AND_SCRIPTS
from riverbus.messages import MessageId, Reply


class Trim(NamedTuple):
    """How XADD or XTRIM is to shorten a stream.

    MAXLEN | MINID [= | ~] threshold [LIMIT limit] [KEEPREF | DELREF | ACKED]; one of `maxlen` and `minid` is set.

    `limit` None: none was given; 0: no limit. `node_entries` is set by `with_node_size`.
    """

    maxlen: Count | None = None
    minid: MessageId | None = None
    is_approximate: bool = False
    limit: Count | None = None
    references: References = "keepref"  # what becomes of the pending entries of trimmed messages
    node_entries: Count = 100


def _its_channel(it: ChannelRange | BusLen) -> Subjects:
    return Subjects(channels=(it.channel,))


def _ignores_groups(command: XAdd | XTrim) -> bool:
    return command.trim is None or command.trim.references == "keepref"


@stream_command("xadd", Order.WRITE, keys=WRITE, log=1, is_plain=_ignores_groups)
class XAdd(NamedTuple):
    """XADD: appends an entry to a stream.

    `id` None: `*`; with `is_seq_auto`: `ms-*`, the sequence part of `id` means nothing. Reply: the id, or null.

    `body` is what `fields.encode_fields` made. `producer` None: not idempotent; with it, `idempotent_id` None means
    IDMPAUTO: the fields themselves are the key. A duplicate is answered by the id of the first.
    """

    key: Name
    body: Value
    id: MessageId | None = None
    is_seq_auto: bool = False
    no_mkstream: bool = False
    trim: Trim | None = None
    producer: Value | None = None
    idempotent_id: Value | None = None


@stream_command("xadd", Order.WRITE, keys=WRITE, log=134, level=DATABASES_AND_SCRIPTS)
class XAddCapped(NamedTuple):
    """Pipelined XADDs with `*` and the same MAXLEN, as levels 5 and 6 have logged them. Reply: that of each.

    Each has a key, a body, and a `Trim.node_entries`. An exact MAXLEN is `~` with nodes of one entry, and `limit` 0.
    """

    keys: tuple[Name, ...]
    bodies: tuple[Value, ...]
    nodes: tuple[Count, ...]
    maxlen: Count
    limit: Count


@stream_command("xcfgset", Order.WRITE, keys=WRITE, log=7)
class XCfgSet(NamedTuple):
    """XCFGSET: the idempotency window of a stream; None keeps what holds. Forgets what the window has."""

    key: Name
    idmp_duration_s: Count | None
    idmp_max_size: Count | None


@stream_command("xtrim", Order.WRITE, keys=WRITE, log=2, is_plain=_ignores_groups, frees_space=True)
class XTrim(NamedTuple):
    """XTRIM: removes the oldest entries of a stream. Reply: how many entries are gone."""

    key: Name
    trim: Trim


@stream_command("xdel", Order.WRITE, keys=WRITE, log=3, is_plain=lambda it: len(it.ids) == 1, frees_space=True)
class XDel(NamedTuple):
    """XDEL: deletes entries by their ids. Reply: how many of the entries existed."""

    key: Name
    ids: tuple[MessageId, ...]


@stream_command("xdelex", Order.WRITE, keys=WRITE, log=4, frees_space=True)
class XDelEx(NamedTuple):
    """XDELEX: deletes entries with regard to their groups, as in Redis 8.2.

    Reply: for each id 1 deleted, -1 no such entry, 2 acked: somebody has it pending still.
    """

    key: Name
    references: References
    ids: tuple[MessageId, ...]


@stream_command("xsetid", Order.WRITE, keys=WRITE, log=6, is_plain=True)
class XSetId(NamedTuple):
    key: Name
    last_id: MessageId
    entries_added: Count | None = None
    max_deleted: MessageId | None = None


@stream_command(lambda it: "xrevrange" if it.reverse else "xrange", Order.READ, keys=READ, log=60)
class XRange(NamedTuple):
    """XRANGE and XREVRANGE: reads the entries between two ids.

    Both ends inclusive (the parser resolved `(`, `-`, `+` and missing sequence parts).
    """

    channel: Name
    first: MessageId
    last: MessageId
    limit: Count | None
    reverse: bool


@stream_command("xlen", Order.READ, keys=EXISTS, log=61)
class XLen(NamedTuple):
    channel: Name


@command(
    lambda it: "xrevrange" if it.reverse else "xrange",
    Order.READ,
    subjects=_its_channel,
    acts_as=SUBSCRIBING,
    reach=Reach.HISTORY,
)
class ChannelRange(NamedTuple):
    """`XRange` with CHANNEL: it reads the channel's history, whatever key has that name."""

    channel: Name
    first: MessageId
    last: MessageId
    limit: Count | None
    reverse: bool


@command("bus.len", Order.READ, subjects=_its_channel, acts_as=("xlen", *SUBSCRIBING))
class BusLen(NamedTuple):
    """XLEN of a channel's history, whatever key has that name."""

    channel: Name


@stream_command("bus.read", Order.READ, keys=READ, acts_as=("xread",))
class BusRead(NamedTuple):
    """Reads a stream as a GET over HTTP does: with its end, and with an error for a gap."""

    key: Name
    start: MessageId | int  # after this id, or with the last so many entries


NEWEST: Final = "+"  # XREAD from the newest entry; in the log from level 8 on


@stream_command("xread", Order.READ, keys=READ, log=62)
class XRead(NamedTuple):
    """XREAD: reads the entries of each stream after an id.

    `after[i]` is None for `$`, NEWEST for `+`; `block_ms` None: don't block, 0: for ever.
    """

    channels: tuple[Name, ...]
    after: tuple[MessageId | Literal["+"] | None, ...]
    limit: Count | None
    block_ms: Count | None


@stream_command("xinfo|stream", Order.READ, keys=READ, log=63)
class XInfoStream(NamedTuple):
    key: Name
    full: bool
    limit: Count


class Pairs(NamedTuple):
    """A map in RESP3, an array of two-item arrays in RESP2: what XREAD and XREADGROUP answer."""

    items: tuple[tuple[bytes, Reply], ...]  # by key
