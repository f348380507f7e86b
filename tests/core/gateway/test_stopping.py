"""Whenever a connection is stopped, at a node or a gateway, all that has run is answered, and the rest never runs."""

from random import Random

import pytest

from riverbus import limits
from tests.core.gateway.rig import Home
from tests.core.real_scripts import with_lua

COUNT = [b"EVAL", b"return redis.call('incr', KEYS[1])", b"1", b"k"]
COUNT_SLOWLY = [b"EVAL", b"redis.call('pubsub', 'numpat') return redis.call('incr', KEYS[1])", b"1", b"k"]
# Only the increments of `k` have numbers in their replies, and only the pops have `job`.
REQUESTS = [
    ["INCR k"],
    ["INCR k", "GET k"],
    ["GET large"],
    ["PING"],
    [COUNT],
    [COUNT_SLOWLY],
    ["MULTI", "INCR k", "EXEC"],
    ["MULTI", "INCR k", "GET large", "EXEC"],
    ["WATCH other", "MULTI", COUNT, "EXEC"],
    ["BLPOP jobs 0"],
]
JOBS = 3


def turn(home):
    home.now += 0.001
    for each in home.gateways:
        each.turn()
    home.end_turn()


def flat(replies):
    return [item for reply in replies for item in (reply if isinstance(reply, list) else [reply])]


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize("place", ["node", "gateway"])
def test_the_replies_show_all_that_has_run(place, shards):
    home = with_lua(Home(shards=shards))
    front = home if place == "node" else home.add_gateway()
    witness = home.connect()
    witness.do([b"SET", b"large", b"v" * (limits.DEFERRED_REPLY_BYTES + 1)])
    cut_short = 0
    for seed in range(100):
        random = Random(seed)
        witness.do("SET k 0", "DEL jobs", "RPUSH jobs" + " job" * JOBS)
        client = front.connect()
        commands = [command for request in random.choices(REQUESTS, k=16) for command in request]
        client.send(*commands)
        for _ in range(random.randrange(30)):
            turn(home)
        for _ in range(1000):
            if client.is_cut:
                break
            client.session.stop()
            turn(home)
        assert client.output.is_closed, seed
        replies = client.read()
        client.disconnect()
        counts = [each for each in flat(replies) if isinstance(each, int)]
        assert counts == list(range(1, int(witness.do("GET k")) + 1)), seed
        assert flat(replies).count(b"job") == JOBS - witness.do("LLEN jobs"), seed
        cut_short += 0 < len(replies) < len(commands)
    assert cut_short > 30


@pytest.mark.parametrize("place", ["home", "linked"])
def test_a_command_that_only_waits_gets_no_reply_so_its_client_may_send_it_again(request, home, place):
    client = request.getfixturevalue(place).connect()
    client.do("BLPOP jobs 0", "INCR k")
    client.session.stop()
    assert client.do() == []
    assert client.output.is_closed
    assert home.connect().do("RPUSH jobs job", "LLEN jobs", "GET k") == [1, 1, None]


@pytest.mark.parametrize("end", ["lost link", "dropped client"])
def test_a_proxy_starts_nothing_for_a_client_that_its_gateway_has_closed(home, linked, end):
    client, witness = linked.connect(), home.connect()
    witness.do("CLIENT PAUSE 1000 WRITE")
    client.do("GET k", "INCR k")
    if end == "lost link":
        linked.cut()
    else:
        client.session.abort()
    home.advance(2)
    assert client.is_cut
    assert witness.do("GET k") is None
