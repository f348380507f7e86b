"""Counts the entries and read indexes that a pipeline takes, in a simulated cluster of three with a gateway."""

import shlex
from contextlib import contextmanager
from random import Random
from unittest.mock import patch

import hiredis
import pytest

from riverbus.core.consensus.barriers import Barriers
from riverbus.sim.clients import SimConnection, command
from riverbus.sim.world import Options, World
from tests.sim.gateway_mutants import QUIET
from tests.sim.mutants import NO_DISK

CALM = NO_DISK | QUIET | {"gateways": 1, "dropped_drafts": 0.0, "delayed_scripts": 0.0, "turn_s": 0.0001}
KEYS = 30
COUNT = "EVAL \"return redis.call('incr', KEYS[1])\" 1 k:$"
PEEK = "EVAL_RO \"return redis.call('get', KEYS[1])\" 1 k:$"
GROUP = "XGROUP CREATE k:$ g 0 MKSTREAM"
# `$` is the number of a key.
PIPELINES = [
    "INCR k:$ ; PTTL k:$",
    "GET k:$ ; EXPIRE k:$ 60",
    "MULTI ; INCR k:$ ; PTTL k:$ ; EXEC",
    "MULTI ; SET k:$ v ; PUBLISH room $ ; EXEC",
    "MULTI ; GET k:$ ; PTTL k:$ ; EXEC",
    "MULTI ; XADD k:$ * f v ; PING ; TIME ; EXEC",
    f"MULTI ; {COUNT} ; GET k:$ ; EXEC",
    f"{COUNT} ; GET k:other",
    f"{COUNT} ; PUBLISH room $",
    f"SET k:other $ ; {COUNT} ; PING",
    f"INCR k:$ ; {PEEK}",
    PEEK,
    " ; ".join(["GET k:$"] * 30),
    " ; ".join(["MGET k:$ k:other ; EXISTS k:$ ; XLEN k:$"] * 10),
    f"{GROUP} ; XADD k:$ * f v ; XREADGROUP GROUP g c STREAMS k:$ >",
    "XADD k:$ MAXLEN ~ 9 * f v ; XRANGE k:$ - + ; XREAD STREAMS k:$ 0",
    "ZREMRANGEBYSCORE k:$ 0 1 ; ZCARD k:$ ; ZADD k:$ 2 m ; EXPIRE k:$ 60",
    "HSET k:hash $ v ; HGETALL k:hash",
    "RPUSH k:$ a b c ; LMOVE k:$ k:done LEFT RIGHT ; LPOP k:$ ; LTRIM k:$ 0 0",
    "SADD k:$ a b ; SPOP k:$ ; SRANDMEMBER k:$ ; SUNION k:$ k:none",
    "MSET k:$ 1 k:other 2 ; COPY k:$ k:copy ; MGET k:$ k:copy ; DEL k:$ k:copy",
    "SET k:$ v ; DBSIZE ; TYPE k:$ ; ECHO $ ; CLIENT ID ; CLIENT SETNAME n$",
    "SELECT 4 ; INCR k:$ ; SELECT 5 ; GET k:$",
    "BUS.PUBLISH room $ ; GET k:$ ; SET k:$ v",
]
# These have one error for each key.
FAILING = ["SET k:$ text ; INCR k:$ ; GET k:$", "INCR k:$ ; NOSUCH ; GET k:$", "INCR k:$ ; XADD k:$ * f v ; GET k:$"]
SETUPS = {
    "usual": "PING",
    "in another database": "SELECT 3",
    "restricted": "ACL SETUSER default resetkeys ~k:* resetchannels &room -keys",
    "subscribed and tracking": "HELLO 3 ; SUBSCRIBE other ; CLIENT TRACKING ON OPTIN",
    "subscribed": "HELLO 3 ; SUBSCRIBE other",
}


def words_of(line):
    return [word.encode() for word in shlex.split(line)]


def spy(owner, name):
    return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


