"""Replies keep the order of their commands whatever waits, and a connection's later commands see its earlier ones."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus import limits
from riverbus.commands import (
    Command,
    Exec,
    GetString,
    Keys,
    MGet,
    Move,
    Multi,
    Ping,
    Publish,
    PubsubNumpat,
    Quit,
    SetString,
    Subscribe,
    Time,
    Unsubscribe,
    XLen,
    XRead,
    count_of,
    stored_name,
)
from riverbus.messages import ID_MIN
from tests.core.fakes import FakeNode, ask, publish
from tests.core.shapes import SHAPES

CHANNELS = [b"a", b"b", b"c", b"d"]


class Model:
    """What a server that does one command after the other would answer to a RESP3 client that is alone."""

    def __init__(self) -> None:
        self.lengths = dict.fromkeys(CHANNELS, 0)
        self.subscribed: set[bytes] = set()
        self.values: dict[bytes, Any] = {}

    def answers(self, command: Command) -> list[Any]:
        match command:
            case Publish(channel, _, payloads, _):
                self.lengths[channel] += len(payloads)
                return [int(channel in self.subscribed)] * len(payloads)
            case XLen(channel):
                return [self.lengths[channel]]
            case Subscribe(_, (channel,)):
                self.subscribed.add(channel)
                return [[b"subscribe", channel, len(self.subscribed)]]
            case Unsubscribe(_, (channel,)):
                self.subscribed.discard(channel)
                return [[b"unsubscribe", channel, len(self.subscribed)]]
            case XRead((channel,), _, _, _):
                return [bool(self.lengths[channel])]
            case SetString(key, value):
                self.values[key] = value
                return [b"OK"]
            case GetString(key):
                return [self.values.get(key, False)]
            case Ping(text):
                return [text]
            case PubsubNumpat():
                return [0]
        raise AssertionError(command)

    def executes(self, queued: list[Command]) -> Any:
        kinds, changes = set(map(type, queued)), {Subscribe, Unsubscribe}
        if kinds & changes and kinds - changes - {Ping}:
            return "EXECABORT"
        return [reply for command in queued for reply in self.answers(command)]


channels = st.sampled_from(CHANNELS[:2])  # of two shards; few, so that commands meet
publishes = st.builds(lambda channel, count: publish(channel, *[b"x"] * count), channels, st.integers(1, 3))
reads = st.one_of(
    st.builds(XLen, channels),
    st.builds(lambda channel: XRead((channel,), (ID_MIN,), 1, None), channels),
)
subscriptions = st.one_of(
    st.builds(lambda channel: Subscribe("channel", (channel,)), channels),
    st.builds(lambda channel: Unsubscribe("channel", (channel,)), channels),
)
keys = st.sampled_from([b"k", b"l", b"m"])
sets = st.builds(lambda key, value: SetString(key, value), keys, st.binary(min_size=1, max_size=2))
gets = st.builds(lambda key: GetString(key), keys)
others = st.one_of(st.builds(Ping, st.binary(min_size=1, max_size=3)), st.just(PubsubNumpat()))
plain = st.one_of(publishes, reads, subscriptions, others, gets)
transactions = [
    *[st.lists(each, max_size=8) for each in (plain, publishes | reads | others | gets, subscriptions)],
    st.lists(sets, min_size=1, max_size=3),
]
steps = st.one_of(
    st.tuples(st.just("send"), st.lists(st.one_of(plain, sets), max_size=8)),
    # With a write, EXEC is one operation, and what is no part of it is carried out behind it.
    st.tuples(st.just("transaction"), st.one_of(transactions)),
    st.tuples(st.sampled_from(["commit", "commit one"]), st.integers(0, 1)),
    st.tuples(st.sampled_from(["reads", "questions", "turn"]), st.none()),
)


@settings(max_examples=150, deadline=None)
@given(st.sampled_from(SHAPES), st.lists(steps, min_size=3, max_size=20))
@pytest.mark.full
@pytest.mark.usefixtures("shared_streams")
def test_replies_are_those_of_a_server_that_does_one_thing_after_the_other(shape, plan: list[tuple[str, Any]]) -> None:
    node = FakeNode(None, *shape)
    client = node.connect(3)
    model = Model()
    expected: list[Any] = []
    for step, what in plan:
        match step:
            case "send":
                client.session.handle(what)
                for command in what:
                    expected += model.answers(command)
            case "transaction":
                client.session.handle([Multi(), *what, Exec()])
                expected += [b"OK", *[b"QUEUED"] * sum(map(count_of, what)), model.executes(what)]
            case "commit":
                node.commit(what % len(node.machines))
            case "commit one":
                node.commit(what % len(node.machines), most=1)
            case "reads":
                node.release_reads()
            case "questions":
                node.release_questions()
            case _:
                node.end_turn()
    node.release_reads()  # before any commit: a read that had not waited for its own publishes would miss them
    node.settle()
    replies = [_comparable(reply) for reply in client.read() if not _is_message(reply)]
    assert replies == expected


def _is_message(reply: Any) -> bool:
    return isinstance(reply, list) and reply[:1] == [b"message"]


def _comparable(reply: Any) -> Any:
    """XREAD's answer as: was there something."""
    if isinstance(reply, Exception):
        return str(reply).split()[0]
    if isinstance(reply, dict):
        return True
    if isinstance(reply, list) and reply[:1] not in ([b"subscribe"], [b"unsubscribe"]):
        return [_comparable(item) for item in reply]
    return False if reply is None else reply


