"""A story for each rule of sequences. sequence_mutants.py breaks the rules."""

import shlex
from random import Random
from unittest.mock import patch

from riverbus import limits
from riverbus.sim.clients import SimConnection, command
from riverbus.sim.scenario import ANSWER_S
from tests.kit.drafts import on_drafts
from tests.sim.stories import expect

LARGE_BYTES = limits.DEFERRED_REPLY_BYTES + 1
PAGE = b"p" * 50_000
LARGE = b"x" * LARGE_BYTES
SET_LARGE = f"lea: SET large x*{LARGE_BYTES}"
SET_PAGE = f"lea: SET page p*{len(PAGE)}"
OK, QUEUED = b"OK", b"QUEUED"


class Piper:
    """A client at ann's node. Unlike those of a scenario, its pipelines arrive in one piece."""

    def __init__(self, stage):
        self.node = stage.followers[0]
        self._stage = stage
        self._replies = []
        self._awaited = 0
        self._connection = SimConnection(stage.world.clock, Random(0), self.node, "pia", self._on_reply, lambda: None)

    def _on_reply(self, reply):
        self._replies.append(str(reply).split()[0] if isinstance(reply, Exception) else reply)

    def send(self, text):
        """Sends commands, which have semicolons between them, and lets them start."""
        pipeline = [command(*map(str.encode, shlex.split(line))) for line in text.split(";")]
        self._awaited += len(pipeline)
        self._connection.send(b"".join(pipeline))
        self._stage.play("wait 0.01")

    def replies(self):
        """Waits for the missing replies, and returns all that came since the last call. An error is only its code."""
        self._stage.world.clock.run_for(ANSWER_S, lambda: len(self._replies) >= self._awaited)
        self._stage.play("wait 0.1")
        replies, self._replies = self._replies, []
        self._awaited = 0
        return replies

    def ask(self, text):
        self.send(text)
        return self.replies()


def begin(stage):
    stage.begin()
    return Piper(stage)


def without_proposals(stage):
    """Keeps the time from the leader, so that all writes which reach it meanwhile share an entry."""
    return patch.object(stage.leader.engine.clocks, "stamp", lambda _: None)


@on_drafts
def a_sequence_follows_a_write(stage):
    """Its effects would come first in their entry."""
    pia = begin(stage)
    with without_proposals(stage):
        pia.send("SET k 5")
        pia.send("INCR k; GET k; INCR k")
    expect(pia.replies(), [OK, 6, b"6", 7])


def a_sequence_follows_a_slow_read(stage):
    pia = begin(stage)
    engine = pia.node.engine
    with patch.object(engine, "await_read_index") as held:
        pia.send("GET k")
    pia.send("INCR k; GET k; INCR k")
    stage.play("wait 0.2")
    pia.node.input().await_read_index(*held.call_args.args)
    expect(pia.replies(), [None, 1, b"1", 2])


def a_read_arrives_while_a_sequence_is_under_way(stage):
    pia = begin(stage)
    with without_proposals(stage):
        pia.send("""EVAL "return redis.call('incr', 'k')" 0""")
        pia.send("GET k")
        stage.play("wait 0.1")
    expect(pia.replies(), [1, b"1"])


def each_command_of_a_sequence_runs_once(stage):
    pia = begin(stage)
    expect(pia.ask("INCR k; GET k; PING; INCR k"), [1, b"1", b"PONG", 2])
    expect(stage.play("bob: GET k"), "2")


@on_drafts
def a_write_with_a_large_reply_is_sent_back(stage):
    pia = begin(stage)
    stage.play(SET_LARGE)
    expect(pia.ask("INCR k; GET k; GETDEL large; APPEND large y"), [1, b"1", LARGE, 1])


def a_transaction_with_a_large_reply_is_sent_back(stage):
    pia = begin(stage)
    stage.play(SET_LARGE)
    expect(pia.ask("INCR k; MULTI; INCR k; GET large; EXEC"), [1, OK, QUEUED, QUEUED, [2, LARGE]])


@on_drafts
def a_large_reply_stays_out_of_the_log(stage):
    pia = begin(stage)
    stage.play(SET_LARGE, SET_PAGE)
    replica = stage.leader.engine.shards[0].replica
    propose = replica.propose
    sizes = []

    def measured(*arguments):
        sizes.extend(len(batch) for _, _, batch in replica.submitted)
        propose(*arguments)

    with patch.object(replica, "propose", measured):
        expect(pia.ask("INCR k; GET k; GET page; GET large"), [1, b"1", PAGE, LARGE])
    expect(max(sizes) < 1000, True)