class Caller:
    """A client whose pipelines arrive in one piece."""

    def __init__(self, world, server):
        self._world = world
        self._replies = []
        self._connection = SimConnection(world.clock, Random(1), server, "client:1", self._replies.append, lambda: None)

    def do(self, text, times=1):
        lines = [line.replace("$", str(number)) for number in range(times) for line in text.split(" ; ")]
        self._replies.clear()
        self._connection.send(b"".join(command(*words_of(line)) for line in lines))
        assert self._world.clock.run_for(5, lambda: len(self._replies) >= len(lines))
        return list(self._replies)

    def round_trips(self, text, errors=0, times=KEYS, may_repeat=True):
        self.do("FLUSHALL")
        self._world.clock.run_for(0.2)  # further entries free the keys
        replica = self._world.leader_of(0, self._world.nodes).engine.shards[0].replica
        before = replica.proposed_index
        with spy(Barriers, "submit") as read_indexes, spy(Barriers, "add") as reads:
            replies = self.do(text, times)
        has_strict_read = any(call.args[3] for call in reads.call_args_list)
        if has_strict_read and may_repeat:  # it may be the periodic renewal of an access lease, which then is not due
            return self.round_trips(text, errors, times, may_repeat=False)
        assert len([reply for reply in replies if isinstance(reply, hiredis.ReplyError)]) == errors, (text, replies)
        return replica.proposed_index - before + read_indexes.call_count


@contextmanager
def caller_at(where):
    world = World(Options(1, has_faults=False, changes=CALM))
    world.begin()
    world.clock.run_for(3)
    leader = world.leader_of(0, world.nodes)
    follower = next(node for node in world.nodes if node is not leader)
    yield Caller(world, {"leader": leader, "follower": follower, "gateway": world.gateways[0]}[where])
    assert world.observed() == []


@pytest.mark.sampled
@pytest.mark.parametrize(("where", "setup"), [("leader", "usual"), *[("follower", setup) for setup in SETUPS]])
def test_a_pipeline_takes_one_round_trip(where, setup):
    with caller_at(where) as caller:
        caller.do(SETUPS[setup])
        counts = {text: caller.round_trips(text) for text in PIPELINES}
        counts |= {text: caller.round_trips(text, errors=KEYS) for text in FAILING}
    assert {text: count for text, count in counts.items() if count != 1} == {}


@pytest.mark.full
@pytest.mark.parametrize("setup", ["usual", "restricted", "subscribed"])
def test_a_gateway_adds_one_round_trip_for_the_writes_that_it_sends_itself(setup):
    with caller_at("gateway") as caller:
        caller.do(SETUPS[setup])
        counts = {text: caller.round_trips(text) for text in PIPELINES}
    waits_like_a_read = [text for text in PIPELINES if setup == "subscribed" and "PING" in text]
    assert {text: count for text, count in counts.items() if count > 2 + (text in waits_like_a_read)} == {}


def test_a_denied_command_fails_alone_and_takes_no_round_trip():
    with caller_at("follower") as caller:
        caller.do(SETUPS["restricted"])
        assert caller.round_trips("INCR k:$ ; GET secret ; GET k:$", errors=KEYS) == 1
        [[entry]] = caller.do("ACL LOG")
    assert entry[:6] == [b"count", KEYS, b"reason", b"key", b"context", b"toplevel"]


def test_the_cached_reads_of_rueidis_share_a_read_index():
    with caller_at("follower") as caller:
        caller.do("HELLO 3 ; CLIENT TRACKING ON OPTIN")
        assert caller.round_trips("CLIENT CACHING YES ; MULTI ; PTTL k:$ ; GET k:$ ; EXEC") == 1


@pytest.mark.parametrize("where", ["leader", "follower", "gateway"])
def test_a_lone_transaction_that_reads_and_writes_takes_one_round_trip(where):
    with caller_at(where) as caller:
        assert caller.round_trips("MULTI ; INCR k ; PTTL k ; EXEC", times=1) == 1
        assert caller.round_trips("MULTI ; SETRANGE k 100000 x ; GET k ; EXEC", times=1) == 1
