"""Pages that sign in as users: their own channel, who is online, and the end of all their connections."""

from __future__ import annotations

import json
from typing import Any

import pytest

from riverbus import limits
from riverbus.commands import Publish
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.publishing import NewEvent, publish
from riverbus.core.pusher.service import PusherService
from riverbus.core.pusher.signatures import sign
from riverbus.core.pusher.users import WATCHLIST
from riverbus.messages import Kind
from riverbus.messages.pusher import USER_CHANNEL, Join, SignIn
from tests.core.fakes import FakeNode
from tests.core.pusher.attending import APP, LISTED, Page, edge_of


@pytest.fixture
def node(make_node) -> FakeNode:
    return make_node()


@pytest.fixture
def pusher(node: FakeNode) -> PusherService:
    return edge_of(node)


def sign_in(page: Page, user_data: str, secret: str = APP.secret) -> None:
    auth = f"{APP.key}:{sign(secret, f'{page.session.socket_id}::user::{user_data}')}"
    page.session.handle([SignIn(auth, user_data)])


def signed_in(node: FakeNode, pusher: PusherService, user: str, **more: Any) -> Page:
    page = Page(pusher)
    sign_in(page, json.dumps({"id": user, **more}))
    node.settle()
    return page


def changed(event: str, *users: str) -> tuple[str, object]:
    return WATCHLIST, {"events": [{"name": event, "user_ids": list(users)}]}


def test_a_backend_reaches_a_user_on_all_his_pages_and_nobody_else(node: FakeNode, pusher: PusherService) -> None:
    pages = [
        signed_in(node, pusher, "ann"),
        signed_in(node, pusher, "ann"),
        signed_in(node, pusher, "bob"),
        Page(pusher),
    ]
    for page in pages:
        page.session.handle([Join("#server-to-user-ann")])
    node.settle()
    submit_one(node, None, Publish(b"1:#server-to-user-ann", Kind.PUBLISH, [b'{"event":"news","data":1}']))
    node.settle()
    told = [[event for event, _ in page.take()] for page in pages]
    subscribed = ["pusher:signin_success", LISTED, "news"]
    refused = "pusher:subscription_error"
    assert told == [subscribed, subscribed, ["pusher:signin_success", refused], [refused]]


@pytest.mark.parametrize("user", ["auth0|5f7", "José", "a b", "user:5", "a/b", "x" * limits.WEB_USER_LENGTH_MAX])
def test_a_backend_reaches_every_user_who_can_sign_in(node: FakeNode, pusher: PusherService, user: str) -> None:
    page = signed_in(node, pusher, user)
    page.session.handle([Join(USER_CHANNEL + user)])
    node.settle()
    publish(node.registry, APP, [NewEvent("news", "1", [USER_CHANNEL + user])], lambda _: None)
    node.settle()
    assert [event for event, _ in page.take()] == ["pusher:signin_success", LISTED, "news"]


def test_a_watchlist_may_have_numbers(node: FakeNode, pusher: PusherService) -> None:
    page = Page(pusher)
    sign_in(page, '{"id":7,"watchlist":[7,8,"8"]}')
    signed_in(node, pusher, "8")
    (signed, _), first, *later = page.take()
    assert (signed, first) == ("pusher:signin_success", changed("offline", "7", "8"))
    by_shard = [["7", "8"]] if len(node.machines) == 1 else [["7"], ["8"]]
    assert sorted(later, key=str) == [changed("online", *users) for users in by_shard]


def test_a_page_sees_who_of_its_watchlist_is_online(node: FakeNode, pusher: PusherService) -> None:
    ann = signed_in(node, pusher, "ann")
    watcher = signed_in(node, pusher, "bob", watchlist=["ann", "cleo", "ann"])
    both = {"events": [{"name": "online", "user_ids": ["ann"]}, {"name": "offline", "user_ids": ["cleo"]}]}
    assert watcher.take()[1:] == [(WATCHLIST, both)]
    cleo, second = signed_in(node, pusher, "cleo"), signed_in(node, pusher, "cleo")
    assert watcher.take() == [changed("online", "cleo")]
    cleo.session.on_closed()
    ann.session.on_closed()
    node.advance(APP.grace_s)
    node.settle()
    assert watcher.take() == [changed("offline", "ann")]
    watcher.session.on_blocked()
    second.session.on_closed()
    node.advance(APP.grace_s)
    node.settle()
    watcher.session.on_writable()
    node.settle()
    assert watcher.take() == [changed("offline", "ann", "cleo")]
    watcher.session.on_closed()
    signed_in(node, pusher, "ann")


def test_all_pages_of_a_user_can_be_ended(node: FakeNode, pusher: PusherService) -> None:
    ann, second, bob = (signed_in(node, pusher, user) for user in ("ann", "ann", "bob"))
    pusher.withdraw(APP.id, "ann", "*")
    node.settle()
    assert [page.output.is_closed for page in (ann, second, bob)] == [True, True, False]
    assert ann.take()[-1][1]["code"] == 4009


def test_a_signed_in_user_needs_no_channel_data(node: FakeNode, pusher: PusherService) -> None:
    page = signed_in(node, pusher, "ann", user_info={"name": "Ann"})
    page.join_as("presence-room", None)
    node.settle()
    assert page.take()[-1] == (LISTED, {"presence": {"ids": ["ann"], "hash": {"ann": {"name": "Ann"}}, "count": 1}})


def test_a_page_that_may_not_sign_in_goes_on_without_a_user(node: FakeNode, pusher: PusherService) -> None:
    page = Page(pusher)
    sign_in(page, '{"id":"ann"}', secret="another")
    for unsound in ("", "[]", "{}", '{"id":""}', '{"id":"%s"}' % ("x" * 200), "[" * 50_000):
        sign_in(page, unsound)
    node.settle()
    assert [data["code"] for _, data in page.take()] == [4009] * 7
    sign_in(page, '{"id":"ann"}')
    sign_in(page, '{"id":"ann"}')
    sign_in(page, '{"id":"bob"}')
    node.settle()
    assert [event for event, _ in page.take()] == ["pusher:signin_success"] * 2 + ["pusher:error"]
    assert not page.output.is_closed


def test_a_watchlist_that_is_too_long_is_refused(node: FakeNode, pusher: PusherService) -> None:
    page = signed_in(node, pusher, "ann", watchlist=[str(number) for number in range(101)])
    assert [data.get("code") for _, data in page.take()] == [None, 4302]
