"""DUMP and RESTORE on each way of a command. tests/clients/test_dumps.py has them beside real servers."""

import pytest

from riverbus import limits
from riverbus.core.model.rules import Rules
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode, error_text
from tests.core.gateway.rig import Home
from tests.core.real_scripts import with_lua
from tests.core.state.dumps.samples import FOREIGN, SAMPLES, as_dict, contents, make, stored_payloads
from tests.core.state.dumps.test_unpacking import node, payload_of, repeated

PAYLOADS = stored_payloads()
TEXT, LIST, ZSET, GROUPS = (PAYLOADS["redis-8.8", name] for name in ("text", "list", "zset", "groups"))
LARGE_LIST = payload_of(1, 6000, bytes(6000))
LARGE_STREAM = payload_of(15, 1, node(*range(1, 201), name=bytes(1000)), 200, 200, 0, 0)
VALUES = {"text": TEXT, "list": LIST, "groups": GROUPS, "large list": LARGE_LIST, "large stream": LARGE_STREAM}


def parsed(*words):
    return command_of([word if isinstance(word, bytes) else str(word).encode() for word in words])


class Client:
    """Sends a command in each of the ways, and returns its reply, or the error of the whole."""

    def __init__(self, fake=None):
        self.node = with_lua(fake or FakeNode())
        self.connection = self.node.connect()

    def ask(self, *words):
        return self.connection.do(parsed(*words))

    def pipeline(self, *words):
        return self.connection.do(*self._others(), parsed(*words), *self._others())[3]

    def _others(self):
        return parsed("INCR", "m"), parsed("GET", "m"), parsed("DEL", "m")

    def transaction(self, *words, beside=("DEL", "m")):
        *_, reply = self.connection.do(parsed("MULTI"), parsed(*words), parsed(*beside), parsed("EXEC"))
        return reply[0] if isinstance(reply, list) else reply

    def script(self, *words):
        return self.ask("EVAL", "return redis.pcall(unpack(ARGV))", 1, "k", *words)

    def beside_script(self, *words):
        return self.transaction(*words, beside=("EVAL", "return 1", 0))


each_way = pytest.mark.parametrize(
    "way", [Client.ask, Client.pipeline, Client.transaction, Client.script, Client.beside_script]
)


@pytest.fixture
def ask():
    return Client().ask


@pytest.mark.parametrize("name", SAMPLES)
def test_the_dump_of_any_server_gives_what_the_commands_give(ask, name):
    make(ask, SAMPLES[name])
    expected = {with_counts: contents(ask, with_counts) for with_counts in (False, True)}
    dumps = {server: payload for (server, sample), payload in PAYLOADS.items() if sample == name}
    assert dumps
    for server, payload in (dumps | {"riverbus": ask("DUMP", "k")}).items():
        ask("DEL", "k")
        assert ask("RESTORE", "k", 0, payload) == b"OK", server
        with_counts = server != "redis-6.2"
        assert contents(ask, with_counts) == expected[with_counts], server


@pytest.mark.parametrize(("server", "name"), [each for each in PAYLOADS if each[1] in FOREIGN])
def test_what_cannot_be_stored_is_named(ask, server, name):
    reply = ask("RESTORE", "k", 0, PAYLOADS[server, name])
    if name == "former-field-ttls":
        assert contents(ask) == {b"a": b"1", b"b": b"2"}
    else:
        assert {"module": "belongs to a module", "array": "type 28"}.get(name, "HPERSIST") in error_text(reply)
        assert ask("DUMP", "k") is None


def test_a_dump_has_the_oldest_version_that_holds_its_value(ask):
    versions = {"text": 6, "hash": 6, "zset": 8, "groups": 9, "lagging": 10, "trimmed": 10}
    versions |= {"producers": 13, "nacks": 14, "long-stream": 9, "long-unportable": 14}
    for name, version in versions.items():
        make(ask, SAMPLES[name])
        assert ask("DUMP", "k")[-10] == version, name


def test_a_restored_stream_goes_on_where_it_was():
    client = Client()
    ask = client.ask

    def moved(name):
        ask("RESTORE", "k", 0, PAYLOADS["redis-8.8", name], "REPLACE")
        before = as_dict(ask("XINFO", "STREAM", "k", "FULL"))
        assert ask("RESTORE", "k", 0, ask("DUMP", "k"), "REPLACE") == b"OK"
        assert as_dict(ask("XINFO", "STREAM", "k", "FULL")) == before

    moved("producers")
    assert ask("XADD", "k", "IDMP", "p", "one", "*", "a", 2) == b"%d-1" % 2**60
    assert ask("XADD", "k", "*", "a", 2) == b"%d-3" % 2**60
    moved("nacks")
    [[_, claimed]] = ask("XREADGROUP", "GROUP", "g", "eve", "COUNT", 2, "CLAIM", 1, "STREAMS", "k", ">")
    assert [entry[0] for entry in claimed] == [b"2-0", b"1-5"]


