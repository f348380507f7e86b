"""Commands that travel together keep their own replies, errors and limits. test_round_trips.py counts the gain."""

import shlex

import pytest

from riverbus import limits
from riverbus.commands import GetString, MGet, ScriptCalls, SetString
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.messages import DiskFull, NotAccepted, OutcomeUnknown, Overloaded
from riverbus.wire.redis.table import command_of
from tests.core.cold_node import ColdNode
from tests.core.fakes import FakeNode
from tests.core.real_scripts import with_lua

COUNT = "EVAL \"return redis.call('incr', KEYS[1])\" 1 k"
LARGE = b"v" * (limits.DEFERRED_REPLY_BYTES + 1)

pytestmark = pytest.mark.usefixtures("each_sequence")


@pytest.fixture
def node():
    return with_lua(FakeNode())


def parsed(text):
    return [command_of([word.encode() for word in shlex.split(line)]) for line in text.split(";")]


def under_way(client, text):
    """Sends a pipeline, and returns the write of its sequence, which is not committed yet."""
    client.send(*parsed(text))
    client.node.advance(0)
    [write] = client.node.queues[0]
    assert type(write.commands[0]) is ScriptCalls or write.commands[0].is_sequence
    return write


def fail(client, text, error):
    under_way(client, text)
    client.node.queues[0].pop().fail(error)
    return codes(client.do())


def codes(replies):
    return [str(reply).split()[0] if isinstance(reply, Exception) else reply for reply in replies]


def replica_of(node):
    return node.shards[0].replica


def test_each_command_sees_those_before_it_and_none_behind_it(client):
    under_way(client, f"GET k; INCR k; GET k; {COUNT}; PING; MULTI; GET k; ECHO e; INCR k; EXEC; GET k")
    queued = [b"OK", *[b"QUEUED"] * 3]
    assert client.do() == [None, 1, b"1", 2, b"PONG", *queued, [b"2", b"e", 3], b"3"]


@pytest.mark.parametrize(
    "text", ["SET a 1; SET a 2; PUBLISH a 3", "SET a 1; PING; SET b 1", "INCR a; GET a", "MULTI; INCR a; INCR b; EXEC"]
)
def test_commands_that_would_gain_little_keep_their_own_ways(node, client, text):
    client.send(*parsed(text))
    assert client.session.pipeline.sequence is None
    assert node.queues[0]


def test_a_lone_transaction_that_reads_and_writes_is_a_sequence(client):
    under_way(client, "MULTI; INCR a; GET a; EXEC")
    assert client.do() == [b"OK", b"QUEUED", b"QUEUED", [1, b"1"]]


def test_only_scripts_travel_with_several_shards():
    client = with_lua(FakeNode(shards=2)).connect()
    client.send(*parsed(f"{COUNT}; {COUNT}; GET k; INCR k"))
    client.node.advance(0)
    [calls] = [write.commands[0] for queue in client.node.queues for write in queue]
    assert (len(calls.calls), calls.is_mixed) == (2, False)
    assert client.do() == [1, 2, b"2", 3]


def test_select_holds_for_the_commands_and_scripts_behind_it(client):
    under_way(client, f"SET k 10; SELECT 2; {COUNT}; MULTI; GET k; SELECT 3; {COUNT}; EXEC; INCR k")
    assert client.do()[-2:] == [[b"1", b"OK", 1], 2]
    assert [client.do(*parsed(line)) for line in ("GET k", "SELECT 0", "GET k")] == [b"2", b"OK", b"10"]


def test_a_read_only_script_can_not_write_at_the_leader(client):
    under_way(client, f"SET k 1; {COUNT.replace('EVAL', 'EVAL_RO')}; GET k")
    assert codes(client.do()) == [b"OK", "ERR", b"1"]


def test_transactions_of_reads_take_no_entry(node, client):
    client.do(*parsed("SET k v PX 10; SET l w"))
    node.now += 1
    before = replica_of(node).applied_index, replica_of(node).running_hash
    assert client.do(*parsed("MULTI; MGET k l; EXEC") * 3) == [b"OK", b"QUEUED", [[None, b"w"]]] * 3
    assert (replica_of(node).applied_index, replica_of(node).running_hash) == before


def test_a_subscriber_gets_its_own_message_after_the_reply(node):
    client = node.connect(3)
    client.do(*parsed("SUBSCRIBE room"))
    under_way(client, "INCR k; GET k; PING; PUBLISH room m")
    assert client.do() == [1, b"1", b"PONG", 1, [b"message", b"room", b"m"]]


def test_a_message_of_durability_none_stays_out_of_the_log():
    node = FakeNode(Rules((ChannelRule("gone", durability="none"),)))
    client, listener = node.connect(), node.connect()
    listener.do(*parsed("SUBSCRIBE gone"))
    write = under_way(client, "INCR k; PUBLISH gone secret; GET k")
    assert "secret" not in repr(write.commands)
    assert (client.do(), listener.read()) == ([1, 1, b"1"], [[b"message", b"gone", b"secret"]])


