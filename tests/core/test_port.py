"""Sessions, delivery and the edge run on a port with no state machine behind it, whose history may be late."""

import subprocess
import sys
from collections import defaultdict
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from riverbus._native import NotYet, Volume
from riverbus.commands import PresenceUpdate, Publish
from riverbus.core.handlers.table import HANDLERS
from riverbus.core.loop.cold_reads import ColdReads
from riverbus.core.loop.timers import Timer
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.presence import Present
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.ports.interfaces import NodeAddress, ReadResult, Topology
from riverbus.core.ports.queries import IsPresenceFull, LongRead, PresenceMembers
from riverbus.core.ports.view import ClusterView
from riverbus.core.ports.writes import hand_out
from riverbus.core.sessions.registry import Registry
from riverbus.messages import PUBLISH, Message, MessageId
from riverbus.messages.pusher import Quit
from tests.core.fakes import FakeAccess, FakeClient, ask, error_text
from tests.core.pusher.attending import LISTED, Page
from tests.core.pusher.browser import Browser, edge_of, say


class ListHistory:
    """The n-th message of a channel has the id 1-n."""

    def __init__(self):
        self.channels = defaultdict(list)
        self.is_available = True
        self.fetches = []

    def _check(self):
        if not self.is_available:
            raise NotYet(Mock(bytes_done=0, finish=lambda: None))

    def read_after(self, channel, after, bytes_max, kinds):
        self._check()
        runs = [(each.kind, each.id, [each.body]) for each in self.channels[channel] if each.id > after]
        return ReadResult(None, runs, self.end(channel), False)

    def newest(self, channel, count):
        self._check()
        return self.channels[channel][::-1][:count]

    def end(self, channel):
        return MessageId(1, len(self.channels[channel]))

    last_id = end

    def is_stream(self, channel, of_xadd):
        return False


class Worker:
    """A `Backend` of lists and dictionaries."""

    def __init__(self):
        self.now = 1.0
        self.history, self.view = ListHistory(), ClusterView(1, self.shard_of)
        self.view.levels, self.view.level = [LEVEL], LEVEL
        self.writes, self.timers, self.members = [], [], {}
        self.submit = self.writes.append
        reads = ColdReads(Volume.in_memory(0), lambda _, done: self.history.fetches.append(done))
        self.registry = Registry(self, HANDLERS, reads=reads)

    def query(self, shard, query):
        return {PresenceMembers: self.members, IsPresenceFull: False, LongRead: b"answered"}[type(query)]

    def await_read_index(self, shards, done):
        done(None)

    await_strict_read_index = await_read_index

    def await_start_point(self, shard, done):
        done(None)

    def note_arrival(self):
        return self.await_read_index

    def shard_of(self, name):
        return 0

    def topology(self):
        return Topology(1, [NodeAddress(1, "localhost", 6380)], [1], True)

    def access(self):
        return FakeAccess(SimpleNamespace(users={}))

    def time(self):
        return self.now

    def wall_ms(self, shard=0):
        return 1

    time_ms = wall_ms

    def schedule(self, at, callback):
        timer = Timer(at, 0, callback)
        if at <= self.now:  # this clock stands still
            self.timers.append(timer)
        return timer

    def _commit(self, write):
        zeros = [0] * len(write.commands)
        for command in write.commands:
            if type(command) is PresenceUpdate:
                self.members |= {member: Present(info, (command.origin,)) for _, member, info, _ in command.come}
            for payload in command.payloads if type(command) is Publish else ():
                id_ = self.history.end(command.channel).next()
                self.history.channels[command.channel].append(Message(id_, PUBLISH, payload))
                self.registry.on_state_replaced(0, {command.channel: id_.previous()})
        hand_out([write], zeros, zeros, self.registry.counters)

    def end_turn(self):
        while self.history.is_available and self.history.fetches:
            self.history.fetches.pop(0)()
        due, self.timers = self.timers, []
        for timer in due:
            if timer.callback is not None:
                timer.callback()
        while self.writes:
            self._commit(self.writes.pop(0))
        self.registry.end_turn()
        self.registry.flush()
        self.registry.invariants()

    def settle(self):
        for _ in range(8):
            self.end_turn()


@pytest.fixture
def worker():
    return Worker()


def test_the_clients_side_loads_no_state_machine():
    code = "import sys, riverbus.core.sessions.registry, riverbus.core.pusher.service; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True)
    assert "riverbus.core.delivery.fanout" in loaded
    assert "riverbus.core.state" not in loaded


def test_commands_use_submit_query_and_the_pushed_rules(worker):
    client = FakeClient(worker, 2, "client")
    assert ask(client, "GET key") == b"answered"
    assert ask(client, "PUBLISH news four") == 0
    worker.view.set_rules(0, Rules((ChannelRule("n*", payload=3),)))
    assert "limit of this channel's rule is 3" in error_text(ask(client, "PUBLISH news five"))
    assert [each.body for each in worker.history.channels[b"news"]] == [b"four"]


def test_a_subscriber_keeps_its_offset_until_history_is_available(worker):
    publisher, subscriber = FakeClient(worker, 2, "publisher"), FakeClient(worker, 2, "subscriber")
    ask(subscriber, "SUBSCRIBE news")
    worker.history.is_available = False
    ask(publisher, "PUBLISH news 1")
    ask(publisher, "PUBLISH news 2")
    assert subscriber.read() == []
    worker.history.is_available = True
    ask(publisher, "PUBLISH news 3")
    assert [message[2] for message in subscriber.read()] == [b"1", b"2", b"3"]


@pytest.mark.parametrize(("channel", "since", "expected"), [("cache-news", None, "cd"), ("news", 2, "bcd")])
def test_a_subscription_waits_for_the_history_that_it_starts_in(worker, channel, since, expected):
    edge = edge_of(worker)
    staying, quitting, closing = browsers = [Browser(edge) for _ in range(3)]
    say(worker, channel, "a", "b", "c")
    worker.history.is_available = False
    for browser in browsers:
        browser.subscribe(channel, channel, since=since)
    worker.settle()
    assert staying.read() == []
    quitting.say(Quit(channel))
    closing.session.on_closed()
    worker.history.is_available = True
    worker.settle()
    say(worker, channel, "d")
    worker.settle()
    assert staying.take() == [("said", each) for each in expected]
    assert (quitting.read(), closing.read(), closing.session.joining) == ([], [], {})


def test_a_presence_subscription_waits_too(worker):
    page = Page(edge_of(worker))
    worker.history.is_available = False
    page.join("presence-cache-room", "ann")
    worker.settle()
    assert page.take() == []
    worker.history.is_available = True
    worker.settle()
    assert page.take()[0] == (LISTED, {"presence": {"ids": ["ann"], "hash": {"ann": None}, "count": 1}})
