"""Where pages with a name go on: at their own mark, or at that of their node; bounded, forgotten, and in snapshots."""

from __future__ import annotations

from typing import cast

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus.commands import (
    COUNTS,
    CountSubscribers,
    Hook,
    HooksSeen,
    PresenceMember,
    PresenceUpdate,
    QueueHooks,
    WebClientLeft,
    WebClientOpen,
    WebClientsAt,
    WebClientsLost,
)
from riverbus.core.model.levels import KNOWN_SOCKETS, NEWEST_HOOKS
from riverbus.core.model.presence import WebOffset
from riverbus.core.model.rules import Rules
from riverbus.core.state.operations import AnyCommand
from riverbus.core.state.restore import Restore
from riverbus.limits import WEB_AWAY_MS, WEB_SOCKETS_MAX
from tests.core.state.shard import Shard, fields_of, limit_table


def opened(shard: Shard, page: bytes, socket: bytes, origin: int = 1, mark: tuple[int, ...] = (9, 9)) -> WebOffset:
    shard.do(WebClientOpen(page, socket, origin, mark))
    assert shard.last is not None
    return cast(WebOffset, shard.last.outcome)


def test_a_page_goes_on_where_it_was_and_keeps_its_sockets(shard: Shard) -> None:
    assert opened(shard, b"p", b"1", mark=(5, 6)) == WebOffset((5, 6), (b"1",), (), 1, 1, 0)
    assert shard.do(WebClientLeft(b"p", b"1", (7, 8), (3,))) == 1
    assert opened(shard, b"p", b"2", 2) == WebOffset((7, 8), (b"1", b"2"), (3,), 2, 2, 0)
    assert shard.do(WebClientLeft(b"p", b"1", (9, 9), ())) == 0
    assert shard.do(WebClientLeft(b"p", b"2")) == 1
    for number in range(3, 20):
        place = opened(shard, b"p", b"%d" % number)
    assert place.mark == (7, 8)
    assert place.sockets == tuple(b"%d" % number for number in range(20 - WEB_SOCKETS_MAX, 20))


def test_what_is_said_again_changes_nothing(shard: Shard) -> None:
    first = opened(shard, b"p", b"1", mark=(5, 6))
    assert opened(shard, b"p", b"1", mark=(7, 7)) == first
    for _ in range(2):
        shard.do(WebClientLeft(b"p", b"1", (7, 8), (3,)))
    assert opened(shard, b"p", b"2").mark == (7, 8)


def test_a_page_whose_node_is_gone_goes_on_where_the_last_of_its_pages_was(shard: Shard) -> None:
    opened(shard, b"early", b"1", mark=(5, 6))
    shard.do(WebClientsAt(1, 1, (7, 5)))
    opened(shard, b"late", b"2", mark=(6, 6))
    assert opened(shard, b"early", b"3", 2) == WebOffset((7, 6), (b"1", b"3"), None, 3, 2, 0)
    assert shard.do(WebClientsLost(1, (b"early", b"late", b"nobody"))) == 1
    assert opened(shard, b"late", b"2") == WebOffset((6, 6), (b"2",), None, 4, 1, 0)  # it was only cut off
    assert opened(shard, b"late", b"4", 2) == WebOffset((6, 6), (b"2", b"4"), None, 5, 2, 0)


def test_a_page_is_forgotten_after_some_time_but_not_while_it_is_connected(shard: Shard) -> None:
    for page in (b"away", b"here"):
        opened(shard, page, b"1", mark=(1, 1))
    shard.do(WebClientLeft(b"away", b"1", (2, 2), ()))
    shard.tick(WEB_AWAY_MS)
    assert opened(shard, b"here", b"2").mark == (1, 1)
    assert opened(shard, b"away", b"2").mark == (9, 9)
    shard.do(WebClientsLost(1, (b"here", b"away")))
    shard.tick(WEB_AWAY_MS)
    shard.do(WebClientLeft(b"here", b"2", (8, 8), (1,)))  # its node was only cut off
    assert opened(shard, b"here", b"3").mark == (8, 8)
    assert list(shard.machine.keyspace.tables.web_clients.offsets) == [b"here"]


