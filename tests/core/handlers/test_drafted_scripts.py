"""What a leader's draft must preserve of direct execution, and when the leader sends a script back."""

from pathlib import Path
from typing import get_args

import pytest

from riverbus import limits
from riverbus.commands import Eval
from riverbus.core.handlers.scripting.jobs import SlowReason
from riverbus.core.model.refusals import SCRIPT_KILLED
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.ports.interfaces import ScriptAborted
from tests.core.cold_node import ColdNode
from tests.core.fakes import FakeNode, ask, error_text
from tests.core.handlers.test_admission import commands_of, eval_of, multi, script
from tests.core.handlers.test_scripts import run_some_turns, run_until_write
from tests.core.line_scripts import LineInterpreter
from tests.kit.cycles import cycles_left


class Recording(LineInterpreter):
    """Notes where each script runs. It aborts one whose last line is `PING abort`."""

    def __init__(self):
        super().__init__()
        self.paths = []

    def run(self, script, caller):
        self.paths.append("draft" if script.is_urgent else "slow")
        reply = yield from super().run(script, caller)
        if script.text.endswith(b"PING abort"):
            raise ScriptAborted(SCRIPT_KILLED)
        return reply


def connect(*lines, node=None):
    node = node or FakeNode()
    node.registry.interpreter = Recording()
    client = node.connect()
    for line in lines:
        assert not isinstance(ask(client, line), Exception)
    return client


def paths(client):
    return client.node.registry.interpreter.paths


def reasons(client):
    return client.node.engine.status().sessions.slow_path_scripts


# --- the draft --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("lines", "is_aborted"),
    [
        (["SET a 1", "DEL a"], True),
        (["RPUSH b 1", "LMOVE b a LEFT LEFT", "LPOP a"], True),
        (["DEL a", "LPOP a"], False),
    ],
)
def test_a_key_that_comes_and_goes_aborts_a_watch(lines, is_aborted):
    watcher = connect("WATCH a")
    script(watcher.node.connect(), *lines)
    assert multi(watcher, "INCR c") == (None if is_aborted else [1])


@pytest.mark.parametrize("lines", [["RPUSH a 1", "LPOP a", "RPUSH a job"], ["RPUSH b job", "RENAME b a"]])
def test_a_list_that_is_refilled_or_renamed_wakes_a_pop(lines):
    waiter = connect("BLPOP a 0")
    script(waiter.node.connect(), *lines)
    assert waiter.read() == [[b"a", b"job"]]


@pytest.mark.usefixtures("each_path")
@pytest.mark.parametrize(
    "line", ["APPEND a y", "SETBIT a 0 1", "RENAME a c", "RENAME b c\nRPUSH c 2", "EXPIRE b 9", "PUBLISH c 1"]
)
def test_an_aborted_script_has_changed_only_copies(line):
    client = connect("SET a x", f"APPEND a {'x' * 70_000}", "RPUSH b 1")
    reads = commands_of("GET a", "LRANGE b 0 -1", "TTL b", "XLEN c")
    before = client.do(*reads)
    first, aborted, last = client.do(eval_of("INCR n"), eval_of("INCR n", line, "PING abort"), eval_of("INCR n"))
    assert (first, error_text(aborted), last) == (1, SCRIPT_KILLED.text, 2)
    assert client.do(*reads) == before


@pytest.mark.usefixtures("shared_streams")
def test_a_publish_to_a_stream_takes_an_id():
    client = connect("XADD a * f 1")
    last = script(client, "PUBLISH a news", "XADD a * f 2")
    assert last.endswith(b"-2")
    assert ask(client, "XRANGE a - +")[2] == [last, [b"f", b"2"]]


@pytest.mark.usefixtures("shared_streams")
def test_a_script_sees_no_message_that_has_aged_since_the_last_entry():
    client = connect("PUBLISH a old", node=FakeNode(Rules(default=ChannelRule(age_ms=500))))
    client.node.now += 1
    assert script(client, "XLEN a") == 0


def test_the_events_of_a_script_come_in_order():
    listener = connect("CONFIG SET notify-keyspace-events KA", "PSUBSCRIBE *keyspace*")
    script(listener.node.connect(), "RPUSH a 1", "XADD c * f 1", "SET b 1", "LPOP a")
    assert [message[3] for message in listener.read()] == [b"rpush", b"xadd", b"set", b"lpop", b"del"]


def test_nobody_reads_a_draft_before_its_commit_and_a_reader_that_caches_learns_of_that(monkeypatch):
    client = connect("SET a old")
    node, reader = client.node, client.node.connect(3)
    client.send(eval_of("SET a new"))
    with monkeypatch.context() as patched:
        patched.setattr(node, "sync_log", lambda: None)
        run_some_turns(node)
        reader.send(*commands_of("CLIENT TRACKING ON", "GET a"))
        run_some_turns(node)
        assert (paths(client), client.read(), reader.read()) == (["draft"], [], [b"OK", b"old"])
    assert (client.do(), reader.read()) == (b"OK", [[b"invalidate", [b"a"]]])


