"""A durable pattern subscriber that was away, in channels that come and go: what it cannot have any more it is told."""

from __future__ import annotations

import random

import pytest

from riverbus.commands import ClientSetName, Subscribe
from riverbus.core.delivery.durable import catch_up as durable_lag
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.state.channels import store
from riverbus.messages import MessageId
from riverbus.wire.redis.parsing import GAP_CHANNEL
from tests.core.delivery.durable.test_connection import NAME, come_back
from tests.core.fakes import publish
from tests.core.seeds import seeds

PATTERN = b"young:*"
AGE_MS = 2000
YOUNG = Rules(default=ChannelRule(age_ms=AGE_MS))


def read_id(text: bytes) -> MessageId:
    ms, seq = text.split(b"-")
    return MessageId(int(ms), int(seq))


class Away:
    """One pattern subscriber, and all that was published for it since it first subscribed."""

    def __init__(self, make_node) -> None:
        self.node = make_node(YOUNG)
        self.publisher = self.node.connect()
        self.published: dict[tuple[bytes, bytes], MessageId] = {}
        self.got: set[tuple[bytes, bytes]] = set()
        self.gaps: dict[bytes, list[tuple[MessageId, MessageId]]] = {}
        self.client = come_back(self.node, Subscribe("pattern", (PATTERN,)))
        self.node.advance(0.5)

    def publish(self, channel: bytes) -> None:
        """At once, in an entry of its own; whoever subscribes gets it at the end of the turn."""
        payload = b"%d" % len(self.published)
        self.publisher.session.handle([publish(channel, payload)])
        self.node.commit()
        self.published[channel, payload] = self.node.machine(channel).last_id(channel)

    def tidy(self) -> None:
        """Entries that only bring the time: what is too old is forgotten."""
        for _ in range(2):
            self.node.commit()

    def turn(self) -> None:
        self.node.fire_timers()
        self.node.commit()
        self.node.end_turn()

    def come_back(self) -> None:
        self.client = self.node.connect()
        self.client.send(ClientSetName(NAME), Subscribe("pattern", (PATTERN,)))

    def leave(self) -> None:
        self.take()
        self.client.disconnect()

    def take(self) -> None:
        for item in self.client.read():
            if not isinstance(item, list) or item[0] != b"pmessage":
                continue
            if item[2] == GAP_CHANNEL:
                channel, after, until = item[3].rsplit(b" ", 2)
                self.gaps.setdefault(channel, []).append((read_id(after), read_id(until)))
            else:
                self.got.add((item[2], item[3]))

    def unexplained(self) -> list[tuple[bytes, bytes]]:
        """Published, never received, and in no gap that was told."""
        self.node.settle()
        self.node.advance(0.5)
        self.node.settle()
        self.take()
        missing = self.published.keys() - self.got
        return sorted(each for each in missing if not self._is_told(each[0], self.published[each]))

    def _is_told(self, channel: bytes, id_: MessageId) -> bool:
        gaps = self.gaps.get(channel, []) + self.gaps.get(PATTERN, [])
        return any(after < id_ <= until for after, until in gaps)


def test_a_channel_that_is_made_anew_while_the_subscriber_comes_back_has_its_gap_told(
    make_node,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(durable_lag, "DURABLE_SCAN_CHANNELS", 500)  # a small part of the registry in each turn
    story = Away(make_node)
    story.leave()
    channels = [b"young:%d" % number for number in range(60)]
    for channel in channels:
        story.publish(channel)
    story.node.advance(5)
    story.tidy()
    assert not any(story.node.machine(channel).store.get(channel) for channel in channels)
    story.come_back()
    for channel in channels:
        story.publish(channel)
        story.turn()
    assert story.unexplained() == []


@pytest.mark.parametrize("seed", seeds(10))
def test_whatever_is_forgotten_and_made_anew_every_message_comes_or_is_in_a_gap(
    make_node, seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    dice = random.Random(seed)
    monkeypatch.setattr(durable_lag, "DURABLE_SCAN_CHANNELS", dice.choice((200, 2000, 20_000)))
    monkeypatch.setattr(store, "TOMBSTONES_MAX", dice.choice((3, 1000)))
    story = Away(make_node)
    for _ in range(250):
        what = dice.random()
        if what < 0.5:
            story.publish(b"young:%d" % dice.randint(1, 10))
        elif what < 0.8:
            story.turn()
        elif what < 0.9:
            story.node.advance(dice.choice((0.01, 0.3, AGE_MS / 1000)))
        elif what < 0.95:
            story.tidy()
        else:
            story.client.output.lose(dice.randint(0, 300))
            story.leave()
            if dice.random() < 0.5:
                story.node.advance(dice.choice((0.3, AGE_MS / 1000)))
            story.come_back()
    assert story.unexplained() == []
