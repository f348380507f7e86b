"""Followers send scripts to the leader. Each takes effect once, and its client notices a failover only as a pause."""

from functools import partial
from random import Random

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.model.refusals import SCRIPT_KILLED
from riverbus.core.ports.interfaces import ScriptAborted
from riverbus.messages.peer import CheckedForward, RaftMessage
from riverbus.sim.clients import SimConnection, command
from riverbus.sim.network import SimLinks
from riverbus.sim.swarm import Weather, Window
from riverbus.sim.world import Options, World
from tests.core.line_scripts import LineInterpreter
from tests.sim.gateway_mutants import QUIET
from tests.sim.mutants import NO_DISK

SLICE_S = 0.02


class Counting(LineInterpreter):
    """Counts its runs. The line `SLEEP seconds` keeps a script running for so long, unless it is stopped."""

    def __init__(self, node):
        super().__init__()
        self.runs, self.slept_s = 0, 0.0
        self._node, self._sleeping = node, []

    def run(self, script, caller):
        self.runs += 1
        for line in script.text.splitlines():
            if line.startswith(b"SLEEP"):
                yield from self._sleep(float(line.split()[1]))
                continue
            reply = yield from super().run(replace(script, text=line), caller)
        return reply

    def _sleep(self, seconds):
        self._sleeping.append(run := object())
        try:
            for _ in range(round(seconds / SLICE_S)):
                gate = Gate(is_closed=True)
                self._node.clock.after(SLICE_S, partial(self._node.on_client_bytes, gate.open))
                yield from waiting_for(gate)
                self.slept_s += SLICE_S
                if run not in self._sleeping:
                    raise ScriptAborted(SCRIPT_KILLED)
                yield 0  # as Lua pauses
        finally:
            self._sleeping = [each for each in self._sleeping if each is not run]

    def stop(self, functions=False):
        sleeping, self._sleeping = self._sleeping, []
        return bool(sleeping)


class Cluster:
    def __init__(self, shards=1, gateways=0):
        changes = {"nodes": 3, "shards": shards, "gateways": gateways, "workers": 0, "has_upgrade": False}
        changes |= {"wait_s": 10.0, "has_small_drafts": False, "dropped_drafts": 0.0, "has_tight_feeds": False}
        changes |= {"has_operator": False, "weather": Weather(), "window": Window()}
        self.world = world = World(Options(1, has_faults=False, changes=NO_DISK | QUIET | changes))
        world.begin()
        self.run(1.0)
        self.leader = world.leader_of(world.shard_of("n"), world.nodes)
        self.follower, self.other = [node for node in world.nodes if node is not self.leader]
        self.gateway = world.gateways[0] if gateways else None
        self.interpreters = {node: Counting(node) for node in (self.leader, self.follower, self.other)}
        for node, interpreter in self.interpreters.items():
            node.engine.registry.interpreter = interpreter

    @property
    def runs(self):
        """At the leader and at each follower."""
        return [each.runs for each in self.interpreters.values()]

    def run(self, seconds, until=lambda: False):
        return self.world.clock.run_for(seconds, until)

    def send(self, node, *commands):
        """Returns the list that gets the replies."""
        replies = []
        connection = SimConnection(self.world.clock, Random(1), node, "client:1", replies.append, lambda: None)
        connection.send(b"".join(command(*[word.encode() for word in words]) for words in commands))
        return replies

    def do(self, node, *commands):
        replies = self.send(node, *commands)
        assert self.run(5.0, lambda: len(replies) == len(commands)), replies
        return replies


def script(*lines):
    return "EVAL", "\n".join(lines), "1", "n"


COUNT, READ = script("INCR n"), script("GET n")
ENDLESS = script("INCR n", "SLEEP 60")


@pytest.fixture
def cluster():
    return Cluster()


def test_scripts_of_all_nodes_run_once_at_the_leader_and_share_its_commits(cluster):
    replica = cluster.leader.engine.shards[0].replica
    before = replica.applied_index
    replies = [cluster.send(node, COUNT, COUNT) for node in cluster.world.nodes for _ in range(10)]
    cluster.run(0.5)
    assert sorted(number for some in replies for number in some) == list(range(1, 61))
    assert all(first < second for first, second in replies)
    assert cluster.runs == [60, 0, 0]
    assert replica.applied_index - before <= 4


