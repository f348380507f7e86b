"""Where a logged sequence stops, and what becomes of its blocking pops. test_sequences.py has what all sequences do."""

from types import SimpleNamespace

import pytest

from riverbus import limits
from riverbus.commands import GetString, ListPush, ScriptCalls, SetString, Transaction
from riverbus.core.model.levels import FAILED_READS, LEVEL
from riverbus.core.model.refusals import INTERNAL_ERROR
from riverbus.core.model.rules import Rules
from riverbus.core.state.execute import READS
from riverbus.core.state.machine import StateMachine
from riverbus.messages import ErrorReply
from tests.core.cold_node import ColdNode
from tests.core.fakes import FakeNode
from tests.core.handlers.test_deferred_reads import measure
from tests.core.handlers.test_sequences import COUNT, LARGE, codes, fail, parsed, under_way
from tests.core.real_scripts import with_lua
from tests.golden.record import entry_of


@pytest.fixture
def node():
    return with_lua(FakeNode())


def do(client, text):
    return client.do(*parsed(text))


def applied(text, *earlier, rules=None, level=LEVEL):
    """Returns the replies of a replica to a logged sequence."""
    machine = StateMachine(rules or Rules())
    machine.store.level = level
    operations = [*earlier, Transaction((), tuple(parsed(text)), is_sequence=True)]
    [result] = machine.apply(1, entry_of(0, operations)).results
    return result.outcomes[-1].render()


@pytest.mark.parametrize(
    ("text", "kind"),
    [
        ("SET a 1; GET a; PING; HGETALL h; PUBLISH c m; XADD s * f v", Transaction),
        ("RPUSH q a; BLPOP q 0; LLEN q", Transaction),
        (f"SET a 1; GET a; {COUNT}", ScriptCalls),
        ("SET a 1; GET a; MULTI; INCR a; GET a; EXEC", ScriptCalls),
        ("SET a 1; GET a; XRANGE s - +", ScriptCalls),
        ("SET a 1; GET a; DBSIZE", ScriptCalls),
    ],
)
def test_only_simple_commands_on_keys_are_logged(client, text, kind):
    assert type(under_way(client, text).commands[0]) is kind


@pytest.mark.parametrize(("key", "kind"), [("a", Transaction), ("missing", ScriptCalls)])
def test_a_read_that_may_need_the_disk_is_not_logged(key, kind):
    node = ColdNode()
    client = node.connect()
    do(client, "XADD s * f v; SET a 1")
    node.cool()
    assert type(under_way(client, f"INCR a; GET {key}; INCR a").commands[0]) is kind


@pytest.mark.parametrize("read", ["GET large", "MGET large k", "SRANDMEMBER set -100000"])
def test_it_stops_before_a_read_that_would_hold_up_the_shard(read):
    earlier = SetString(b"large", LARGE), *parsed("SADD set a")
    assert applied(f"INCR k; {read}; INCR k", *earlier) == [1]


def test_it_stops_before_a_write_for_which_memory_is_short():
    assert applied(f"INCR k; SET l {'v' * 50_000}; INCR k", rules=Rules(shard_bytes_max=40_000)) == [1]


@pytest.mark.parametrize("pop", ["BLPOP q 0", "BLMOVE q done LEFT LEFT 0", "BZPOPMIN q 0"])
def test_it_stops_before_a_blocking_pop_that_finds_nothing(pop):
    assert applied(f"INCR k; LPOP q; {pop}; INCR k") == [1, None]


def test_it_stops_after_much_work():
    replies = applied("LREM l 0 none;" * 999 + "LLEN l", ListPush(b"l", (b"e",) * 100_000))
    assert 0 < len(replies) < 100


@pytest.mark.parametrize(("level", "replies"), [(FAILED_READS, [1, INTERNAL_ERROR, 2]), (FAILED_READS - 1, [1])])
def test_a_bug_in_a_read_changes_the_effect_of_an_entry_only_at_the_old_level(monkeypatch, level, replies):
    assert applied("INCR k; GET k; INCR k", level=level) == [1, b"1", 2]
    monkeypatch.setitem(READS, GetString, lambda *_: {}["bug"])
    assert applied("INCR k; GET k; INCR k", level=level) == replies


def test_a_read_that_raises_fails_alone_and_is_reported(monkeypatch, node, client):
    reported = []
    node.registry.scripting.on_command_error = lambda name, error: reported.append((name, type(error)))
    monkeypatch.setitem(READS, GetString, lambda *_: {}["bug"])
    assert codes(do(client, "INCR k; GET k; INCR k")) == [1, "ERR", 2]
    assert (reported, do(client, "INCR k")) == ([("get", KeyError)], 3)


