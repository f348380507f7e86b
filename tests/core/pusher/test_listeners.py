"""Event streams of several channels, at a node and its gateways: every id is exact, wherever the reader goes on."""

from __future__ import annotations

import json
from functools import partial
from itertools import count
from random import Random

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.core.model.rules import NONE, ChannelRule, Rules
from riverbus.core.pusher import listeners
from riverbus.core.pusher.admissions import id_writer
from riverbus.core.pusher.listeners import Credentials, WebListener
from riverbus.core.pusher.service import PusherService
from riverbus.messages import MessageId
from riverbus.messages.event_streams import Position, id_bytes_max
from riverbus.messages.pusher import App, BadRequest
from riverbus.wire import event_stream
from tests.core.fakes import FakeOutput
from tests.core.gateway.rig import Home
from tests.core.pusher.browser import APP
from tests.wire.test_event_stream import Heard, read


class Source:
    """What an `EventSource` does. `heard` has its events."""

    def __init__(
        self, pusher: PusherService, channels: str, since: str | None = None, app: App = APP, token: str = ""
    ) -> None:
        self.token = token
        self.channels, self.since, self.last_id, self.app = channels, since, since, app
        self.heard: list[Heard] = []
        self.connect(pusher)

    def connect(self, pusher: PusherService) -> None:
        names = event_stream.read_names(self.channels)
        now_s = pusher.registry.backend.wall_ms() / 1000
        channels = listeners.admit(pusher.tokens, self.app, names, Credentials({}, [], self.token), now_s)
        channels = channels._replace(signed_id=event_stream.signed_id_of(self.last_id, self.since))
        id_writers = partial(id_writer, pusher, self.app.id)
        encoder, self.output = event_stream.encoder_for(self.app, len(channels.grants), False, id_writers), FakeOutput()
        self.session = pusher.open(self.output, (encoder, encoder), self.app, "test", is_mute=True, kind=WebListener)
        start, is_issued = event_stream.start_of(self.last_id, self.since)
        self.session.listen(channels, start, is_issued=is_issued)

    def read(self, share: float = 1.0) -> list[tuple[str, str]]:
        """The names and data of the new events. Only this share of the output arrives."""
        blocks = bytes(self.output.data).split(b"\n\n")[:-1]
        self.output.data.clear()
        heard, last_id = read(b"\n\n".join([b":", *blocks[: int(share * len(blocks))], b""]))
        self.last_id = last_id or self.last_id
        self.heard += heard
        return [(each.name, each.data) for each in heard]

    def leave(self, share: float = 1.0) -> None:
        self.read(share)
        self.session.on_closed()


class Bus:
    def __init__(self, rules: Rules | None = None, shards: int = 1) -> None:
        self.home = Home(rules, shards)
        self.pusher, self.client = self.home.engine.pusher, self.home.connect()

    def say(self, *events: str, pause_s: float = 0.002) -> None:
        """Each is a channel and a text. They are one batch."""
        self.home.now += pause_s
        self.client.do(*[f"PUBLISH 1:{event}" for event in events])

    def listen(self, channels: str, since: str | None = None) -> Source:
        source = Source(self.pusher, channels, since)
        self.home.settle()
        return source

    def ids(self, name: str) -> dict[str, MessageId]:
        return {each.body.decode(): each.id for each in self.home.engine.history.newest(b"1:" + name.encode(), 10**6)}