@pytest.mark.parametrize("writer", ["leader", "follower"])
def test_no_script_runs_twice_for_a_plain_write_to_its_key(cluster, writer):
    replies = []
    for _ in range(50):
        replies += [cluster.send(getattr(cluster, writer), ("INCR", "n")), cluster.send(cluster.other, COUNT)]
        cluster.run(0.0007)
    cluster.run(0.5)
    assert sorted(number for [number] in replies) == list(range(1, 101))
    assert cluster.runs == [50, 0, 0]


def test_a_script_does_not_overtake_the_writes_of_its_connection(cluster):
    assert cluster.do(cluster.leader, *[("INCR", "n"), COUNT] * 10) == list(range(1, 21))


def test_a_blocked_client_is_served_before_the_pusher_s_next_script(cluster):
    world, replies = cluster.world, []

    def on_reply(reply):
        replies.append(reply)
        if len(replies) == 1:
            pusher.send(command(b"EVAL", b"LPOP n", b"1", b"n"))

    popped = cluster.send(cluster.leader, ("BLPOP", "n", "0"))
    cluster.run(0.1)
    pusher = SimConnection(world.clock, Random(1), cluster.leader, "client:2", on_reply, lambda: None)
    for number in range(20):  # a large commit, after which the pop lingers for more writes
        cluster.send(cluster.leader, ("SET", f"key{number}", "1"))
    pusher.send(command(b"RPUSH", b"n", b"job"))
    cluster.run(0.1)
    assert (popped, replies) == ([[b"n", b"job"]], [1, None])
    assert cluster.runs == [1, 0, 0]


def test_a_slow_script_holds_up_no_read_and_writes_only_until_its_draft_is_overdue(cluster):
    cluster.send(cluster.leader, ENDLESS)
    assert cluster.run(1.0, lambda: cluster.runs[0])
    written, read = cluster.send(cluster.leader, ("INCR", "n")), cluster.send(cluster.leader, ("GET", "n"))
    cluster.run(limits.DRAFT_OVERDUE_S * 0.8)
    assert (written, read) == ([], [None])
    cluster.run(limits.DRAFT_OVERDUE_S * 0.5)
    assert written == [1]


@pytest.mark.parametrize(
    ("scripter", "pusher", "push"),
    [
        ("leader", "follower", ("RPUSH", "n", "job")),
        ("follower", "other", script("RPUSH n job")),
        ("gateway", "gateway", ("RPUSH", "n", "job")),
        pytest.param("follower", "follower", ("EVAL", "RPUSH n job", "0"), marks=pytest.mark.variation),
        pytest.param("follower", "gateway", script("RPUSH n job"), marks=pytest.mark.variation),
        pytest.param("leader", "other", script("LASTSAVE", "RPUSH n job"), marks=pytest.mark.variation),
    ],
)
def test_a_script_of_5_s_on_a_busy_list_ends_and_takes_effect_once(scripter, pusher, push):
    cluster = Cluster(gateways=int("gateway" in (scripter, pusher)))
    replies = cluster.send(getattr(cluster, scripter), script("RPUSH n first", "SLEEP 5", "RPUSH n last"))
    pushed = []
    for _ in range(32):
        pushed.append(cluster.send(getattr(cluster, pusher), push))
        cluster.run(0.2)
    [length] = replies
    [items] = cluster.do(cluster.leader, ("LRANGE", "n", "0", "-1"))
    assert items == [b"job"] * (length - 2) + [b"first", b"last"] + [b"job"] * (34 - length)
    assert sorted([length - 1, length, *[each for [each] in pushed]]) == list(range(1, 35))
    assert sum(each.slept_s for each in cluster.interpreters.values()) < 6


def test_a_script_has_the_database_and_the_protocol_of_its_client(cluster):
    setup = ("SELECT", "3"), ("HSET", "n", "f", "1"), ("HELLO", "3")
    *_, written, read, error = cluster.do(
        cluster.follower, *setup, script("SET m 1", "TIME", "HGETALL n"), script("HGETALL n"), COUNT
    )
    assert written == read == {b"f": b"1"}
    assert str(error).startswith("WRONGTYPE")
    assert cluster.runs == [3, 0, 0]


def test_a_read_only_script_is_not_logged(cluster):
    cluster.do(cluster.leader, ("SET", "n", "1"))
    before = cluster.leader.engine.shards[0].replica.applied_index
    assert cluster.do(cluster.follower, ("EVAL_RO", *READ[1:])) == [b"1"]
    assert cluster.leader.engine.shards[0].replica.applied_index == before


