"""Streams and channels' histories: XADD, XRANGE, XREAD and their kin."""

from __future__ import annotations

from typing import Annotated, NamedTuple

from riverbus.commands.facts import EXISTS, READ, WRITE, Order, command
from riverbus.messages import MessageId, Reply

References = Annotated[str, ("keepref", "delref", "acked")]


class Trim(NamedTuple):
    """MAXLEN | MINID [= | ~] threshold [LIMIT limit] [KEEPREF | DELREF | ACKED]; one of `maxlen` and `minid` is set.

    `limit` None: none was given; 0: no limit. `node_entries` is CONFIG's stream-node-max-entries where the client is.
    """

    maxlen: int | None = None
    minid: MessageId | None = None
    is_approximate: bool = False
    limit: int | None = None
    references: References = "keepref"  # what becomes of the pending entries of trimmed messages
    node_entries: int = 100


def _ignores_groups(command: XAdd | XTrim) -> bool:
    return command.trim is None or command.trim.references == "keepref"


@command("xadd", Order.WRITE, keys=WRITE, log=1, is_plain=_ignores_groups)
class XAdd(NamedTuple):
    """`id` None: `*`; with `is_seq_auto`: `ms-*`, the sequence part of `id` means nothing. Reply: the id, or null.

    `body` is what `fields.encode_fields` made. `producer` None: not idempotent; with it, `idempotent_id` None means
    IDMPAUTO: the fields themselves are the key. A duplicate is answered by the id of the first.
    """

    key: bytes
    body: bytes
    id: MessageId | None = None
    is_seq_auto: bool = False
    no_mkstream: bool = False
    trim: Trim | None = None
    producer: bytes | None = None
    idempotent_id: bytes | None = None


@command("xadd", Order.WRITE, keys=WRITE, log=134)
class XAddCapped(NamedTuple):
    """Pipelined XADDs with `*` and the same MAXLEN, as one operation (core/sessions/bundles.py). Reply: that of each.

    Each has a key, a body, and a `Trim.node_entries`. An exact MAXLEN is `~` with nodes of one entry, and `limit` 0.
    """

    keys: tuple[bytes, ...]
    bodies: tuple[bytes, ...]
    nodes: tuple[int, ...]
    maxlen: int
    limit: int


@command("xcfgset", Order.WRITE, keys=WRITE, log=7)
class XCfgSet(NamedTuple):
    """XCFGSET: the idempotency window of a stream; None keeps what holds. Forgets what the window has."""

    key: bytes
    idmp_duration_s: int | None
    idmp_max_size: int | None


@command("xtrim", Order.WRITE, keys=WRITE, log=2, is_plain=_ignores_groups, frees_space=True)
class XTrim(NamedTuple):
    """Reply: how many entries are gone."""

    key: bytes
    trim: Trim


@command("xdel", Order.WRITE, keys=WRITE, log=3, is_plain=lambda it: len(it.ids) == 1, frees_space=True)
class XDel(NamedTuple):
    """Reply: how many of the entries existed."""

    key: bytes
    ids: tuple[MessageId, ...]


@command("xdelex", Order.WRITE, keys=WRITE, log=4, frees_space=True)
class XDelEx(NamedTuple):
    """Redis 8.2. Reply: for each id 1 deleted, -1 no such entry, 2 acked: somebody has it pending still."""

    key: bytes
    references: References
    ids: tuple[MessageId, ...]


@command("xsetid", Order.WRITE, keys=WRITE, log=6, is_plain=True)
class XSetId(NamedTuple):
    key: bytes
    last_id: MessageId
    entries_added: int | None = None
    max_deleted: MessageId | None = None


@command(lambda it: "xrevrange" if it.reverse else "xrange", Order.READ, keys=READ, log=60)
class XRange(NamedTuple):
    """Both ends inclusive (the parser resolved `(`, `-`, `+` and missing sequence parts)."""

    channel: bytes
    first: MessageId
    last: MessageId
    limit: int | None
    reverse: bool


@command("xlen", Order.READ, keys=EXISTS, log=61)
class XLen(NamedTuple):
    channel: bytes


NEWEST = MessageId(-1, -1)  # no id: XREAD's `+`


@command("xread", Order.READ, keys=READ, log=62)
class XRead(NamedTuple):
    """`after[i]` is None for `$`, NEWEST for `+`; `block_ms` None: don't block, 0: for ever."""

    channels: tuple[bytes, ...]
    after: tuple[MessageId | None, ...]
    limit: int | None
    block_ms: int | None


@command("xinfo|stream", Order.READ, keys=READ, log=63)
class XInfoStream(NamedTuple):
    key: bytes
    full: bool
    limit: int


class Pairs(NamedTuple):
    """A map in RESP3, an array of two-item arrays in RESP2: what XREAD and XREADGROUP answer."""

    items: tuple[tuple[bytes, Reply], ...]  # by key
