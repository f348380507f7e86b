"""The bytes by which a home and a gateway speak of writers and of history. Never change them."""

import pytest
from msgspec import msgpack

from riverbus.core.access.revocations import Revocations
from riverbus.messages import Message, MessageId, feed
from riverbus.messages.history_pages import HistoryPage, HistoryQuery
from riverbus.messages.http_streams import JSON, LeaseNews, LeaseRequest, Marking, StreamFacts
from riverbus.messages.revocations import Revocation
from riverbus.messages.tokens import FetchedKeys

RENEWAL = feed.RenewLease(7, b"key", LeaseRequest(b"lease", 9, 5000, (b"w1",)))
FACTS = StreamFacts(3, JSON, MessageId(1, 0), MessageId(2, 5), True, None, 99, Marking(4), 2, "stopped")
NEWS = LeaseNews(9, [b"w2"])
READ = feed.ReadHistoryPage(7, b"c", HistoryQuery(5, True, MessageId(3, 0)))
PAGE = HistoryPage([Message(MessageId(2, 5), 0, b"x")], None, MessageId(2, 6), True)
FACTS_OF_12 = (
    "9a03c4106170706c69636174696f6e2f6a736f6e920100920205c3c063930492000092cfffffffffffffffffcfffffffffffffffff"
    "02a773746f70706564"
)


@pytest.mark.parametrize(
    ("value", "kind", "stored"),
    [
        (RENEWAL, feed.ToHome, "941f07c4036b657994c4056c6561736509cd138891c4027731"),
        (READ, feed.ToHome, "942007c401639305c3920300"),
        (PAGE, HistoryPage, "94919392020500c40178c0920206c3"),
        (feed.EndProxy(7, "stop"), feed.ToHome, "931807a473746f70"),
        (feed.ReadKeys(7, "/k", "a"), feed.ToHome, "942707a22f6ba161"),
        (FetchedKeys(b"{}", 2.0, "e"), FetchedKeys, "93c4027b7dcb4000000000000000a165"),
        (NEWS, LeaseNews, "920991c4027732"),
        (FACTS, StreamFacts, FACTS_OF_12),
    ],
)
def test_a_record_keeps_its_bytes(value, kind, stored):
    assert msgpack.encode(value).hex() == stored
    assert msgpack.decode(bytes.fromhex(stored), type=kind) == value


@pytest.mark.parametrize(("step", "stored"), [(0, "924f9195a131a16105a12a09"), (2, "924f9196a131a16105a12a0902")])
def test_a_withdrawal_keeps_its_bytes(step, stored):
    row, table = Revocation("1", "a", 5, "*", 9, step), Revocations()
    table.merge([row])
    assert msgpack.encode(feed.TokensRevoked(table.since())).hex() == stored
    assert msgpack.decode(bytes.fromhex(stored), type=feed.ToGateway) == feed.TokensRevoked([row])


def test_a_gateway_ignores_the_empty_rooms_that_a_home_of_0_6_sends_with_a_skip():
    skipped = feed.Skipped(feed.Position(0, 9, 1000, 2), [], MessageId(2, 5))
    sent = msgpack.encode([*msgpack.decode(msgpack.encode(skipped)), {}])
    assert msgpack.decode(sent, type=feed.ToGateway) == skipped
