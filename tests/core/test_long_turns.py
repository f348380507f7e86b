"""Whatever one client sends, or what two send together, the others don't wait for it: no turn of the node is long.

Each row is a heavy situation, and says how much a node held up by it would do at once. The bound is in the thread's own
time, three times what a turn may take, and more on a machine that is slow today.
"""

from __future__ import annotations

import gc
import time
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import hiredis
import pytest

from riverbus import limits
from riverbus.commands import (
    AclSetUser,
    ClientKill,
    ClientList,
    Command,
    Del,
    Exec,
    GetString,
    Info,
    Keys,
    Multi,
    Ping,
    Publish,
    PubsubChannels,
    PubsubNumsub,
    Reset,
    RuleSet,
    Scan,
    SetString,
    Subscribe,
    Trim,
    Unsubscribe,
    XAdd,
    XClaim,
    XGroupCreate,
    XInfoStream,
    XPending,
    XRange,
    XRead,
    XReadGroup,
    XTrim,
)
from riverbus.commands.fields import encode_fields
from riverbus.messages import ID_MAX, ID_MIN, Kind, MessageId
from tests.core.fakes import FakeClient, FakeNode
from tests.pace import assert_brief

TURN_S_MAX = 3 * 0.020
PENDING = 40_000
ENTRY = encode_fields([b"f", b"v"])
WIDE_ENTRY = encode_fields([b"f", b"v"] * 8000)
KEYS = 100_000
CHANNELS = tuple(b"channel:%d" % number for number in range(20_000))
PATTERNS = tuple(b"user:%d:*:done" % number for number in range(5_000))


class TimedNode(FakeNode):
    """Knows its longest turn, from the timers to the sockets, and what was asked in it."""

    def __init__(self) -> None:
        super().__init__()
        self.longest_s = 0.0
        self.turns = 0
        self._begun_s = time.thread_time()

    def fire_timers(self) -> None:
        self._begun_s = time.thread_time()
        super().fire_timers()

    def end_turn(self) -> None:
        self.registry.end_turn()
        self.registry.flush()
        self.longest_s = max(self.longest_s, time.thread_time() - self._begun_s)
        self.turns += 1

    def ask(self, client: FakeClient, *commands: Command) -> Any:
        """The answer; forgets the turns before."""
        self.longest_s, self.turns = 0.0, 0
        self._begun_s = time.thread_time()
        return client.do(*commands)


@pytest.fixture(autouse=True)
def no_collector() -> Iterator[None]:
    gc.collect()
    gc.disable()  # as in a node
    yield
    gc.enable()