class Story:
    """One reader, whose list, process and socket change while its channels get numbered events."""

    NAMES = ("a", "b", "c", "d", "e", "quiet", "cache-f", "cache-g")

    def __init__(self, seed: int) -> None:
        self.random = random = Random(seed)
        self.bus = bus = Bus(shards=random.choice((1, 1, 2, 4)))
        self.gateways = [bus.home.add_gateway() for _ in range(2)]
        self.numbers = {name: count() for name in self.NAMES}
        for _ in range(random.randrange(6)):
            self.publish()
        bus.home.now += 0.005  # a gateway knows the shards' time only roughly
        for gateway in self.gateways:
            gateway.begin_turn()
        since = random.choice((None, "now", "-1", "-3", "0"))
        names = random.sample(self.NAMES, random.randint(2, len(self.NAMES)))
        self.source = source = Source(self.some_process(), ",".join(names), since)
        bus.home.settle()
        # By channel: the number of the next event that is due.
        self.due = {name: self._first(name, since) for name in names}
        self.checked = 0
        first = source.output.data.index(b"\n\n", source.output.data.index(b"id: ")) + 2
        source.last_id = read(bytes(source.output.data[:first]))[1]  # this arrives, and perhaps nothing behind it

    def _first(self, name: str, since: str | None) -> int:
        back = {"-1": 1, "-3": 3, "0": 10**6}.get(since or "", int(name.startswith("cache-")))
        return max(0, len(self.bus.ids(name)) - back)

    def some_process(self) -> PusherService:
        return self.random.choice([self.bus.pusher, *(each.pusher for each in self.gateways)])

    def publish(self) -> None:
        names = self.random.choices([name for name in self.NAMES if name != "quiet"], k=self.random.randint(1, 9))
        pause_s = self.random.choice((0, 0, 0.001, 0.03))
        self.bus.say(*[f"{name} {next(self.numbers[name])}" for name in names], pause_s=pause_s)

    def reconnect(self) -> None:
        source, random = self.source, self.random
        source.leave(random.choice((1.0, random.random())))
        self.check()
        if random.random() < 0.3:
            names = random.sample(self.NAMES, random.randint(2, len(self.NAMES)))
            source.channels, position = ",".join(names), Position.read(source.last_id)
            self.due = {name: self.due.get(name, self._had(position, name)) for name in names}
        for _ in range(random.randrange(3)):
            self.publish()
        source.connect(self.some_process())

    def _had(self, position: Position, name: str) -> int:
        after = position.after(channel := b"1:" + name.encode(), self.bus.home.engine.shard_of(channel))
        return sum(id_ <= after for id_ in self.bus.ids(name).values())

    def toggle_socket(self) -> None:
        session = self.source.session
        session.on_writable() if session.is_blocked else session.on_blocked()

    def toggle_feed(self) -> None:
        gateway = self.random.choice(self.gateways)
        gateway.down.is_stalled = not gateway.down.is_stalled

    def lose_link(self) -> None:
        """With a small ring the gateway then skips, and its readers go on from history."""
        (gateway := self.random.choice(self.gateways)).cut()
        self.publish()
        gateway.link()

    def step(self) -> None:
        def take_a_turn() -> None:
            self.bus.home.end_turn()
            self.random.choice(self.gateways).turn()

        def poll() -> None:
            self.source.session.poll(self.bus.home.now)

        steps = [self.publish, self.reconnect, self.toggle_socket, self.toggle_feed, self.lose_link, take_a_turn, poll]
        self.random.choices(steps, (8, 3, 2, 2, 2, 3, 1))[0]()

    def check(self) -> None:
        """Each event is the next of its channel, and its id says just what the reader has of every channel."""
        for event in self.source.heard[self.checked :]:
            name = event.name.removesuffix(":message")
            assert int(event.data) == self.due[name], name
            self.due[name] += 1
            assert {each: self._had(Position.read(event.id), each) for each in self.due} == self.due
        self.checked = len(self.source.heard)

    def finish(self) -> None:
        for gateway in self.gateways:
            gateway.down.is_stalled = False
        self.source.session.on_writable()
        self.bus.home.settle()
        self.source.read()
        self.check()
        assert self.due == {name: len(self.bus.ids(name)) for name in self.due}


@pytest.mark.full
@pytest.mark.parametrize(
    "seeds", [range(30), pytest.param(range(30, 120), marks=pytest.mark.variation)], ids=("few", "many")
)
def test_a_reader_gets_each_event_once_wherever_its_stream_breaks_and_goes_on(seeds, monkeypatch) -> None:
    for seed in seeds:
        monkeypatch.setattr(limits, "SSE_IDS_BYTES_MAX", (100, 400, 10**6)[seed % 3])
        monkeypatch.setattr(limits, "BEHIND_READ_BYTES", (1, 10**6)[seed % 2])
        monkeypatch.setattr(limits, "FEED_RING_BYTES", 0 if seed % 5 < 2 else 10**6)
        print("seed", seed)
        story = Story(seed)
        for _ in range(40):
            story.step()
        story.finish()


