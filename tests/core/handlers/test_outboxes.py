"""BUS.OUTBOX: each shard takes a batch once, and its messages are ordinary publishes."""

import pytest

from riverbus import limits
from riverbus.commands import OutboxPart
from riverbus.core.local.write_prefetch import WritePrefetcher
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.model.status import Status
from riverbus.core.observe.health import node_warnings, outboxes_status
from riverbus.core.state.backup import Section, read_shard, slices_of
from riverbus.core.state.probing import probe, uses_of
from riverbus.messages import ID_MIN, NotAccepted
from riverbus.runtime.admin.metrics import Metrics
from riverbus.wire.pusher.encoder import PusherEncoder
from riverbus.wire.redis.table import command_of
from tests.core.cold_node import ColdNode
from tests.core.consensus.test_evictor import PAGE, cache, fill, info
from tests.core.fakes import FakeNode, ask, error_text, words_of
from tests.core.gateway.rig import Home
from tests.core.shapes import SHARDED, SHIPPED, name_of

RULES = Rules(
    (
        ChannelRule("live", durability="none"),
        ChannelRule("fast", durability="memory"),
        ChannelRule("small", payload=4),
    )
)
FIRST_TAKEN = [1, 1, []]


@pytest.fixture(params=[SHIPPED, SHARDED], ids=name_of)
def shape(request):
    return request.param


@pytest.fixture
def node(make_node):
    return make_node(RULES)


def batch(number, rows="", token="t", order="NEXT", outbox="shop", report="0 0"):
    return f"BUS.OUTBOX PUBLISH {outbox} {number} {token} {order} {report} {rows}"


def listening(node):
    """A function that returns the payloads of all channels since its last call."""
    listener = node.connect(name="listener")
    ask(listener, "PSUBSCRIBE *")
    return lambda: [push[-1] for push in listener.read()]


def user_with(node, rules):
    client = node.connect(3, "user")
    assert [ask(client, f"ACL SETUSER ann on >secret {rules}"), ask(client, "AUTH ann secret")] == [b"OK"] * 2
    return client


def test_a_batch_is_published_and_counted_once_in_the_order_of_its_rows(node, client):
    heard = listening(node)
    for rows in ("7 a w 8 a x 9 c y 3 a z", "7 a w", ""):
        assert ask(client, batch(1, rows)) == FIRST_TAKEN
    assert ask(client, batch(2, "10 b next")) == [1, 2, []]
    assert heard() == [b"w", b"x", b"y", b"z", b"next"]
    assert ask(client, "BUS.LEN a") == 3
    assert node.registry.counters.published_messages == client.session.published == 5


def test_only_the_next_batch_or_a_later_reset_is_taken(node, client):
    heard = listening(node)
    assert ask(client, batch(5, "1 a x")) == [0, 0, []]
    assert ask(client, batch(5, "0 a reset", order="RESET")) == [1, 5, []]
    for number, token, order in [(4, "t", "NEXT"), (5, "u", "NEXT"), (7, "t", "NEXT"), (5, "u", "RESET")]:
        assert ask(client, batch(number, "1 a x", token, order)) == [0, 5, []]
    assert ask(client, batch(1, "1 a other", outbox="staging")) == FIRST_TAKEN
    assert heard() == [b"reset", b"other"]


@pytest.mark.usefixtures("shared_streams")
def test_refused_rows_hold_up_no_other_and_every_repeat_names_them(node, client):
    ask(client, "XADD closed * f v")
    ask(client, "BUS.CLOSE closed")
    reasons = [error_text(ask(client, line)).encode() for line in ("PUBLISH small large", "PUBLISH closed x")]
    heard = listening(node)
    line = batch(1, "1 small a 2 small large 3 small b 4 closed x")
    reply = ask(client, line)
    assert reply == [1, 1, [2, reasons[0], 4, reasons[1]]]
    ask(client, "BUS.RULE SET small PAYLOAD 100")
    ask(client, "DEL closed")
    assert ask(client, line) == ask(client, batch(1)) == reply
    assert heard() == [b"a", b"b"]


def test_a_receipt_stays_small_if_every_row_has_another_reason(node, client):
    row_ids = [2**62 + at for at in range(limits.RECEIPT_ROWS_MAX)]
    rows = " ".join(f"{row_id} small large{'x' * at}" for at, row_id in enumerate(row_ids))
    assert ask(client, batch(1, rows))[2][::2] == row_ids
    assert max(len(each.keyspace.tables.receipts[b"shop"].packed_refusals) for each in node.machines) < 15 * 1024


