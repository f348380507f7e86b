"""Webhooks: what is posted to whom, in which order, how often, and what the log still has."""

from __future__ import annotations

import hmac
from collections.abc import Callable, Mapping
from typing import Any

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from riverbus import limits
from riverbus.commands import Hook, Publish, QueueHooks
from riverbus.core.model.counters import HOOK_REFUSED
from riverbus.core.model.status import WebhookFailures, WebhookStatus
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.ports import HookAnswer
from riverbus.core.pusher.service import PusherService
from riverbus.limits import HOOKS_AT_ONCE
from riverbus.messages import Kind
from riverbus.messages.pusher import App, ClientEvent, Webhook
from tests.core.fakes import FakeNode
from tests.core.pusher.attending import APP, Page, edge_of
from tests.core.shapes import SHAPES
from tests.core.state.shard import limit_table

URL, OTHER = "https://a.example/hook", "https://b.example/hook"
TAKEN, REFUSED = HookAnswer(200), HookAnswer(500)


class FakePoster:
    """Webhooks that answer when `answer` is called."""

    def __init__(self) -> None:
        self.requests: list[tuple[str, Mapping[str, str], bytes]] = []
        self.waiting: list[Callable[[HookAnswer], None]] = []

    def post(self, url: str, headers: Mapping[str, str], body: bytes, done: Callable[[HookAnswer], None]) -> None:
        self.requests.append((url, headers, body))
        self.waiting.append(done)

    def answer(self, is_taken: bool = True) -> None:
        waiting, self.waiting = self.waiting, []
        for done in waiting:
            done(TAKEN if is_taken else REFUSED)

    def take(self) -> list[dict[str, Any]]:
        """The events posted since the last call."""
        requests, self.requests = self.requests, []
        return [event for _, _, body in requests for event in msgspec.json.decode(body)["events"]]


@pytest.fixture
def node(make_node) -> FakeNode:
    return make_node()


def edge_with(node: FakeNode, *webhooks: Webhook) -> tuple[PusherService, FakePoster, App]:
    app = msgspec.structs.replace(APP, webhooks=webhooks)
    pusher = edge_of(node, app)
    poster = pusher.hooks.poster = FakePoster()
    return pusher, poster, app


def waiting(node: FakeNode) -> int:
    return sum(len(machine.keyspace.tables.hooks.waiting) for machine in node.machines)


def settle_all(node: FakeNode, poster: FakePoster) -> list[dict[str, Any]]:
    """Let webhooks take all, and the log know it."""
    events = []
    for _ in range(6):
        node.settle()
        events += poster.take()
        poster.answer()
        node.advance(0.3)
    return events


def test_a_webhook_gets_a_signed_request_for_each_event(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL))
    page = Page(pusher, app)
    page.join("presence-room", 7)
    node.settle()
    [(url, headers, body)] = poster.requests
    assert (url, headers["X-Pusher-Key"]) == (URL, "key")
    assert headers["X-Riverbus-Hook"].split("-")[:2] == [str(node.shard_of(b"1:presence-room")), "1"]
    assert headers["X-Pusher-Signature"] == hmac.new(b"secret", body, "sha256").hexdigest()
    assert msgspec.json.decode(body)["time_ms"] == node.wall_ms()
    page.session.handle([ClientEvent("client-x", "presence-room", msgspec.Raw(b'{"a":"\xff"}'))])
    page.quit("presence-room")
    room = {"channel": "presence-room"}
    said = {"event": "client-x", "data": '{"a":"\ufffd"}', "socket_id": page.session.socket_id, "user_id": "7"}
    events = settle_all(node, poster)
    assert events[0] == {"name": "channel_occupied", **room}
    assert sorted(events[1:], key=lambda event: str(event["name"])) == [
        {"name": "channel_vacated", **room},
        {"name": "client_event", **room, **said},
        {"name": "member_added", **room, "user_id": "7"},
        {"name": "member_removed", **room, "user_id": "7"},
    ]
    assert not waiting(node)


def test_while_a_secret_is_changed_a_refused_hook_comes_again_with_the_other_signature(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL))
    pusher.configure([msgspec.structs.replace(app, secret="new", old_secret="old")])
    Page(pusher, pusher.apps[app.key]).join_as("lobby", None)
    node.settle()
    for pause_s in (1, 2, 4):
        poster.answer(is_taken=False)
        node.advance(pause_s)
    signed = [headers["X-Pusher-Signature"] for _, headers, _ in poster.requests]
    bodies = [body for _, _, body in poster.requests]
    secrets = (b"new", b"old", b"new", b"old")
    assert signed == [hmac.new(*each, "sha256").hexdigest() for each in zip(secrets, bodies, strict=True)]


