"""MULTI and EXEC as redis-py's pipelines send them, and WATCH."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.commands import (
    Answered,
    Discard,
    Exec,
    GetString,
    Increase,
    Monitor,
    Multi,
    Ping,
    PubsubNumpat,
    Quit,
    Reset,
    Subscribe,
    Unwatch,
    Watch,
    XLen,
    XRange,
)
from riverbus.messages import ID_MAX, ID_MIN, ErrorReply, NotAccepted
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeClient, FakeNode, error_text, publish, xadd
from tests.core.shapes import several_shards

UNKNOWN = Answered(ErrorReply("ERR unknown command 'x', with args beginning with: "))


@pytest.mark.usefixtures("shared_streams")
def test_a_pipeline_of_redis_py_is_answered_by_one_array(node: FakeNode, client: FakeClient) -> None:
    client.send(Multi(), publish(b"a", b"1", b"2"), publish(b"b", b"3", style="id"), Ping(None), XLen(b"a"), Exec())
    node.settle()
    *queued, [first, second, id_, pong, length] = client.read()
    assert queued == [b"OK", *[b"QUEUED"] * 5]
    assert (first, second, pong, length) == (0, 0, b"PONG", 2)
    assert id_ == str(node.machine(b"b").last_id(b"b")).encode()


@pytest.mark.usefixtures("shared_streams")
def test_publishes_of_a_transaction_keep_their_order(node: FakeNode, client: FakeClient) -> None:
    client.do(Multi(), publish(b"a", b"1"), publish(b"b", b"x"), publish(b"a", b"2", b"3"), XLen(b"a"), Exec())
    client.do(publish(b"a", b"4"))
    entries = client.do(XRange(b"a", ID_MIN, ID_MAX, None, False))
    assert [fields[1] for _, fields in entries] == [b"1", b"2", b"3", b"4"]


@pytest.mark.usefixtures("own_ways")
def test_nothing_of_the_connection_overtakes_a_transaction(node: FakeNode, client: FakeClient) -> None:
    client.send(Multi(), publish(b"a", b"1"), Exec(), Ping(None), publish(b"a", b"2"))
    early = client.read()
    assert b"PONG" not in early
    node.settle()
    assert early + client.read() == [b"OK", b"QUEUED", [0], b"PONG", 0]
    assert client.do(Multi(), Exec()) == [b"OK", []]


def test_transactions_that_only_write_are_under_way_together(node: FakeNode, client: FakeClient) -> None:
    """Many callers may share the connection."""
    pair = Increase(b"a", 1), Increase(b"b", 1)
    keys = [key for key in (b"a", b"b") if node.shard_of(key) == node.shard_of(b"a")]
    for _ in range(3):
        client.send(Multi(), *[one for one in pair if one.key in keys], Exec())
    assert not client.session.pipeline.has_backlog
    assert client.session.commands_in_flight == 3
    client.send(GetString(b"c"), GetString(b"a"))
    assert client.session.pipeline.has_backlog, "the last one has to see what was written"
    node.settle()
    replies = [reply for reply in client.read() if reply not in (b"OK", b"QUEUED")]
    assert replies == [[1] * len(keys), [2] * len(keys), [3] * len(keys), None, b"3"]


@several_shards
def test_own_messages_come_behind_the_array(node: FakeNode) -> None:
    client = node.connect(3)
    client.do(Subscribe("channel", (b"a",)))
    client.send(Multi(), publish(b"a", b"1"), publish(b"b", b"2"), Exec(), Ping(None))
    node.commit(node.shard_of(b"a"))
    node.end_turn()
    assert client.read() == [b"OK", b"QUEUED", b"QUEUED"]
    node.settle()
    assert client.read() == [[1, 0], [b"message", b"a", b"1"], b"PONG"]


def test_subscribe_in_a_transaction(node: FakeNode, client: FakeClient) -> None:
    client.do(Multi(), Ping(None), Subscribe("channel", (b"a", b"b")), Exec())
    assert node.connect().do(publish(b"a", b"1")) == 1
    assert client.read() == [[b"message", b"a", b"1"]]
    replies = node.connect(3).do(Multi(), Subscribe("channel", (b"a",)), Ping(None), Exec())
    assert replies[2:] == [b"QUEUED", [[b"subscribe", b"a", 1], b"PONG"]]


def test_errors_at_queue_time_abort_it(client: FakeClient) -> None:
    replies = client.do(Multi(), UNKNOWN, Ping(None), Exec())
    assert error_text(replies[1]).startswith("ERR unknown command")
    assert error_text(replies[3]) == "EXECABORT Transaction discarded because of previous errors."
    assert client.do(Ping(None)) == b"PONG"


def test_errors_that_do_not_abort_it(client: FakeClient) -> None:
    replies = client.do(Multi(), Multi(), Watch((b"a",)), Ping(None), Answered(ErrorReply("ERR late"), "xlen"), Exec())
    assert error_text(replies[1]) == "ERR MULTI calls can not be nested"
    assert error_text(replies[2]) == "ERR WATCH inside MULTI is not allowed"
    assert replies[5][0] == b"PONG"
    assert error_text(replies[5][1]) == "ERR late"


def test_exec_that_is_refused_ends_the_transaction(node: FakeNode, client: FakeClient) -> None:
    aborted = "EXECABORT Transaction discarded because of: "
    wrong = command_of([b"EXEC", b"x"])
    replies = client.do(Watch((b"a",)), Multi(), publish(b"a", b"1"), wrong, XLen(b"a"))
    assert error_text(replies[3]) == aborted + "wrong number of arguments for 'exec' command"
    assert replies[4] == 0
    assert not client.session.watched
    assert error_text(client.do(wrong)).startswith(aborted)
    client.do(Subscribe("channel", (b"a",)))
    assert error_text(client.do(Exec())).startswith(aborted + "Can't execute 'exec': only ")
    node.users = {"default": b"secret"}
    assert error_text(node.connect().do(Exec())) == aborted + "NOAUTH Authentication required."


def test_what_would_come_between_the_replies_is_refused_in_a_transaction(node: FakeNode, client: FakeClient) -> None:
    replies = client.do(Multi(), Monitor(), Subscribe("shard", (b"a",)), Ping(None), Exec())[-1]
    assert error_text(replies[0]) == "ERR MONITOR isn't allowed for DENY BLOCKING client"
    assert error_text(replies[1]) == "ERR SSUBSCRIBE isn't allowed for a DENY BLOCKING client"
    assert replies[2] == b"PONG"
    assert not node.registry.monitors.are_on
    assert not client.session.is_subscriber


def test_exec_and_discard_without_multi(client: FakeClient) -> None:
    assert error_text(client.do(Exec())) == "ERR EXEC without MULTI"
    assert error_text(client.do(Discard())) == "ERR DISCARD without MULTI"
    assert client.do(Multi(), publish(b"a", b"1"), Discard(), XLen(b"a")) == [b"OK", b"QUEUED", b"OK", 0]


def test_publishes_that_fail_are_the_error_of_exec(node: FakeNode, client: FakeClient) -> None:
    client.do(Multi(), publish(b"a", b"1", b"2"), Ping(None))
    node.refusal = NotAccepted("no majority")
    assert error_text(client.do(Exec())) == "CLUSTERDOWN no majority"


def test_watch_aborts_if_a_key_changed(node: FakeNode, client: FakeClient) -> None:
    other = node.connect()
    assert node.shard_of(b"a") == node.shard_of(b"c")
    assert client.do(Watch((b"a", b"c")), Multi(), Ping(None), Exec()) == [b"OK", b"OK", b"QUEUED", [b"PONG"]]
    client.do(Watch((b"a", b"c")))
    other.do(xadd(b"c"))
    assert client.do(Multi(), publish(b"a", b"x"), Exec()) == [b"OK", b"QUEUED", None]
    assert client.do(Multi(), Ping(None), Exec())[-1] == [b"PONG"]
    client.do(Watch((b"a",)))
    other.do(xadd(b"a"))
    assert client.do(Unwatch(), Multi(), Ping(None), Exec())[-1] == [b"PONG"]
    client.do(Watch((b"a",)))
    client.do(xadd(b"a"))
    assert client.do(Multi(), Ping(None), Exec())[-1] is None
    assert other.do(XLen(b"a")) == 2


def test_publishing_changes_no_key(node: FakeNode, client: FakeClient) -> None:
    client.do(Watch((b"a",)))
    node.connect().do(publish(b"a", b"1"))
    assert client.do(Multi(), Ping(None), Exec())[-1] == [b"PONG"]


def test_watch_is_looked_at_in_the_order_of_the_log(node: FakeNode, client: FakeClient) -> None:
    client.do(Watch((b"a",)))
    node.connect().send(xadd(b"a"))
    client.send(Multi(), Ping(None), Exec())
    node.commit()
    node.settle()
    assert client.read()[-1] is None
    client.do(Watch((b"a",)))
    node.refusal = NotAccepted("no majority")
    assert error_text(client.do(Multi(), Ping(None), Exec())[-1]) == "CLUSTERDOWN no majority"
    node.refusal = None
    assert client.do(Ping(None)) == b"PONG"


def test_questions_in_a_transaction(make_node, node: FakeNode, client: FakeClient) -> None:
    node.peers = [make_node()]
    assert client.do(Multi(), PubsubNumpat(), publish(b"a", b"1"), Exec())[-1] == [0, 0]


def test_a_transaction_has_limits(client: FakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "TRANSACTION_COMMANDS_MAX", 3)
    replies = client.do(Multi(), publish(b"a", b"1", b"2"), publish(b"a", b"3", b"4"), Exec())
    assert [error_text(each)[:3] for each in replies[3:5]] == ["ERR"] * 2
    assert error_text(replies[5]).startswith("EXECABORT")
    monkeypatch.setattr(limits, "TRANSACTION_BYTES_MAX", 1000)
    assert error_text(client.do(Multi(), publish(b"a", b"x" * 1000), Discard())[1]).startswith("ERR transaction")


@pytest.mark.usefixtures("shared_streams")
def test_the_array_has_a_limit(client: FakeClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "OUTBOX_REPLIES_BYTES_MAX", 5000)
    client.do(publish(b"a", b"x" * 1500))
    all_of_it = XRange(b"a", ID_MIN, ID_MAX, None, False)
    client.do(Multi(), *[all_of_it] * 5)
    assert "the reply would be too large" in error_text(client.do(Exec()))
    assert [len(entries) for entries in client.do(Multi(), *[all_of_it] * 2, Exec())[-1]] == [1, 1]


def test_quit_reset_and_disconnect_in_the_middle(node: FakeNode, client: FakeClient) -> None:
    assert client.do(Multi(), Reset(), Exec())[1] == b"RESET"
    assert client.do(Multi(), Quit()) == [b"OK", b"OK"]
    assert client.output.is_closed
    gone = node.connect()
    gone.send(Multi(), publish(b"a", b"1"), XLen(b"a"), Exec())
    gone.disconnect()
    node.settle()
    assert node.machine(b"a").length(b"a") == 1
