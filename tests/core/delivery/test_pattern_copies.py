"""Each pattern that matches gets its own copy of a message. A turn makes only so many of them."""

from __future__ import annotations

import pytest

from riverbus import limits
from riverbus.commands import Subscribe
from riverbus.core.model.rules import ChannelRule, Rules
from tests.core.fakes import publish


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_turn_does_not_copy_a_large_message_for_every_pattern(
    make_node, monkeypatch: pytest.MonkeyPatch, is_kept: bool
) -> None:
    payload, patterns = b"x" * 100_000, [b"*" * stars for stars in range(1, 41)]
    monkeypatch.setattr(limits, "PATTERN_BYTES_PER_TURN", 3 * len(payload))
    monkeypatch.setattr(limits, "BEHIND_READ_BYTES", len(payload))
    node = make_node(Rules(default=ChannelRule(durability="quorum" if is_kept else "none")))
    greedy, by_name = node.connect(), node.connect()
    greedy.do(Subscribe("pattern", tuple(patterns)), Subscribe("channel", (b"__riverbus__:gap",)))
    by_name.do(Subscribe("channel", (b"a",)))
    node.connect().session.handle([publish(b"a", payload)])
    node.commit()
    node.end_turn()
    assert len(greedy.output.data) < 5 * len(payload)
    assert by_name.read() == [[b"message", b"a", payload]]
    node.settle()
    assert greedy.read() == [[b"pmessage", pattern, b"a", payload] for pattern in patterns[: None if is_kept else 2]]
    assert node.registry.counters.dropped["fleeting_unread"] == (not is_kept)
    assert greedy.output.is_closed == (not is_kept)
