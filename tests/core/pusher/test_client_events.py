"""Events from page to page: who gets them, and which are refused."""

from __future__ import annotations

from typing import Any

import msgspec
import pytest

from riverbus import limits
from riverbus.core.ports.writes import Write
from riverbus.messages import NotAccepted, OutcomeUnknown
from riverbus.messages.pusher import ClientEvent, Webhook
from tests.core.fakes import FakeNode
from tests.core.pusher import attending
from tests.core.pusher.browser import APP, Browser, edge_of
from tests.core.state.shard import fields_of


def event(channel: str, name: str = "client-typing", data: bytes = b'{"who":"ann"}') -> ClientEvent:
    return ClientEvent(name, channel, msgspec.Raw(data))


def errors(page: Browser) -> list[int]:
    return [message["data"]["code"] for message in page.read() if message["event"] == "pusher:error"]


def test_the_others_in_the_channel_get_it_on_all_nodes_and_history_does_not(make_node) -> None:
    here, there = make_node(), make_node()
    here.peers.append(there)
    pusher = edge_of(here)
    ann, bob, cas = Browser(pusher), Browser(pusher), Browser(edge_of(there))
    for page in (ann, bob, cas):
        page.subscribe("private-room", since=0)
    here.settle()
    there.settle()
    ann.say(event("private-room"))
    here.settle()
    there.settle()
    heard = [("client-typing", '{"who":"ann"}')]
    assert [page.take() for page in (ann, bob, cas)] == [[], heard, heard]
    assert here.machine(b"1:private-room").view(b"1:private-room") is None


@pytest.mark.parametrize(
    "refused",
    [
        event("news"),
        event("private-encrypted-room"),
        event("private-other"),
        event("private-room", "client-" + "x" * limits.WEB_EVENT_LENGTH_MAX),
        event("private-room", data=b'"' + b"x" * limits.WEB_EVENT_BYTES_MAX + b'"'),
    ],
    ids=["public", "encrypted", "not subscribed", "long name", "much data"],
)
def test_some_are_refused_and_the_page_goes_on(make_node, refused: ClientEvent) -> None:
    node = make_node()
    pusher = edge_of(node)
    ann, bob = Browser(pusher), Browser(pusher)
    for page in (ann, bob):
        page.subscribe("news", "private-encrypted-room", "private-room")
    ann.say(refused)
    node.settle()
    told = [(said["channel"], said["data"]["code"]) for said in ann.read() if said["event"] == "pusher:error"]
    assert told == [(refused.channel, 4301)], "pusher-js tells whoever has bound to the channel"
    ann.say(event("private-room"))
    node.settle()
    assert [name for name, _ in bob.take()] == ["client-typing"]


def test_a_page_may_send_some_a_second(make_node) -> None:
    node = make_node()
    page = Browser(edge_of(node))
    page.subscribe("private-room")
    for seconds in (0.0, 1.0):
        node.now += seconds
        page.say(*[event("private-room")] * (limits.WEB_EVENTS_PER_SECOND + 2))
        node.settle()
        assert errors(page) == [4301, 4301]


def test_the_others_in_a_presence_channel_learn_who_sent_it_as_his_backend_signed_it(make_node) -> None:
    """Pages compare it with the ids of the members, of which some are numbers."""
    node = make_node()
    pusher = attending.edge_of(node)
    for user in (7, "7up"):
        sender, other = attending.Page(pusher), attending.Page(pusher)
        for page, member in ((sender, user), (other, "bob")):
            page.join("presence-room", member)
        node.settle()
        other.take()
        sender.session.handle([event("presence-room")])
        node.settle()
        assert b'"user_id":%b}' % msgspec.json.encode(user) in other.output.data
        for page in (sender, other):
            page.session.on_closed()


def test_an_app_has_limits_of_its_own_and_what_is_above_them_is_counted(make_node) -> None:
    app = msgspec.structs.replace(APP, client_events_per_second=1, data_max=10)
    node = make_node()
    page = Browser(edge_of(node, app), app)
    page.subscribe("private-room")
    page.say(event("private-room", data=b'"%b"' % bytes(9)), event("private-room", data=b"1"), event("private-room"))
    page.say(event("private-room", data=b"2"))
    node.settle()
    assert errors(page) == [4301] * 3
    dropped = node.registry.counters.dropped
    assert (dropped["event_large"], dropped["client_events_fast"]) == (2, 1)