def test_an_event_names_its_channel_and_its_id_stays_short_however_many_channels_there_are() -> None:
    bus = Bus()
    source = bus.listen(",".join(f"c{number}" for number in range(256)))
    for number in range(256):
        bus.say(f"c{number} hello")
    bus.say('c7 {"event":"price","data":{"eur":2}}')
    assert source.read()[-2:] == [("c255:message", "hello"), ("c7:price", '{"eur":2}')]
    assert {len(each.id) for each in source.heard} == {28}


def test_an_event_is_encoded_once_for_readers_of_different_lists(monkeypatch) -> None:
    bus, encoded, read_event = Bus(), [], event_stream.read_event
    sources = [bus.listen(f"news,user-{number}") for number in range(20)]
    monkeypatch.setattr(event_stream, "read_event", lambda payload: encoded.append(payload) or read_event(payload))
    bus.say("news hello")
    assert [source.read() for source in sources] == [[("news:message", "hello")]] * 20
    assert encoded == [b"hello"]


def test_the_longest_id_fits_a_header_and_the_ids_of_one_write_are_bounded() -> None:
    assert len("Last-Event-ID: \r\n") + id_bytes_max(limits.SSE_CHANNELS_MAX + 1, limits.SHARDS_MAX) < 8190
    bus, names = Bus(shards=4), [f"c{number}" for number in range(limits.SSE_CHANNELS_MAX)]
    bus.say(*[f"{name} old" for name in names], *["c0 x"] * 300)
    source, writes = Source(bus.pusher, ",".join(names), "0", replace(APP, channels_max=4096)), [0]
    source.output.on_write = lambda: writes.append(source.output.written_bytes)
    bus.home.settle()
    assert len(source.read()) == len(names) + 300
    assert 6000 < max(len(each.id) for each in source.heard) <= id_bytes_max(len(names), 4)
    assert max(map(int.__sub__, writes[1:], writes)) < 1.1 * limits.SSE_IDS_BYTES_MAX


def test_ids_are_short_again_after_a_return_although_a_channel_stays_quiet() -> None:
    bus = Bus()
    source = bus.listen("a,b,c,quiet")
    source.leave()
    bus.say("a 1", "b 1", "c 1")
    source.connect(bus.pusher)
    bus.home.settle()
    bus.say("a 2")
    assert len(source.read()) == 4
    assert (len(source.last_id), source.session.is_lagging) == (28, False)


def test_a_quiet_stream_gets_a_newer_id_without_an_event() -> None:
    bus = Bus()
    source = bus.listen("a,b")
    bus.say("a 1")
    bus.say("other 1")
    bus.home.advance(2.0)
    assert source.read() == [("a:message", "1")]
    assert Position.read(source.last_id).times == {0: bus.home.engine.local.machines[0].time_ms}
    assert len(source.last_id) == 11 + 17  # the time, and the witness


def test_a_newer_id_does_not_pass_events_that_had_no_room_in_its_write(monkeypatch) -> None:
    monkeypatch.setattr(limits, "SSE_IDS_BYTES_MAX", 1)
    bus = Bus()
    source = bus.listen("a,b")
    with monkeypatch.context() as unflushed:
        unflushed.setattr(bus.home, "end_turn", lambda: (bus.home.engine.end_turn(lambda: None), bus.home.sync_log()))
        unflushed.setattr(bus.home, "settle", lambda: [bus.home.end_turn() for _ in range(20)])
        bus.say("a 1", "a 2")
        for event in ("b 1", "other 1"):
            bus.say(event)
        source.session.poll(bus.home.now)
    source.output.write(source.session.take_output())
    source.leave()
    source.connect(bus.pusher)
    bus.home.settle()
    assert [each.name for each in source.heard] == ["a:message"]
    assert sorted(source.read()) == [("a:message", "2"), ("b:message", "1")]