def test_during_a_rotation_requests_keep_the_secret_that_the_receiver_accepts(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL))
    pusher.configure([msgspec.structs.replace(app, secret="new", old_secret="old")])
    queue(node, *[0] * 20)
    for known in [b"old"] * 11 + [b"new"] * 11:
        _, headers, body = poster.requests[-1]
        poster.answer(headers["X-Pusher-Signature"] == hmac.new(known, body, "sha256").hexdigest())
        node.advance(limits.HOOK_RETRY_S)
        node.settle()
    assert (len(poster.requests), waiting(node)) == (22, 0)


def test_a_webhook_gets_only_what_it_asks_for(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL, events=("channel_*",), channels="chat*"))
    page = Page(pusher, app)
    for channel in ("chat", "other", "presence-chat"):
        page.join(channel, "ann")
    assert [event["channel"] for event in settle_all(node, poster)] == ["chat"]
    assert not waiting(node)


def test_a_reload_repeats_nothing_to_webhooks_that_stay_and_new_ones_get_what_waits(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL), Webhook(url="https://wrong.example"))
    Page(pusher, app).join_as("lobby", None)
    node.settle()
    assert [url for url, _, _ in poster.requests] == [URL, "https://wrong.example"]
    poster.requests.clear()
    pusher.configure([msgspec.structs.replace(app, data_max=5)])
    node.advance(2)
    assert poster.requests == []
    pusher.configure([msgspec.structs.replace(app, webhooks=(Webhook(url=URL), Webhook(url=OTHER)))])
    node.advance(2)
    assert [url for url, _, _ in poster.requests] == [OTHER]
    poster.answer()
    node.advance(1)
    node.settle()
    assert waiting(node) == 0
    assert len(poster.requests) == 1


def test_a_webhook_that_is_added_later_knows_of_the_pages_that_are_there(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node)
    early = Page(pusher, app)
    early.join_as("lobby", None)
    node.settle()
    pusher.configure([msgspec.structs.replace(app, webhooks=(Webhook(url=URL),))])
    assert settle_all(node, poster) == [{"name": "channel_occupied", "channel": "lobby"}]
    late = Page(pusher, pusher.apps[app.key])
    late.join_as("lobby", None)
    late.quit("lobby")
    assert settle_all(node, poster) == []
    early.quit("lobby")
    assert settle_all(node, poster) == [{"name": "channel_vacated", "channel": "lobby"}]


def test_hooks_of_a_channel_come_in_order_and_a_refused_one_holds_up_only_its_channel(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL, events=("member_*",)))
    pages = [Page(pusher, app) for _ in range(3)]
    for page, user in zip(pages, "abc", strict=True):
        page.join("presence-one", user)
    node.settle()
    assert [event["user_id"] for event in poster.take()] == ["a"]
    poster.answer(is_taken=False)
    pages[0].join("presence-two", "x")
    node.settle()
    assert [event["user_id"] for event in poster.take()] == ["x"]
    poster.answer()
    node.settle()
    assert poster.take() == []
    node.advance(1.0)
    assert [event["user_id"] for event in settle_all(node, poster)] == ["a", "b", "c"]
    assert not waiting(node)


def test_hooks_that_are_ready_share_a_request_and_refused_ones_come_in_smaller_ones(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL, events=("member_*",), batch=5))
    pages = [Page(pusher, app) for _ in range(9)]
    for at, page in enumerate(pages):
        page.join(f"presence-{at % 3}", f"user-{at}")
    node.settle()
    node.advance(limits.HOOK_FILL_S)
    bodies = [msgspec.json.decode(body)["events"] for _, _, body in poster.requests]
    names = [headers["X-Riverbus-Hook"].split(",") for _, headers, _ in poster.requests]
    assert [len(events) for events in bodies] == [len(each) for each in names]
    assert max(map(len, bodies)) > 1
    poster.requests.clear()
    poster.answer(is_taken=False)
    node.advance(1.0)
    again = [headers["X-Riverbus-Hook"].split(",") for _, headers, _ in poster.requests]
    assert 0 < max(len(each) for each in again if names[0][0] in each) < len(names[0])
    users = [event["user_id"] for event in settle_all(node, poster)]
    for _ in range(8):
        node.advance(1.0)
        users += [event["user_id"] for event in settle_all(node, poster)]
    assert sorted(users) == [f"user-{at}" for at in range(9)]
    for room in range(3):
        assert [user for user in users if int(user[-1]) % 3 == room] == [f"user-{at}" for at in range(room, 9, 3)]
    assert not waiting(node)


