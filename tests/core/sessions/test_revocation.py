"""A change of rights meets commands that are under way, and comes with a snapshot."""

import pytest

from riverbus.core.model.rules import Rules
from riverbus.core.state.restore import Restore
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode, ask, error_text, words_of
from tests.core.sessions.test_rights import KEY, user

ALL = "~* &* +@all"


def commands(*lines):
    return [command_of(words_of(line)) for line in lines]


def commit(node, *lines):
    """In one entry, while reads go on waiting for their read index."""
    node.connect().send(*commands(*lines))
    node.commit()
    node.end_turn()


def overtake(client, line, change):
    """The command is admitted, and the change is applied a turn before the command's own write."""
    node = client.node
    node.connect().send(*commands(change))
    client.send(*commands(line))
    node.commit(most=1)
    node.end_turn()
    node.settle()


def is_cut(client):
    return client.output.is_closed or client.output.is_aborted


def snapshot_of(node):
    writer, restore = node.machines[0].begin_snapshot(), Restore(Rules())
    while (piece := writer.next_slice(1 << 16)) is not None:
        restore.feed(piece)
    return restore.finish()


@pytest.mark.parametrize("change", ["ACL SETUSER u resetkeys", "ACL DELUSER u"])
@pytest.mark.parametrize("read", ["GET s", "XRANGE s - +", "XREAD BLOCK 0 STREAMS s 0", "XREAD BLOCK 0 STREAMS s $"])
def test_a_read_that_waits_for_the_log_does_not_show_what_follows_the_change(read, change):
    node = FakeNode()
    client = user(node, ALL)
    client.send(*commands(read))
    commit(node, change, "XADD s * k secret", "ACL SETUSER u ~*")
    node.settle()
    [reply] = client.read()
    assert error_text(reply).startswith("NOPERM")
    assert is_cut(client) == ("DELUSER" in change)


def test_a_waiting_read_in_another_database_is_judged_by_the_name_that_its_client_gave():
    node = FakeNode()
    client = user(node, "~a ~b +@all")
    ask(client, "SELECT 1")
    client.send(*commands("GET a", "GET b"))
    commit(node, "ACL SETUSER u resetkeys ~a")
    node.settle()
    assert [reply and str(reply) for reply in client.read()] == [None, KEY]


def test_a_read_in_a_transaction_is_judged_when_it_runs():
    node = FakeNode()
    client = user(node, ALL)
    ask(client, "MULTI")
    node.connect().send(*commands("ACL SETUSER u resetkeys", "SET k secret"))
    client.send(*commands("PING", "GET k", "EXEC"))
    node.settle()
    pong, read = client.read()[-1]
    assert (pong, error_text(read)[:6]) == (b"PONG", "NOPERM")


@pytest.mark.parametrize(
    ("blocked", "write", "length"),
    [
        ("BLPOP l 0", "RPUSH l secret", "LLEN l"),
        ("XREAD BLOCK 0 STREAMS s $", "XADD s * k secret", "XLEN s"),
        ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s * k secret", "XLEN s"),
    ],
)
def test_a_blocked_command_takes_nothing_that_came_while_its_right_was_gone(blocked, write, length):
    node = FakeNode()
    client, admin = user(node, ALL), node.connect()
    ask(admin, "XGROUP CREATE s g $ MKSTREAM")
    ask(client, blocked)
    commit(node, "ACL SETUSER u resetkeys", write, "ACL SETUSER u ~*")
    node.settle()
    assert [str(each) for each in client.read()] == [KEY]
    assert (ask(admin, length), ask(admin, "XPENDING s g")[0]) == (1, 0)


def test_a_group_read_does_not_begin_to_block_without_its_right():
    node = FakeNode()
    client, admin = user(node, ALL), node.connect()
    ask(admin, "XGROUP CREATE s g $ MKSTREAM")
    overtake(client, "XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "ACL SETUSER u resetkeys")
    assert [str(each) for each in client.read()] == [KEY]
    assert node.registry.blocked.count == 0


def test_a_durable_subscription_does_not_begin_without_its_right():
    node = FakeNode()
    client = user(node, ALL)
    ask(client, "CLIENT SETNAME durable:d")
    overtake(client, "SUBSCRIBE c", "ACL SETUSER u resetchannels")
    ask(node.connect(), "PUBLISH c secret")
    assert (client.read(), is_cut(client)) == ([], True)


def test_a_tracking_client_learns_nothing_more_of_keys_that_it_has_lost():
    node = FakeNode()
    client = user(node, ALL, version=3)
    client.do(*commands("CLIENT TRACKING ON", "GET k"))
    commit(node, "ACL SETUSER u resetkeys", "SET k v")
    node.settle()
    assert client.read() == [[b"invalidate", None]]


@pytest.mark.parametrize(
    ("changes", "cut"),
    [
        ((), (False, False)),
        (("ACL SETUSER u resetpass >other",), (False, False)),
        (("ACL SETUSER u resetchannels",), (True, False)),
        (("ACL SETUSER u resetchannels", "ACL SETUSER u &*"), (True, False)),
        (("ACL DELUSER u", f"ACL SETUSER u on >pw {ALL}"), (True, True)),
    ],
)
def test_a_snapshot_brings_no_message_to_a_subscriber_that_may_have_lost_its_right(changes, cut):
    behind, ahead = FakeNode(), FakeNode()
    subscriber, _ = user(behind, ALL), user(ahead, ALL)
    idle = behind.connect()
    ask(idle, "AUTH u pw")
    ask(subscriber, "SUBSCRIBE c")
    ahead.now += 1
    commit(ahead, *changes[:1], "PUBLISH c m", *changes[1:])
    behind.replace_state(0, snapshot_of(ahead))
    commit(behind, "PUBLISH c later")
    behind.settle()
    assert (is_cut(subscriber), is_cut(idle)) == cut
    assert [push[-1] for push in subscriber.read()] == ([] if cut[0] else [b"m", b"later"])