def test_a_gap_is_reported_once_and_for_its_channel() -> None:
    bus = Bus(Rules((), ChannelRule(count=2)))
    source = bus.listen("a,b")
    source.leave()
    bus.say("a 1", "a 2", "a 3", "b 1")
    source.connect(bus.pusher)
    bus.home.settle()
    (name, gap), *rest = source.read(0.7)
    assert (name, json.loads(gap)["until"]) == ("a:gap", str(bus.ids("a")["2"].previous()))
    source.leave()
    source.connect(bus.pusher)
    bus.home.settle()
    assert rest + source.read() == [("a:message", "2"), ("a:message", "3"), ("b:message", "1")]


def test_more_history_than_a_count_may_get_begins_with_a_gap() -> None:
    bus = Bus(Rules((), ChannelRule(count=2000)))
    bus.say(*[f"a {number}" for number in range(1002)], "b 1")
    heard = bus.listen("a,b", "-5000").read()
    assert [name for name, _ in heard] == ["a:gap", *["a:message"] * 1000, "b:message"]


def test_a_channel_without_history_gets_live_events_that_leave_the_id_alone() -> None:
    bus = Bus(Rules((ChannelRule(match="1:now", durability=NONE),), ChannelRule()))
    source = bus.listen("now,a")
    bus.say("a 1")
    bus.say("now 1")
    assert source.read() == [("a:message", "1"), ("now:message", "1")]
    assert source.heard[0].id == source.heard[1].id


def test_ids_in_the_future_make_no_other_channel_skip_events() -> None:
    bus = Bus()
    bus.client.do("XADD 1:a 9000000000000-0 f v")
    source = bus.listen("b,a")
    bus.say("a 1")
    source.leave()
    bus.say("b 1", "a 2")
    source.connect(bus.pusher)
    bus.home.settle()
    source.read()
    assert sorted((each.name[0], each.data) for each in source.heard) == [("a", "1"), ("a", "2"), ("b", "1")]


def test_a_channel_that_begins_late_gets_what_was_published_since_the_first_began() -> None:
    bus = Bus()
    gateway = bus.home.add_gateway()
    source = Source(gateway.pusher, "a,b,c")
    while not source.session.subscribed["bus"]:
        gateway.turn()
        bus.home.end_turn()
    gateway.up.is_stalled = True
    bus.say("a 1", "c 1")
    assert (source.read(), source.last_id) == ([], None)
    gateway.up.is_stalled = False
    bus.home.settle()
    assert sorted(source.read()) == [("a:message", "1"), ("c:message", "1")]


def test_a_list_may_grow_from_one_channel_and_shrink_to_one() -> None:
    bus = Bus()
    source = bus.listen("a")
    bus.say("a 1", "b 1")
    source.leave()
    bus.say("a 2", "b 2")
    source = bus.listen("a,b", source.last_id)
    assert source.read() == [("a:message", "2"), ("b:message", "2")]
    bus.say("a 3", "b 3")
    assert bus.listen("b", source.last_id).read() == [("message", "3")]


def test_a_comma_separates_names_unless_it_is_escaped() -> None:
    bus = Bus()
    plain, escaped, listed = map(bus.listen, ("a,b", "a%2Cb", "a%2Cb,b"))
    bus.say("a,b 1", "b 2")
    assert plain.read() == [("b:message", "2")]
    assert listed.read() == [("a,b:message", "1"), ("b:message", "2")]
    assert (escaped.read(), escaped.last_id) == ([("message", "1")], str(bus.ids("a,b")["1"]))
    bus.say("a,b 3")
    assert bus.listen("a%2Cb", escaped.last_id).read() == [("message", "3")]


def test_only_the_listed_cache_channels_are_reported_as_empty(monkeypatch) -> None:
    bus, missed = Bus(), []
    monkeypatch.setattr(bus.pusher, "on_cache_miss", lambda _, channel: missed.append(channel))
    bus.listen("cache-a,cache-b")
    assert missed == [b"1:cache-a", b"1:cache-b"]


def test_names_whose_digests_are_equal_are_refused(monkeypatch) -> None:
    monkeypatch.setattr(listeners, "digest_of", lambda channel: channel[:3])
    with pytest.raises(BadRequest, match="ab and ac can't share a stream"):
        Bus().listen("ab,b,ac")