def test_a_cache_channel_without_an_event_is_told_once_in_some_seconds(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL, events=("cache_miss",)))
    for _ in range(3):
        Page(pusher, app).join("cache-news", "ann")
    assert settle_all(node, poster) == [{"name": "cache_miss", "channel": "cache-news"}]
    node.advance(10.0)
    node.settle()
    Page(pusher, app).join("presence-cache-news", "ann")
    Page(pusher, app).join("cache-news", "ann")
    assert len(settle_all(node, poster)) == 2
    submit_one(node, None, Publish(b"1:cache-news", Kind.PUBLISH, [b"1"]))
    node.advance(10.0)
    node.settle()
    Page(pusher, app).join("cache-news", "ann")
    assert settle_all(node, poster) == []


def test_requests_that_another_webhook_accepts_do_not_shorten_the_wait_of_a_day(node: FakeNode) -> None:
    secret = "https://ann:secret@a.example/hook?key=secret"
    pusher, poster, app = edge_with(node, Webhook(url=secret, retry_s=10.0), Webhook(url=OTHER))
    Page(pusher, app).join("chat", "ann")
    node.settle()
    for _ in range(40):
        for (url, _, _), done in zip(poster.requests, poster.waiting, strict=True):
            done(TAKEN if url == OTHER else REFUSED)
        poster.requests, poster.waiting = [], []
        assert waiting(node) == 1
        node.advance(0.5)
        node.settle()
    node.advance(limits.HOOK_OUTAGE_S_MAX)
    node.settle()
    poster.answer(is_taken=False)
    node.advance(0.5)
    node.settle()
    assert not waiting(node)
    assert node.registry.counters.dropped[HOOK_REFUSED] == 1
    assert node.registry.counters.last_dropped[HOOK_REFUSED] == URL


def test_hooks_for_which_the_log_has_no_room_are_counted(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    limit_table(monkeypatch, "HOOKS", 3)
    pusher, poster, app = edge_with(node, Webhook(url=URL))
    page = Page(pusher, app)
    for _ in range(5):
        page.join("chat", "ann")
        node.settle()
        page.quit("chat")
        node.settle()
    assert poster.take() == [{"name": "channel_occupied", "channel": "chat"}]
    assert node.registry.counters.dropped[HOOK_REFUSED] == 7


def test_a_new_leader_posts_what_the_log_has(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL))
    node.is_leader = False
    Page(pusher, app).join("chat", "ann")
    node.settle()
    node.advance(1.0)
    assert poster.take() == []
    node.is_leader = True
    node.advance(1.0)
    assert [event["name"] for event in poster.take()] == ["channel_occupied"]
    node.is_leader = False
    node.advance(1.0)
    poster.answer(is_taken=False)
    node.advance(1.0)
    assert waiting(node) == 1
    node.is_leader = True
    node.advance(1.0)
    assert [event["name"] for event in settle_all(node, poster)] == ["channel_occupied"]
    assert not waiting(node)


def test_a_webhook_gets_a_bounded_number_of_requests_at_once_and_few_while_it_is_down(node: FakeNode) -> None:
    _, poster, _ = edge_with(node, Webhook(url=URL))
    queue(node, *range(200))
    assert len(poster.waiting) == HOOKS_AT_ONCE
    for _ in range(50):
        poster.answer(is_taken=False)
    assert len(poster.requests) == limits.HOOK_DOWN_AFTER + HOOKS_AT_ONCE


STEPS = st.one_of(
    st.tuples(st.just("toggle"), st.integers(0, 5)),  # the page comes into a channel, or leaves it
    st.tuples(st.sampled_from(["take", "refuse"]), st.integers(0, 5)),  # one of the requests
    st.tuples(st.sampled_from(["wait", "lead"]), st.integers(0, 2)),
)