@each_way
@pytest.mark.parametrize("name", VALUES)
def test_each_way_restores_and_dumps(way, name):
    client = Client()
    client.ask("RESTORE", "k", 0, VALUES[name])
    expected = client.ask("DUMP", "k")
    client.ask("SELECT", 3)
    client.ask(*(("XADD", "k", "*", "f", "v") if "list" in name else ("SET", "k", "old")))
    assert error_text(way(client, "RESTORE", "k", 0, TEXT)) == "BUSYKEY Target key name already exists."
    assert way(client, "RESTORE", "k", 9000, VALUES[name], "REPLACE") == b"OK"
    assert way(client, "DUMP", "k") == expected
    assert client.ask("TTL", "k") == 9


def test_short_values_share_a_sequence_and_other_values_keep_their_places():
    client = Client()
    logged = []
    route = client.node.shards[0].route
    submit = route.submit
    route.submit = lambda write, now: logged.append(write.commands[0]) or submit(write, now)
    short = [parsed("RESTORE", f"k{number}", 0, TEXT) for number in range(50)]
    assert client.connection.do(*short) == [b"OK"] * 50
    [sequence] = logged
    assert sequence.is_sequence

    pipeline = []
    for payload in (LIST, GROUPS, TEXT[:-1], LARGE_LIST, TEXT):
        pipeline += parsed("RESTORE", "k0", 0, payload, "REPLACE"), parsed("TYPE", "k0"), parsed("EVAL", "return 1", 0)
    replies = client.connection.do(*pipeline)
    assert replies[1::3] == [b"list", b"stream", b"stream", b"list", b"string"]
    assert [reply == b"OK" for reply in replies[::3]] == [True, True, False, True, True]


@each_way
def test_a_refused_payload_is_not_logged(way):
    client = Client()
    logged = []
    route = client.node.shards[0].route
    submit = route.submit
    route.submit = lambda write, now: logged.append(repr(write.commands)) or submit(write, now)
    assert error_text(way(client, "RESTORE", "k", 0, TEXT[:-1])) == "ERR DUMP payload version or checksum are wrong"
    for count in (1, 6000):
        assert error_text(way(client, "RESTORE", "k", 0, payload_of(1, 7000, bytes(count)))) == "ERR Bad data format"
    assert "128 MiB" in error_text(way(client, "RESTORE", "k", 0, payload_of(0, repeated(1, stated=2**40))))
    assert not any("Restore" in write for write in logged)
    assert way(client, "RESTORE", "k", 0, LARGE_LIST) == b"OK"
    assert any("Restore" in write for write in logged)


@each_way
@pytest.mark.parametrize("payload", [payload_of(0, repeated(300)), LARGE_LIST, LARGE_STREAM], ids=len)
def test_a_value_without_room_leaves_the_old_one(way, payload):
    client = Client(FakeNode(Rules(shard_bytes_max=20_000)))
    client.ask("SET", "k", "old")
    assert "OOM" in error_text(way(client, "RESTORE", "k", 0, payload, "REPLACE"))
    assert client.ask("GET", "k") == b"old"


@each_way
def test_a_key_is_idle_as_stated_until_it_is_dumped(way):
    client = Client()
    assert way(client, "RESTORE", "k", 0, LIST, "IDLETIME", 777) == b"OK"
    assert client.ask("OBJECT", "IDLETIME", "k") == 777
    way(client, "DUMP", "k")
    assert client.ask("OBJECT", "IDLETIME", "k") == 0


