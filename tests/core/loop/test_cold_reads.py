"""Every reader gives the same answers from disk as from memory, and none blocks, even without a cache."""

import random

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus._native import catalog_partition
from riverbus.commands import APART_PREFIX, Subscribe
from riverbus.core.local.write_prefetch import WritePrefetcher
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import whole
from riverbus.core.model.slots import slot_of
from riverbus.core.state.scanning import Page, Scanner
from riverbus.messages import ID_MAX, ID_MIN
from riverbus.messages.pusher import Quit
from riverbus.wire.redis.table import command_of
from tests.core.cold_node import ColdNode
from tests.core.delivery.durable.test_connection import come_back, messages
from tests.core.fakes import ask, error_text, publish, words_of, xadd
from tests.core.pusher.browser import APP, Browser, edge_of, say
from tests.core.seeds import seeds
from tests.core.state.test_on_disk import finished

MANY = [f"s{number}" for number in range(limits.COLD_READ_TRIES_MAX + 6)]
BODIES = [b"%01000d" % number for number in range(400)]
READS = [
    *(
        line.replace("@", key)
        for key in ("long", "news", "apart", "missing", "string")
        for line in (
            *("XRANGE @ - +", "XREVRANGE @ + - COUNT 150", "XRANGE @ - + CHANNEL", "XLEN @", "BUS.LEN @"),
            "BUS.READ @ LAST 1",  # a cold read of more may return only its first entries
            *("XREAD STREAMS @ 0", "XREAD STREAMS @ +", "XREAD BLOCK 0 COUNT 3 STREAMS @ s1 0 0"),
            *("XINFO STREAM @", "XINFO STREAM @ FULL COUNT 0", "XINFO GROUPS @", "XPENDING @ g"),
            *("TYPE @", "PTTL @", "GET @", "HGETALL @", "LRANGE @ 0 -1", "MEMORY USAGE @", "WATCH @"),
        )
    ),
    *(f"{command} {' '.join(MANY)}" for command in ("EXISTS", "MGET", "WATCH")),
    *(f"XREAD {block} STREAMS {' '.join(MANY)} {'0 ' * len(MANY)}" for block in ("", "BLOCK 1")),
    *("XREAD STREAMS holed 1", "BLPOP missing long 0", "KEYS lo*", "SCAN 0 COUNT 1000 MATCH apart", "RANDOMKEY"),
    *("BUS.CHANNELS", "BUS.SUBSCRIBE news", "BUS.SUBSCRIBE news SINCE 0"),
    f"CLUSTER GETKEYSINSLOT {slot_of(b'long')} 5",
]


def commands(*lines):
    return [command_of(words_of(line)) for line in lines]


def filled(shards=1):
    node = ColdNode(shards)
    client = node.connect()
    for part in (BODIES[:100], BODIES[100:]):
        client.do(*(xadd(b"long", b"f", body) for body in part), publish(b"news", *part))
        node.advance(1)
    client.do(*(xadd(name.encode()) for name in (*MANY, "apart")))
    client.do(*commands("SET string x", "EXPIRE long 900", "XGROUP CREATE s0 g 0"))
    client.do(*commands("XADD holed 1 f v", "XADD holed 2 f v", "XDEL holed 2"))
    return node


@pytest.fixture
def node():
    node = filled()
    node.cool()
    yield node
    assert node.storage.volume.blocking_reads == 0


@pytest.mark.parametrize("shards", [1, pytest.param(3, marks=pytest.mark.full)])
def test_commands_answer_as_from_memory(shards):
    warm, cold = filled(shards), filled(shards)
    for line in READS:
        cold.cool()
        clients = warm.connect(), cold.connect()
        expected, got = (repr(ask(client, line)) for client in clients)
        assert "ERR" not in expected or "no such key" in expected, line
        assert (got == expected, cold.storage.volume.blocking_reads) == (True, 0), line
        for client in clients:
            client.disconnect()
    assert cold.fetched > len(READS)


def test_the_console_and_explain_answer_as_from_memory(node):
    warm = filled()
    for topic, given in [
        ("history", {"channel": "long", "slots": "2", "limit": "100"}),
        ("history", {"channel": "news", "text": "0007"}),
        ("channel", {"channel": "apart"}),
        ("explain", {"channel": "news"}),
        ("groups", {}),
        ("group", {"stream": "s0", "group": "g"}),
    ]:
        node.cool()
        assert not isinstance(expected := warm.told(topic, **given), str)
        assert node.told(topic, **given) == expected
    assert node.told("history", channel="long", slots="2")["times"]["counts"] == [100, 300]
    for match in ("", "apa*"):
        assert node.told("channels", match=match) == warm.told("channels", match=match)


