"""Answers about streams that Redis has corrected since 7.2. Lower levels keep theirs, so that old logs replay."""

import pytest

from riverbus.core.model.levels import LEVEL, STREAMS_OF_8_8
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeNode, error_text, words_of


def ask(client, *lines):
    return client.do(*(command_of(words_of(line)) for line in lines))


def reader(level=STREAMS_OF_8_8):
    """A client of a stream with 100 entries, of which 30 are pending."""
    node = FakeNode()
    node.apply_at(level)
    client = node.connect(3)
    ask(client, *(f"XADD s {number}-0 f v" for number in range(1, 101)))
    ask(client, "XGROUP CREATE s g 0", "XREADGROUP GROUP g c COUNT 30 STREAMS s >")
    return client


@pytest.mark.parametrize(
    ("lines", "lag", "lag_before"),
    [
        (["XTRIM s MAXLEN 50"], 50, 70),
        (["XTRIM s MINID 61"], 40, 70),
        (["XTRIM s MAXLEN 0"], 0, 70),
        (["XTRIM s MAXLEN 80"], 70, 70),
        (["XADD s MAXLEN 50 * f v"], 50, 71),
        (["XTRIM s MAXLEN 50", "XREADGROUP GROUP g c COUNT 5 STREAMS s >"], 45, 45),
        (["XDEL s 40-0", "XTRIM s MAXLEN 50"], 50, None),
        (["XDEL s 90-0", "XTRIM s MAXLEN 50"], None, None),
        (["XGROUP SETID s g $ ENTRIESREAD 500"], 0, -400),
        (["XGROUP DESTROY s g", "XGROUP CREATE s g $ ENTRIESREAD 500"], 0, -400),
        (["XREADGROUP GROUP g c STREAMS s >", "XTRIM s MAXLEN 2", "XSETID s 100-0 ENTRIESADDED 2"], 0, -98),
    ],
)
def test_lag(lines, lag, lag_before):
    for level, expected in ((STREAMS_OF_8_8, lag), (STREAMS_OF_8_8 - 1, lag_before)):
        client = reader(level)
        ask(client, *lines)
        assert ask(client, "XINFO GROUPS s")[0][b"lag"] == expected
        assert ask(client, "XINFO STREAM s FULL")[b"groups"][0][b"lag"] == expected


@pytest.mark.parametrize(("references", "removed"), [("KEEPREF", 0), ("DELREF", 5), ("ACKED", 2)])
def test_an_approximate_trim_that_asks_groups_needs_no_whole_node(references, removed):
    client = reader()
    ask(client, "XACK s g 1-0 2-0")
    assert ask(client, f"XTRIM s MAXLEN ~ 95 {references}") == removed
    assert ask(client, "XINFO STREAM s")[b"max-deleted-entry-id"] == b"0-0"


def test_maxlen_with_acked_passes_over_pending_entries():
    client = reader(LEVEL)
    ask(client, "XACK s g 1-0 4-0 5-0 6-0")
    assert ask(client, "XTRIM s MAXLEN 97 ACKED") == 3
    assert [id_ for id_, _ in ask(client, "XRANGE s - 6")] == [b"2-0", b"3-0", b"6-0"]
    assert error_text(ask(client, "XTRIM s MAXLEN 0 ACKED DELREF")) == "ERR syntax error"


@pytest.mark.parametrize(("level", "count", "deliveries"), [(STREAMS_OF_8_8, 1, 7), (STREAMS_OF_8_8 - 1, 0, 1)])
def test_an_entry_can_be_released_again(level, count, deliveries):
    client = reader(level)
    assert ask(client, "XNACK s g FAIL IDS 1 1-0", "XNACK s g FAIL IDS 1 1-0 RETRYCOUNT 7 FORCE") == [1, count]
    assert ask(client, "XPENDING s g - + 1") == [[b"1-0", b"", -1, deliveries]]


@pytest.mark.parametrize(("write", "newest"), [("XADD s 101-0 f v", b"101-0"), ("XDEL s 100-0", b"99-0")])
def test_the_newest_entry_in_a_transaction_follows_its_writes(write, newest):
    client = reader()
    ask(client, "MULTI")  # by itself, because that level has no sequences
    *_, (_, read) = ask(client, write, "XREAD STREAMS s +", "EXEC")
    assert read == {b"s": [[newest, [b"f", b"v"]]]}
