"""A message comes once for each pattern that matches its channel. The bridge passes on one of them."""

from __future__ import annotations

from unittest.mock import Mock

from riverbus.bridge.sides import CHANNEL_OWNERS_MAX, RedisSide


def test_a_message_is_heard_once_even_when_the_table_of_channels_is_full() -> None:
    patterns, channels = (b"a*", b"*"), [b"a%d" % number for number in range(CHANNEL_OWNERS_MAX + 1)]
    heard: list[bytes] = []
    listener = RedisSide(Mock(), patterns, Mock(), lambda channel, _: heard.append(channel), Mock())
    for channel in channels:
        for pattern in patterns:
            listener._on_push([b"pmessage", pattern, channel, b"hello"])
    assert len(heard) == len(channels)
