"""Presence channels on one node: who is told what, and what the log has of its pages."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus import limits
from riverbus.commands import PresenceMember, PresenceUpdate, Publish
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.members import ADDED, REMOVED, read_member
from riverbus.core.pusher.service import PusherService
from riverbus.messages import Kind, NotAccepted, OutcomeUnknown
from tests.core.fakes import FakeNode
from tests.core.pusher.attending import APP, LISTED, Page, edge_of

ROOM = "presence-room"
CHANNEL = b"1:presence-room"
SMALL = msgspec.structs.replace(APP, members_max=1)


@pytest.fixture
def node(make_node) -> FakeNode:
    return make_node()


@pytest.fixture
def pusher(node: FakeNode) -> PusherService:
    return edge_of(node)


def joined(node: FakeNode, pusher: PusherService, user: str | int, info: object = None) -> Page:
    page = Page(pusher)
    page.join(ROOM, user, info)
    node.settle()
    return page


def members_of(node: FakeNode, channel: bytes) -> list[str]:
    return [member.decode() for member in node.machine(channel).keyspace.tables.presence.members(channel)]


def hang_up(node: FakeNode, page: Page) -> None:
    page.session.on_closed()
    node.settle()


def write(node: FakeNode, command: PresenceUpdate) -> None:
    """As another node would."""
    submit_one(node, node.shard_of(CHANNEL), command)
    node.settle()


def test_a_page_gets_the_list_and_then_the_changes(node: FakeNode, pusher: PusherService) -> None:
    ann = joined(node, pusher, 7, {"name": "Ann"})
    assert ann.take() == [(LISTED, {"presence": {"ids": [7], "hash": {"7": {"name": "Ann"}}, "count": 1}})]
    bob = joined(node, pusher, "bob", 'b",user_info":{}')
    everybody = {"7": {"name": "Ann"}, "bob": 'b",user_info":{}'}
    assert bob.take() == [(LISTED, {"presence": {"ids": [7, "bob"], "hash": everybody, "count": 2}})]
    assert ann.take() == [(ADDED, {"user_id": "bob", "user_info": 'b",user_info":{}'})]
    assert members_of(node, CHANNEL) == ["7", "bob"]
    ann.quit(ROOM)
    node.settle()
    assert bob.take() == [(REMOVED, {"user_id": 7})]
    assert ann.take() == []


def test_a_page_is_subscribed_only_when_the_log_has_its_member(node: FakeNode, pusher: PusherService) -> None:
    page = Page(pusher)
    page.join(ROOM, "ann")
    page.join(ROOM, "ann")
    node.fire_timers()
    node.end_turn()
    assert page.take() == []
    node.settle()
    page.join(ROOM, "ann")
    node.settle()
    assert [event for event, _ in page.take()] == [LISTED, LISTED]


def test_nobody_notices_a_second_page_or_a_reload(node: FakeNode, pusher: PusherService) -> None:
    ann, bob = joined(node, pusher, "ann"), joined(node, pusher, "bob")
    second = joined(node, pusher, "bob")
    hang_up(node, second)
    hang_up(node, bob)
    ann.take()
    node.advance(APP.grace_s - 0.1)
    bob = joined(node, pusher, "bob")
    node.advance(APP.grace_s)
    node.settle()
    assert ann.take() == []
    hang_up(node, bob)
    node.advance(APP.grace_s)
    node.settle()
    assert ann.take() == [(REMOVED, {"user_id": "bob"})]
    assert members_of(node, CHANNEL) == ["ann"]


def test_a_page_that_leaves_does_not_end_the_grace_of_one_that_reloads(node: FakeNode, pusher: PusherService) -> None:
    ann, bob, other = joined(node, pusher, "ann"), joined(node, pusher, "bob"), joined(node, pusher, "bob")
    ann.take()
    hang_up(node, bob)
    other.quit(ROOM)
    node.settle()
    assert ann.take() == []
    node.advance(APP.grace_s)
    node.settle()
    assert ann.take() == [(REMOVED, {"user_id": "bob"})]


def test_who_leaves_before_the_log_knows_leaves_nothing_there(node: FakeNode, pusher: PusherService) -> None:
    for has_hung_up in (False, True):
        page = Page(pusher)
        page.join(ROOM, "ann")
        node.fire_timers()
        if has_hung_up:
            page.session.on_closed()
        else:
            page.quit(ROOM)
        node.settle()
        node.advance(APP.grace_s)
        node.settle()
        assert members_of(node, CHANNEL) == []
        assert page.take() == []


def test_pages_of_all_shards_together_are_subscribed_over_several_turns(
    make_node, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "QUANTUM_US", 2 * 80)
    node = make_node(shards=4)
    pusher = edge_of(node)
    pages = [Page(pusher) for _ in range(40)]
    for number, page in enumerate(pages):
        page.join(f"presence-{number}", "ann")
    counts: list[int] = []
    while sum(counts) < len(pages):
        node.fire_timers()
        node.commit()
        node.end_turn()
        counts.append(sum(LISTED in dict(page.take()) for page in pages))
    assert max(counts) == 4  # a quantum at once, and one in the run queue


def test_members_and_messages_share_one_order(node: FakeNode, pusher: PusherService) -> None:
    ann = joined(node, pusher, "ann")
    ann.take()
    bob = Page(pusher)
    bob.join(ROOM, "bob")
    node.fire_timers()
    submit_one(node, None, Publish(CHANNEL, Kind.PUBLISH, [b'"behind bob"']))
    node.settle()
    assert [event for event, _ in ann.take()] == [ADDED, "message"]


def test_a_slow_page_gets_every_change_from_its_backlog(node: FakeNode, pusher: PusherService) -> None:
    ann = joined(node, pusher, "ann")
    ann.take()
    ann.session.on_blocked()
    joined(node, pusher, "bob")
    joined(node, pusher, "cleo")
    assert ann.take() == []
    ann.session.on_writable()
    node.settle()
    assert [data["user_id"] for _, data in ann.take()] == ["bob", "cleo"]


def test_a_page_with_a_full_backlog_gets_the_current_list_instead_of_changes(
    node: FakeNode, pusher: PusherService
) -> None:
    ann = joined(node, pusher, "ann")
    ann.take()
    node.registry.connections.subscriber_bytes_max = 0
    ann.session.on_blocked()
    bob = joined(node, pusher, "bob")
    bob.quit(ROOM)
    joined(node, pusher, "cleo")
    assert ann.take() == []
    ann.session.on_writable()
    node.settle()
    [(event, data)] = ann.take()
    assert (event, data["presence"]["ids"]) == (LISTED, ["ann", "cleo"])


def test_a_node_that_was_taken_for_dead_says_its_members_again(node: FakeNode, pusher: PusherService) -> None:
    ann, bob = joined(node, pusher, "ann"), joined(node, pusher, "bob")
    ann.take()
    bob.take()
    write(node, PresenceUpdate(7, gone=((CHANNEL, b"ann"), (CHANNEL, b"bob"))))
    assert ann.take() == [(REMOVED, {"user_id": "bob"}), (ADDED, {"user_id": "bob", "user_info": None})]
    assert bob.take() == [(REMOVED, {"user_id": "ann"}), (ADDED, {"user_id": "ann", "user_info": None})]


def test_what_comes_into_force_late_is_put_right(node: FakeNode, pusher: PusherService) -> None:
    """The outcome of a write may be unknown: then it can be in the log, and be applied long after."""
    ann, page = joined(node, pusher, "ann"), Page(pusher)
    ann.take()
    node.refusal = OutcomeUnknown("no answer")
    page.join(ROOM, "bob")
    for _ in range(3):
        node.advance(0.0)
    page.quit(ROOM)
    node.refusal = None
    node.advance(0.3)
    node.settle()
    write(node, PresenceUpdate(7, (PresenceMember(CHANNEL, *read_member('{"user_id":"bob"}')),)))
    assert [event for event, _ in ann.take()] == [ADDED, REMOVED]
    assert members_of(node, CHANNEL) == ["ann"]


def test_a_page_that_comes_back_while_its_end_is_in_doubt_waits_until_that_is_known(
    node: FakeNode, pusher: PusherService
) -> None:
    ann, bob = joined(node, pusher, "ann"), joined(node, pusher, "bob")
    ann.take()
    node.refusal = OutcomeUnknown("no answer")
    bob.quit(ROOM)
    for _ in range(3):
        node.advance(0.0)
    node.refusal = None
    bob.take()
    bob.join(ROOM, "bob")
    submit_one(
        node, node.shard_of(CHANNEL), PresenceUpdate(7, gone=((CHANNEL, b"bob"),))
    )  # it was in the log after all
    node.advance(0.3)
    node.advance(0.3)
    assert bob.take() == []
    node.settle()
    assert [event for event, _ in ann.take()] == [REMOVED, ADDED]
    [(event, data)] = bob.take()
    assert (event, data["presence"]["ids"]) == (LISTED, ["ann", "bob"])


def test_after_a_snapshot_from_another_node_pages_get_the_list_again(
    make_node, node: FakeNode, pusher: PusherService
) -> None:
    ann = joined(node, pusher, "ann")
    ann.take()
    shard, other = node.shard_of(CHANNEL), make_node()
    edge_of(other)
    node.replace_state(shard, other.machines[0])
    node.settle()
    told = [event for event, _ in ann.take()]
    assert told == [LISTED]
    assert members_of(node, CHANNEL) == ["ann"]


def test_without_a_majority_pages_are_sent_elsewhere(node: FakeNode, pusher: PusherService) -> None:
    page = Page(pusher)
    node.refusal = NotAccepted("no leader")
    page.join(ROOM, "ann")
    for _ in range(int(limits.WEB_JOIN_S)):
        assert page.take() == []
        node.advance(1.0)
    node.advance(0.5)
    assert [(event, data["code"]) for event, data in page.take()] == [("pusher:error", 4100)]


def test_a_full_channel_or_cluster_takes_no_further_member(
    node: FakeNode, pusher: PusherService, monkeypatch: pytest.MonkeyPatch
) -> None:
    small = Page(pusher, SMALL)
    small.join(ROOM, "ann")
    node.settle()
    assert [event for event, _ in small.take()] == [LISTED]
    for app in (SMALL, APP):
        page = Page(pusher, app)
        page.join(ROOM, "bob")
        node.settle()
        [(_, data)] = page.take()
        assert (data["type"], data["status"]) == ("LimitReached", 413)
        assert node.registry.counters.dropped["members_full"] == (1 if app is SMALL else 2)
        monkeypatch.setattr(limits, "PRESENCE_MEMBERS_MAX", 1)
        monkeypatch.setattr(limits, "PRESENCE_MEMORY_PERCENT", 0)
    online = Page(pusher)  # nobody waits for this one
    pusher.presence.hold(online.session, b"1:#server-to-user-x", b"")
    again = Page(pusher, SMALL)
    again.join(ROOM, "ann")
    node.settle()
    assert [event for event, _ in again.take()] == [LISTED]


def test_of_members_who_come_at_the_same_time_only_as_many_get_in_as_may(node: FakeNode) -> None:
    few = msgspec.structs.replace(APP, members_max=3)
    pusher = edge_of(node, few)
    pages = [Page(pusher, few) for _ in range(8)]
    for at, page in enumerate(pages):
        page.join(ROOM, f"user-{at // 2}")  # each has two pages
    for _ in range(3):
        node.settle()
    assert [page.take()[0][0] for page in pages] == [LISTED] * 6 + ["pusher:subscription_error"] * 2
    assert members_of(node, CHANNEL) == ["user-0", "user-1", "user-2"]


_UNSOUND = (
    *(None, "", "7", "[]", "{}", '{"user_id":null}', '{"user_id":""}', '{"user_id":"x"', '{"user_id":1.5}'),
    *('{"user_id":"%s"}' % ("x" * 129), '{"user_id":1,"user_info":"%s"}' % ("x" * 3000)),
    *("[" * 60_000, '{"user_id":1,"user_info":%s}' % ("[" * 60_000)),
)


@pytest.mark.parametrize("channel_data", _UNSOUND, ids=lambda data: str(data)[:30])
def test_a_member_without_a_sound_id_is_refused(
    node: FakeNode, pusher: PusherService, channel_data: str | None
) -> None:
    page = Page(pusher)
    page.join_as(ROOM, channel_data)
    node.settle()
    assert [(event, data["type"]) for event, data in page.take()] == [("pusher:subscription_error", "AuthError")]
    assert members_of(node, CHANNEL) == []


def test_the_signature_covers_who_the_member_is(node: FakeNode, pusher: PusherService) -> None:
    page = Page(pusher)
    page.join(ROOM, "ann")
    node.settle()
    wanted = [PresenceMember(CHANNEL, *read_member('{"user_id":"ann","user_info":null}'))]
    members = node.machine(CHANNEL).keyspace.tables.presence.members(CHANNEL)
    assert [(member, present.info) for member, present in members.items()] == [each[1:3] for each in wanted]


_json = st.recursive(
    st.none() | st.booleans() | st.integers() | st.text(),
    lambda part: st.lists(part) | st.dictionaries(st.text(), part),
)


def test_whatever_an_app_says_of_a_member_reaches_the_pages_as_it_was(node: FakeNode, pusher: PusherService) -> None:
    @settings(max_examples=60, deadline=None)
    @given(st.text() | st.integers(), _json, st.booleans())
    def check(user: str | int, info: object, is_ascii: bool) -> None:
        page = Page(pusher)
        page.join_as(ROOM, json.dumps({"user_info": info, "user_id": user}, ensure_ascii=is_ascii))
        node.settle()
        [(event, data)] = page.take()
        page.quit(ROOM)
        node.settle()
        if event == LISTED:
            assert data == {"presence": {"ids": [user], "hash": {str(user): info}, "count": 1}}
        else:
            assert user == "" or len(str(user)) > 128 or len(json.dumps(info)) > 1000

    check()


def infos(events: list[tuple[str, Any]]) -> list[tuple[str, Any]]:
    """What is said of Bob, by himself or in a list."""
    return [(event, of["presence"]["hash"]["bob"] if event == LISTED else of.get("user_info")) for event, of in events]


@pytest.mark.parametrize("reloads", [False, True])
def test_a_user_who_comes_back_at_once_is_seen_as_he_was_signed_last(
    node: FakeNode, pusher: PusherService, reloads: bool
) -> None:
    ann, bob = joined(node, pusher, "ann"), joined(node, pusher, "bob", "old")
    ann.take(), bob.take()
    if reloads:
        hang_up(node, bob)
        bob = Page(pusher)
    else:
        bob.quit(ROOM)
    bob.join(ROOM, "bob", "new")
    node.settle()
    assert infos(ann.take()) == [(REMOVED, None), (ADDED, "new")]
    assert infos(bob.take()) == [(LISTED, "new")]


def test_a_user_is_seen_as_he_came_and_each_page_sees_itself(node: FakeNode, pusher: PusherService) -> None:
    ann, first = joined(node, pusher, "ann"), joined(node, pusher, "bob", "first")
    ann.take()
    second = joined(node, pusher, "bob", "second")
    assert infos(second.take()) == [(LISTED, "second")]
    assert ann.take() == []
    first.quit(ROOM)
    node.settle()
    assert ann.take() == second.take() == []  # closing a tab is nothing that others see


def test_a_user_who_comes_back_at_another_node_is_seen_as_he_was_signed_last(
    node: FakeNode, pusher: PusherService
) -> None:
    ann = joined(node, pusher, "ann")
    write(node, PresenceUpdate(8, (PresenceMember(CHANNEL, *read_member('{"user_id":"bob","user_info":"old"}')),)))
    bob = joined(node, pusher, "bob", "new")
    assert infos(bob.take()) == [(LISTED, "new")]
    ann.take()
    write(node, PresenceUpdate(8, gone=((CHANNEL, b"bob"),)))
    assert infos(ann.take()) == [(REMOVED, None), (ADDED, "new")]
