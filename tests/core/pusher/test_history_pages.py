"""Pages of history have each event once, keep their bounds, report losses, and never block on the disk."""

import pytest

from riverbus import limits
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.state.channels.windows import RestoreGap, RestoreGaps
from riverbus.messages import ID_MAX, ID_MIN
from riverbus.messages.history_pages import HistoryQuery
from tests.core.cold_node import ColdNode
from tests.core.fakes import ask, publish, xadd

NEWS = b"news"
both_directions = pytest.mark.parametrize("is_newest_first", [True, False])


def read(node, *query):
    found = []
    registry = node.registry
    registry.reads.run(registry.backend.history.page(NEWS, HistoryQuery(*query)), found.append, pytest.fail)
    node.settle()
    return found[0]


def read_all(node, limit, is_newest_first):
    pages = [read(node, limit, is_newest_first)]
    while pages[-1].next_cursor is not None:
        assert len(pages) < 100
        pages.append(read(node, limit, is_newest_first, pages[-1].next_cursor))
    return pages


def bodies(*pages):
    return [event.body for page in pages for event in page.events]


@both_directions
@pytest.mark.parametrize("sizes", [[600] * 1100, [4100] * 140, [8200] * 70, [1, 300_000, 5, 900_000, 0, 300_000] * 2])
def test_pages_from_disk_have_all_events_within_their_bounds(sizes, is_newest_first):
    node = ColdNode(shards=2)
    client = node.connect()
    sent = [(b"%d" % number).ljust(size) for number, size in enumerate(sizes)]
    for start in range(0, len(sent), 100):
        client.do(publish(NEWS, *sent[start : start + 100]))
        node.advance(0.01)
    node.cool()
    pages = read_all(node, limits.HISTORY_PAGE_EVENTS_MAX, is_newest_first)
    assert bodies(*pages) == (sent[::-1] if is_newest_first else sent)
    for page in pages:
        assert len(page.events) == 1 or 0 < sum(map(len, bodies(page))) <= limits.HISTORY_PAGE_BYTES
        assert not page.has_gap
    assert node.fetched
    assert node.storage.volume.blocking_reads == 0


@both_directions
@pytest.mark.usefixtures("shared_streams")
def test_entries_of_xadd_are_skipped_a_bounded_number_at_a_time(is_newest_first, monkeypatch):
    monkeypatch.setattr(limits, "HISTORY_PAGE_EVENTS_MAX", 4)
    node = ColdNode(rules=Rules())
    node.connect().do(publish(NEWS, b"x"), *[xadd(NEWS)] * 8, publish(NEWS, b"x"))
    assert [bodies(page) for page in read_all(node, 4, is_newest_first)] == [[b"x"], [], [b"x"]]


def test_events_that_go_between_two_pages_are_reported():
    node = ColdNode(rules=Rules(default=ChannelRule(count=4)))
    client = node.connect()
    client.do(publish(NEWS, b"1", b"2", b"3", b"4"))
    newest, oldest = read(node, 2, True), read(node, 2, False)
    assert (newest.has_gap, oldest.has_gap) == (False, False)
    client.do(publish(NEWS, b"5", b"6"))
    assert not read(node, 2, False, oldest.next_cursor).has_gap
    client.do(publish(NEWS, b"7"))
    older, newer = read(node, 2, True, newest.next_cursor), read(node, 2, False, oldest.next_cursor)
    assert (bodies(older), older.has_gap, older.next_cursor) == ([], True, None)
    assert (bodies(newer), newer.has_gap) == ([b"4", b"5"], True)
    assert [page.has_gap for page in read_all(node, 2, True)] == [False, True]


@both_directions
def test_an_expired_channel_has_a_gap_and_keeps_its_last_id(is_newest_first):
    node = ColdNode(rules=Rules(default=ChannelRule(age_ms=100)))
    client = node.connect()
    client.do(publish(NEWS, b"old"))
    [old] = read(node, 5, True).events
    node.advance(1)
    ask(client, "SET time passes")
    [page] = read_all(node, 5, is_newest_first)
    assert (page.events, page.has_gap, page.last_id) == ([], True, old.id)
    assert not read(node, 5, False, page.last_id).has_gap


@both_directions
def test_one_page_reports_a_restore(is_newest_first):
    node = ColdNode(rules=Rules())
    client = node.connect()
    for _ in range(2):
        client.do(publish(NEWS, b"a", b"b"))
        node.advance(1)
    [oldest] = read(node, 1, False).events
    node.machines[0].store.restore_gaps = RestoreGaps([RestoreGap(oldest.id.ms + 500, 0)])
    assert [page.has_gap for page in read_all(node, 1, is_newest_first)] == [False, False, True, False]


@both_directions
@pytest.mark.parametrize("removal", ["BUS.ERASE news", "DEL news", "FLUSHALL"])
@pytest.mark.usefixtures("shared_streams")
def test_removed_events_are_not_served(removal, is_newest_first):
    node = ColdNode()
    client = node.connect()
    ask(client, "XGROUP CREATE news g $ MKSTREAM")
    client.do(publish(NEWS, b"secret"))
    node.cool()
    assert bodies(read(node, 5, is_newest_first)) == [b"secret"]
    ask(client, removal)
    [page] = read_all(node, 5, is_newest_first)
    assert (page.events, page.has_gap) == ([], True)


def test_cursors_at_the_ends_of_all_ids():
    node = ColdNode(rules=Rules())
    node.connect().do(publish(NEWS, b"x"))
    assert [bodies(read(node, 1, True, cursor)) for cursor in (ID_MIN, ID_MAX)] == [[], [b"x"]]
    assert [bodies(read(node, 1, False, cursor)) for cursor in (ID_MIN, ID_MAX)] == [[b"x"], []]
