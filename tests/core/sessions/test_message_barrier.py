"""A subscriber receives every acknowledged message before the reply to its PING or UNSUBSCRIBE."""

import pytest

from riverbus import limits
from riverbus.messages import NotAccepted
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


def test_commands_that_keep_arriving_do_not_postpone_earlier_ones(node, client):
    ask(client, "SUBSCRIBE news")
    client.send(*parsed("PING 1"))
    client.send(*parsed("PING 2; PING 3"))
    for answered in ([b"1"], [b"2", b"3"]):
        assert len(node.waiting_reads) == 1
        node.release_reads()
        node.end_turn()
        assert [pong for _, pong in client.read()] == answered


@pytest.mark.parametrize("line", ["UNSUBSCRIBE", "PING"])
def test_a_failed_read_index_is_requested_again(node, client, line):
    ask(client, "SUBSCRIBE news")
    node.refusal = NotAccepted("electing a leader")
    client.send(*parsed(line))
    node.advance(limits.FAILOVER_WAIT_S)
    assert client.read() == []
    node.refusal = None
    node.advance(limits.TICK_S)
    assert client.do()[0] in (b"unsubscribe", b"pong")


def test_a_client_with_message_ids_can_ping_during_an_election(node, client):
    ask(client, "BUS.SUBSCRIBE news")
    client.send(*parsed("PING"))
    assert client.read() == [[b"pong", b""]]