def test_an_entry_has_a_bounded_size_of_replies(client):
    page = b"p" * 500_000
    client.do(SetString(b"page", page))
    per_entry = limits.SEQUENCE_REPLIES_BYTES // len(page) + 1
    assert len(applied("GET page;" * 20 + "INCR k", SetString(b"page", page))) == per_entry
    replies, _, logged = measure(client, "INCR k; GET page", 20)
    assert replies == [reply for count in range(1, 21) for reply in (count, page)]
    assert logged < 10_000


@pytest.mark.parametrize("rest", ["", "; PING", "; INCR k; PING"])
@pytest.mark.parametrize("before", ["GET k", "PING"])
def test_a_write_with_a_large_reply_runs_once_and_keeps_its_place(client, before, rest):
    elements = [b"%09d" % number * 100 for number in range(1000)]
    client.do(ListPush(b"l", tuple(elements)))
    replies = do(client, f"GET k; INCR k; {before}; LPOP l 999{rest}")
    assert replies[3:] == [elements[:999], *{"": [], "; PING": [b"PONG"]}.get(rest, [2, b"PONG"])]
    assert do(client, "LLEN l") == 1


def test_a_read_that_is_sent_back_counts_as_one_hit(node, client):
    client.do(SetString(b"large", LARGE))
    do(client, "INCR k; GET k; GET large")
    assert node.registry.counters.keyspace_hits == 2


def test_a_client_is_credited_with_only_its_messages(client):
    do(client, f"SET k {'v' * 5000}; GET k; PUBLISH c {'m' * 100}")
    assert client.session.published == 1
    assert 100 < client.session.published_bytes < 200


def test_a_sequence_that_this_node_has_skipped_for_damage_is_not_repeated(client):
    assert fail(client, "INCR k; GET k; INCR k", ErrorReply("ERR damaged")) == ["UNKNOWN", "CLUSTERDOWN", "UNKNOWN"]
    assert do(client, "GET k") is None


def test_a_lost_permission_rejects_only_its_command(node, client):
    node.connect().do(*parsed("ACL SETUSER ann on nopass ~* +@all"))
    do(client, "AUTH ann any")
    assert fail(client, "INCR k; GET k; INCR k", ErrorReply("NOPERM no")) == [1, b"1", 2]


# --- blocking pops ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("text", "reply"),
    [
        ("RPUSH q a; BLPOP none q 1", [b"q", b"a"]),
        ("RPUSH q a; BLMOVE q done LEFT LEFT 0", b"a"),
        ("ZADD q 1 a; BZPOPMIN q 0", [b"q", b"a", b"1"]),
    ],
)
def test_pops_that_find_their_elements_share_one_commit(client, text, reply):
    replies, commits, _ = measure(client, text, 20)
    assert (replies, commits) == ([1, reply] * 20, 1)


def test_pops_from_a_full_list_share_one_commit(client):
    do(client, "RPUSH q a b c")
    replies, commits, _ = measure(client, "BLPOP q 0", 3)
    assert (replies, commits) == ([[b"q", b"a"], [b"q", b"b"], [b"q", b"c"]], 1)


def test_idle_pops_take_no_entry(client):
    assert measure(client, "BLPOP q 0", 3)[1] == 0


def test_a_pop_that_finds_nothing_blocks_the_commands_behind_it(node, client):
    assert do(client, "RPUSH q a; BLPOP q 0; BLPOP q 0; INCR k") == [1, [b"q", b"a"]]
    assert do(node.connect(), "GET k") is None
    do(node.connect(), "RPUSH q b")
    assert client.do() == [[b"q", b"b"], 1]


def test_a_pop_does_not_overtake_a_blocked_client(node, client):
    waiter = node.connect()
    do(waiter, "BLPOP q 0")
    assert do(client, "INCR k; GET k; RPUSH q a b; BLPOP q 0") == [1, b"1", 2, [b"q", b"b"]]
    assert waiter.read() == [[b"q", b"a"]]


def test_a_script_behind_a_pop_waits_for_the_next_sequence(client):
    assert codes(do(client, f"RPUSH q a; BLPOP q 0; {COUNT}; GET k")) == [1, [b"q", b"a"], 1, b"1"]


@pytest.mark.parametrize("database", [0, 3])
@pytest.mark.parametrize("is_closed", [True, False])
def test_what_was_popped_for_a_client_that_has_left_is_put_back(node, client, is_closed, database):
    other = node.connect()
    do(other, f"SELECT {database}; RPUSH q a b; EXPIRE q 100")
    do(client, f"SELECT {database}")
    write = under_way(client, "INCR k; BLPOP q 0; PING; BLPOP q 0")
    write.client = SimpleNamespace(id=0, is_closed=False, rights_changed_at=-1.0)  # as if it were sent already
    if is_closed:
        client.session.abort()
    else:
        node.registry.hung_up.on_half_closed(client.session)
    node.settle()
    assert client.session.is_closed
    assert do(other, "GET k; LRANGE q 0 -1; TTL q") == [b"1", [b"a", b"b"], 100]