@settings(max_examples=150, deadline=None)
@given(st.sampled_from(SHAPES), st.lists(STEPS, max_size=60), st.integers(1, 4))
@example(SHAPES[0], [("toggle", 0), *[("wait", 2)] * 50], 1)
@pytest.mark.full
def test_whatever_a_webhook_answers_it_gets_each_hook_in_order(shape, steps: list[tuple[str, int]], batch: int) -> None:
    node = FakeNode(None, *shape)
    pusher, poster, app = edge_with(node, Webhook(url=URL, events=("channel_*",), batch=batch, concurrency=2))
    page = Page(pusher, app)
    inside: set[int] = set()
    made: dict[str, list[str]] = {}
    for what, number in steps:
        page.session.handle([])  # a silent page would be disconnected, which vacates its channels
        if what == "toggle":
            if number in inside:
                page.quit(f"room-{number}")
            else:
                page.join(f"room-{number}", "ann")
            inside ^= {number}
            made.setdefault(f"room-{number}", []).append("occupied" if number in inside else "vacated")
            node.settle()
        elif what == "wait":
            node.advance(float(number))
        elif what == "lead":
            node.is_leader = number > 0
            node.advance(1.0)
        elif number < len(poster.waiting):
            poster.waiting.pop(number)(TAKEN if what == "take" else REFUSED)
    node.is_leader = True
    for _ in range(40):
        node.advance(2.0)
        node.settle()
        poster.answer()
    assert not waiting(node)
    came: dict[str, list[str]] = {}
    seen = set()
    for _, headers, body in poster.requests:
        for name, event in zip(headers["X-Riverbus-Hook"].split(","), msgspec.json.decode(body)["events"], strict=True):
            if name not in seen:  # one that was refused, or posted by two leaders, comes again
                came.setdefault(event["channel"], []).append(event["name"].removeprefix("channel_"))
            seen.add(name)
    assert came == made


def test_a_stuck_webhook_loses_its_own_oldest_hooks_and_none_of_another(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    limit_table(monkeypatch, "HOOKS", 6)
    pusher, poster, app = edge_with(node, *[Webhook(url=url, events=("client_event",)) for url in (URL, OTHER)])
    page = Page(pusher, app)
    page.join_as("private-room", None)
    taken, stuck = [], []
    for number in range(9):
        page.session.handle([ClientEvent(f"client-{number}", "private-room", msgspec.Raw(b"{}"))])
        node.settle()
        for (url, _, body), done in zip(poster.requests, poster.waiting, strict=True):
            if url == URL:
                stuck.append(done)
            else:
                taken += msgspec.json.decode(body)["events"]
                done(TAKEN)
        poster.requests, poster.waiting = [], []
    assert [event["event"] for event in taken] == [f"client-{number}" for number in range(9)]
    poster.waiting = stuck
    poster.answer(is_taken=False)
    assert [event["event"] for event in settle_all(node, poster)] == ["client-6", "client-7", "client-8"]
    assert node.registry.counters.dropped[HOOK_REFUSED] == 6
    assert node.registry.counters.last_dropped[HOOK_REFUSED] == URL
    assert not waiting(node)


def test_a_hook_is_still_tried_after_most_of_a_day(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL, retry_s=86_400.0))
    Page(pusher, app).join("chat", "ann")
    node.settle()
    for _ in range(1200):
        poster.answer(is_taken=False)
        node.advance(limits.HOOK_RETRY_S_MAX)
    assert len(poster.take()) == 1201