def test_an_app_may_have_none(make_node) -> None:
    app = msgspec.structs.replace(APP, has_client_events=False)
    node = make_node()
    page = Browser(edge_of(node, app), app)
    page.subscribe("private-room")
    page.say(event("private-room"))
    node.settle()
    assert errors(page) == [4301]


WEBHOOK = Webhook(url="https://a.example", channels="private-r*")
HOOKED = msgspec.structs.replace(APP, webhooks=(WEBHOOK,), client_events_per_second=100)


def two_pages(node: FakeNode, channel: str) -> tuple[Browser, Browser]:
    """Both are subscribed, in an app with a webhook."""
    pusher = attending.edge_of(node, HOOKED)
    ann, bob = Browser(pusher, HOOKED), Browser(pusher, HOOKED)
    for page in (ann, bob):
        page.subscribe(channel)
    node.settle()
    bob.read()
    return ann, bob


def queued(node: FakeNode) -> list[str]:
    hooks = [hook for machine in node.machines for _, hook in machine.keyspace.tables.hooks.waiting]
    return [fields_of(hook).decode() for hook in hooks if hook.name == "client_event"]


def test_the_others_hear_of_an_event_once_the_log_has_its_webhook(make_node) -> None:
    node = make_node()
    ann, bob = two_pages(node, "private-room")
    ann.say(event("private-room"), event("private-room", "client-second"))
    node.end_turn()
    assert (bob.take(), queued(node)) == ([], [])
    node.settle()
    assert [name for name, _ in bob.take()] == ["client-typing", "client-second"]
    assert ["client-typing" in each for each in queued(node)] == [True, False]


def test_a_webhook_for_other_channels_costs_an_event_no_entry(make_node) -> None:
    node = make_node()
    ann, bob = two_pages(node, "private-other")
    node.refusal = NotAccepted("no majority")
    ann.say(event("private-other"))
    node.end_turn()
    assert [name for name, _ in bob.take()] == ["client-typing"]


def test_an_outcome_that_nobody_knows_makes_no_second_webhook(make_node) -> None:
    node = make_node()
    ann, bob = two_pages(node, "private-room")
    ann.say(event("private-room"))
    queue: list[Any] = node.queues[node.shard_of(b"1:private-room")]
    [write] = queue
    queue[:] = [Write(write.commands, lambda _: None)]
    node.commit()
    write.fail(OutcomeUnknown("not confirmed in time"))
    for _ in range(3):
        node.advance(0.3)
        node.settle()
    assert len(bob.take()) == 1
    assert len(queued(node)) == 1


def test_what_the_log_does_not_take_in_time_reaches_nobody_and_the_page_is_told(make_node) -> None:
    node = make_node()
    ann, bob = two_pages(node, "private-room")
    node.refusal = NotAccepted("no majority")
    ann.say(event("private-room"))
    for _ in range(30):
        node.advance(0.2)
    assert errors(ann) == [4301]
    node.refusal = None
    node.settle()
    assert (bob.take(), queued(node)) == ([], [])
    ann.say(event("private-room"))
    node.settle()
    assert len(bob.take()) == len(queued(node)) == 1


def test_a_flood_of_events_becomes_few_entries_and_what_webhooks_cannot_take_is_refused(
    make_node,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(limits, "HOOKS_SEEN_PER_SECOND", 50)
    node = make_node()
    ann, bob = two_pages(node, "private-room")
    before = node.machine(b"1:private-room").applied_index
    ann.say(*[event("private-room")] * 80)
    node.settle()
    assert errors(ann) == [4301] * 30
    assert len(bob.take()) == len(queued(node)) == 50
    assert node.machine(b"1:private-room").applied_index - before < 8
    node.now += 1.0
    ann.say(event("private-room"))
    node.settle()
    assert len(bob.take()) == 1