def test_a_restart_replays_the_effects_without_running_a_script():
    client = connect("SADD a 1 2 3 4 5")
    script(client, "SPOP a 2", "XADD b * f 1", "SET c 1 PX 500")
    reads = commands_of("SMEMBERS a", "XRANGE b - +", "PTTL c")
    before = client.do(*reads)
    client.node.restart()
    assert client.node.registry.interpreter is None
    assert client.node.connect().do(*reads) == before


@pytest.mark.parametrize("change", ["-incr", "resetkeys ~b"])
def test_each_script_of_a_draft_has_the_rights_of_its_own_user(change):
    admin = connect(f"ACL SETUSER ann on nopass ~* +@all {change}")
    ann = admin.node.connect()
    ask(ann, "AUTH ann x")
    admin.send(Eval(b"INCR a", (), ()))
    assert error_text(ann.do(Eval(b"INCR a", (), ()))).startswith("NOPERM")
    assert (admin.read(), ask(admin, "GET a")) == ([1], b"1")


# --- scripts that are sent back ---------------------------------------------------------------------------------------


def test_a_pipeline_keeps_its_order_around_writes_and_scripts_that_are_sent_back():
    commands = [*commands_of("INCR a"), eval_of("INCR a"), eval_of("LASTSAVE", "INCR a"), eval_of("INCR a")]
    assert connect().do(*commands * 3) == list(range(1, 13))


@pytest.mark.parametrize(
    ("limit", "value", "lines"),
    [
        ("DRAFT_WORK", 5, ["GET a"] * 5),
        ("DRAFT_SCRIPT_US", 1, []),
        ("DRAFT_BYTES", 2000, ["SET c 1"] * 20),
        ("DRAFT_BYTES", 2000, ["GET b"]),
    ],
    ids=["work", "time", "commands", "reply"],
)
def test_a_script_beyond_a_limit_of_the_draft_takes_the_slow_path_once(monkeypatch, limit, value, lines):
    client = connect(f"SET b {'x' * 3000}")
    with monkeypatch.context() as patched:
        patched.setattr(limits, limit, value)
        assert not isinstance(script(client, "INCR a", *lines), Exception)
    script(client, "INCR a", *lines)
    assert (paths(client), ask(client, "GET a")) == (["draft", "slow", "draft"], b"2")
    assert reasons(client) == {"sent_back": 1}


@pytest.mark.parametrize(
    ("reason", "command", "options"),
    [
        ("read_only", Eval(b"GET a", (), (), "eval_ro"), {}),
        ("shards", Eval(b"GET a", (), ()), {"shards": 2}),
        ("large_arguments", Eval(b"GET a", (), (bytes(limits.DRAFT_BYTES),)), {}),
        ("unknown_script", Eval(b"0" * 40, (), (), "evalsha"), {}),
    ],
)
def test_each_script_that_is_not_sent_counts_once(reason, command, options):
    client = connect(node=FakeNode(**options))
    client.do(command, command)
    assert reasons(client) == {reason: 2}


def test_the_reference_explains_every_reason():
    page = (Path(__file__).parents[3] / "docs/reference/scripts.md").read_text()
    assert [reason for reason in get_args(SlowReason) if f"| `{reason}` |" not in page] == []


def test_a_killed_script_is_not_sent_back_when_its_draft_is_overdue():
    client = connect()
    client.node.registry.interpreter = LineInterpreter(lambda _: None)  # it never goes on
    client.send(eval_of("INCR a"))
    run_some_turns(client.node)
    assert client.node.registry.stop_scripts()
    client.node.advance(limits.DRAFT_OVERDUE_S)
    assert error_text(client.do()) == SCRIPT_KILLED.text


def test_a_script_that_asks_its_node_stays_there_for_a_while():
    client = connect()
    for number, pause_s in enumerate([0, 0, limits.SCRIPT_STAYS_S], 1):
        client.node.advance(pause_s)
        assert script(client, "INCR a", "LASTSAVE", "INCR a") == 2 * number
    assert paths(client) == ["draft", "slow", "slow", "draft", "slow"]
    assert reasons(client) == {"needs_node": 3}


