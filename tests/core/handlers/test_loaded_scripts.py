"""A script of SCRIPT LOAD stays until SCRIPT FLUSH. Whole clusters run in virtual time, with the real Lua."""

from hashlib import sha1
from random import Random

import pytest

from riverbus import limits
from riverbus.core.model.known_scripts import TOO_MANY_LOADED, KnownScripts, ScriptTable
from riverbus.core.model.rules import Rules
from riverbus.core.state.backup import Section, read_shard, slices_of
from riverbus.core.state.execute import execute
from riverbus.core.state.machine import StateMachine
from riverbus.sim.clients import SimConnection, command
from riverbus.sim.swarm import Weather, Window
from riverbus.sim.world import Options, World
from tests.golden import loaded_scripts as golden
from tests.sim.gateway_mutants import QUIET
from tests.sim.mutants import NO_DISK

FLUSH = (b"SCRIPT", b"FLUSH")


class Cluster:
    def __init__(self, shards=1, gateways=0, is_full=False):
        changes = {"nodes": 3, "shards": shards, "gateways": gateways, "workers": 0, "has_upgrade": False}
        changes |= {"has_operator": False, "weather": Weather(), "window": Window(), "wait_s": 3.0}
        self.world = World(Options(1, has_faults=False, changes=NO_DISK | QUIET | changes))
        self.nodes = self.world.nodes
        self.world.begin()
        self.run(1.0)
        if is_full:  # then loaded scripts are held in memory
            for node in self.nodes:
                node.disk.is_full = True
            self.run(0.5)
        self.leader = self.world.leader_of(0, self.nodes)
        self.follower, self.other = [node for node in self.nodes if node is not self.leader]

    def run(self, seconds, until=lambda: False):
        return self.world.clock.run_for(seconds, until)

    def send(self, node, *commands):
        replies = []
        connection = SimConnection(self.world.clock, Random(1), node, "client:1", replies.append, lambda: None)
        connection.send(b"".join(command(*words) for words in commands))
        return replies

    def do(self, node, *commands):
        replies = self.send(node, *commands)
        assert self.run(10.0, lambda: len(replies) == len(commands)), replies
        return replies

    def restart(self, *nodes):
        for node in nodes:
            node.crash()
        for node in nodes:
            node.start()
        self.run(3.0)


def source(number):
    return b"return %93d" % number


def digest(number):
    return sha1(source(number)).hexdigest().encode()


def load(number):
    return b"SCRIPT", b"LOAD", source(number)


def evaluate(number):
    return b"EVAL", source(number), b"0"


def call(number):
    return b"EVALSHA", digest(number), b"1", b"key"


def exist(*numbers):
    return b"SCRIPT", b"EXISTS", *map(digest, numbers)


def room_for(count):
    return count * (len(source(0)) + limits.LOADED_SCRIPT_EXTRA_BYTES)


@pytest.mark.parametrize("is_full", [False, True])
def test_generated_scripts_push_out_only_each_other(is_full, monkeypatch):
    monkeypatch.setattr(limits, "SCRIPTS_BYTES_MAX", 2 * len(source(0)))
    cluster = Cluster(is_full=is_full)
    cluster.do(cluster.follower, evaluate(1), load(1))
    for node in cluster.nodes:
        cluster.do(node, *map(evaluate, (2, 3, 4)))
    assert cluster.do(cluster.other, call(1), exist(2, 3, 4)) == [1, [0, 1, 1]]


def test_loads_and_flushes_at_a_gateway_outlast_flushall_and_a_power_loss():
    cluster = Cluster(shards=2, gateways=1)
    [gateway] = cluster.world.gateways
    assert cluster.do(gateway, load(1), FLUSH, load(2), (b"FLUSHALL",), call(2))[-1] == 2
    cluster.restart(*cluster.nodes)
    assert cluster.do(cluster.other, call(2), exist(1)) == [2, [0]]


def test_a_repeated_load_and_one_that_does_not_compile_cost_no_entry():
    cluster = Cluster()
    cluster.do(cluster.leader, load(1))
    replica = cluster.leader.engine.shards[0].replica
    before = replica.applied_index
    assert [cluster.do(node, load(1)) for node in cluster.nodes] == [[digest(1)]] * 3
    assert "Error compiling" in str(cluster.do(cluster.leader, (b"SCRIPT", b"LOAD", b"return {")))
    assert replica.applied_index == before


