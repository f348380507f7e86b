"""A random pipeline gives the replies, state, messages and keyspace events of the same commands sent one by one.

Both nodes have the same clock, which stands still during a pipeline. So ids and TTLs are equal too, and the commands
and rules that Redis lacks can be judged.
"""

from collections import Counter, defaultdict
from random import Random

import pytest

from riverbus.core.handlers import parts
from riverbus.core.handlers.scripting.sequence import CommandSequence
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.sim.clients import command
from riverbus.wire.redis.protocol import RedisProtocol
from tests.clients.random_bitmaps import BitmapGenerator
from tests.clients.random_pipelines import RESTRICTED, PipelineGenerator, cold_streams, lines
from tests.core.cold_node import ColdNode
from tests.core.fakes import FakeNode
from tests.core.real_scripts import with_lua
from tests.kit.plugin import variation

PIPELINES = 25
PIPELINE_COMMANDS = 30
CHANNELS = (
    ChannelRule("{k}apart", streams="apart"),
    ChannelRule("{k}disk", storage="disk"),
    ChannelRule("{k}short", count=2, payload=200),
    ChannelRule("{k}none", durability="none"),
)
RULES = {
    "aging": Rules(CHANNELS, ChannelRule(age_ms=100)),
    "full": Rules(default=ChannelRule(count=0), shard_bytes_max=20_000),  # it would evict history after each entry
}
NAMES = [rule.match for rule in CHANNELS] + ["{k}plain", "c1"]
# $k and $o are two of NAMES, $v is a value, $i the id of a recent entry, and $r says what becomes of references.
BEYOND_REDIS = """
    PUBLISH $k $v; PUBLISH $k $v; SPUBLISH $k $v; BUS.PUBLISH $k $v; BUS.PUBLISH $k $v; BUS.PUBLISH $k $v KEY $o;
    XADD $k * f $v; XADD $k * f $v; XADD $k MAXLEN ~ 2 * f $v; XADD $k $r MAXLEN 2 * f $v; XADD $k NOMKSTREAM * f $v;
    XADD $k IDMP p $o * f $v; XADD $k IDMPAUTO p * f $v; XCFGSET $k IDMP-MAXSIZE 2;
    XRANGE $k - +; XRANGE $k - +; XREVRANGE $k + - COUNT 1; XLEN $k; XLEN $k; BUS.LEN $k; XREAD STREAMS $k $o 0 0;
    XREAD STREAMS $k +; XINFO STREAM $k; XINFO GROUPS $k; XPENDING $k g; XGROUP CREATE $k g 0;
    XGROUP CREATE $k g 0 MKSTREAM; XREADGROUP GROUP g c COUNT 2 STREAMS $k >; XREADGROUP GROUP g d CLAIM 0 STREAMS $k >;
    XACKDEL $k g $r IDS 1 $i; XDELEX $k $r IDS 1 $i; XNACK $k g FAIL IDS 1 $i; BUS.ACK $k g $i; XTRIM $k MAXLEN 1 $r;
    BUS.CLOSE $k; DEL $k; DEL $k $o; RENAME $k $o; COPY $k $o REPLACE; MOVE $k 1; TYPE $k; EXISTS $k $o;
    SET $k $v PX 50; PEXPIRE $k 50; PTTL $k; GET $k; APPEND {k}grows $v
"""
READ_WHOLE = "GET $k; HGETALL $k; SMEMBERS $k; LRANGE $k 0 -1; ZRANGE $k 0 -1 WITHSCORES; XINFO STREAM $k FULL COUNT 0"
# These would wait for the clock, turn the events off, answer by the order of a table, or count unswept keys.
LEFT_OUT = {b"BLOCK", b"WAIT", b"CONFIG", b"SCAN", b"RANDOMKEY", b"KEYS", b"DBSIZE"}
BLOCKING = (b"BL", b"BR", b"BZ")


