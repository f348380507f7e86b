"""An app's `channels_per_connection` and `member_bytes`, up to their highest values, at a node and at a gateway."""

from __future__ import annotations

import json
from collections import Counter

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import PresenceMember, PresenceUpdate
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.members import read_member
from riverbus.core.pusher.signatures import sign
from riverbus.core.state import presence
from riverbus.messages.pusher import USER_CHANNEL, App, Join, Quit, SignIn
from riverbus.messages.tokens import Rights, issue
from tests.core.gateway.rig import Home
from tests.core.pusher import attending, browser
from tests.core.pusher.browser import SUCCEEDED, Browser, say
from tests.core.pusher.test_resuming import Named, let
from tests.kit.plugin import variation

FAILED = "pusher:subscription_error"
KINDS = ("", "private-", "presence-")
APP = replace(browser.APP, secret="s" * 32)
anywhere = pytest.mark.parametrize("is_gateway", [False, True], ids=["node", "gateway"])


class Place:
    def __init__(self, is_gateway: bool, app: App) -> None:
        self.home, self.app = Home(), app
        self.home.engine.pusher.configure([app])
        self.pusher = self.home.add_gateway().pusher if is_gateway else self.home.engine.pusher

    def page(self) -> Browser:
        return Browser(self.pusher, self.app)

    def answers(self, page: Browser, count: int) -> list[tuple[str, dict]]:
        found: list[dict] = []
        for _ in range(count):
            self.home.settle()
            if len(found := found + page.read()) >= count:
                break
        return [(it["event"], json.loads(it["data"]) if isinstance(it["data"], str) else it["data"]) for it in found]


def member(user: str, size: int = 0) -> str:
    """`channel_data` of so many bytes, or of the fewest."""
    empty = f'{{"user_id":"{user}","user_info":""}}'
    return empty[:-2] + "x" * (size - len(empty)) + empty[-2:]


def join(page: Browser, name: str, data: str = member("ann")) -> None:
    if name.startswith("presence-"):
        page.say(Join(name, page.auth(f"{name}:{data}"), data))
    else:
        page.subscribe(name)


def sign_in(page: Browser, info: str = "") -> None:
    data = f'{{"id":"ann","user_info":"{info}"}}'
    page.say(SignIn(f"{APP.key}:{sign(APP.secret, f'{page.session.socket_id}::user::{data}')}", data))


@anywhere
@pytest.mark.parametrize("most", [3, 350, variation(limits.WEB_CHANNELS_HIGHEST)])
def test_channels_of_all_kinds_count_alike_and_a_user_s_own_does_not(is_gateway: bool, most: int) -> None:
    place = Place(is_gateway, replace(APP, channels_max=most))
    page = place.page()
    sign_in(page)
    page.say(Join(f"{USER_CHANNEL}ann"))
    assert [event for event, _ in place.answers(page, 2)] == ["pusher:signin_success", SUCCEEDED]
    for number in range(most + 3):
        join(page, f"{KINDS[number % 3]}{number}")
    answers = place.answers(page, most + 3)
    assert Counter(event for event, _ in answers) == {SUCCEEDED: most, FAILED: 3}
    refusals = {(data["status"], data["error"]) for event, data in answers if event == FAILED}
    assert refusals == {(413, f"a connection may have {most} channels: the app's setting is channels_per_connection")}
    join(page, "presence-2")
    page.say(Quit("0"))
    join(page, "another")
    assert [event for event, _ in place.answers(page, 2)] == [SUCCEEDED] * 2