def test_each_command_is_counted_once_even_if_it_is_sent_back(node, client):
    client.do(SetString(b"large", LARGE))
    client.do(*parsed(f"{COUNT}; GET large; GET k; PUBLISH a m; XADD k * f v; PING; {COUNT}; LPUSH k v"))
    counters = node.registry.counters
    once = dict.fromkeys(("set", "publish", "xadd", "ping", "lpush"), 1)
    assert counters.commands == once | {"eval": 2, "incr": 2, "get": 2}
    assert (counters.failed, counters.errors) == ({"xadd": 1, "lpush": 1}, {"WRONGTYPE": 2})
    assert (counters.published_messages, client.session.published) == (1, 1)
    assert sum(counters.latencies["get"].counts) == 2


def test_the_journal_knows_who_published_in_a_sequence(node, each_sequence):
    plain, first, second = clients = [node.connect() for _ in range(3)]
    plain.send(*parsed("PUBLISH a 0"))
    for client in clients[1:]:
        client.send(*parsed("INCR k; GET k; XADD k * f v; PUBLISH a 1; PUBLISH b 2; PUBLISH a 3"))
    node.settle()
    [page] = node.registry.journal.pages[0]
    senders = [page.sent_of(run, run.first)[1] for run in page.runs_of(hash(b"a"))]
    in_sequences = [first, first, second, second]
    in_order = [plain, *in_sequences] if each_sequence == "logged" else [*in_sequences, plain]  # effects come first
    assert senders == [each.session.id for each in in_order]


# --- failures ---------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("error", [OutcomeUnknown("late"), NotAccepted("no leader")])
def test_only_writes_have_an_unknown_outcome(client, error):
    replies = fail(client, f"INCR k; GET k; PING; {COUNT}; MULTI; PING; INCR k; EXEC; MULTI; GET k; EXEC", error)
    assert replies[:4] == [error.code, "CLUSTERDOWN", b"PONG", error.code]
    assert replies[4:] == [b"OK", b"QUEUED", b"QUEUED", error.code, b"OK", b"QUEUED", "CLUSTERDOWN"]


@pytest.mark.parametrize("error", [DiskFull("full"), Overloaded("busy")])
def test_after_a_refusal_for_room_each_command_is_judged_alone(client, error):
    client.do(*parsed("SET k v"))
    assert fail(client, "GET k; DEL k; GET k", error) == [b"v", 1, None]


@pytest.mark.parametrize("first", ["GET k", "WATCH k"], ids=["sequence", "slow path"])
@pytest.mark.parametrize("make_node", [FakeNode, ColdNode])
@pytest.mark.usefixtures("shared_streams")
def test_a_publish_to_a_closed_stream_fails_alone_beside_a_script(make_node, first):
    client = with_lua(make_node()).connect()
    client.do(*parsed("XADD s * f v; BUS.CLOSE s"))
    replies = client.do(*parsed(f"{first}; MULTI; PUBLISH s m; {COUNT}; DEL s; PUBLISH s m; EXEC"))
    assert codes(replies[-1]) == ["ERR", 1, 1, 0]


def test_a_full_memory_refuses_only_the_write_that_does_not_fit():
    client = FakeNode(Rules(shard_bytes_max=40_000)).connect()
    value = "v" * 50_000
    replies = client.do(*parsed(f"INCR k; GET k; SET l {value}; MULTI; INCR k; SET l {value}; EXEC; INCR k; GET l"))
    assert codes(replies) == [1, b"1", "OOM", b"OK", b"QUEUED", b"QUEUED", "EXECABORT", 2, None]


def test_a_node_that_stops_answers_what_is_sent_back_before_it_closes(node, client):
    client.do(SetString(b"large", LARGE))
    under_way(client, "INCR k; GET large; GET k")
    client.session.let_go()
    assert client.do() == [1, LARGE, b"1"]
    under_way(client, "GET k; INCR k; GET k")
    client.session.let_go()
    assert client.do() == [b"1", 2, b"2"]
    assert client.output.is_closed


def test_the_pipeline_of_a_client_that_hangs_up_is_carried_out(node, client):
    client.do(SetString(b"large", LARGE))
    client.send(*parsed("INCR k; GET k; GET large; PING; INCR k; GET k; PING"))
    client.disconnect()
    node.settle()
    assert client.session.is_closed
    assert node.connect().do(GetString(b"k")) == b"2"


def test_client_pause_holds_a_write_behind_a_read_only_script(node, client):
    node.connect().do(*parsed("CLIENT PAUSE 1000 WRITE"))
    assert client.do(*parsed("EVAL_RO 'return 7' 0; INCR k; GET k")) == 7
    node.advance(1)
    assert client.do() == [1, b"1"]