@on_drafts
def a_deferred_read_lies_between_two_writes(stage):
    pia = begin(stage)
    stage.play(SET_PAGE)
    expect(pia.ask("APPEND page x; GET page; DEL page"), [len(PAGE) + 1, PAGE + b"x", 1])


def a_logged_sequence_meets_an_empty_list(stage):
    pia = begin(stage)
    pia.send("RPUSH q a; BLPOP q 0; BLPOP q 0; INCR k")
    expect(stage.play("wait 0.1", "bob: EXISTS k"), "0")
    stage.play("bob: RPUSH q b")
    expect(pia.replies(), [1, [b"q", b"a"], [b"q", b"b"], 1])


def a_logged_sequence_stops_at_a_large_read(stage):
    """The leader would otherwise count twice, which its own clients would see."""
    pia = begin(stage)
    stage.play(SET_LARGE)
    expect(pia.ask("INCR k; GET large; INCR k"), [1, LARGE, 2])
    expect(stage.play("lea: GET k"), "2")


def a_logged_pop_follows_a_blocked_client(stage):
    pia = begin(stage)
    stage.play("ann< BLPOP q 0", "wait 0.1")
    expect(pia.ask("INCR k; GET k; RPUSH q a b; BLPOP q 0"), [1, b"1", 2, [b"q", b"b"]])


def a_node_that_is_behind_gets_a_sequence_of_reads(stage):
    pia = begin(stage)
    stage.play(f"isolate {pia.node.id}", "lea: SET k new")
    pia.send("MULTI; GET k; EXEC; GET k")
    stage.play("heal")
    expect(pia.replies(), [OK, QUEUED, [b"new"], b"new"])


def a_user_loses_a_right_while_its_reads_wait(stage):
    pia = begin(stage)
    stage.play("lea: ACL SETUSER pia on nopass ~* +@all")
    expect(pia.ask("AUTH pia any"), [OK])
    with patch.object(pia.node.engine, "await_read_index") as held:
        pia.send("MULTI; GET other; EXEC; GET k")
    stage.play("lea: ACL SETUSER pia resetkeys ~other", "lea: SET k secret")
    pia.node.input().await_read_index(*held.call_args.args)
    expect(pia.replies(), [OK, QUEUED, [None], "NOPERM"])


def a_sequence_has_a_forbidden_command(stage):
    pia = begin(stage)
    stage.play("lea: ACL SETUSER pia on nopass ~k +@all")
    expect(pia.ask("AUTH pia any"), [OK])
    expect(pia.ask("INCR k; GET k; INCR other; INCR k"), [1, b"1", "NOPERM", 2])


def a_read_follows_a_push_for_which_a_client_waits(stage):
    pia = begin(stage)
    stage.play("ann< BLPOP q 0", "wait 0.1")
    expect(pia.ask("INCR k; GET k; RPUSH q a; LLEN q"), [1, b"1", 1, 0])


def a_key_changes_that_a_sequence_has_read(stage):
    """The node is alone. Simulated peers have no address for clients, so with them each tick invalidates all keys."""
    stage.begin("nodes=1")
    pia = Piper(stage)
    pia.ask("HELLO 3; CLIENT TRACKING ON")
    expect(pia.ask("GET k; MULTI; GET k; INCR other; EXEC"), [None, OK, QUEUED, QUEUED, [None, 1]])
    stage.play("bob: SET k 1")
    expect(list(map(list, pia.replies())), [[b"invalidate", [b"k"]]])


def the_outcome_of_a_sequence_is_unknown(stage):
    pia = begin(stage)
    with without_proposals(stage):
        pia.send("INCR k; GET k; PING")
        stage.play(f"isolate {pia.node.id}")
    expect(pia.replies(), ["UNKNOWN", "CLUSTERDOWN", b"PONG"])


def a_sequence_meets_full_disks(stage):
    pia = begin(stage)
    stage.play("ann: SET k 1", *[f"disk {node.id} full" for node in stage.world.nodes], "wait 1")
    expect(pia.ask("INCR k; GET k; INCR k"), ["MISCONF", b"1", "MISCONF"])
