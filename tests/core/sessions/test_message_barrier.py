"""A subscriber receives every acknowledged message before the reply to its PING or UNSUBSCRIBE."""

import pytest

from riverbus import limits
from tests.core.fakes import ask
from tests.core.handlers.test_sequences import parsed

LAST_WORDS = "PING", "UNSUBSCRIBE", "UNSUBSCRIBE news", "RESET", "QUIT"


@pytest.mark.parametrize("line", LAST_WORDS)
def test_a_message_that_the_node_has_yet_to_apply_precedes_the_reply(node, client, line):
    ask(client, "SUBSCRIBE news")
    node.connect().send(*parsed("PUBLISH news late"))  # as if another node had acknowledged it already
    client.send(*parsed(line))
    assert client.read() == []
    node.commit()
    message, _reply = client.do()
    assert message == [b"message", b"news", b"late"]


def test_commands_that_arrive_together_share_a_read_index_and_later_ones_do_not(node, client):
    ask(client, "PSUBSCRIBE *")
    for _ in range(2):
        client.send(*parsed("PING; PING; PING"))
        assert len(node.waiting_reads) == 1
        node.release_reads()
        node.end_turn()
        assert client.read() == [[b"pong", b""]] * 3


def test_a_subscriber_can_leave_without_a_quorum(node, client):
    ask(client, "SUBSCRIBE news")
    client.send(*parsed("UNSUBSCRIBE"))
    node.advance(limits.SUBSCRIBER_SYNC_S)
    assert client.read() == [[b"unsubscribe", b"news", 0]]
