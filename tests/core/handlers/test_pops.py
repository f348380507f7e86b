"""Blocking pops: who is served, what is written, and that no element is dropped."""

from types import SimpleNamespace

import pytest

from riverbus import limits
from riverbus.commands import ListPush
from riverbus.core.model.counters import POP_UNDELIVERED
from riverbus.messages import NotAccepted, OutcomeUnknown
from tests.core.fakes import ask, error_text
from tests.core.handlers.test_blocking import in_one_turn, send
from tests.core.line_scripts import LineInterpreter
from tests.core.shapes import SHARDED, SHIPPED

# A pop, the write that feeds it, and its reply.
POPS = [
    ("BLPOP q 1", "RPUSH q a b", [b"q", b"a"]),
    ("BRPOP other q q 1", "RPUSH q a b", [b"q", b"b"]),
    ("BLMPOP 1 1 q RIGHT COUNT 5", "RPUSH q a b", [b"q", [b"b", b"a"]]),
    ("BZPOPMIN q 1", "ZADD q 1 a 2.5 b", [b"q", b"a", b"1"]),
    ("BZPOPMAX q 1", "ZADD q 1 a inf b", [b"q", b"b", b"inf"]),
    ("BZMPOP 1 1 q MAX COUNT 5", "ZADD q 1 a 2.5 b", [b"q", [[b"b", b"2.5"], [b"a", b"1"]]]),
]
MOVES = [("BRPOPLPUSH q to 1", "RPUSH q a b", b"b"), ("BLMOVE q to LEFT LEFT 1", "RPUSH q a b", b"a")]
each_pop = pytest.mark.parametrize(("pop", "push", "reply"), POPS + MOVES)
two_shards = pytest.mark.parametrize("shape", [SHARDED])


@pytest.fixture
def shape():
    return SHIPPED


def blocked(node, line, database=0):
    waiter = node.connect()
    ask(waiter, f"SELECT {database}")
    assert ask(waiter, line) == []
    return waiter


def commit_only(client, *lines):
    """The pops that these writes cause stay under way."""
    send(client, *lines)
    client.node.commit()
    client.node.end_turn()
    client.read()


@each_pop
def test_a_waiter_writes_nothing_until_there_is_an_element(node, client, pop, push, reply):
    index, waiter = node.machines[0].applied_index, blocked(node, pop)
    assert b"blocked_clients:1" in ask(client, "INFO clients")
    node.advance(1)
    assert waiter.output.data == b"*-1\r\n"
    waiter = blocked(node, pop)
    assert node.machines[0].applied_index == index
    ask(client, push)
    assert waiter.read() == [reply]
    assert b"blocked_clients:0" in ask(client, "INFO clients")


@each_pop
def test_nothing_blocks_in_a_transaction_or_script(node, client, pop, push, reply):
    send(client, "MULTI", pop, push, pop, "DEL q", "EXEC")
    assert client.do()[-1][:3] == [None, 2, reply]
    node.registry.interpreter = LineInterpreter()
    script = f"EVAL {pop.replace(' ', '_')} 0"
    assert [ask(client, line) for line in (script, push, script)] == [None, 2, reply]


def test_only_as_many_are_woken_as_can_be_served_in_order_of_arrival(node, client):
    waiters = [blocked(node, line) for line in ("BZPOPMIN q 0", "BLMPOP 0 1 q LEFT COUNT 2", *["BLPOP q 0"] * 3)]
    commit_only(client, "RPUSH q a b c")
    assert len(node.queues[0]) == 2
    send(client, "RPUSH q d", "BLPOP q 0")
    assert client.do() == 1
    assert [each.read() for each in waiters] == [[], [[b"q", [b"a", b"b"]]], [[b"q", b"c"]], [[b"q", b"d"]], []]


def test_a_waiter_that_loses_the_race_keeps_its_place(node, client):
    first, second = blocked(node, "BLPOP q 0"), blocked(node, "BLPOP q 0")
    send(client, "RPUSH q a", "LPOP q")
    node.commit(most=1)
    assert client.do() == [1, b"a"]
    ask(client, "RPUSH q b")
    assert (first.read(), second.read()) == ([[b"q", b"b"]], [])


def test_a_push_to_a_list_whose_elements_are_all_claimed_is_not_missed(node, client):
    waiters = [blocked(node, "BLPOP q 0") for _ in range(2)]
    send(client, "RPUSH q a", "RPUSH q b")
    node.commit(most=1)
    node.settle()
    assert [each.read() for each in waiters] == [[[b"q", b"a"]], [[b"q", b"b"]]]


def test_a_claim_on_a_key_that_changes_its_type_holds_up_nobody(node, client):
    blocked(node, "BLPOP q 0")
    waiter = blocked(node, "BZPOPMIN q 0")
    send(client, "RPUSH q a", "LPOP q", "ZADD q 1 m")
    for _ in range(3):
        node.commit(most=1)
        node.end_turn()
    assert waiter.do() == [b"q", b"m", b"1"]