@pytest.mark.parametrize(("keys", "runs"), [((b"a",), 1), ((), 2)], ids=["declared", "undeclared"])
def test_a_script_waits_for_a_reserved_key_and_then_runs_at_the_leader(keys, runs):
    owner = connect()
    node, client = owner.node, owner.node.connect()
    owner.send(*commands_of("MULTI"), eval_of("INCR a"), *commands_of("EXEC"))
    run_until_write(node)
    node.connect().send(*commands_of("INCR a"))
    node.queues[0].reverse()
    node.commit()  # a conflict
    run_until_write(node)
    second_attempt = node.queues[0].pop()
    assert client.do(Eval(b"INCR b\nINCR a", keys, ())) == []
    node.queues[0].append(second_attempt)
    assert (owner.do()[-1], client.do(), ask(client, "GET b")) == ([2], 3, b"1")
    assert paths(client) == ["slow", "slow", *["draft"] * runs]
    assert reasons(client) == {"transaction": 1}


@pytest.mark.parametrize("heavy_count", [1, 2, 4])
def test_connections_take_turns_when_each_fills_a_draft(monkeypatch, heavy_count):
    monkeypatch.setattr(limits, "DRAFT_WORK", 2)
    light = connect()
    heavy = [light.node.connect() for _ in range(heavy_count)]
    for client in heavy:
        client.send(*[eval_of("INCR a")] * 20)
    assert light.do(eval_of("INCR a")) <= 2 * heavy_count + 1
    replies = [client.read() for client in heavy]
    assert all(some == sorted(some) and some[0] <= 2 * heavy_count for some in replies)
    assert paths(light) == ["draft"] * (20 * heavy_count + 1)
    assert reasons(light) == {}


def test_a_full_disk_takes_scripts_that_only_read_or_delete():
    client = connect("MSET a 1 b 2")
    client.node.engine.disk.on_poll("the disk is full")
    read, refused, deleted = client.do(eval_of("GET a"), eval_of("DEL a", "SET c 1"), eval_of("DEL b"))
    assert (read, error_text(refused)[:7], deleted) == (b"1", "MISCONF", 1)
    assert ask(client, "MGET a b c") == [b"1", None, None]
    assert reasons(client) == {"disk_full": 3}


def test_scripts_that_are_undone_leave_no_reference_cycles(monkeypatch):
    monkeypatch.setattr(limits, "DRAFT_WORK", 3)
    client = cold_client()
    lines = "XDEL s 2", "PING abort", "LASTSAVE", "PING\nPING\nPING"
    with cycles_left() as cycles:
        assert len(client.do(*[eval_of("INCR a", line) for line in lines])) == len(lines)
    assert not cycles


# --- streams on disk --------------------------------------------------------------------------------------------------


def cold_client(cache_bytes=10**7):
    client = connect("SET b 0", node=ColdNode())
    client.do(*commands_of(*[f"XADD s {number} f {'x' * 3000}" for number in range(1, 41)]))
    client.node.cool()
    client.node.on_tick()  # the node notices that it has cold streams
    client.node.settle()
    client.node.machines[0].catalog.archive.limit_cache(cache_bytes)
    return client


@pytest.mark.parametrize(
    ("line", "length"),
    [
        ("XRANGE s 2 3", 40),
        ("XDEL s 2 30", 38),
        ("XTRIM s MINID 20", 21),
        ("XADD s MAXLEN 25 * f 1", 25),
        ("PUBLISH s 1", 40),
        ("XGROUP CREATE s g 0\nXREADGROUP GROUP g ann COUNT 3 STREAMS s >", 40),
    ],
)
def test_a_script_waits_for_cold_pages_and_takes_effect_once(line, length):
    client = cold_client()
    volume = client.node.storage.volume
    blocking_reads = volume.blocking_reads
    replies = client.do(eval_of("INCR a"), eval_of("INCR a", line, "XLEN s"), eval_of("INCR a"))
    assert replies == [1, length, 3]
    assert client.node.fetched
    assert (volume.blocking_reads, set(paths(client))) == (blocking_reads, {"draft"})
    assert ask(client, "XLEN s") == length


def test_scripts_take_effect_once_if_pages_are_gone_when_their_draft_is_made_again():
    client = cold_client(cache_bytes=0)
    assert client.do(eval_of("INCR a"), eval_of("INCR a", "XDEL s 2 30"), eval_of("INCR a")) == [1, 2, 3]
    assert ask(client, "XLEN s") == 38


@pytest.mark.parametrize("keys", [(b"s",), ()], ids=["declared", "undeclared"])
def test_a_stuck_disk_holds_up_the_shard_only_until_the_draft_is_overdue(keys):
    client = cold_client()
    node, other = client.node, client.node.connect()
    node.is_disk_stuck = True
    client.send(Eval(b"INCR a\nXLEN s", keys, ()))
    other.send(*commands_of("INCR b"))
    run_some_turns(node)
    assert other.read() == []
    node.advance(limits.DRAFT_OVERDUE_S)
    node.settle()
    assert (other.read(), client.read()) == ([1], [])
    node.is_disk_stuck = False
    assert (client.do(), ask(client, "GET a")) == (40, b"1")
    assert reasons(client) == {"leader_busy" if keys else "sent_back": 1}