def test_a_parked_read_keeps_its_place_and_needs_no_turns(node, client):
    node.is_disk_stuck = True
    assert client.do(*commands("XLEN s1", "PING", "GET string", "DEL s1", "XLEN s1")) == []
    assert ask(node.connect(), "GET string") == b"x"
    node.is_disk_stuck = False
    assert client.do() == [1, b"PONG", b"x", 1, 0]


def test_pipelined_reads_share_a_fetch(node, client):
    node.registry.prefetcher = WritePrefetcher(node.local, node.storage.reads)
    assert client.do(*commands(*(f"EXISTS {name}" for name in MANY))) == [1] * len(MANY)
    assert node.fetched <= 2 * (1 + len(MANY) // limits.SESSION_READS_PENDING_MAX)


def test_fetches_are_bounded_and_readers_may_leave(node):
    node.is_disk_stuck = True
    clients = [node.connect() for _ in MANY[1:]]
    for number, client in enumerate(clients, 1):
        ask(client, ("XLEN @", "WATCH @", "XREAD BLOCK 0 STREAMS @ $")[number % 3].replace("@", MANY[number]))
    assert len(node.storage.fetches) == limits.COLD_FETCHES_MAX
    for client in clients[:-1]:
        client.session.on_closed()
    node.settle()
    node.is_disk_stuck = False
    assert (clients[-1].do(), node.registry.blocked.count) == (1, 0)


def test_a_read_blocks_after_too_many_misses_or_without_a_driver(monkeypatch):
    node, found = filled(), []
    node.cool()
    volume, read = node.storage.volume, lambda: len(node.machines[0].range(APART_PREFIX + b"long", ID_MIN, ID_MAX))
    monkeypatch.setattr(limits, "COLD_READ_TRIES_MAX", 2)
    node.storage.reads.call(read, found.append, pytest.fail)
    node.settle()
    assert (found, node.fetched, whole(fetching(volume, read))) == ([400], 2, 400)


def test_a_slow_disk_does_not_time_a_blocked_read_out(node, client):
    node.is_disk_stuck = True
    ask(client, "XREAD BLOCK 1 STREAMS holed 0")
    node.advance(1)
    node.is_disk_stuck = False
    assert client.do() == [[b"holed", [[b"1-0", [b"f", b"v"]]]]]


@pytest.mark.parametrize("fetches", range(5))
def test_a_blocked_read_misses_no_entry_that_comes_while_it_fetches(node, client, fetches):
    node.is_disk_stuck = True
    ask(client, "XREAD BLOCK 0 STREAMS holed missing 1 0")
    for _ in range(fetches):
        node.answer_fetches()
        node.settle()
    node.connect().send(*commands("XADD holed 3 f v"))
    node.commit()
    node.cool()
    node.is_disk_stuck = False
    assert client.do() == [[b"holed", [[b"3-0", [b"f", b"v"]]]]]


@pytest.mark.parametrize("line", ["XRANGE long - +", "XREAD BLOCK 0 STREAMS long 0", "XINFO STREAM long FULL COUNT 0"])
@pytest.mark.parametrize("leaves", [False, True])
def test_a_reply_that_nobody_reads_keeps_files_only_for_a_while(node, client, line, leaves):
    def has_bodies():
        finished(node.storage.volume.collect())
        return BODIES[0] in node.trees.contents()

    expected = ask(client, line)
    node.is_disk_stuck = True
    ask(client, line)
    for _ in range(4):
        node.answer_fetches()
        node.settle()
    client.session.on_blocked()
    node.is_disk_stuck = False
    node.connect().do(*commands("DEL long", "BUS.ERASE news"))
    node.cool()
    archive = node.machines[0].catalog.archive
    finished(archive.compact(archive.segments))
    assert has_bodies()
    if leaves:
        client.session.on_closed()
    else:
        node.advance(limits.LONG_REPLY_PAUSE_S)
        assert client.do() == expected
    assert not has_bodies()


def test_live_messages_do_not_pass_a_subscriber_that_waits_for_the_disk(node, client):
    node.is_disk_stuck = True
    ask(client, "BUS.SUBSCRIBE news SINCE 0")
    node.connect().do(publish(b"news", b"live"))
    assert client.read() == []
    node.is_disk_stuck = False
    assert node.told("clients")
    assert messages(client.do()) == [*BODIES, b"live"]


def test_a_durable_pattern_finds_its_cold_channels(node, client, monkeypatch):
    monkeypatch.setattr(limits, "SCAN_RECORDS_MAX", 3)
    subscribe, names = Subscribe("pattern", (b"news.*",)), [b"news.%02d" % number for number in range(30)]
    come_back(node, subscribe).disconnect()
    node.advance(1)
    client.do(*(publish(name, name) for name in names))
    node.cool()
    assert sorted(messages(come_back(node).do(subscribe))) == names


def test_a_page_resumes_from_disk_and_its_waiting_subscriptions_are_limited(node):
    app = replace(APP, channels_max=2)
    browser = Browser(edge_of(node, app), app)
    say(node, "news", "a", "b", "c")
    node.settle()
    node.cool()
    browser.subscribe("left", "news", "too-many", since=2)
    browser.say(Quit("left"))
    node.settle()
    assert browser.take() == [("said", "b"), ("said", "c")]
    assert list(browser.session.subscribed["bus"]) == [b"1:news"]


@pytest.mark.parametrize("line", ["SUBSCRIBE news", "PSUBSCRIBE n*"])
def test_subscribers_get_what_a_snapshot_has_brought_on_disk(line):
    behind, ahead = filled(), filled()
    ask(client := behind.connect(), line)
    ahead.connect().do(publish(b"news", b"missed"))
    for node in (behind, ahead):
        node.cool()
    behind.replace_state(0, ahead.machines[0])
    assert ahead.storage.volume.blocking_reads == behind.storage.volume.blocking_reads == 1
    assert client.do()[-1] == b"missed"


@pytest.mark.parametrize("seed", seeds(3))
def test_a_scan_finds_each_key_once_while_keys_move(seed, monkeypatch):
    monkeypatch.setattr(limits, "SCAN_RECORDS_MAX", 2)
    dice, node = random.Random(seed), ColdNode()
    names = [f"{kind}{number}" for kind in ("apart", "plain") for number in range(5000)]
    names = [name for name in names if catalog_partition(name.encode()) < 4]
    (client := node.connect()).do(*(xadd(name.encode()) for name in names))
    node.cool()
    cursor, first = ask(client, "SCAN 0 COUNT 1")
    assert sorted(first + ask(client, f"SCAN {int(cursor)} COUNT 99")[1]) == sorted(map(str.encode, names))
    scanner, found = Scanner(lambda: node.machines[0].keyspace, Page.keys), []
    while scanner.has_more:
        found += [key.name.decode() for key in whole(scanner.next_page())]
        moves = "XLEN {}", "XADD {} * f v", "XGROUP CREATE {} g $", "XGROUP DESTROY {} g"
        client.do(*commands(*(dice.choice(moves).format(name) for name in dice.sample(names, 5))))
        if dice.random() < 0.5:
            node.cool()
    assert sorted(found) == sorted(names)


@pytest.mark.parametrize("kind", ["layers", "segments"])
def test_damage_is_an_error_that_names_the_tree(node, client, kind):
    browser = Browser(edge_of(node))
    say(node, "news", "a")
    node.settle()
    node.cool()
    for tree in getattr(node.machines[0].catalog.archive, kind):
        node.trees.rot(tree.id, 0)
    text = "can't read its history: tree 0000"
    lines = ["XRANGE long - +", "XREAD STREAMS long 0", "XREAD BLOCK 0 STREAMS long +", "XINFO STREAM long FULL"]
    if kind == "layers":
        lines += ["GET s1", "KEYS *", "SCAN 0", "BUS.CHANNELS", "WATCH s1", "BLPOP s1 0", "BUS.SUBSCRIBE news"]
    for line in lines:
        assert text in error_text(ask(client, line)), line
    assert ask(client, "GET string") == b"x"
    assert text in node.told("history", channel="long")
    browser.subscribe("news", since=1)
    assert text in error_text(ask(client, "BUS.SUBSCRIBE news SINCE 0")[-1])
    assert text in str(browser.read())
    assert client.output.is_closed
    assert browser.output.is_closed
    assert text in node.warnings()["unreadable history"]