def test_the_reply_outlives_a_leader_that_dies_at_its_commit(cluster):
    replies = cluster.send(cluster.follower, COUNT)
    engine = cluster.leader.engine
    assert cluster.run(1.0, lambda: engine.machine(b"n").key_count)
    cluster.world.network.cut(cluster.world.network.ways_of([cluster.leader.id]))
    assert replies == []
    assert cluster.run(9.0, lambda: replies)
    assert (replies, cluster.runs) == ([1], [1, 0, 0])


@pytest.mark.parametrize("comes_back", [False, True])
def test_a_script_that_was_lost_with_its_leader_is_sent_again(cluster, comes_back):
    replies = cluster.send(cluster.follower, COUNT, COUNT)
    assert cluster.run(1.0, lambda: cluster.runs[0])
    network = cluster.world.network
    network.cut(ways := network.ways_of([cluster.leader.id]))
    assert cluster.run(9.0, lambda: len(replies) == 2)
    if comes_back:
        network.mend(ways)
        cluster.run(3.0)
    assert replies == [1, 2]
    assert cluster.do(cluster.other, ("GET", "n")) == [b"2"]


@pytest.mark.parametrize(("lost", "words"), [((CheckedForward,), COUNT), ((RaftMessage,), READ), ((), COUNT)])
def test_a_lost_link_neither_loses_a_script_nor_repeats_it(cluster, monkeypatch, lost, words):
    send = SimLinks.send
    cluster.do(cluster.leader, ("SET", "n", "1"))
    with monkeypatch.context() as patched:
        patched.setattr(SimLinks, "send", lambda links, peer, it: type(it) in lost or send(links, peer, it))
        replies = cluster.send(cluster.follower, words)
        cluster.run(0.1, lambda: not lost and cluster.runs[0])
    assert replies == []
    cluster.follower.on_peer_up(cluster.leader.id)
    cluster.run(0.5)
    assert replies == [2 if words is COUNT else b"1"]
    assert cluster.do(cluster.other, ("GET", "n")) == [b"2" if words is COUNT else b"1"]


def test_without_a_majority_the_outcome_is_soon_unknown(cluster):
    replies = cluster.send(cluster.follower, ENDLESS)
    assert cluster.run(1.0, lambda: cluster.runs[0])
    cluster.world.network.cut(cluster.world.network.ways_of([cluster.follower.id]))
    assert cluster.run(limits.FAILOVER_WAIT_S / 2, lambda: replies)
    assert str(replies[0]).startswith("UNKNOWN")


@pytest.mark.parametrize("line", ["DBSIZE", "SET {far} 1", "PUBLISH {far} 1"])
def test_a_script_that_needs_its_node_or_another_shard_is_sent_back_without_effect(line):
    cluster = Cluster(shards=2)
    far = next(name for name in "abcdefgh" if cluster.world.shard_of(name) != cluster.world.shard_of("n"))
    words = script("INCR n", line.format(far=far), "GET n")
    assert cluster.do(cluster.follower, COUNT, words, COUNT) == [1, b"2", 3]
    runs = cluster.runs[0]
    assert cluster.do(cluster.follower, words) == [b"4"]
    assert cluster.runs[0] == runs, "it is not sent again so soon"


def test_the_leader_judges_a_script_by_its_user_and_the_node_of_the_client_logs_the_denial(cluster):
    cluster.do(cluster.follower, ("ACL", "SETUSER", "ann", "on", "nopass", "~n", "+@all"))
    log_in = "AUTH", "ann", "x"
    assert cluster.do(cluster.follower, log_in, COUNT)[1] == 1
    assert cluster.runs == [1, 0, 0]
    assert str(cluster.do(cluster.follower, log_in, script("INCR n", "SET m 1"))[1]).startswith("NOPERM")
    assert cluster.do(cluster.follower, ("MGET", "n", "m")) == [[b"2", None]]
    assert [len(cluster.do(node, ("ACL", "LOG"))[0]) for node in (cluster.leader, cluster.follower)] == [0, 1]


def test_a_follower_that_has_missed_a_change_of_its_user_can_not_write(cluster):
    cluster.do(cluster.follower, ("ACL", "SETUSER", "ann", "on", "nopass", "~*", "+@all"))
    replica = cluster.follower.engine.shards[0].replica
    replica.stall()
    changed = cluster.send(cluster.leader, ("ACL", "SETUSER", "ann", "-incr"))
    cluster.run(0.1)
    replies = cluster.send(cluster.follower, ("AUTH", "ann", "x"), COUNT)
    cluster.run(0.2)
    assert changed == []  # the change waits for the follower
    cluster.follower.on_client_bytes(replica.resume)
    assert cluster.run(5.0, lambda: len(replies) == 2 and bool(changed))
    assert str(replies[1]).startswith("NOPERM")
    assert cluster.do(cluster.leader, ("GET", "n")) == [None]