def test_if_there_are_too_many_those_go_that_have_been_away_longest(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_table(monkeypatch, "WEB_OFFSETS", 2)
    shard = Shard()
    for page in (b"a", b"b"):
        opened(shard, page, b"1")
        shard.do(WebClientLeft(page, b"1", (2, 2), ()))
    opened(shard, b"c", b"1")
    assert list(shard.machine.keyspace.tables.web_clients.offsets) == [b"b", b"c"]
    opened(shard, b"d", b"1")
    assert shard.do(WebClientOpen(b"e", b"1", 1, (1, 1))) is None
    assert shard.do(WebClientLeft(b"e", b"1", (1, 1), ())) == 0


def test_hooks_that_are_written_again_are_queued_once_and_leave_half_of_the_room(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    limit_table(monkeypatch, "HOOKS", 6)
    shard = Shard(level=NEWEST_HOOKS - 1)
    hooks = (Hook("client_event", b"c"),) * 2
    assert [shard.do(HooksSeen(1, 1, hooks)) for _ in range(2)] == [2, 0]
    assert shard.do(HooksSeen(1, 2, hooks)) == 0
    assert shard.do(HooksSeen(2, 1, hooks[:1])) == 1
    assert shard.do(HooksSeen(1, 1, hooks)) == 0
    assert (len(shard.machine.keyspace.tables.hooks.waiting), shard.machine.keyspace.tables.hooks.dropped) == (3, 2)


def test_new_client_events_evict_older_ones_and_no_hook_about_presence(monkeypatch: pytest.MonkeyPatch) -> None:
    limit_table(monkeypatch, "HOOKS", 6)
    shard = Shard()
    shard.do(QueueHooks((Hook("member_added", b"c"),) * 3))
    hooks = (Hook("client_event", b"c"),) * 2
    assert [shard.do(HooksSeen(1, sequence, hooks)) for sequence in (1, 1, 2, 3)] == [2, 0, 2, 2]
    assert list(shard.machine.keyspace.tables.hooks.waiting.values()) == [1, 2, 3, 7, 8, 9]


def test_a_new_number_of_subscribers_is_a_hook_and_so_is_none_when_the_last_page_has_gone(shard: Shard) -> None:
    shard.do(PresenceUpdate(1, (PresenceMember(b"c", b"", hooks=COUNTS), PresenceMember(b"d", b""))))
    for count in (3, 3, 0, 5):
        shard.do(CountSubscribers(((b"c", count), (b"d", count))))
    shard.do(PresenceUpdate(1, gone=((b"c", b""), (b"d", b""))))
    assert shard.do(CountSubscribers(((b"c", 1),))) == 0
    assert [(hook.name, hook.channel, fields_of(hook)) for _, hook in shard.machine.keyspace.tables.hooks.waiting] == [
        ("subscription_count", b"c", b'{"subscription_count":%d}' % count) for count in (3, 0, 5, 0)
    ]


names, numbers = st.sampled_from([b"p", b"q", b"r"]), st.integers(1, 3)
marks = st.tuples(st.integers(1, 9), st.integers(1, 9))
sockets = st.sampled_from([b"1", b"2"])
commands = (
    st.builds(WebClientOpen, names, sockets, numbers, marks)
    | st.builds(WebClientLeft, names, sockets, marks | st.just(()), st.none() | st.just((1, 2)))
    | st.builds(WebClientsAt, numbers, numbers, marks)
    | st.builds(WebClientsLost, numbers, st.lists(names).map(tuple))
    | st.builds(HooksSeen, numbers, numbers, st.just((Hook("client_event", b"c"),)))
    | st.builds(PresenceUpdate, numbers, st.just((PresenceMember(b"c", b"", hooks=COUNTS),)))
    | st.builds(CountSubscribers, st.tuples(st.tuples(st.just(b"c"), numbers)))
)


def seen(shard: Shard) -> object:
    pages, hooks = shard.machine.keyspace.tables.web_clients, shard.machine.keyspace.tables.hooks
    state = (
        list(pages.offsets.items()),
        list(pages.away),
        [(origin, *floor) for origin, floor in pages.floors.items()],
        pages.opened,
        list(hooks.sequences.items()),
    )
    return *state, dict(shard.machine.keyspace.tables.presence.counted), shard.machine.store.memory_bytes


def restored(shard: Shard, writer) -> Shard:
    copy, restore = Shard(Rules()), Restore(Rules())
    for piece in iter(lambda: writer.next_slice(100), None):
        restore.feed(piece)
    copy.machine, copy.at_ms = restore.finish(), shard.at_ms
    return copy


@settings(max_examples=100, deadline=None)
@given(
    before=st.lists(commands, max_size=12), after=st.lists(commands, max_size=8), later_ms=st.integers(1, WEB_AWAY_MS)
)
@pytest.mark.full
def test_a_snapshot_has_the_places_of_when_it_began(
    before: list[AnyCommand], after: list[AnyCommand], later_ms: int
) -> None:
    shard = Shard(Rules())
    for command in before:
        shard.do(command)
        shard.tick(later_ms // 3)
    at_begin, writer = seen(shard), shard.machine.begin_snapshot()
    for command in after:
        shard.do(command)
    copy = restored(shard, writer)
    copy.machine.invariants()
    assert seen(copy) == at_begin
    for command in after:  # in the order in which pages went, too
        copy.do(command)
    assert seen(copy) == seen(shard)
    assert copy.machine.running_hash == shard.machine.running_hash


def test_two_connections_that_retry_in_turn_push_out_no_earlier_socket(shard: Shard) -> None:
    for socket in (b"1", *(b"2", b"3") * WEB_SOCKETS_MAX):
        place = opened(shard, b"p", socket)
    repeated = (b"2", b"3") * (WEB_SOCKETS_MAX // 2)  # old logs keep their results
    assert place.sockets == ((b"1", b"2", b"3") if shard.machine.level >= 7 else repeated)


@pytest.mark.parametrize("lag", [0, 1], ids=["each ends before the next", "each ends after the next has begun"])
def test_failed_connection_attempts_push_out_no_socket_that_the_page_knew(shard: Shard, lag: int) -> None:
    opened(shard, b"p", b"known", mark=(5, 6))
    shard.do(WebClientLeft(b"p", b"known", (7, 8), (3,)))
    attempts = [b"%d" % number for number in range(2 * WEB_SOCKETS_MAX)]
    for number, socket in enumerate(attempts):
        opened(shard, b"p", socket, origin=1 + number % 2)
        shard.do(WebClientLeft(b"p", b"%d" % (number - lag)))
    place = opened(shard, b"p", b"new")
    assert place.mark == (7, 8)
    if shard.machine.level >= KNOWN_SOCKETS:
        assert place.sockets == (b"known", *attempts[len(attempts) - lag :], b"new")
    else:
        assert place.sockets == (*attempts[1 - WEB_SOCKETS_MAX :], b"new")


def test_a_replica_from_a_snapshot_forgets_the_same_pages_after_an_absent_page_has_changed() -> None:
    shard = Shard(Rules())
    opened(shard, b"first", b"1")
    opened(shard, b"first", b"2")
    shard.do(WebClientLeft(b"first", b"2", (1, 1), ()))
    shard.tick(WEB_AWAY_MS // 2)
    opened(shard, b"second", b"1")
    shard.do(WebClientLeft(b"second", b"1", (1, 1), ()))
    shard.do(WebClientLeft(b"first", b"1"))  # moves it behind the second
    shard.tick(WEB_AWAY_MS // 2 + 1)
    opened(shard, b"second", b"2")
    copy = restored(shard, shard.machine.begin_snapshot())
    for each in (shard, copy):
        opened(each, b"third", b"1")
    assert seen(copy) == seen(shard)