@pytest.mark.parametrize("is_full", [False, True])
def test_past_the_limit_a_new_script_is_refused_until_a_flush(is_full, monkeypatch):
    monkeypatch.setattr(limits, "LOADED_SCRIPTS_BYTES_MAX", room_for(2))
    cluster = Cluster(is_full=is_full)
    cluster.do(cluster.follower, load(1), load(2))
    refusal, *replies = cluster.do(cluster.other, load(3), load(1), exist(1, 2, 3), evaluate(3))
    assert str(refusal) == TOO_MANY_LOADED.text
    assert replies == [digest(1), [1, 1, 0], 3]
    assert cluster.do(cluster.other, FLUSH, load(3), exist(1, 2, 3))[1:] == [digest(3), [0, 0, 1]]


def test_only_one_of_concurrent_loads_gets_the_last_room(monkeypatch):
    monkeypatch.setattr(limits, "LOADED_SCRIPTS_BYTES_MAX", room_for(1))
    cluster = Cluster()
    replies = [cluster.send(cluster.follower, load(number)) for number in range(3)]
    cluster.run(0.5)
    assert [str(reply) for [reply] in replies].count(TOO_MANY_LOADED.text) == 2


@pytest.mark.parametrize("at", ["leader", "follower"])
def test_the_commands_keep_their_order_in_a_pipeline_and_in_a_transaction(at):
    cluster = Cluster()
    node = getattr(cluster, at)
    commands = load(1), call(1), (b"INCR", b"key"), FLUSH, exist(1), load(2), call(2)
    pipelined = cluster.do(node, *commands)
    queued = cluster.do(node, (b"MULTI",), *commands, (b"EXEC",))[-1]
    for count, replies in enumerate((pipelined, queued), 1):
        assert replies[:3] + replies[4:] == [digest(1), 1, count, [0], digest(2), 2]
    before, _, after = cluster.do(node, (b"MULTI",), exist(2), FLUSH, exist(2), (b"EXEC",))[-1]
    assert (before, after) == ([1], [0])


def test_a_node_without_a_majority_does_not_deny_a_script_that_it_may_have_missed():
    cluster = Cluster()
    cluster.other.crash()
    cluster.do(cluster.leader, load(1))
    cluster.leader.crash()
    cluster.follower.crash()
    cluster.other.start()
    cluster.run(0.5)
    replies = cluster.do(cluster.other, (b"EVALSHA", digest(1), b"0"), exist(1))
    assert [str(reply).split()[0] for reply in replies] == ["CLUSTERDOWN"] * 2


def test_a_script_that_is_loaded_while_the_disks_are_full_runs_and_is_stored_later():
    cluster = Cluster()
    cluster.do(cluster.leader, load(1))
    for node in cluster.nodes:
        node.disk.is_full = True
    cluster.run(0.5)
    assert "MISCONF" in str(cluster.do(cluster.follower, (b"SET", b"key", b"1")))
    assert cluster.do(cluster.follower, load(2), FLUSH, load(3), call(3))[2:] == [digest(3), 3]
    cluster.run(1.5)
    for node in cluster.nodes:
        node.disk.heal()
    cluster.run(3.0)
    cluster.restart(*cluster.nodes)
    assert cluster.do(cluster.other, exist(1, 2, 3)) == [[0, 0, 1]]


@pytest.mark.parametrize("replica_is_first", [False, True])
def test_a_node_acts_once_on_a_flush_that_it_hears_of_twice(replica_is_first):
    table = ScriptTable()
    known = KnownScripts(lambda: table)
    table.add(digest(1), source(1))
    known.hold(source(2), 0)
    known.learn(source(3))
    first, second = (table.clear, known.on_flush) if replica_is_first else (known.on_flush, table.clear)
    first(1)
    known.hold(source(4), 0)  # from a node that has missed the flush
    assert [known.get(digest(number)) for number in (1, 2, 3, 4)] == [None] * 4
    known.learn(source(5))
    second(1)
    assert known.get(digest(5)) == source(5)


def test_a_backup_has_the_scripts_and_the_count_of_flushes():
    machine = StateMachine(Rules(), applied_index=1)
    for write in golden.LOADED_SCRIPTS:
        execute(machine.keyspace, write)
    restored = read_shard(Section(0, 1, 1), slices_of(machine)).machine.keyspace.tables.scripts
    assert list(restored.sources.values()) == golden.SOURCES
    assert vars(restored) == vars(machine.keyspace.tables.scripts)
