"""Messages of durability none on their way to other nodes: gathered, bounded, given up and counted."""

from __future__ import annotations

from typing import Any

import pytest

from riverbus import limits
from riverbus.commands import Del, Publish, Subscribe
from riverbus.core.cluster.relay import Relayer
from riverbus.core.consensus.members import Members
from riverbus.core.model.counters import RELAY_DROPPED
from riverbus.core.model.rules import Rules, rules_to_bytes
from riverbus.core.ports.writes import Write
from riverbus.core.state.entries import DamagedEntry, decode_batch
from riverbus.messages import Kind
from riverbus.messages.peer import Relay
from riverbus.wire.peers.frames import LINK, FrameDecoder, encode
from tests.core.delivery.links import FakeLinks
from tests.core.state.batches import BatchBuilder


def runs_of(frame: Any) -> list[tuple[bytes, list[bytes]]]:
    return [(run.channel, run.payloads()) for run in decode_batch(frame.batch).ops]


def test_a_turns_messages_are_one_frame_to_each_peer_in_their_order(make_node) -> None:
    links, node = FakeLinks(2, 3), make_node()
    fleeting = Relayer(links, Members.founding(1, (1, 2, 3)), node.registry)
    for channel, payload in ((b"a", b"1"), (b"a", b"2"), (b"b", b"3"), (b"a", b"4")):
        fleeting.publish(Write([Publish(channel, Kind.PUBLISH, [payload])], lambda _: None))
    assert links.sent == []
    fleeting.flush()
    fleeting.flush()
    assert [peer for peer, _ in links.sent] == [2, 3]
    assert runs_of(links.sent[0][1]) == [(b"a", [b"1", b"2"]), (b"b", [b"3"]), (b"a", [b"4"])]
    assert links.sent[0][1] == links.sent[1][1]


def test_a_peer_without_a_link_or_with_too_much_waiting_is_passed_over_and_counted(make_node) -> None:
    links, node = FakeLinks(2, 3), make_node()
    links.backlogs[2] = limits.RELAY_BACKLOG_BYTES_MAX
    fleeting = Relayer(links, Members.founding(1, (1, 2, 3, 4)), node.registry)
    fleeting.publish(Write([Publish(b"a", Kind.PUBLISH, [b"1", b"2"])], lambda _: None))
    fleeting.flush()
    assert [peer for peer, _ in links.sent] == [3]
    assert node.registry.counters.dropped[RELAY_DROPPED] == 4


def test_a_large_turn_is_several_frames(make_node) -> None:
    links, node = FakeLinks(2), make_node()
    fleeting = Relayer(links, Members.founding(1, (1, 2)), node.registry)
    for _ in range(5):
        fleeting.publish(
            Write([Publish(b"a", Kind.SPUBLISH, [b"x" * (limits.RELAY_BYTES_TARGET // 2)])], lambda _: None)
        )
    fleeting.flush()
    assert len(links.sent) == 3


def test_what_comes_from_a_peer_is_delivered_to_the_subscribers_here(make_node) -> None:
    links, node = FakeLinks(2), make_node()
    listener = node.connect()
    listener.do(Subscribe("shard", (b"a",)))
    sender = Relayer(links, Members.founding(1, (1, 2)), make_node().registry)
    sender.publish(Write([Publish(b"a", Kind.SPUBLISH, [b"1"])], lambda _: None))
    sender.flush()
    decoder = FrameDecoder(LINK)
    decoder.feed(encode(links.sent[0][1]))
    [frame] = decoder.drain()
    assert isinstance(frame, Relay)
    Relayer(links, Members.founding(1, (1, 2)), node.registry).on_relay(frame)
    node.end_turn()
    assert listener.read() == [[b"smessage", b"a", b"1"]]


@pytest.mark.parametrize("what", ["garbage", "rules", "write", "xadd", "future"])
def test_a_relay_of_anything_else_is_damaged(make_node, what: str) -> None:
    builder = BatchBuilder(0)
    if what == "rules":
        builder.add_rules(rules_to_bytes(Rules()))
    elif what == "write":
        builder.add_write(Del((b"k",)))
    else:
        builder.add_run(b"a", Kind.XADD, [b"x"])
    batch = b"garbage" if what == "garbage" else builder.finish(0)
    if what == "future":
        batch = batch.replace(b"\x01\x02\x01\x00", b"\x09\x02\x01\x00", 1)
    node = make_node()
    with pytest.raises(DamagedEntry):
        Relayer(FakeLinks(2), Members.founding(1, (1, 2)), node.registry).on_relay(Relay(batch))


@pytest.mark.parametrize("trouble", ["full", "broken"])
def test_a_peer_that_missed_messages_disconnects_the_subscribers_of_their_channels(make_node, trouble: str) -> None:
    links, node, peer = FakeLinks(2), make_node(), make_node()
    sender = Relayer(links, Members.founding(1, (1, 2)), node.registry)
    clients = {name: peer.connect() for name in (b"earlier", b"missed", b"later")}
    for name, client in clients.items():
        client.do(Subscribe("channel", (name,)))

    def publish(channel: bytes) -> None:
        sender.publish(Write([Publish(channel, Kind.PUBLISH, [b"x"])], lambda _: None))
        sender.flush()

    publish(b"earlier")
    node.advance(10)
    links.backlogs[2] = limits.RELAY_BACKLOG_BYTES_MAX if trouble == "full" else 0
    publish(b"missed")
    if trouble == "broken":
        links.sent.pop()
        sender.on_peer_down(2)
    links.backlogs[2] = 0
    sender.report_losses(2)
    publish(b"missed")
    publish(b"later")
    for _, frame in links.sent:
        peer.engine.relayer.on_relay(frame)
    peer.settle()
    seen = {name: (len(client.read()), client.output.is_closed) for name, client in clients.items()}
    assert seen == {b"earlier": (1, False), b"missed": (0, True), b"later": (1, False)}
