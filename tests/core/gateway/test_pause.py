"""CLIENT PAUSE on a single node answers only when the node's gateways have paused too."""

from riverbus.core.sessions.broadcast import GATEWAY_WAIT_S


def test_the_answer_waits_for_a_gateway_on_a_slow_link(home, linked):
    operator, client = home.connect(), linked.connect()
    linked.down.is_stalled = True
    assert operator.do("CLIENT PAUSE 10000 WRITE") == []
    linked.down.is_stalled = False
    home.advance(0.1)
    assert operator.read() == [b"OK"]
    assert client.do("SET k v") == []
    operator.do("CLIENT UNPAUSE")
    assert client.read() == [b"OK"]


def test_a_gateway_that_does_not_answer_is_named_in_an_error(home, linked):
    operator = home.connect()
    linked.down.is_stalled = True
    operator.do("CLIENT PAUSE 10000 WRITE")
    home.advance(GATEWAY_WAIT_S + 0.1)
    assert "paused this node, but could not reach node 1/" in str(operator.read())