def test_ten_thousand_publishes_are_in_flight_at_once(make_node) -> None:
    node = make_node()
    client = node.connect()
    client.send(*[publish(CHANNELS[at % 4], b"%d" % at) for at in range(10_000)])
    assert sum(map(len, node.queues)) == 10_000
    assert client.do(Ping(None)) == [0] * 10_000 + [b"PONG"]


@pytest.mark.parametrize(
    ("commands", "count"),
    [
        ([publish(b"a", b"x"), SetString(b"k", b"v"), Ping(None), publish(b"c", b"x"), GetString(b"l")], 3),
        ([publish(b"a", b"x"), XLen(b"a"), Ping(None)], 1),
        ([XLen(b"a"), GetString(b"l"), publish(b"b", b"x")], 2),
        ([SetString(b"k", b"v"), Keys(b"*")], 1),
        ([GetString(b"k"), Keys(b"*"), SetString(b"l", b"v")], 2),
        ([MGet((b"k", b"l")), SetString(b"l", b"v")], 1),
        ([Move(b"k", 1), GetString(stored_name(b"k", 1))], 1),
        ([GetString(b"k"), Subscribe("channel", (b"a",))], 1),
        ([GetString(b"k"), Time()], 1),
        ([GetString(b"k"), XRead((b"s",), (ID_MIN,), 1, 0)], 1),
    ],
    ids=["other keys", "same key", "reads", "all", "behind all", "one of two", "moved", "subscribe", "time", "block"],
)
@pytest.mark.usefixtures("own_ways")
def test_only_reads_overlap_with_reads_and_writes_with_writes(make_node, commands: list[Command], count: int) -> None:
    node = make_node()
    client = node.connect()
    client.session.handle(commands)
    assert client.session.commands_in_flight == count
    assert client.session.pipeline.has_backlog == (count < len(commands))
    ask(node.connect(), "XADD s * f v")
    node.settle()
    assert len(client.read()) == len(commands)


def test_a_session_with_too_much_in_flight_is_not_read(make_node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "SESSION_INFLIGHT_COMMANDS_MAX", 10)
    monkeypatch.setattr(limits, "SESSION_INFLIGHT_BYTES_MAX", 1000)
    node = make_node()
    client = node.connect()
    client.send(publish(b"a", *[b"x"] * 9))
    assert client.session.wants_read
    client.send(publish(b"a", b"x"))
    assert not client.session.wants_read
    node.commit()
    assert client.session.is_dirty
    assert client.session.wants_read
    client.send(publish(b"a", b"x" * 1000))
    assert not client.session.wants_read
    node.settle()
    client.send(XRead((b"a",), (None,), None, 0), *[Ping(None)] * 9)
    assert client.session.wants_read is False  # the backlog counts, too
    client.disconnect()


@pytest.mark.usefixtures("shared_streams")
def test_large_replies_wait_until_the_ones_before_are_written(make_node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OUTBOX_HIGH_BYTES", 1000)
    node = make_node()
    client = node.connect()
    client.do(*[publish(b"a", b"x" * 600)] * 2)
    sizes: list[int] = []
    client.output.on_write = lambda: sizes.append(len(client.output.data) - sum(sizes))
    replies = client.do(*[XRead((b"a",), (ID_MIN,), None, None) for _ in range(20)], *[Ping(b"y" * 400)] * 20)
    assert len(replies) == 40
    assert max(sizes) < 3000  # one reply over the mark at most
    client.session.on_blocked()
    client.send(XRead((b"a",), (ID_MIN,), None, None))
    node.settle()
    assert client.read() == []
    client.session.on_writable()
    node.settle()
    assert len(client.read()) == 1


def test_commands_wait_behind_unread_replies_but_plain_writes_go_on(make_node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OUTBOX_UNREAD_BYTES", 10_000)
    monkeypatch.setattr(limits, "OUTBOX_REPLIES_BYTES_MAX", 10_000)
    node = make_node()
    client = node.connect()
    client.session.on_blocked()
    pings = [Ping(b"x" * 1000)] * 10
    assert len(client.do(*pings)) == 10
    assert client.do(publish(b"a", b"x")) == 0
    client.send(*pings)
    node.settle()
    assert client.read() == []
    client.session.on_writable()
    node.settle()
    assert len(client.read()) == 10


def test_quit_in_a_pipeline_waits_for_a_blocked_read(make_node) -> None:
    node = make_node()
    client = node.connect()
    client.do(XRead((b"a",), (None,), None, 1000), Quit(), Ping(None))
    assert not client.output.is_closed
    node.advance(1)
    node.settle()
    assert client.read() == [None, b"OK"]
    assert client.output.is_closed
