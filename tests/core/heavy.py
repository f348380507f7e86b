"""Heavy situations. Each checks its result, and marks its steps on a meter (meters.py)."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import contextmanager
from functools import partial
from typing import NamedTuple
from unittest.mock import patch

import hiredis

from riverbus import limits
from riverbus.commands import (
    AclSetUser,
    ClientKill,
    ClientList,
    Command,
    DbSize,
    Del,
    Exec,
    FlushAll,
    FlushDatabase,
    Info,
    Keys,
    Multi,
    Publish,
    PubsubChannels,
    PubsubNumsub,
    Reset,
    RuleChange,
    RuleSet,
    RuleSetStorage,
    Scan,
    SetString,
    Subscribe,
    Trim,
    Unsubscribe,
    XAdd,
    XClaim,
    XGroupCreate,
    XGroupCreateConsumer,
    XInfoConsumers,
    XInfoStream,
    XPending,
    XRange,
    XReadGroup,
    XTrim,
    stored_name,
)
from riverbus.commands.fields import encode_fields
from riverbus.core.model.levels import LEVEL
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.execute import execute
from riverbus.core.state.keys.expiries import Expiries
from riverbus.core.state.keys.key import StringKey
from riverbus.core.state.streams.append import append
from riverbus.messages import ID_MAX, ID_MIN, Kind, MessageId
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeClient, FakeNode
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import FOREVER, START_MS, machine_at
from tests.core.state.test_on_disk import make_cold
from tests.core.sweeping_node import SweepingNode

PENDING = 40_000
CONSUMERS = 20_000
ENTRY = encode_fields([b"f", b"v"])
WIDE_ENTRY = encode_fields([b"f", b"v"] * 8000)
KEYS = 100_000
CHANNELS = tuple(b"channel:%d" % number for number in range(20_000))
PATTERNS = tuple(b"user:%d:*:done" % number for number in range(5_000))
MANY_NAMES = tuple(b"key:%d" % number for number in range(15_000))
JOBS = [
    command_of(line.replace(b"N", b"%d" % number).split())
    for number in range(3000)  # also each of two shards gets more than SHORT_WORK_MAX, which one turn may apply
    for line in (b"hset job:N f v", b"rpush queue N", b"expire job:N 99", b"hgetall job:N", b"publish news N")
]


class MeteredNode(FakeNode):
    """Each turn is a step, from the timers to the sockets."""

    meter = None
    turns = 0

    def fire_timers(self) -> None:
        if self.meter:
            self.meter.begin()
        super().fire_timers()

    def end_turn(self) -> None:
        self.run_engine()
        self.registry.flush()
        if self.meter:
            self.meter.end()
        self.turns += 1

    @contextmanager
    def measured(self, meter):
        self.meter = meter
        with meter:
            meter.begin()
            yield
        self.meter = None


def group_with_pending(client: FakeClient) -> None:
    for _ in range(PENDING // 10_000):
        client.do(Publish(b"s", Kind.XADD, [ENTRY] * 10_000, "id"))
    client.do(XGroupCreate(b"s", b"g", ID_MIN))
    for _ in range(0, PENDING, limits.READ_GROUP_NEW_MAX):  # below WHOLE_COMMANDS, one read returns no more
        client.do(XReadGroup(b"g", b"c", (b"s",), (None,), PENDING))


def wide_entries(client: FakeClient) -> None:
    client.do(Publish(b"s", Kind.XADD, [WIDE_ENTRY] * 100, "id"))


def many_groups(client: FakeClient) -> None:
    client.do(Publish(b"s", Kind.XADD, [ENTRY] * 10_000, "id"))
    client.do(*[XGroupCreate(b"s", b"g%d" % number, ID_MIN) for number in range(8)])


def many_consumers(client: FakeClient) -> None:
    client.do(XGroupCreate(b"s", b"g", ID_MIN, mkstream=True), XAdd(b"s", ENTRY))
    space = client.node.machines[client.node.shard_of(b"s")].keyspace
    for number in range(CONSUMERS):
        execute(space, XGroupCreateConsumer(b"s", b"g", b"%d" % number))
    client.do(XReadGroup(b"g", b"0", (b"s",), (None,)))


def many_keys(client: FakeClient) -> None:
    for machine in client.node.machines:
        for number in range(KEYS // len(client.node.machines)):
            machine.keyspace.new_string(b"key:%d" % number, b"v")
        machine.keyspace.entry.events.clear()


def nothing(_: FakeClient) -> None: ...


def subscribe(client: FakeClient) -> None:
    client.do(Subscribe("channel", CHANNELS))
    client.do(Subscribe("pattern", PATTERNS))


def many_rules(client: FakeClient) -> None:
    client.do(*[RuleChange(b"a*%d*b*c:*" % number) for number in range(limits.RULES_MAX)])


def many_grants(client: FakeClient) -> None:
    client.do(AclSetUser(b"default", (b"resetchannels", *[b"&user:%d:*:done" % number for number in range(3000)])))


def queued(*commands: Command, behind: Callable[[FakeClient], None] | None = None) -> Callable[[FakeClient], None]:
    """They wait for EXEC."""

    def prepare(client: FakeClient) -> None:
        if behind is not None:
            behind(client)
        client.do(Multi(), *commands)

    return prepare


class Heavy(NamedTuple):
    prepare: Callable[[FakeClient], None]
    command: Command | list[Command]
    items: int | None  # of the answer; None: it is refused, under the work limit of short transactions


HEAVY = {
    "XINFO STREAM FULL of a group with much pending": Heavy(group_with_pending, XInfoStream(b"s", True, 0), 9),
    "XINFO STREAM FULL of entries with many fields": Heavy(wide_entries, XInfoStream(b"s", True, 0), 9),
    "XRANGE of entries with many fields": Heavy(wide_entries, XRange(b"s", ID_MIN, ID_MAX, None, False), 100),
    "XPENDING of all": Heavy(group_with_pending, XPending(b"s", b"g", limit=PENDING), PENDING),
    "XPENDING IDLE that finds nothing": Heavy(group_with_pending, XPending(b"s", b"g", limit=10, min_idle_ms=10**9), 0),
    "XINFO CONSUMERS of many": Heavy(many_consumers, XInfoConsumers(b"s", b"g"), CONSUMERS),
    "EXEC of XINFO CONSUMERS again and again, and a write": Heavy(
        queued(*[XInfoConsumers(b"s", b"g")] * 10, XAdd(b"s", ENTRY), behind=many_consumers), Exec(), None
    ),
    "EXEC of XPENDING again and again, and a write": Heavy(
        queued(*[XPending(b"s", b"g")] * 100, XAdd(b"s", ENTRY), behind=many_consumers), Exec(), None
    ),
    "EXEC of FLUSHALL again and again": Heavy(queued(*[FlushAll(), SetString(b"k", b"v")] * 500), Exec(), None),
    "XCLAIM of many": Heavy(
        group_with_pending,
        XClaim(b"s", b"g", b"d", 0, tuple(MessageId(0, seq) for seq in range(1, 20_000)), just_id=True),
        0,
    ),
    "DEL of many keys": Heavy(many_keys, Del(MANY_NAMES), len(MANY_NAMES)),
    "KEYS of all": Heavy(many_keys, Keys(b"*"), KEYS),
    "KEYS that finds nothing": Heavy(many_keys, Keys(b"*x*y*z"), 0),
    "SUBSCRIBE to many": Heavy(nothing, Subscribe("channel", CHANNELS), len(CHANNELS)),
    "PSUBSCRIBE to many": Heavy(nothing, Subscribe("pattern", PATTERNS), len(PATTERNS)),
    "UNSUBSCRIBE from many": Heavy(subscribe, Unsubscribe("channel", ()), len(CHANNELS)),
    "PUNSUBSCRIBE from many": Heavy(subscribe, Unsubscribe("pattern", ()), len(PATTERNS)),
    "PUBSUB CHANNELS of many": Heavy(subscribe, PubsubChannels(None, False), len(CHANNELS)),
    "PUBSUB CHANNELS that finds nothing": Heavy(subscribe, PubsubChannels(b"*x*y*z", False), 0),
    "PUBSUB NUMSUB of many": Heavy(subscribe, PubsubNumsub(CHANNELS, False), 2 * len(CHANNELS)),
    "RESET with many subscriptions": Heavy(subscribe, Reset(), len("RESET")),
    "EXEC of KEYS again and again": Heavy(queued(*[Keys(b"*x*y*z")] * 5, behind=many_keys), Exec(), 5),
    "EXEC of long ranges": Heavy(
        queued(*[XRange(b"s", ID_MIN, ID_MAX, None, False)] * 3, behind=group_with_pending), Exec(), 3
    ),
    "EXEC of long ranges and a write": Heavy(
        queued(XRange(b"s", ID_MIN, ID_MAX, None, False), SetString(b"s", b"v"), behind=group_with_pending),
        Exec(),
        None,
    ),
    "EXEC of entries with many fields and a write": Heavy(
        queued(XRange(b"s", ID_MIN, ID_MAX, None, False), SetString(b"s", b"v"), behind=wide_entries), Exec(), None
    ),
    "EXEC of many writes": Heavy(queued(*[XAdd(b"s", ENTRY, trim=Trim(9))] * 15_000), Exec(), 15_000),
    "EXEC of many commands of all kinds": Heavy(queued(*JOBS), Exec(), len(JOBS)),
    "EXEC of a DEL of many keys": Heavy(queued(Del(MANY_NAMES), behind=many_keys), Exec(), 1),
    "EXEC of few commands that are heavy together": Heavy(
        queued(*[XAdd(b"s", ENTRY)] * 500, *[XRange(b"s", ID_MIN, ID_MAX, None, False)] * 30),
        Exec(),
        530,
    ),
    "EXEC of reads of a group": Heavy(
        queued(*[XReadGroup(b"g", b"c", (b"s",), (ID_MIN,), 10)] * 100, behind=group_with_pending), Exec(), 100
    ),
    "XREADGROUP of a consumer's own entries": Heavy(group_with_pending, XReadGroup(b"g", b"c", (b"s",), (ID_MIN,)), 1),
    "XREADGROUP of all in many groups": Heavy(
        many_groups, [XReadGroup(b"g%d" % number, b"c", (b"s",), (None,)) for number in range(8)], 8
    ),
    "XTRIM that asks the groups": Heavy(group_with_pending, XTrim(b"s", Trim(0, references="delref")), PENDING),
    "XADD that asks the groups": Heavy(
        queued(XAdd(b"s", ENTRY, trim=Trim(0, references="acked")), behind=group_with_pending), Exec(), 1
    ),
    "SCAN of all": Heavy(many_keys, Scan(0, None, KEYS), 2),
    "EXEC of INFO again and again": Heavy(queued(*[Info(())] * 2000), Exec(), 2000),
    "PUBLISH of a user with many grants": Heavy(
        many_grants, [Publish(b"user:%d:a:done" % number, Kind.PUBLISH, [b"m"]) for number in range(500)], 500
    ),
    "PUBLISH to new channels under many rules": Heavy(
        many_rules, [Publish(b"a:b:c:%d" % number, Kind.PUBLISH, [b"m"]) for number in range(500)], 500
    ),
}


def ask(heavy, meter, **shape):
    node = MeteredNode(**shape)
    client = node.connect(3)
    heavy.prepare(client)
    work_max = limits.SHORT_WORK_MAX if heavy.items is None else limits.TRANSACTION_WORK_MAX
    with patch.object(limits, "TRANSACTION_WORK_MAX", work_max), node.measured(meter):
        reply = client.do(*(heavy.command if isinstance(heavy.command, list) else [heavy.command]))
    if heavy.items is None:
        assert isinstance(reply, hiredis.ReplyError)
    else:
        assert (reply if isinstance(reply, int) else len(reply)) == heavy.items


def disconnect_subscriber(meter, **shape):
    node = MeteredNode(**shape)
    client, publisher = node.connect(3), node.connect()
    subscribe(client)
    with node.measured(meter):
        client.disconnect()
        written = client.output.written_bytes
        publisher.do(Publish(CHANNELS[0], Kind.PUBLISH, [b"m"]))
        node.settle()
        assert client.output.written_bytes == written
        assert publisher.do(Publish(CHANNELS[0], Kind.PUBLISH, [b"m"])) == 0
    assert node.registry.fanout.sizes() == {"channel": 0, "pattern": 0, "shard": 0, "bus": 0}


def list_and_kill(meter, **shape):
    node = MeteredNode(**shape)
    client, *others = [node.connect() for _ in range(5000)]
    with node.measured(meter):
        assert len(client.do(ClientList(None, None)).splitlines()) == 5000
    with node.measured(meter):
        assert client.do(ClientKill(type="normal"), ClientList(None, None))[0] == 4999
    assert all(each.output.is_aborted for each in others)


TURNS = {
    **{name: partial(ask, heavy) for name, heavy in HEAVY.items()},
    "a subscriber to many leaves and gets nothing meanwhile": disconnect_subscriber,
    "CLIENT LIST and KILL of many clients": list_and_kill,
}


def set_user(meter, count):
    node = MeteredNode()
    client = node.connect()
    patterns = [b"~%x" % number for number in range(count)]
    with node.measured(meter):
        assert client.do(command_of([b"ACL", b"SETUSER", b"u", *patterns])) == b"OK"
    assert client.do(command_of([b"ACL", b"GETUSER", b"u"]))[7] == b" ".join(patterns)


def flush(meter, keys, has_snapshot):
    """Each log entry is a step, and each slice of the snapshot."""
    machine = machine_at(LEVEL, FOREVER)
    space = machine.keyspace

    def apply(builder):
        data = encode_entry(START_MS, [builder.finish(1)])
        meter.begin()
        machine.apply(machine.applied_index + 1, data)
        meter.end()

    for number in range(keys):
        key = space.new_string(b"key:%d" % number, b"v")
        if number % 2:
            space.set_expiry(key, START_MS * 2 + number)
    space.entry.events.clear()
    writer = machine.begin_snapshot() if has_snapshot else None
    builder = BatchBuilder(1)
    builder.add_write(FlushAll())
    with meter:
        apply(builder)
        assert machine.query(DbSize(), START_MS) == 0
        while space.has_flushed or writer is not None:
            meter.begin()
            if writer is not None and writer.next_slice(limits.MIB) is None:
                writer = None
            meter.end()
            apply(BatchBuilder(1))


class MeteredSweepingNode(MeteredNode, SweepingNode): ...


def flush_database(meter, streams, is_on_disk):
    """In a transaction, with a key in another database. The turns that free the streams are steps too."""
    node, other = MeteredSweepingNode(), stored_name(b"k", 1)
    client, space = node.connect(), node.machines[0].keyspace
    client.do(RuleSetStorage(RuleSet(b"*"), "", "disk" if is_on_disk else "memory"), SetString(other, b"v"))
    for number in range(streams):
        append(space, b"s%d" % number, Kind.XADD, [ENTRY])
    assert space.cataloged == (streams if is_on_disk else 0)
    make_cold(node.machines[0])
    with node.measured(meter):
        assert client.do(Multi(), FlushDatabase(), Exec(), DbSize())[-2:] == [[b"OK"], 0]
        for _ in range(streams // 50):
            if space.count > 1:
                node.after(limits.TICK_S)
    assert (space.count, space.store.messages) == (1, 0)


def search_pending(meter, pending, consumers):
    """Each consumer's entries are found by a native search, so only time shows the work."""
    node = MeteredNode(FOREVER)
    client, space = node.connect(3), node.machines[0].keyspace
    client.do(XGroupCreate(b"s", b"g", ID_MIN, mkstream=True))
    for number in range(consumers):
        append(space, b"s", Kind.XADD, [ENTRY] * (pending // consumers))
        execute(space, XReadGroup(b"g", b"%d" % number, (b"s",), (None,)))
    last = XPending(b"s", b"g", limit=1, consumer=b"%d" % (consumers - 1))
    with node.measured(meter):
        assert len(client.do(XInfoStream(b"s", True, 10))) == 9
        assert len(client.do(Multi(), *[last] * 100, XAdd(b"s", ENTRY), Exec())[-1]) == 101


def delete_expiring(meter, keys):
    """More than half go, so the heap is rebuilt. Each deletion is a step."""
    there = {b"%d" % at: StringKey(b"%d" % at, 0, 0, b"", 10**9 + at) for at in range(keys)}
    expiries = Expiries()
    for key in there.values():
        expiries.enter(key)
    with meter:
        for at in range(keys * 6 // 10):
            meter.begin()
            expiries.leave(there.pop(b"%d" % at), there.get)
            meter.end()
    assert len(expiries.heap) + len(expiries.old) < keys
