"""Nothing vanishes into a proxy whose client is gone, and nothing is handed out twice."""

import pytest

from riverbus import limits
from tests.core.gateway.rig import Home

# The blocking command, the write that serves it, and a read with its reply while the job is not taken.
POPS = {
    "blpop": ("BLPOP jobs 0", "RPUSH jobs job", "LLEN jobs", 1),
    "blmpop": ("BLMPOP 0 1 jobs RIGHT COUNT 5", "RPUSH jobs job", "LLEN jobs", 1),
    "bzpopmin": ("BZPOPMIN jobs 0", "ZADD jobs 1 job", "ZCARD jobs", 1),
}
TAKES = POPS | {
    "blmove": ("BLMOVE jobs taken LEFT LEFT 0", "RPUSH jobs job", "LLEN jobs", 1),
    "xreadgroup": ("XREADGROUP GROUP g c BLOCK 0 STREAMS s >", "XADD s * a job", "XPENDING s g - + 9", []),
}


def each_of(table):
    return pytest.mark.parametrize(("take", "push", "read", "untaken"), table.values(), ids=table)


@pytest.fixture
def producer(home):
    client = home.connect()
    client.do("XGROUP CREATE s g $ MKSTREAM")
    return client


def silence(linked, is_silent=True):
    linked.up.is_stalled = linked.down.is_stalled = is_silent


def leave_silently(linked):
    """The home hears nothing of it."""
    linked.feed = None
    linked.gateway.on_link_down()


@each_of(TAKES)
@pytest.mark.parametrize("end", ["timed out", "replaced"])
def test_nothing_is_taken_for_an_edge_that_has_left(home, linked, producer, take, push, read, untaken, end):
    gone = linked.connect()
    gone.do(take)
    leave_silently(linked)
    home.advance(1)
    producer.do(push)
    assert gone.is_cut
    home.advance(0.2)
    assert producer.do(read) == untaken
    linked.link() if end == "replaced" else home.advance(limits.GATEWAY_SILENT_S)
    assert "b'job'" in str(home.add_gateway().connect().do(take))


@each_of(TAKES)
def test_the_next_waiter_gets_what_those_of_a_silent_edge_do_not_take(
    home, linked, producer, take, push, read, untaken
):
    silent, other = [linked.connect() for _ in range(5)], home.connect()
    for client in (*silent, other):
        client.do(take)
    silence(linked)
    producer.do(push)
    home.advance(0.2)
    assert "b'job'" in str(other.read())
    silence(linked, False)
    home.settle()
    assert [client.read() for client in silent] == [[]] * 5
    producer.do(push)
    assert [bool(client.read()) for client in silent] == [True, False, False, False, False]


@each_of(TAKES)
def test_a_client_that_left_while_its_edge_was_frozen_takes_nothing(home, linked, producer, take, push, read, untaken):
    gone = linked.connect()
    gone.do(take)
    silence(linked)
    producer.do(push)
    gone.disconnect()
    silence(linked, False)
    home.advance(0.2)
    assert producer.do(read) == untaken


@each_of(POPS)
@pytest.mark.parametrize("is_killed", [True, False])
def test_a_frozen_worker_delivers_a_popped_job_or_it_is_put_back(home, producer, take, push, read, untaken, is_killed):
    worker = home.add_gateway(is_worker=True)
    client = worker.connect()
    client.do(take)
    silence(worker)
    producer.do(push)
    worker.cut() if is_killed else silence(worker, False)
    home.settle()
    assert (producer.do(read), len(client.read())) == ((1, 0) if is_killed else (0, 1))


def test_a_job_is_put_back_if_the_edge_leaves_during_the_commit(home, linked, producer):
    producer.do("RPUSH jobs job")
    linked.connect().send("BLPOP jobs 0")
    linked.turn()
    leave_silently(linked)
    assert producer.do("LLEN jobs") == 0
    home.advance(limits.GATEWAY_SILENT_S + 0.2)
    assert producer.do("LRANGE jobs 0 -1") == [b"job"]


def test_a_frozen_worker_keeps_no_other_waiter_from_the_second_job(home, producer):
    worker, other = home.add_gateway(is_worker=True), home.connect()
    worker.connect().do("BLPOP jobs 0")
    other.do("BLPOP jobs 0")
    silence(worker)
    producer.do("RPUSH jobs 1 2")
    assert other.read() == [[b"jobs", b"2"]]


def test_a_timeout_during_a_liveness_check_ends_the_command(home, linked, producer):
    client = linked.connect()
    client.do("BLPOP jobs 0.3")
    silence(linked)
    producer.do("RPUSH jobs job", "LPOP jobs")
    home.advance(0.5)
    silence(linked, False)
    assert client.do() is None


@pytest.mark.parametrize("is_worker", [True, False])
@pytest.mark.parametrize("take", ["BLPOP jobs 0", "BLMOVE jobs taken LEFT LEFT 0"])
def test_waiters_are_served_in_order_and_before_the_pushers_next_read(is_worker, take):
    home = Home()
    first, second = home.add_gateway(is_worker).connect(), home.connect()
    first.do(take)
    second.do(take)
    assert home.connect().do("RPUSH jobs job", "LLEN jobs") == [1, 0]
    assert (len(first.read()), second.read()) == (1, [])