@two_shards
@pytest.mark.parametrize("fails", [False, True])
def test_a_pop_that_does_not_block_wakes_those_who_waited_for_its_claim(node, client, fails):
    ask(client, "RPUSH b 1")
    waiter = node.connect()
    for sender, line in ((node.connect(), "RPUSH b 2"), (client, "LMPOP 2 a b LEFT"), (waiter, "BRPOP b 0")):
        send(sender, line)
        node.release_reads()
        node.end_turn()
    if fails:
        node.queues[node.shard_of(b"b")].pop().fail(NotAccepted("no leader"))
    assert waiter.do() == [b"b", b"2"]


@pytest.mark.parametrize(
    "lines",
    [
        ["RPUSH r a", "RENAME r q"],
        ["RPUSH r a", "LMOVE r q LEFT LEFT"],
        ["SELECT 1", "RPUSH q a", "MOVE q 0"],
        ["SET q string", "DEL q", "ZADD q 1 m", "FLUSHALL", "RPUSH q a"],
        ["MULTI", "RPUSH q gone", "DEL q", "EXEC", "RPUSH q a"],
    ],
)
def test_a_list_wakes_its_waiter_however_it_appears(node, client, lines):
    waiter = blocked(node, "BLPOP q 0")
    for line in lines:
        ask(client, line)
    assert waiter.read() == [[b"q", b"a"]]


def test_a_wrong_type_is_an_error_and_leaves_the_element_to_the_next(node, client):
    ask(client, "SET string v")
    assert error_text(ask(client, "BLPOP q string 0")).startswith("WRONGTYPE")
    first, second = blocked(node, "BRPOPLPUSH q string 0"), blocked(node, "BLPOP q 0")
    ask(client, "RPUSH q a")
    assert error_text(*first.read()).startswith("WRONGTYPE")
    assert second.read() == [[b"q", b"a"]]


@pytest.mark.parametrize(("line", "reply"), [("LLEN q", 0), ("LLEN to", 1), ("LPOP q", None)])
def test_a_waiter_is_served_before_the_next_command_of_the_pusher(node, client, line, reply):
    blocked(node, "BRPOPLPUSH q to 0")
    commit_only(client, "RPUSH q a")
    send(client, line)
    node.release_reads()
    assert client.do() == reply


def test_a_read_waits_for_a_chain_of_moves(node, client):
    blocked(node, "BRPOPLPUSH q r 0")
    blocked(node, "BRPOPLPUSH r q 0")
    commit_only(client, "RPUSH q a", "LLEN q")
    commit_only(client)
    node.release_reads()
    assert client.do() == 1


def test_a_read_does_not_wait_long_for_a_pop(node, client):
    blocked(node, "BLPOP q 0")
    commit_only(client, "RPUSH q a", "LLEN q")
    assert not node.waiting_reads
    node.advance(limits.POP_PRECEDENCE_S)
    node.release_reads()
    assert client.do() == 1


@pytest.mark.parametrize("end", ["timeout", "unblock", "drain"])
@pytest.mark.parametrize("is_under_way", [True, False])
def test_the_end_of_a_wait_does_not_drop_a_pop_under_way(node, client, end, is_under_way):
    waiter = blocked(node, "BLPOP q 1")
    if is_under_way:
        commit_only(client, "RPUSH q a")
    if end == "timeout":
        node.advance(1)
    elif end == "unblock":
        send(client, f"CLIENT UNBLOCK {waiter.session.id}")
    else:
        waiter.session.let_go()
    node.settle()
    assert waiter.read() == [[b"q", b"a"] if is_under_way else None]


def test_a_short_timeout_still_finds_what_the_replica_had_not_applied_yet(node, client):
    send(client, "BLPOP q 0.001")
    node.advance(0.1)
    commit_only(node.connect(), "RPUSH q a")
    assert client.do() == [b"q", b"a"]


def leave_during_pop(waiter, is_closed=True):
    """The pop is applied although its client has left. What follows from that is not committed yet."""
    node = waiter.node
    [write] = node.queues[0]
    write.client = SimpleNamespace(id=0, is_closed=False, rights_changed_at=-1.0)  # as if it were sent already
    node.registry.hung_up.on_half_closed(waiter.session)
    if is_closed:
        node.end_turn()
    node.commit()


@pytest.mark.parametrize(("pop", "push", "reply"), POPS)
@pytest.mark.parametrize("is_closed", [True, False])
def test_what_was_popped_for_a_client_that_has_left_is_put_back(node, client, pop, push, reply, is_closed):
    waiter = blocked(node, pop, database=3)
    commit_only(client, "SELECT 3", push, "EXPIRE q 100")
    leave_during_pop(waiter, is_closed)
    node.settle()
    assert waiter.read() == []
    assert [ask(client, "TTL q"), ask(client, pop)] == [100, reply]