@each_way
@pytest.mark.parametrize("payload", [LARGE_LIST, LARGE_STREAM], ids=len)
def test_eviction_makes_room_for_the_built_value(way, payload):
    client = Client(FakeNode(Rules(shard_bytes_max=600_000)))
    client.ask("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    for number in range(20):
        assert client.ask("SET", number, bytes(30_000)) == b"OK"
    assert way(client, "RESTORE", "k", 0, payload) == b"OK"


def test_deadlines_and_events():
    client = Client()
    client.ask("CONFIG", "SET", "notify-keyspace-events", "KAn")
    listener = client.node.connect()
    listener.do(parsed("SUBSCRIBE", "__keyspace@0__:k"))
    for payload in (TEXT, LIST, GROUPS):
        assert client.ask("RESTORE", "k", 2**60, payload, "ABSTTL", "IDLETIME", 5) == b"OK"
        assert client.ask("PEXPIRETIME", "k") == 2**60
        assert "invalid expire time" in error_text(client.ask("RESTORE", "k", 2**63 - 1, payload, "REPLACE"))
        assert client.ask("RESTORE", "k", 0, payload, "ABSTTL", "REPLACE", "FREQ", 5) == b"OK"
        assert client.ask("TTL", "k") == -1
        assert client.ask("RESTORE", "k", 1, payload, "ABSTTL", "REPLACE") == b"OK"
        assert [event for _, _, event in listener.read()] == [b"new", b"restore", b"new", b"restore", b"del"]


@pytest.mark.parametrize(("line", "payload"), [("BLPOP k 0", LIST), ("XREAD BLOCK 0 STREAMS k 0", GROUPS)], ids=len)
def test_blocked_watching_and_caching_clients_notice(line, payload):
    client = Client()
    blocked, watching, caching = client.node.connect(), client.node.connect(), client.node.connect(3)
    assert blocked.do(parsed(*line.split())) == []
    watching.do(parsed("WATCH", "k"), parsed("MULTI"))
    caching.do(parsed("CLIENT", "TRACKING", "ON"), parsed("GET", "k"))
    client.ask("RESTORE", "k", 0, payload)
    assert len(blocked.read()) == 1
    assert watching.do(parsed("EXEC")) is None
    assert caching.read() == [[b"invalidate", [b"k"]]]


BLOCKED_READS = {
    "BLPOP k 0": LIST,
    "BRPOP k 0": LARGE_LIST,
    "BLMOVE k k LEFT RIGHT 0": LIST,
    "BLMPOP 0 1 k LEFT": LIST,
    "BZPOPMIN k 0": ZSET,
    "BZMPOP 0 1 k MAX": ZSET,
    "XREAD BLOCK 0 STREAMS k 0": GROUPS,
    "XREAD COUNT 1 BLOCK 0 STREAMS k 0": LARGE_STREAM,
}


@each_way
@pytest.mark.parametrize("line", BLOCKED_READS)
def test_restore_wakes_a_blocked_reader_of_a_key_that_nobody_watches(way, line):
    unblocked = Client()
    unblocked.ask("RESTORE", "k", 0, BLOCKED_READS[line])
    client = Client()
    blocked = client.node.connect()
    assert blocked.do(parsed(*line.split())) == []
    way(client, "RESTORE", "k", 0, BLOCKED_READS[line])
    assert blocked.read() == [unblocked.ask(*line.split())]


@each_way
def test_restore_wakes_a_blocked_consumer(way):
    client = Client()
    client.ask("XGROUP", "CREATE", "k", "g", 0, "MKSTREAM")
    blocked = client.node.connect()
    assert blocked.do(parsed("XREADGROUP", "GROUP", "g", "eve", "BLOCK", 0, "STREAMS", "k", ">")) == []
    way(client, "RESTORE", "k", 0, PAYLOADS["redis-8.8", "lagging"], "REPLACE")
    assert blocked.read() == [[[b"k", client.ask("XRANGE", "k", "-", "+")[2:]]]]


@pytest.mark.parametrize("payload", [GROUPS, LARGE_STREAM], ids=len)
def test_a_gateway_forwards_both_and_wakes_its_readers(payload):
    gateway = Home().add_gateway()
    client, reader = gateway.connect(), gateway.connect()
    client.do("XADD k 0-1 f v")
    assert reader.do("XREAD COUNT 1 BLOCK 0 STREAMS k $") == []
    assert client.do([b"RESTORE", b"k", b"0", payload, b"REPLACE"]) == b"OK"
    assert reader.do() == [[b"k", client.do("XRANGE k - + COUNT 1")]]
    assert client.do([b"RESTORE", b"twin", b"0", client.do("DUMP k")], "XLEN twin") == [b"OK", client.do("XLEN k")]


def test_large_values_take_turns_and_others_go_on():
    client = Client(FakeNode(shards=2))
    first, second = client.node.connect(), client.node.connect()
    first.send(parsed("RESTORE", "a", 0, LARGE_LIST))
    second.send(parsed("RESTORE", "b", 0, LARGE_LIST), parsed("RPUSH", "b", "last"))
    for _ in range(50):
        client.node.end_turn()
    assert sum(map(len, client.node.queues)) == 1
    client.connection.send(parsed("PING"))
    assert client.connection.read() == [b"PONG"]
    first.disconnect()
    client.node.settle()
    assert second.read() == [b"OK", 6001]


@pytest.mark.parametrize("payload", [LARGE_LIST, LARGE_STREAM], ids=len)
def test_a_dump_that_no_reply_can_hold_says_what_to_do(ask, monkeypatch, payload):
    ask("RESTORE", "k", 0, payload)
    monkeypatch.setattr(limits, "OUTBOX_REPLIES_BYTES_MAX", 5000)
    assert "copy the key in parts" in error_text(ask("DUMP", "k"))