def group_with_pending(client: FakeClient) -> None:
    for _ in range(PENDING // 10_000):
        client.do(Publish(b"s", Kind.XADD, [ENTRY] * 10_000, "id"))
    client.do(XGroupCreate(b"s", b"g", ID_MIN))
    for _ in range(0, PENDING, limits.READ_GROUP_NEW_MAX):
        client.do(XReadGroup(b"g", b"c", (b"s",), (None,), PENDING))


def wide_entries(client: FakeClient) -> None:
    client.do(Publish(b"s", Kind.XADD, [WIDE_ENTRY] * 100, "id"))


def many_groups(client: FakeClient) -> None:
    client.do(Publish(b"s", Kind.XADD, [ENTRY] * 10_000, "id"))
    client.do(*[XGroupCreate(b"s", b"g%d" % number, ID_MIN) for number in range(8)])


def many_keys(client: FakeClient) -> None:
    for machine in client.node.machines:
        for number in range(KEYS // 2):
            machine._keyspace.new_string(b"key:%d" % number, b"v")
        machine._keyspace.events.clear()


def nothing(_: FakeClient) -> None: ...


def subscribe(client: FakeClient) -> None:
    client.do(Subscribe("channel", CHANNELS))
    client.do(Subscribe("pattern", PATTERNS))


def many_rules(client: FakeClient) -> None:
    client.do(*[RuleSet(b"a*%d*b*c:*" % number) for number in range(limits.RULES_MAX)])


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
    items: int | None  # of the answer; None: it is an error


HEAVY = {
    "XINFO STREAM FULL of a group with much pending": Heavy(group_with_pending, XInfoStream(b"s", True, 0), 9),
    "XINFO STREAM FULL of entries with many fields": Heavy(wide_entries, XInfoStream(b"s", True, 0), 9),
    "XRANGE of entries with many fields": Heavy(wide_entries, XRange(b"s", ID_MIN, ID_MAX, None, False), 100),
    "XPENDING of all": Heavy(group_with_pending, XPending(b"s", b"g", limit=PENDING), PENDING),
    "XPENDING IDLE that finds nothing": Heavy(group_with_pending, XPending(b"s", b"g", limit=10, min_idle_ms=10**9), 0),
    "XCLAIM of many": Heavy(
        group_with_pending,
        XClaim(b"s", b"g", b"d", 0, tuple(MessageId(0, seq) for seq in range(1, 20_000)), just_id=True),
        0,
    ),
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
    "EXEC of many writes": Heavy(queued(*[XAdd(b"s", ENTRY, trim=Trim(9))] * 15_000), Exec(), None),
    "EXEC of reads of a group": Heavy(
        queued(*[XReadGroup(b"g", b"c", (b"s",), (ID_MIN,))] * 100, behind=group_with_pending), Exec(), 100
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


@pytest.mark.parametrize("heavy", HEAVY.values(), ids=HEAVY)
def test_no_turn_is_long(heavy: Heavy) -> None:
    def longest_s() -> float:
        node = TimedNode()
        client = node.connect(3)
        heavy.prepare(client)
        reply = node.ask(client, *(heavy.command if isinstance(heavy.command, list) else [heavy.command]))
        print(f"{node.turns} turns, the longest {node.longest_s * 1000:.1f} ms")
        if heavy.items is None:
            assert isinstance(reply, hiredis.ReplyError)
        else:
            assert (reply if isinstance(reply, int) else len(reply)) == heavy.items
        return node.longest_s

    assert_brief(longest_s, TURN_S_MAX)


def test_a_subscriber_to_many_leaves_in_many_turns_and_gets_nothing_meanwhile() -> None:
    def longest_s() -> float:
        node = TimedNode()
        client, publisher = node.connect(3), node.connect()
        subscribe(client)
        node.longest_s = 0.0
        client.disconnect()
        written = client.output.written_bytes
        publisher.do(Publish(CHANNELS[0], Kind.PUBLISH, [b"m"]))
        node.settle()
        assert client.output.written_bytes == written
        assert publisher.do(Publish(CHANNELS[0], Kind.PUBLISH, [b"m"])) == 0
        assert node.registry.fanout.sizes() == {"channel": 0, "pattern": 0, "shard": 0, "bus": 0}
        return node.longest_s

    assert_brief(longest_s, TURN_S_MAX)


def test_client_list_and_kill_of_many_clients() -> None:
    def longest_s() -> float:
        node = TimedNode()
        client, *others = [node.connect() for _ in range(5000)]
        assert len(node.ask(client, ClientList(None, None)).splitlines()) == 5000
        listing_s = node.longest_s
        assert node.ask(client, ClientKill(type="normal"), ClientList(None, None))[0] == 4999
        assert all(each.output.is_aborted for each in others)
        return max(listing_s, node.longest_s)

    assert_brief(longest_s, TURN_S_MAX)


def test_a_long_subscribe_keeps_the_order_of_its_connection_and_lets_others_in_between() -> None:
    node = FakeNode()
    client, other = node.connect(3), node.connect()
    names = CHANNELS[: 3 * limits.STEPS_PER_TURN]
    client.send(Subscribe("channel", names), Ping(b"behind"), Publish(names[-1], Kind.PUBLISH, [b"m"]))
    other.send(Ping(b"between"))
    assert other.read() == [b"between"]
    confirmed = client.read()
    assert 0 < len(confirmed) < len(names)
    node.settle()
    replies = confirmed + client.read()
    assert replies[: len(names)] == [[b"subscribe", name, at] for at, name in enumerate(names, 1)]
    assert replies[len(names) :] == [b"behind", 1, [b"message", names[-1], b"m"]]


def test_pipelined_questions_to_the_cluster_take_several_turns() -> None:
    node = FakeNode()
    client = node.connect()
    client.send(*[PubsubNumsub((b"c",), False)] * limits.NOUNS_PER_TURN)
    assert 0 < len(node.questions) < limits.NOUNS_PER_TURN / 2
    node.settle()
    assert client.read() == [[b"c", 0]] * limits.NOUNS_PER_TURN


def test_a_long_subscribe_in_a_transaction_is_answered_in_its_array() -> None:
    client = FakeNode().connect(3)
    names = CHANNELS[: 3 * limits.SUBSCRIBE_STEPS_MAX]
    client.do(Multi(), Ping(b"before"), Subscribe("channel", names), Ping(b"behind"))
    reply = client.do(Exec())
    assert [reply[0], reply[-1], len(reply)] == [b"before", b"behind", 2 + len(names)]


def test_long_reads_of_many_clients_take_turns() -> None:
    node = FakeNode()
    clients = [node.connect() for _ in range(2 * limits.STEPS_PER_TURN // limits.STEPS_OF_PAGE)]
    clients[0].do(Publish(b"s", Kind.XADD, [ENTRY] * 3000, "id"))
    for each in clients:
        each.session.handle([XRange(b"s", ID_MIN, ID_MAX, None, False)])
    node.release_reads()
    assert sum(each.session.pipeline.held_bytes > 0 for each in clients) == len(clients) / 2
    node.settle()
    assert [len(each.read()[0]) for each in clients] == [3000] * len(clients)


def test_one_entry_for_many_that_wait_is_told_to_some_in_each_turn() -> None:
    node = FakeNode()
    clients = [node.connect() for _ in range(2 * limits.WOKEN_PER_TURN + 1)]
    for each in clients:
        each.session.handle([XRead((b"s",), (ID_MIN,), None, 0)])
    node.settle()
    node.connect().session.handle([Publish(b"s", Kind.XADD, [ENTRY], "id")])
    node.commit()
    for turn in (1, 2):
        node.end_turn()
        assert sum(bool(each.output.data) for each in clients) == turn * limits.WOKEN_PER_TURN
    node.settle()
    assert all(len(each.read()) == 1 for each in clients)


def test_a_command_with_many_keys_is_several_operations_and_nothing_overtakes_it() -> None:
    node = FakeNode()
    client = node.connect()
    names = tuple(b"key:%d" % number for number in range(3 * limits.WRITE_ITEMS_MAX))
    many_keys(client)
    client.session.handle([Del(names), SetString(names[-1], b"new"), GetString(names[-1])])
    node.settle()
    assert client.read() == [len(names), b"OK", b"new"]


def test_a_message_to_many_subscribers_is_written_in_slices_and_others_are_answered_meanwhile() -> None:
    node = FakeNode()
    subscribers = [node.connect() for _ in range(3 * limits.RECEIVERS_PER_TURN)]
    for each in subscribers:
        each.session.handle([Subscribe("channel", (b"news",))])
    node.settle()
    for each in subscribers:
        each.read()
    publisher, other = node.connect(), node.connect()
    publisher.session.handle([Publish(b"news", Kind.PUBLISH, [b"m"])])
    node.commit()
    for turn in (1, 2, 3):
        other.send(Ping(None))
        assert len(other.read()) == 1
        assert sum(bool(each.output.data) for each in subscribers) == turn * limits.RECEIVERS_PER_TURN
    assert publisher.read() == [len(subscribers)]
    assert subscribers[-1].read() == [[b"message", b"news", b"m"]]