def test_a_cache_miss_beyond_the_rate_of_hooks_is_counted(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HOOKS_SEEN_PER_SECOND", 1)
    pusher, poster, app = edge_with(node, Webhook(url=URL, events=("cache_miss",)))
    for channel in ("cache-a", "cache-b"):
        Page(pusher, app).join_as(channel, None)
    assert len(settle_all(node, poster)) == 1
    assert node.registry.counters.dropped[HOOK_REFUSED] == 1


def test_a_long_queue_is_read_and_handed_over_in_steps_and_keeps_its_order(node: FakeNode) -> None:
    pusher, poster, app = edge_with(node, Webhook(url=URL))
    hooks = tuple(Hook("member_added", b"1:chat", b'{"user_id":%d}' % number) for number in range(700))
    submit_one(node, 0, QueueHooks(hooks[:600]))
    node.settle()
    assert pusher.hooks._led[0].seen == limits.TABLE_ROWS_PER_STEP
    node.advance(0.1)
    node.advance(0.1)
    for url in ("https://wrong.example", OTHER):
        pusher.configure([msgspec.structs.replace(app, webhooks=(Webhook(url=url, batch=100),))])
    poster.take()
    submit_one(node, 0, QueueHooks(hooks[600:]))
    for _ in range(20):
        node.settle()
        poster.answer()
        node.advance(0.1)
    assert {url for url, _, _ in poster.requests} == {OTHER}
    assert [event["user_id"] for event in poster.take()] == list(range(700))
    assert not waiting(node)


def test_each_app_gets_its_share_of_the_rate_of_hooks(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "HOOKS_SEEN_PER_SECOND", 10)
    pusher = edge_of(node, APP)
    pusher.configure([msgspec.structs.replace(APP, id=it, key=it, prefix=f"prod:{it}:".encode()) for it in "ab"])
    add = pusher.client_webhook_events.add
    hooks = Hook("client_event", b"prod:a:room"), Hook("client_event", b"prod:b:room")
    assert [sum(add(hook, lambda _: None) for _ in range(20)) for hook in hooks] == [10, 5]


def queue(node: FakeNode, *rooms: int) -> None:
    hooks = tuple(Hook("channel_occupied", b"1:room-%d" % room, b"{}") for room in rooms)
    submit_one(node, 0, QueueHooks(hooks), lambda _: None)
    node.settle()


@pytest.mark.parametrize("concurrency", [1, 64])
def test_a_webhook_gets_as_many_requests_at_once_as_it_asks_for(node: FakeNode, concurrency: int) -> None:
    _, poster, _ = edge_with(node, Webhook(url=URL, concurrency=concurrency))
    queue(node, *range(200))
    for _ in range(3):
        assert len(poster.waiting) == concurrency
        poster.answer()


@pytest.mark.parametrize(("change", "more"), [({"concurrency": 3}, 2), ({"batch": 100}, 0), ({"retry_s": 9.0}, 0)])
def test_tuning_a_webhook_neither_repeats_nor_overtakes_a_request(node: FakeNode, change: dict, more: int) -> None:
    webhook = Webhook(url=URL, concurrency=1)
    pusher, poster, app = edge_with(node, webhook)
    queue(node, 0, 0, 1, 2)
    pusher.configure([msgspec.structs.replace(app, webhooks=(msgspec.structs.replace(webhook, **change),))])
    node.advance(1)
    assert [event["channel"] for event in poster.take()] == [f"room-{room}" for room in range(1 + more)]
    assert len(settle_all(node, poster)) == 3 - more


def test_a_batch_fills_for_a_moment_though_slots_are_free(node: FakeNode) -> None:
    _, poster, _ = edge_with(node, Webhook(url=URL, batch=100))
    for _ in range(2):  # the second batch begins behind a request in flight
        for room in range(4):
            queue(node, room)
            poster.answer()
            assert not poster.requests
            node.advance(0.26 * limits.HOOK_FILL_S)
        assert (len(poster.requests), len(poster.take())) == (1, 4)


def test_the_backlog_of_a_busy_channel_leaves_in_full_batches_without_pauses(node: FakeNode) -> None:
    _, poster, _ = edge_with(node, Webhook(url=URL, batch=20))
    queue(node, *[0] * 100)
    node.advance(limits.HOOK_FILL_S)
    for other in range(1, 6):
        assert [event["channel"] for event in poster.take()] == ["room-0"] * 20
        queue(node, other)
        poster.answer()


def test_the_status_has_the_age_of_the_oldest_hook_until_it_is_taken(node: FakeNode) -> None:
    secret_url = URL.replace("//", "//ann:secret@") + "?key=secret"
    pusher, poster, app = edge_with(node, Webhook(url=OTHER, channels="none"), Webhook(url=secret_url))
    for _ in range(2):
        queue(node, 0)
        node.advance(0.4)
    assert pusher.hooks.status() == {app.id: WebhookStatus(800, URL, waiting=2)}
    poster.answer()
    poster.waiting.pop()(HookAnswer(error="no route to key=secret"))
    failing = WebhookFailures(URL, "no route to **********", is_failing=True, dropped=0, waiting=1, oldest_ms=400)
    assert pusher.hooks.status() == {app.id: WebhookStatus(400, URL, (failing,), 1)}
    settle_all(node, poster)
    assert pusher.hooks.status()[app.id].oldest_ms == 0
