"""Consumer groups of streams."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from riverbus.commands.bounds import I64, Count, NackMode, Name, References
from riverbus.commands.facts import READ, SUBSCRIBING, WRITE, Order, ShardOf, Subjects, stream_command
from riverbus.features import DATABASES_AND_SCRIPTS, STREAMS_APART
from riverbus.limits import ACK_CHUNKS_WITHOUT_IDS, READ_GROUP_NEW_MAX
from riverbus.messages import MessageId

_REDELIVERY_WORK = 32  # the least that it takes to hand out pending entries


@stream_command("xgroup|create", Order.WRITE, keys=WRITE, log=8, has_limit=True)
class XGroupCreate(NamedTuple):
    """XGROUP CREATE: adds a consumer group to a stream. `after` is None for `$`."""

    key: Name
    group: Name
    after: MessageId | None
    mkstream: bool = False
    entries_read: I64 | None = None


def _key_and_channel(it: ChannelGroupCreate) -> Subjects:
    return Subjects(((it.key, WRITE),), (it.key,))


@stream_command(
    "xgroup|create",
    Order.WRITE,
    subjects=_key_and_channel,
    acts_as=SUBSCRIBING,
    log=206,
    level=STREAMS_APART,
    has_limit=True,
)
class ChannelGroupCreate(NamedTuple):
    """`XGroupCreate` with CHANNEL: the stream shares the channel's log, whatever the rule says."""

    key: Name
    group: Name
    after: MessageId | None
    mkstream: bool = False
    entries_read: I64 | None = None


@stream_command("xgroup|setid", Order.WRITE, keys=WRITE, log=9)
class XGroupSetId(NamedTuple):
    key: Name
    group: Name
    after: MessageId | None
    entries_read: I64 | None = None


@stream_command("xgroup|destroy", Order.WRITE, keys=WRITE, log=10, frees_space=True)
class XGroupDestroy(NamedTuple):
    key: Name
    group: Name


@stream_command("xgroup|createconsumer", Order.WRITE, keys=WRITE, log=11, has_limit=True)
class XGroupCreateConsumer(NamedTuple):
    key: Name
    group: Name
    consumer: Name


@stream_command("xgroup|delconsumer", Order.WRITE, keys=WRITE, log=12, frees_space=True)
class XGroupDelConsumer(NamedTuple):
    """XGROUP DELCONSUMER: removes a consumer. Reply: how many entries it had pending."""

    key: Name
    group: Name
    consumer: Name


def _order_of_read(it: XReadGroup, shard_of: ShardOf) -> Order:
    """Returns WRITE for an XREADGROUP of one shard, and READ for one of several.

    A read of several shards checks its groups first, so it must see its connection's earlier writes.
    """
    return Order.WRITE if len(it.keys) == 1 or len(set(map(shard_of, it.keys))) == 1 else Order.READ


def _work_of_read(it: XReadGroup) -> int:
    if it.claim_ms is not None or any(it.after):
        return _REDELIVERY_WORK
    return 1 + min(it.limit or READ_GROUP_NEW_MAX, READ_GROUP_NEW_MAX) // 256  # a replica measures further entries


def _work_of_ack(it: XAck | BusAck) -> int:
    return 1 + len(it.ids) // 16 if it.ids else ACK_CHUNKS_WITHOUT_IDS


def _work_of_claim(it: XAutoClaim) -> int:
    return max(1 + it.limit // 8, 1 if it.just_id else _REDELIVERY_WORK)


@stream_command(
    "xreadgroup", Order.WRITE, order_of=_order_of_read, keys=READ, log=13, work=_work_of_read, has_limit=True
)
class XReadGroup(NamedTuple):
    """XREADGROUP: hands entries to a consumer of a group.

    `after[i]` None: `>`. Reply: `Pairs` of (key, entries), or NULL_ARRAY.

    `block_ms` (None: don't block, 0: for ever) is the session's business and changes nothing here. `limit` None: all.
    `claim_ms` (Redis 8.4): pending entries idle at least so long come first, as [id, fields, idle ms, deliveries].
    """

    group: Name
    consumer: Name
    keys: tuple[Name, ...]
    after: tuple[MessageId | None, ...]
    limit: Count | None = None
    block_ms: Count | None = None
    no_ack: bool = False
    claim_ms: Count | None = None


@stream_command(
    "xack", Order.WRITE, keys=WRITE, log=14, is_plain=lambda it: len(it.ids) < 16, frees_space=True, work=_work_of_ack
)
class XAck(NamedTuple):
    key: Name
    group: Name
    ids: Sequence[MessageId]  # a tuple, or the native `Ids`


@stream_command(
    "bus.ack",
    Order.WRITE,
    keys=WRITE,
    acts_as=("xack", "xtrim"),
    log=131,
    level=DATABASES_AND_SCRIPTS,
    frees_space=True,
    work=_work_of_ack,
)
class BusAck(NamedTuple):
    """BUS.ACK: acknowledges entries, and drops those that all groups are done with and the rule no longer keeps."""

    key: Name
    group: Name
    ids: Sequence[MessageId] = ()


@stream_command("xackdel", Order.WRITE, keys=WRITE, log=5, frees_space=True)
class XAckDel(NamedTuple):
    """XACKDEL of Redis 8.2: acknowledges and deletes entries.

    The reply is like XDELEX's, with -1 for an id that is not pending in this group.
    """

    key: Name
    group: Name
    references: References
    ids: tuple[MessageId, ...]


@stream_command("xnack", Order.WRITE, keys=WRITE, log=17)
class XNack(NamedTuple):
    """XNACK of Redis 8.8: gives pending entries back to their group.

    `deliveries` None: as `mode` has it. Reply: how many entries have no consumer now that had one.
    """

    key: Name
    group: Name
    mode: NackMode
    ids: tuple[MessageId, ...]
    deliveries: Count | None = None
    force: bool = False


@stream_command("xclaim", Order.WRITE, keys=WRITE, log=15, has_limit=True)
class XClaim(NamedTuple):
    key: Name
    group: Name
    consumer: Name
    min_idle_ms: Count
    ids: tuple[MessageId, ...]
    idle_ms: I64 | None = None
    time_ms: I64 | None = None
    retry_count: I64 | None = None
    force: bool = False
    just_id: bool = False
    last_id: MessageId | None = None


@stream_command("xautoclaim", Order.WRITE, keys=WRITE, log=16, work=_work_of_claim, has_limit=True)
class XAutoClaim(NamedTuple):
    """XAUTOCLAIM: moves idle pending entries to a consumer.

    Reply: [where to go on, entries or ids, ids that were deleted].
    """

    key: Name
    group: Name
    consumer: Name
    min_idle_ms: Count
    start: MessageId
    limit: Count = 100
    just_id: bool = False


@stream_command("xpending", Order.READ, keys=READ, log=64)
class XPending(NamedTuple):
    """XPENDING: lists a group's pending entries.

    If `limit` is None, the reply is the summary, and the other options are ignored. Ends are inclusive.
    """

    key: Name
    group: Name
    first: MessageId | None = None
    last: MessageId | None = None
    limit: Count | None = None
    consumer: Name | None = None
    min_idle_ms: Count = 0


@stream_command("xinfo|groups", Order.READ, keys=READ, log=65)
class XInfoGroups(NamedTuple):
    key: Name


@stream_command("xinfo|consumers", Order.READ, keys=READ, log=66)
class XInfoConsumers(NamedTuple):
    key: Name
    group: Name