class Side:
    """A node with one client, and a subscriber to all channels."""

    def __init__(self, situation, protocol):
        rules = RULES.get(situation, Rules(CHANNELS))
        self._sweeps = situation in RULES
        self.node = with_lua(ColdNode(rules=rules) if situation == "cold" else FakeNode(rules))
        self.client = self.node.connect(protocol)
        self._owner = self.node.connect()
        self._subscriber = self.node.connect()
        self.ask(self._subscriber, lines("PSUBSCRIBE *"))
        if situation == "events":  # without them, the leader installs its draft
            self.ask(self._owner, lines("CONFIG SET notify-keyspace-events KAn"))
        if situation == "cold":
            self.ask(self._owner, cold_streams())
        if situation == "restricted":
            self.ask(self._owner, [[b"ACL", b"SETUSER", b"ann", *RESTRICTED]])
            assert self.ask(self.client, lines("AUTH ann any")) == b"+OK\r\n"

    def ask(self, client, pipeline):
        """Sends commands in one piece, and returns the bytes of their replies."""
        protocol = RedisProtocol()
        protocol.authenticated = True
        commands = list(protocol.receive_data(b"".join(command(*words) for words in pipeline)))
        while protocol.has_more:
            commands += protocol.receive_data(b"")
        client.send(*commands)
        self.node.settle()
        data = bytes(client.output.data)
        client.output.data.clear()
        return data

    def pass_time(self, seconds):
        self.node.advance(seconds)
        if self._sweeps:  # else old messages and expired keys would be freed after the first command of only one side
            self.node.commit()
        self.node.settle()
        if isinstance(self.node, ColdNode):
            self.node.cool()

    def heard(self):
        """Returns the subscriber's new messages, by channel."""
        messages = defaultdict(list)
        for *_, channel, message in self._subscriber.read():
            messages[channel].append(message)
        return messages

    def contents(self):
        """Returns what clients can read of each key and channel."""
        found = {}
        reads = lines(f"{READ_WHOLE}; XRANGE $k - +; PTTL $k")
        for database in "01":
            self._owner.output.data += self.ask(self._owner, lines(f"SELECT {database}; KEYS *"))
            _, keys = self._owner.read()
            for key in (*keys, *map(str.encode, NAMES)):
                pipeline = [[key if word == b"$k" else word for word in words] for words in reads]
                found[database, key] = self.ask(self._owner, pipeline)
        return found


def beyond_redis(random, names, now_ms):
    key, other = random.sample(names, 2)
    fillers = {
        "$k": key,
        "$o": other,
        "$v": random.choice("abc") * random.choice((1, 1, 1500)),
        "$i": f"{now_ms}-{random.randrange(3)}",
        "$r": random.choice(("KEEPREF", "DELREF", "ACKED")),
    }
    return [fillers.get(word, word).encode() for word in random.choice(BEYOND_REDIS.split(";")).split()]


def draw_pipeline(random, generator, now_ms):
    names = random.sample(NAMES, 2)

    def own_commands():
        return [beyond_redis(random, names, now_ms) for _ in range(3)]

    def own_transaction():
        return [[b"MULTI"], *own_commands(), [b"EXEC"]]

    draws = generator.commands, generator.transaction, BitmapGenerator(random).commands, own_commands, own_transaction
    pipeline = []
    while len(pipeline) < PIPELINE_COMMANDS:
        [draw] = random.choices(draws, (20, 1, 2, 8, 1))
        pipeline += [words for words in draw() if LEFT_OUT.isdisjoint(words) and not words[0].startswith(BLOCKING)]
    return pipeline


@pytest.fixture
def steps(monkeypatch):
    """Counts the steps of mixed sequences that a leader has answered, and those that it has not."""
    counts = Counter()
    on_result = CommandSequence.on_result

    def counting(sequence, result):
        if sequence.gathered.is_mixed:
            answered = len(getattr(result, "replies", ()))
            counts.update(answered=answered, sent_back=len(sequence.gathered.steps) - answered)
        on_result(sequence, result)

    monkeypatch.setattr(CommandSequence, "on_result", counting)
    return counts


@pytest.mark.full
@pytest.mark.usefixtures("each_sequence")
@pytest.mark.parametrize("seed", [0, *map(variation, range(1, 4))])
@pytest.mark.parametrize("situation", ["plain", "events", "aging", "cold", "full", "restricted"])
def test_a_pipeline_does_what_its_commands_do_one_by_one(situation, seed, steps, monkeypatch):
    monkeypatch.setattr(parts, "xxh3_64_intdigest", lambda _: 12345)  # both nodes pick the same random members
    random = Random(f"{situation} {seed}")
    generator = PipelineGenerator(random)
    protocol = random.choice((2, 3))
    piped, single = Side(situation, protocol), Side(situation, protocol)
    for _ in range(PIPELINES):
        seconds = random.choice((0, 0.002, 0.06, 0.2))
        piped.pass_time(seconds)
        single.pass_time(seconds)
        pipeline = draw_pipeline(random, generator, piped.node.wall_ms())
        rest = piped.ask(piped.client, pipeline)
        print("--- after", seconds)
        for words in pipeline:
            wanted = single.ask(single.client, [words])
            print(b" ".join(word[:40] for word in words)[:100], wanted[:60])
            assert rest[: len(wanted)] == wanted, words[:2]
            rest = rest[len(wanted) :]
        assert not rest
        assert piped.heard() == single.heard()
    assert piped.contents() == single.contents()
    assert steps["answered"] > PIPELINES * PIPELINE_COMMANDS / 4
    assert steps["sent_back"] > 0