def test_channels_beyond_the_default_need_memory(make_node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WEB_CHANNELS_MAX", 2)
    node = make_node()
    page = Browser(browser.edge_of(node))
    node.registry.client_memory.budget_bytes = 1
    page.subscribe("a", "b", "c", "a")
    node.settle()
    answers = page.read()
    assert [each["event"] for each in answers] == [SUCCEEDED] * 2 + [FAILED, SUCCEEDED]
    assert "limits.client_memory" in answers[2]["data"]


@pytest.mark.parametrize("most", [350, variation(limits.WEB_CHANNELS_HIGHEST)])
def test_a_client_with_a_name_resumes_all_its_channels(make_node, most: int) -> None:
    node, app = make_node(shards=1), replace(APP, channels_max=most)
    names = [f"row.{number}" for number in range(most)]
    page = Named(attending.edge_of(node, app), *names, app=app)
    let(node, page, seconds=3)
    page.session.on_closed()
    for name in names:
        say(node, name, name)
    node.settle()
    [offset] = node.machines[0].keyspace.tables.web_clients.offsets.values()
    assert len(offset.digests) == most
    page.connect(page.pusher)
    let(node, page)
    assert sorted(data for _, data in page.take()) == sorted(names)


@anywhere
@pytest.mark.parametrize("most", [100, limits.WEB_USER_BYTES_HIGHEST])
def test_a_member_may_have_the_app_s_size_and_not_a_byte_more(is_gateway: bool, most: int) -> None:
    place = Place(is_gateway, replace(APP, member_bytes_max=most))
    page = place.page()
    reason = f"this user has {most + 1} bytes, and may have {most}: the app's setting is member_bytes"
    info = json.loads(member("ann", most))["user_info"]
    join(page, "presence-room", member("ann", most + 1))
    [(_, refusal)] = place.answers(page, 1)
    sign_in(page, info + "x")
    [(_, error)] = place.answers(page, 1)
    assert (refusal["error"], error["message"]) == (reason, f"user_data: {reason}")
    sign_in(page, info)
    join(page, "presence-room", member("ann", most))
    [(signed_in, _), (_, listed)] = place.answers(page, 2)
    assert (signed_in, listed["presence"]["hash"]) == ("pusher:signin_success", {"ann": info})


@anywhere
def test_the_last_member_of_a_full_channel_gets_the_longest_list(is_gateway: bool) -> None:
    size = limits.WEB_USER_BYTES_HIGHEST
    most = limits.WEB_LIST_BYTES_MAX // size
    place = Place(is_gateway, replace(APP, member_bytes_max=size, members_max=most))
    others = [PresenceMember(b"1:presence-room", *read_member(member(f"{at}", size), size)) for at in range(1, most)]
    submit_one(place.home.engine, 0, PresenceUpdate(7, tuple(others[:600])))
    submit_one(place.home.engine, 0, PresenceUpdate(7, tuple(others[600:])))
    place.home.settle()
    last, late = place.page(), place.page()
    join(last, "presence-room", member("ann", size))
    [(_, listed)] = place.answers(last, 1)
    assert len(listed["presence"]["hash"]) == most
    join(late, "presence-room", member("bob"))
    [(_, refusal)] = place.answers(late, 1)
    assert refusal["error"] == f"a channel may have {most} members: the app's setting is members"


@pytest.mark.parametrize(("most", "event"), [(limits.WEB_USER_BYTES_MAX, FAILED), (6000, SUCCEEDED)])
def test_the_member_of_a_token_has_the_app_s_limit(most: int, event: str) -> None:
    place = Place(False, replace(APP, member_bytes_max=most))
    now_s = place.home.engine.wall_ms() // 1000
    page = place.page()
    page.say(Join("presence-room", issue(APP.secret, Rights(subscribe=("*",)), "ann", "x" * 5200, now_s, 60)))
    [(got, data)] = place.answers(page, 1)
    assert got == event
    assert ("member_bytes" in str(data)) == (event == FAILED)


def test_a_client_whose_socket_is_full_gets_its_lists_when_it_has_room(make_node) -> None:
    node = make_node()
    page = Browser(attending.edge_of(node, APP), APP)
    page.session.on_blocked()
    for name in ("presence-a", "presence-b", "presence-left"):
        join(page, name)
    node.settle()
    page.say(Quit("presence-left"))
    assert page.read() == []
    page.session.on_writable()
    node.settle()
    assert sorted((each["event"], each["channel"]) for each in page.read()) == [
        (SUCCEEDED, "presence-a"),
        (SUCCEEDED, "presence-b"),
    ]


@anywhere
def test_a_shard_takes_members_until_their_infos_fill_it(is_gateway: bool, monkeypatch) -> None:
    monkeypatch.setattr(limits, "PRESENCE_BYTES_MAX", 2000)
    monkeypatch.setattr(limits, "PRESENCE_MEMORY_PERCENT", 0)
    place = Place(is_gateway, APP)
    page = place.page()

    def answer(name: str) -> str:
        join(page, name, member("ann", 1000))
        [(event, _)] = place.answers(page, 1)
        return event

    assert [answer(f"presence-{number}") for number in range(3)] == [SUCCEEDED, SUCCEEDED, FAILED]
    page.say(Quit("presence-0"))
    place.home.settle()
    assert answer("presence-2") == SUCCEEDED


def test_below_its_level_a_shard_does_not_weigh_its_members(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "PRESENCE_BYTES_MAX", 0)
    state = presence.PresenceState()
    assert (state.is_full(9), state.is_full(10)) == (False, True)