def test_each_durability_is_delivered_once_and_none_has_no_id(node, client):
    heard, with_ids = listening(node), node.connect()
    ask(with_ids, "BUS.SUBSCRIBE live")
    for _ in range(2):
        assert ask(client, batch(1, "1 live x 2 fast y")) == FIRST_TAKEN
    assert sorted(heard()) == [b"x", b"y"]
    assert with_ids.read() == [[b"bus.message", b"live", b"0-0", b"x"]]


def test_a_repeat_reaches_only_the_shard_that_has_missed_the_batch():
    node = FakeNode(shards=2)
    client, heard, line = node.connect(), listening(node), batch(1, "1 a x 2 b y")
    client.send(command_of(words_of(line)))
    node.queues[client.session.backend.shard_of(b"a")].pop().fail(NotAccepted("no leader"))
    assert "no leader" in error_text(client.do())
    assert heard() == [b"y"]
    assert ask(client, line) == FIRST_TAKEN
    assert heard() == [b"x"]


def through_snapshots(node):
    for shard, machine in enumerate(node.machines):
        node.replace_state(shard, read_shard(Section(shard, machine.applied_index, 1), slices_of(machine)).machine)


def flush_all(node):
    assert ask(node.connect(), "FLUSHALL") == b"OK"


@pytest.mark.parametrize("event", [flush_all, FakeNode.restart, through_snapshots])
def test_a_receipt_outlasts(event, node, client):
    line = batch(1, "1 a x 2 b y 3 small large")
    reply = ask(client, line)
    event(node)
    client, heard = node.connect(), listening(node)
    assert ask(client, line) == reply
    assert ask(client, batch(2, "4 a z")) == [1, 2, []]
    assert heard() == [b"z"]


def test_eviction_spares_receipts_and_a_batch_evicts_no_key():
    client = cache()
    ask(client, batch(1))
    fill(client, count=800)
    evicted = int(info(client, "evicted_keys"))
    assert ask(client, batch(2, f"1 a {PAGE} " * 300)) == [1, 2, []]
    assert int(info(client, "evicted_keys")) == evicted > 0


def test_a_new_outbox_publishes_while_keys_fill_the_memory(no_reserves):
    client = cache("noeviction")
    for value in (PAGE, "x"):
        replies = client.do(*[command_of(words_of(f"SET {len(value)}:{n} {value}")) for n in range(800)])
        assert error_text(replies[-1]).startswith("OOM")
    heard = listening(client.node)
    assert ask(client, batch(1, "1 a x")) == FIRST_TAKEN
    assert heard() == [b"x"]


def test_channels_on_disk_are_fetched_before_a_batch_needs_them():
    node = ColdNode()
    node.registry.prefetcher = WritePrefetcher(node.local, node.storage.reads)
    client, rows = user_with(node, "&* +@pubsub"), " ".join(f"{n} news{n} x" for n in range(200))
    ask(client, batch(1, rows))
    node.cool()
    command = command_of(words_of(batch(2, rows)))
    assert len(probe(node.machines[0].keyspace, uses_of([OutboxPart(*command, [])]), None).unknown) >= 200
    node.is_disk_stuck = True
    assert client.do(command) == []
    node.is_disk_stuck = False
    assert client.do() == [1, 2, []]
    assert ask(node.connect(), "BUS.LEN news7") == 2


@pytest.mark.usefixtures("shared_streams")
def test_a_user_of_one_app_reaches_only_its_channels_and_receipts(node, client):
    ask(client, batch(1, outbox="2:shop"))
    ask(client, "XADD 1:shop * f v")
    user, heard = user_with(node, "&1:* +@pubsub +xadd"), listening(node)
    refused = [2, b"NOPERM No permissions to access a channel", 3, b"NOPERM No permissions to access a key"]
    assert ask(user, batch(1, "1 1:a x 2 2:a y 3 1:shop z", outbox="1:shop")) == [1, 1, refused]
    for line in (batch(2, "4 1:a x", outbox="2:shop"), "BUS.OUTBOX FORGET 2:shop", "BUS.OUTBOX PROBLEM 2:shop x"):
        assert error_text(ask(user, line)).startswith("NOPERM")
    assert [each[b"name"] for each in ask(user, "BUS.OUTBOX LIST")] == [b"1:shop"]
    assert heard() == [b"x"]


def test_the_rows_of_a_user_who_may_not_publish_wait(node, client):
    assert "'publish' command" in error_text(ask(user_with(node, "&* +bus.outbox"), batch(1, "1 a x")))
    assert ask(client, "BUS.OUTBOX LIST") == []