def test_a_pop_that_is_larger_than_an_entry_is_put_back_in_order(node, client):
    elements = [bytes([byte]) * 7 * limits.MIB for byte in b"abc"]
    for element in elements:
        client.do(ListPush(b"q", (element,)))
    send(waiter := node.connect(), "BLMPOP 0 1 q LEFT COUNT 3")
    leave_during_pop(waiter)
    node.settle()
    assert ask(client, "LRANGE q 0 -1") == elements


@pytest.mark.parametrize("error", [NotAccepted("no leader"), OutcomeUnknown("late")])
def test_putting_back_is_repeated_only_if_that_is_safe(node, client, error):
    first, second = blocked(node, "BLPOP q 0"), blocked(node, "BLPOP q 0")
    commit_only(client, "RPUSH q a")
    leave_during_pop(first)
    node.queues[0].pop().fail(error)
    node.advance(1)
    outcome = second.do(), node.registry.counters.dropped[POP_UNDELIVERED]
    assert outcome == (([b"q", b"a"], 0) if isinstance(error, NotAccepted) else ([], 1))


def test_a_client_that_leaves_before_its_pop_is_sent_hands_over(node, client):
    first, second = blocked(node, "BLPOP q 0"), blocked(node, "BLPOP q 0")
    commit_only(client, "RPUSH q a")
    first.disconnect()
    assert second.do() == [b"q", b"a"]


def test_a_long_outage_ends_the_wait_with_its_error(node, client):
    node.refusal = NotAccepted("no leader")
    assert ask(client, "BLPOP q 0") == []
    node.advance(limits.POP_GRACE_S)
    assert error_text(client.do()).startswith("CLUSTERDOWN")


def test_a_waiter_that_loses_its_right_pops_nothing(node, client):
    ask(client, "ACL SETUSER worker on nopass ~q +@list")
    waiter = node.connect()
    ask(waiter, "AUTH worker any")
    assert error_text(ask(waiter, "BRPOPLPUSH q other 0")).startswith("NOPERM")
    assert ask(waiter, "BLPOP q 0") == []
    ask(client, "ACL SETUSER worker resetkeys")
    assert error_text(waiter.do()).startswith("NOPERM")
    assert [ask(client, "RPUSH q a"), ask(client, "LLEN q")] == [1, 1]


@two_shards
def test_keys_of_several_shards_are_tried_in_their_order(node, client):
    waiter = blocked(node, "BLPOP a b c 0")
    ask(client, "RPUSH b 1 2")
    assert waiter.read() == [[b"b", b"1"]]
    send(client, "RPUSH c 3", *["LMPOP 3 a b c LEFT"] * 3)
    assert client.do() == [1, [b"b", [b"2"]], [b"c", [b"3"]], None]


@two_shards
@pytest.mark.parametrize("lines", [["RPOPLPUSH a b"], ["BLMOVE a b LEFT LEFT 0"], ["MULTI", "BLPOP a b 0", "EXEC"]])
def test_what_must_be_atomic_needs_one_shard(client, lines):
    ask(client, "RPUSH a 1")
    assert "hash tag" in error_text([ask(client, line) for line in lines][-1])
    assert ask(client, "LLEN a") == 1


def test_the_pops_of_a_turn_share_the_elements_in_order_of_arrival(node, client):
    send(client, "RPUSH q a b c", "ZADD z 1 m")
    client.do()
    clients = in_one_turn(node, "BLPOP q 0", "BRPOP q 0", "BZPOPMIN z 0", "BLMOVE q q LEFT LEFT 0", "BLPOP q 0")
    assert sum(map(len, node.queues)) == 4
    node.settle()
    replies = [[b"q", b"a"], [b"q", b"c"], [b"z", b"m", b"1"], b"b", [b"q", b"b"]]
    assert [each.read() for each in clients] == [[reply] for reply in replies]


@pytest.mark.parametrize("end", ["push", "timeout"])
def test_a_pop_whose_first_attempt_finds_nothing_has_kept_its_position_and_its_deadline(node, client, end):
    ask(client, "RPUSH q a")
    send(client, "LPOP q")
    first, second = node.connect(), node.connect()
    for each in (first, second):
        send(each, "BLPOP q 1")
    node.settle()
    ask(client, "RPUSH q b") if end == "push" else node.advance(1)
    assert (first.do(), second.do()) == (([b"q", b"b"], []) if end == "push" else (None, None))


def test_a_pop_sees_the_writes_that_its_connection_has_under_way(node):
    [client] = in_one_turn(node, ["SET q string", "BLPOP q 0"])
    node.release_reads()
    assert error_text(client.do()[1]).startswith("WRONGTYPE")