@pytest.mark.parametrize(("after_s", "runs_at_follower"), [(0.1, 0), (0.5, 1)], ids=["draft", "slow path"])
@pytest.mark.parametrize("killer", ["follower", "other"])
def test_script_kill_reaches_any_node_and_spares_the_rest_of_the_pipeline(cluster, killer, after_s, runs_at_follower):
    replies = cluster.send(cluster.follower, COUNT, ENDLESS, COUNT)
    cluster.run(after_s)
    assert cluster.do(getattr(cluster, killer), ("SCRIPT", "KILL")) == [b"OK"]
    cluster.run(0.5)
    assert list(map(str, replies)) == ["1", SCRIPT_KILLED.text, "2"]
    assert cluster.runs[1] == runs_at_follower


def test_script_kill_waits_for_a_script_that_is_being_sent_back(cluster):
    replies = cluster.send(cluster.follower, ENDLESS)
    assert cluster.run(1.0, lambda: cluster.runs[0])
    replica = cluster.follower.engine.shards[0].replica
    replica.stall()
    cluster.run(2 * limits.DRAFT_OVERDUE_S)
    killed = cluster.send(cluster.follower, ("SCRIPT", "KILL"))
    cluster.run(0.1)
    cluster.follower.on_client_bytes(replica.resume)
    cluster.run(0.3)
    assert (killed, list(map(str, replies))) == ([b"OK"], [SCRIPT_KILLED.text])


def test_script_kill_does_not_wait_for_ever(cluster):
    cluster.follower.engine.shards[0].replica.stall()
    replies = cluster.send(cluster.follower, COUNT)
    cluster.run(0.1)
    assert str(cluster.do(cluster.follower, ("SCRIPT", "KILL"))[0]).startswith("NOTBUSY")
    assert replies == []


def test_a_leader_that_lacks_a_script_gets_its_source(cluster):
    digest = cluster.follower.engine.registry.scripts.learn(b"INCR n").decode()
    assert cluster.do(cluster.follower, *[("EVALSHA", digest, "1", "n")] * 2) == [1, 2]
    assert cluster.runs == [2, 0, 0]


def test_a_leader_that_knows_other_rights_of_the_user_sends_the_script_back(cluster):
    cluster.leader.engine.registry.scripting.user_stamps.of = lambda _: (0, 0, b"other rights")
    assert cluster.do(cluster.follower, COUNT) == [1]
    assert cluster.runs == [0, 1, 0]


@pytest.mark.parametrize("sleep_s", [0, 0.1], ids=["proposed", "running"])
def test_a_deposed_leader_installs_nothing_of_its_draft(cluster, sleep_s):
    network = cluster.world.network
    late = cluster.send(cluster.leader, script(f"SLEEP {sleep_s}", "RPUSH n late"))
    assert cluster.run(1.0, lambda: cluster.runs[0])
    network.cut(ways := network.ways_of([cluster.leader.id]))
    assert cluster.do(cluster.follower, script("RPUSH n early")) == [1]
    network.mend(ways)
    assert cluster.run(5.0, lambda: late)
    lists = [cluster.do(node, ("LRANGE", "n", "0", "-1")) for node in cluster.world.nodes]
    assert (late, lists) == ([2], [[[b"early", b"late"]]] * 3)


def scripts_in(cluster, nodes, seconds):
    """How many scripts 51 callers get done."""
    done, until = [], cluster.world.clock.now + seconds

    def on_reply(at, reply):
        done.append(reply)
        if cluster.world.clock.now < until:
            connections[at].send(request)

    request = command(*map(str.encode, COUNT))
    connections = [
        SimConnection(cluster.world.clock, Random(at), nodes[at % len(nodes)], "a:1", partial(on_reply, at), list)
        for at in range(51)
    ]
    for connection in connections:
        connection.send(request)
    cluster.run(seconds + 0.1)
    return len(done)


@pytest.mark.full
def test_callers_at_three_nodes_wait_for_about_as_many_commits_as_callers_at_the_leader(cluster):
    at_leader, spread = (scripts_in(cluster, nodes, 0.1) for nodes in ([cluster.leader], cluster.world.nodes))
    assert sum(cluster.runs) == at_leader + spread
    assert spread >= 0.7 * at_leader