def test_the_last_report_is_listed_and_exported_until_the_outbox_is_forgotten(node):
    client = node.connect(3)
    ask(client, batch(1))
    node.advance(5)
    ask(client, batch(1, report="1500 3"))
    node.advance(2)
    ask(client, batch(9, report="0 0"))  # a conflict is no report
    listed = {b"name": b"shop", b"batch": 1, b"silent_ms": 2000, b"oldest_ms": 1500, b"refused": 3}
    assert ask(client, "BUS.OUTBOX LIST") == [listed]
    text = Metrics(lambda: Status(outboxes=outboxes_status(node.engine)), {}).render().decode()
    for name, value in [("silent_seconds", 2.0), ("oldest_row_seconds", 1.5), ("refused_rows", 3.0)]:
        assert f'riverbus_outbox_{name}{{outbox="shop"}} {value}' in text
    assert [ask(client, "BUS.OUTBOX FORGET shop") for _ in range(2)] == [1, 0]
    assert (ask(client, "BUS.OUTBOX LIST"), ask(client, batch(2))) == ([], [0, 0, []])


def test_a_problem_is_a_warning_until_it_is_withdrawn_or_no_longer_repeated(node, client, monkeypatch):
    def shown():
        return [text for text in node_warnings(node.engine).values() if "outbox" in text]

    monkeypatch.setattr(limits, "RECEIPTS_MAX", 2)
    assert [ask(client, f"BUS.OUTBOX PROBLEM {name} down\x1b") for name in ("shop", "blog")] == [b"OK"] * 2
    assert "at most" in error_text(ask(client, "BUS.OUTBOX PROBLEM third down"))
    assert client.do(command_of([b"BUS.OUTBOX", b"PROBLEM", b"blog", b""])) == b"OK"
    assert shown() == ["a relay of the outbox shop reports: down\\x1b"]
    node.advance(31)
    assert shown() == []


def test_one_outbox_too_many_waits_until_another_is_forgotten(node, client, monkeypatch):
    monkeypatch.setattr(limits, "RECEIPTS_MAX", 1)
    heard, line = listening(node), batch(1, "1 a x", outbox="new")
    ask(client, batch(1))
    assert "BUS.OUTBOX FORGET" in error_text(ask(client, line))
    assert (ask(client, batch(2)), heard()) == ([1, 2, []], [])
    ask(client, "BUS.OUTBOX FORGET shop")
    assert (ask(client, line), heard()) == (FIRST_TAKEN, [b"x"])


def test_a_batch_in_a_transaction_has_its_usual_reply(client):
    for line in ("MULTI", "SET k v", batch(1, "1 a x"), "GET k"):
        ask(client, line)
    assert ask(client, "EXEC") == [b"OK", FIRST_TAKEN, b"v"]


@pytest.mark.parametrize("is_worker", [False, True])
def test_relays_and_subscribers_may_be_at_a_gateway(is_worker):
    linked = Home(RULES, shards=2).add_gateway(is_worker)
    relay, listener = linked.connect(), linked.connect()
    listener.do("SUBSCRIBE a live", "PSUBSCRIBE b*")
    assert relay.do(*[batch(1, "1 a x 2 b y 3 live z")] * 2) == [FIRST_TAKEN] * 2
    assert sorted(listener.messages()) == [b"x", b"y", b"z"]


def test_a_websocket_frame_names_the_row_beside_its_data():
    payload = b'{"event":"paid","data":7,"outbox_row":"4:9:shop"}'
    frame = PusherEncoder("1", b"1:").deliver("bus", b"1:a", None, ID_MIN, [payload])
    assert frame.endswith(b'{"event":"paid","channel":"a","data":"7","outbox_row":"4:9:shop"}')


def test_a_malformed_batch_changes_nothing_and_its_error_names_the_argument(client):
    for line, said in [
        (batch(0), "batch must be an integer of 1 or more, got '0'"),
        (batch(1, order="LAST"), "must be NEXT or RESET, got 'LAST'"),
        (batch(1, report="-1 0"), "oldest_ms must be"),
        (batch(1, token="t" * 65), "token must have 1 to 64 bytes, got 65"),
        (batch(1, outbox="o" * 401), "outbox must have 1 to 400 bytes, got 401"),
        ("BUS.OUTBOX PROBLEM shop " + "p" * 601, "problem must have 1 to 600 bytes, got 601"),
        (batch(1, "1 a"), "wrong number of arguments"),
        (batch(1, "one a x"), "row_id must be an integer, got 'one'"),
        (batch(1, "1 a x " * 1025), "at most 1024 rows, got 1025"),
        (batch(1, "1 a " + "x" * limits.MESSAGE_BYTES_MAX), "at most 8388608 bytes"),
    ]:
        assert said in error_text(ask(client, line))
    assert ask(client, "BUS.OUTBOX LIST") == []
