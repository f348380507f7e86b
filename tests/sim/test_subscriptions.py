"""Subscriptions begin and end in real-time order at a follower that lags, and at its worker or edge."""

from __future__ import annotations

import pytest

from riverbus.sim.clients import command
from tests.kit.plugin import variation
from tests.sim.test_connections import Caller, begun, with_categories  # noqa: F401 - a fixture

SLOW_S = 1.4
BEGINNINGS = (
    ("SUBSCRIBE a",),
    ("PSUBSCRIBE a*",),
    ("SSUBSCRIBE a",),
    ("BUS.SUBSCRIBE a",),
    ("MULTI", "SUBSCRIBE a", "EXEC"),
    ("CLIENT SETNAME durable:{}", "SUBSCRIBE a"),
    ("SUBSCRIBE __keyevent@0__:set",),
)
ENDINGS = (
    (("SUBSCRIBE a",), ("UNSUBSCRIBE",)),
    (("PSUBSCRIBE a*",), ("PUNSUBSCRIBE",)),
    (("SUBSCRIBE a",), ("PING",)),
    (("SUBSCRIBE a",), ("RESET",)),
    (("SUBSCRIBE a",), ("QUIT",)),
    (("BUS.SUBSCRIBE a",), ("BUS.UNSUBSCRIBE a",)),
    (("CLIENT SETNAME durable:{}", "SUBSCRIBE a"), ("UNSUBSCRIBE",)),
    (("HELLO 3", "SUBSCRIBE a"), ("MULTI", "UNSUBSCRIBE", "EXEC")),
)


class Lagging:
    """A world in which one follower, which has a gateway, hears from the other nodes late after `slow_down`."""

    def __init__(self, shards: int) -> None:
        self.world = world = begun(shards=shards)
        self.leader = world.leader_of(world.shard_of("a"), world.nodes)
        self.gateway = next(each for each in world.gateways if each.home is not self.leader)
        self.follower = self.gateway.home
        self.processes = self.follower, self.gateway
        self.publisher = Caller(self.leader)
        assert self.publisher.do("CONFIG SET notify-keyspace-events E$") == b"OK"

    def slow_down(self, delay_s: float) -> None:
        self.world.network.clog_s.update({(node.id, self.follower.id): delay_s for node in self.world.nodes})

    def publish(self, value: str) -> None:
        for line in (f"PUBLISH a {value}", f"SPUBLISH a {value}", f"SET {{a}}{value} 1"):
            assert not isinstance(self.publisher.do(line), Exception)


@pytest.fixture(params=[1, variation(2)], ids="shards{}".format)
def lagging(request):
    return Lagging(request.param)


def send(caller: Caller, lines) -> None:
    caller.link.send(b"".join(command(*line.format(caller.id).encode().split()) for line in lines))


def received(replies) -> list[bytes]:
    messages = [each for each in replies if isinstance(each, list) and each[0][-7:] == b"message"]
    return [each[-1].removeprefix(b"{a}") for each in messages]


def test_a_new_subscriber_receives_no_acknowledged_message_and_every_one_after_its_confirmation(lagging):
    clock = lagging.world.clock
    bystanders = [Caller(process, "SUBSCRIBE a") for process in lagging.processes]
    callers = [(Caller(process), lines) for process in lagging.processes for lines in BEGINNINGS]
    lagging.slow_down(0.4)
    lagging.publish("stop")
    for caller, lines in callers:
        send(caller, lines)
    assert clock.run_for(3.0, lambda: all(len(caller.replies) >= len(lines) for caller, lines in callers))
    lagging.publish("go")
    clock.run_for(1.0)
    for caller, lines in callers:
        assert set(received(caller.replies)) == {b"go"}, lines
    assert [received(each.replies) for each in bystanders] == [[b"stop", b"go"]] * 2


def test_the_reply_to_a_subscribers_last_command_follows_all_acknowledged_messages_or_never_comes(lagging):
    callers = [(Caller(process), *case) for process in lagging.processes for case in ENDINGS]
    for caller, beginning, _ in callers:
        send(caller, beginning)
    lagging.world.clock.run_for(0.3)
    for delay_s in (0.3, 0.6, 0.9, 1.2, SLOW_S):  # gradually, so that the follower starts no election
        lagging.slow_down(delay_s)
        lagging.world.clock.run_for(0.5)
    assert lagging.publisher.do("PUBLISH a last") > 0
    for caller, _, ending in callers:
        caller.replies.clear()
        send(caller, ending)
    lagging.world.clock.run_for(4 * SLOW_S)
    for caller, _, ending in callers:
        replies = [each for each in caller.replies if each != b"QUEUED"]
        del replies[: ending[0] == "MULTI"]  # its OK
        assert received(replies[:1]) == [b"last"] or not (replies or caller.link.is_open), ending
        assert len(replies) == 2 or not caller.link.is_open, ending
    assert sum(bool(caller.replies) for caller, _, _ in callers) >= len(ENDINGS)


def test_a_crowd_that_subscribes_during_a_failover_misses_no_publish_and_disturbs_nobody(lagging):
    clock = lagging.world.clock
    for process in lagging.processes:
        bystander, publisher = Caller(process, "SUBSCRIBE a"), Caller(process)
        crowd = [Caller(process) for _ in range(20)]
        leader = lagging.world.leader_of(lagging.world.shard_of("a"), lagging.world.nodes)
        ways = lagging.world.network.ways_of([leader.id]) if leader is not lagging.follower else []
        lagging.world.network.cut(ways)
        for caller in crowd:
            send(caller, ["SUBSCRIBE a"])
        clock.run_for(0.05)
        assert publisher.do("PUBLISH a mine") > len(crowd)
        lagging.world.network.mend(ways)
        clock.run_for(3.0)
        assert {(each.replies[0][0], *received(each.replies)) for each in crowd} == {(b"subscribe", b"mine")}
        assert (received(bystander.replies), bystander.link.is_open) == ([b"mine"], True)