@pytest.mark.parametrize(("mode", "replies"), [("SKIP", [b"1", 2, b"OK", b"2"]), ("OFF", [b"OK", b"2"])])
def test_client_reply_mutes_what_it_would_without_a_sequence(client, mode, replies):
    assert client.do(*parsed(f"CLIENT REPLY {mode}; {COUNT}; GET k; INCR k; CLIENT REPLY ON; GET k")) == replies


# --- large and cold reads ---------------------------------------------------------------------------------------------


def test_a_large_reply_waits_alone_and_is_not_logged(node, client):
    client.do(SetString(b"large", LARGE))
    replica = replica_of(node)
    index, logged = replica.applied_index, replica.logged_bytes
    pairs = parsed("INCR k; GET k") * 30
    replies = client.do(*pairs, *parsed("GET large; DEL large"), *pairs)
    assert replies[58:64] == [30, b"30", LARGE, 1, 31, b"31"]
    assert replica.applied_index - index == 2
    assert replica.logged_bytes - logged < 4000


def test_a_pipeline_of_large_replies_is_seldom_sent_in_vain(node, client):
    client.do(SetString(b"large", LARGE))
    index = replica_of(node).applied_index
    assert client.do(*parsed("GET large; GET large; GET large; PERSIST large") * 50) == [LARGE, LARGE, LARGE, 0] * 50
    assert replica_of(node).applied_index - index <= 50 + 5 + 200 // limits.SEQUENCE_COMMANDS_MIN


def test_a_read_from_a_stuck_disk_holds_up_no_other_client():
    node = ColdNode()
    client, other = node.connect(), node.connect()
    client.do(*parsed("XADD s 1-1 f v"))
    node.cool()
    node.host.on_tick()
    client.do(*parsed("SET k 0; GET k; GET k"))
    node.is_disk_stuck = True
    under_way(client, "INCR k; GET k; XRANGE s - +")
    node.commit()
    node.advance(limits.DRAFT_READ_KEYS_S)
    assert client.do() == [1, b"1"]
    assert other.do(*parsed("INCR k")) == 2
    node.is_disk_stuck = False
    assert client.do() == [[b"1-1", [b"f", b"v"]]]


def test_reads_of_missing_keys_beside_cold_streams_stay_in_their_sequence():
    node = ColdNode()
    client = node.connect()
    client.do(*parsed("XADD s 1-1 f v"))
    node.cool()
    node.host.on_tick()
    index = replica_of(node).applied_index
    replies = client.do(*parsed(";".join(f"GET missing{at}; INCR k; GET k" for at in range(30))))
    assert (replies[-3:], replica_of(node).applied_index - index) == ([None, 30, b"30"], 1)


# --- memory -----------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("text", ["SET a 1; GET b; GET c", "GET a; SET b 1; PING", "SET a 1; TIME; SET b 1"])
def test_commands_that_must_wait_for_each_other_share_one_commit_whatever_their_keys(client, text):
    under_way(client, text)
    assert len(client.session.pipeline.sequence.gathered.commands) == 3


@pytest.mark.usefixtures("own_ways")
def test_replies_behind_an_unanswered_write_are_bounded(node, client):
    client.do(SetString(b"large", LARGE))
    client.send(SetString(b"other", b"v"), *[GetString(b"large")] * 200)
    node.commit()
    node.end_turn()
    assert client.session.reads_in_flight == 200
    node.release_reads()
    for _ in range(100):
        node.end_turn()
    assert client.session.reply_bytes <= limits.OUTBOX_HIGH_BYTES + 2 * len(LARGE)
    assert client.do() == [b"OK", *[LARGE] * 200]


def test_a_long_reply_is_made_before_the_later_ones_that_wait_for_it(node, client):
    value = LARGE * 4
    client.do(SetString(b"large", value), SetString(b"other", value))
    client.send(*parsed("GETDEL other"), *[GetString(b"large")] * 10)
    node.release_reads()
    for _ in range(20):
        node.end_turn()
    assert client.do() == [value] * 11


@pytest.mark.parametrize("text", ["GET k", "GET k; PERSIST k", "MULTI; GET k; EXEC", "EVAL 'return 1' 0; GET k"])
def test_a_client_that_never_reads_gets_a_bounded_output(node, client, text):
    client.do(SetString(b"k", b"v" * 50_000))
    client.output.on_write = client.session.on_blocked
    client.send(*parsed(text) * 1000)
    node.settle()
    made_bytes = len(client.output.data) + client.session.reply_bytes
    assert made_bytes < limits.OUTBOX_UNREAD_BYTES + 2 * limits.SEQUENCE_REPLIES_BYTES


@pytest.mark.parametrize("read", [GetString(b"k" * 10_000), MGet((b"k" * 10_000,))], ids=["batched", "direct"])
def test_the_arguments_of_waiting_reads_count_as_memory(node, client, read):
    client.send(*[read] * 100)
    assert client.session.held_bytes >= 100 * 10_000
    node.settle()
    assert client.session.held_bytes == 0
