"""The debug log of an app at a node with two workers and an edge, as the admin API gives it."""

from __future__ import annotations

import json

import msgspec
import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.core.delivery.reports import as_given
from riverbus.core.model.counters import CLIENT_KILLED
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.observe.explain.joining import Answers, timeline_of
from riverbus.core.pusher import debug_log, search
from riverbus.core.pusher.ports import HookAnswer
from riverbus.core.pusher.signatures import sign
from riverbus.core.pusher.withdrawals import withdraw
from riverbus.messages.pusher import ClientEvent, Join, Malformed, Quit, Renew, SignIn, Webhook
from riverbus.messages.tokens import Rights, issue
from riverbus.runtime.admin.answers import LogAnswer
from riverbus.runtime.admin.debug import answer_of, question_of
from tests.core.gateway.one_server import Server, named
from tests.core.pusher import browser
from tests.core.pusher.browser import Browser
from tests.core.pusher.test_hooks import FakePoster

APP = replace(browser.APP, secret="the secret of the first app, long enough", old_secret="its old secret")
OTHER = replace(APP, id="2", key="other", prefix=b"2:", secret="another secret", old_secret="")
ROOM = "presence-room"


class Watcher:
    """Its first poll begins the recording."""

    def __init__(self, server, app=APP, **wanted):
        self.server, self.app, self.wanted, self.after = server, app, wanted, ""
        self.first = self.poll()

    def poll(self):
        self.server.settle()
        asked = question_of({"app": self.app.id, "after": self.after, **self.wanted})
        steps = answer_of(asked, self.server.about(debug_log.REPORT, **as_given(asked)), self.app, APP.secrets)
        try:
            while True:
                next(steps)
        except StopIteration as end:
            self.answer = msgspec.json.decode(msgspec.json.encode(end.value), type=LogAnswer)
        self.after = self.answer.next
        return self.answer.records

    def whats(self):
        return [each.what for each in self.poll()]


def serving(*apps, rules=None):
    server = Server(rules)
    server.engine.pusher.configure(apps or [APP, OTHER])
    server.advance(1.2)
    return server


@pytest.fixture
def server():
    return serving()


def page_at(place, app=APP):
    return Browser(place.engine.pusher if isinstance(place, Server) else place.pusher, app)


def signed(page, text):
    return f"{page.app.key}:{sign(page.app.secret, f'{page.session.socket_id}:{text}')}"


def join(page, member):
    data = json.dumps({"user_id": member, "user_info": {"name": member.upper()}})
    page.say(Join(ROOM, signed(page, f"{ROOM}:{data}"), data))


def sign_in(page, user):
    data = json.dumps({"id": user})
    page.say(SignIn(signed(page, f":user::{data}"), data))


def event(name="shipped", **more):
    return json.dumps({"event": name, "data": '{"order": 7}', **more}).encode()


@pytest.mark.parametrize("where", ["1", "1/worker-1", "1/edge paris"])
def test_the_life_of_a_connection_is_recorded_once_by_its_process(server, where):
    watcher = Watcher(server)
    page = page_at({"1": server, "1/worker-1": server.one}.get(where, server.edge))
    sign_in(page, "ann")
    join(page, "7")
    server.advance(0.2)
    page.say(ClientEvent("client-typing", ROOM, msgspec.Raw(b'{"is": true}')))
    server.advance(0.1)
    page.say(Quit(ROOM))
    server.advance(0.2)
    page.subscribe("news")
    server.advance(0.1)
    page.session.disconnect(CLIENT_KILLED)
    records = watcher.poll()
    assert {each.process for each in records} == {where}
    members = [(it.what, it.member, it.channel, it.details["user_info"]) for it in records if it.kind == "member"]
    assert members == [("added", "7", ROOM, {"name": "7"}), ("removed", "7", ROOM, {"name": "7"})]
    own = [each for each in records if each.kind != "member"]
    assert [(each.what, each.channel, each.user) for each in own] == [
        ("opened", "", ""),
        ("signed_in", "", "ann"),
        ("subscribed", ROOM, "ann"),
        ("client_event", ROOM, "ann"),
        ("unsubscribed", ROOM, "ann"),
        ("subscribed", "news", "ann"),
        ("unsubscribed", "news", "ann"),
        ("closed", "", "ann"),
    ]
    assert {each.socket_id for each in own} == {page.session.socket_id}
    assert own[3].details["data"] == {"is": True}
    assert own[-1].details["reason"] == "an operator disconnected it"
    assert watcher.poll() == []


@pytest.mark.parametrize("where", ["1", "1/worker-1", "1/edge paris"])
def test_the_client_and_the_log_get_the_same_error_code(server, where):
    page = page_at({"1": server, "1/worker-1": server.one}.get(where, server.edge))
    page.say(Join("private-team"), SignIn("a.b.c"))
    records = Watcher(server).first
    subscription, signin = page.read()
    codes = [json.loads(subscription["data"])["error_code"], signin["data"]["error_code"]]
    assert codes == [each.details["error_code"] for each in records] == ["auth_missing", "token_signature_wrong"]


def test_events_are_recorded_once_with_what_keeps_them_from_browsers():
    server = serving(rules=Rules(channels=(ChannelRule(match="1:brief", durability="none"),)))
    page_at(server.edge).subscribe("news")
    watcher, client = Watcher(server), named(server.two, "shop")
    id_ = client.do([b"BUS.PUBLISH", b"1:news", event(socket="1.2")]).decode()
    for channel, payload in ((b"1:nwes", event()), (b"1:a b", event()), (b"1:brief", event()), (b"2:news", event())):
        client.do([b"PUBLISH", channel, payload])
    client.do("XADD 1:news * not event", "PUBLISH 1:news hello", [b"PUBLISH", b"1:news", b"\xff"])
    client.do([b"PUBLISH", b"1:news", event("pusher:mine")])
    client.do([b"PUBLISH", b"1:news", event(data="x" * limits.DEBUG_PAYLOAD_BYTES)])
    client.do([b"PUBLISH", b"1:news", event(data="[" * 500 + "]" * 500)])
    good, mistyped, unnamable, brief, *invalid, long, deep = watcher.poll()
    assert (good.process, good.text) == ("1/worker-2", "event shipped to news, for 1 subscriber, except socket 1.2")
    assert (good.details["id"], good.details["bus_channel"], good.details["data"]) == (id_, "1:news", {"order": 7})
    assert not good.advice
    assert "Nobody is subscribed" in mistyped.advice
    assert "Browsers cannot subscribe" in unnamable.advice
    assert (brief.channel, "id" in brief.details) == ("brief", False)
    assert [(it.what, it.details["event"]) for it in invalid] == [
        ("invalid", it) for it in ("message", "binary", "message")
    ]
    assert (long.details["event"], long.details["is_cut"], len(long.details["data"])) == ("shipped", True, 1024)
    assert isinstance(deep.details["data"], str)


def token(page, ttl_s=600, secret=APP.secret):
    return issue(
        secret, Rights(subscribe=("private-a",)), "ann", None, page.session.backend.wall_ms() // 1000 - 5, ttl_s
    )


MISTAKES = {
    "signature": (
        lambda page: Join("private-a", "key:" + "f" * 64),
        ":private-a by this app's secret",
        "exactly the string",
    ),
    "key": (lambda page: Join("private-a", f"{APP.secret}:" + "f" * 64), "another key", "a different app"),
    "no auth": (lambda page: Join("private-a"), "auth is missing", "auth endpoint"),
    "forged token": (lambda page: Join("private-a", token(page, secret="x" * 32)), "not signed", "Sign the token"),
    "expired token": (lambda page: Renew(token(page, 1)), "has expired", "a new credential"),
    "rights": (lambda page: Join("private-b", token(page)), "rights.subscribe", "Add the channel name"),
    "sign-in": (lambda page: SignIn("key:" + "f" * 64, '{"id":1}'), '::user::{"id":1}', "exactly the string"),
    "client event": (
        lambda page: ClientEvent("client-a", ROOM, msgspec.Raw(b"1")),
        "not subscribed",
        "Wait for pusher:",
    ),
    "quoted": (
        lambda page: Join(ROOM, "key:", f'{{"shared_secret":"f{"f" * 63}"}}{token(page)}{APP.secret}'),
        "**",
        "",
    ),
    "malformed": (lambda page: Malformed("it is no JSON"), "no JSON", ""),
}


@pytest.mark.parametrize("name", MISTAKES)
def test_a_refusal_is_seen_live_and_afterwards_with_advice_and_without_secrets(server, name):
    mistake, reason, advice = MISTAKES[name]
    live, page = Watcher(server, kind="refusal"), page_at(server.edge)
    page.say(mistake(page))
    [record] = live.poll()
    assert Watcher(server).first == [record]
    assert Watcher(server, OTHER).first == []
    assert (record.socket_id, reason in record.text, advice in record.advice) == (page.session.socket_id, True, True)
    shown = msgspec.json.encode(record).decode()
    assert not [each for each in (APP.secret, "f" * 64, "eyJ", signed(page, "private-a")[4:]) if each in shown]


def test_a_flood_of_refusals_is_bounded_and_lets_no_other_app_forget(server):
    page_at(server, OTHER).say(Join("private-a"))
    page, kept = page_at(server), server.registry.journal.web_refusals
    page.say(*[Join(f"private-{number}", "", "x" * 10_000) for number in range(3 * limits.APP_REFUSALS_MAX)])
    page.say(*[Join("private-same")] * 500)
    assert len(list(kept)) == limits.APP_REFUSALS_MAX + 1
    assert max(len(each.reason) for each in kept) <= limits.REFUSAL_REASON_BYTES + 3
    watcher = Watcher(server)
    assert watcher.first[-1].details["count"] == 500
    assert len(watcher.first) + watcher.answer.left_out == limits.APP_REFUSALS_MAX
    assert len(Watcher(server, OTHER).first) == 1
    for number in range(2 * limits.WEB_REFUSALS_MAX):
        kept.add(replace(next(iter(kept)), app=f"app {number}"))
    assert len(list(kept)) == limits.WEB_REFUSALS_MAX


def test_a_flood_of_events_is_counted_and_hides_neither_other_kinds_nor_a_filtered_channel(server):
    all_, narrow, client = Watcher(server), Watcher(server, channel="quiet"), named(server, "shop")
    client.do(*[[b"PUBLISH", b"1:busy", event()]] * 1000, [b"PUBLISH", b"1:quiet", event()])
    page_at(server).say(Join("private-a"))
    whats = all_.whats()
    assert whats[-2:] == ["opened", "subscription"]
    assert whats.count("published") <= 2 * limits.DEBUG_RECORDS_PER_SECOND  # a second may have ended
    assert whats.count("published") + all_.answer.left_out == 1001
    assert (narrow.whats(), narrow.answer.left_out) == (["published"], 0)


def test_a_slow_watcher_gets_the_newest_records_in_bounded_answers(server):
    watcher, client = Watcher(server), named(server, "shop")
    for _ in range(3):
        client.do(*[[b"PUBLISH", b"1:news", event(data="x" * 20_000)]] * 20)
        server.advance(1)
    counts, left_out = [], 0
    while records := watcher.poll():
        counts.append(len(records))
        left_out += watcher.answer.left_out
    assert sum(counts) + left_out == 60
    assert 0 < sum(counts) * 20_000 < limits.DEBUG_WATCH_BYTES
    assert max(counts) * 20_000 < limits.DEBUG_ANSWER_BYTES / 4


def test_filters_choose_by_user_member_and_socket(server):
    ann, bob = page_at(server), page_at(server.one)
    wanted = {"user": "ann"}, {"user": "7"}, {"member": "7", "kind": "member"}, {"socket_id": bob.session.socket_id}
    watchers = [Watcher(server, **each) for each in wanted]
    sign_in(ann, "ann")
    join(bob, "7")
    server.advance(0.2)
    named(server, "shop").do([b"PUBLISH", b"1:#server-to-user-ann", event()], [b"PUBLISH", b"1:news", event()])
    found = [sorted(each.whats()) for each in watchers]
    assert found == [["published", "signed_in"], ["added", "subscribed"], ["added"], ["subscribed"]]


def test_watching_ends_by_itself_and_is_no_subscription(server):
    watcher, client = Watcher(server), named(server, "shop")
    assert client.do("PUBLISH 1:news a", "PUBSUB CHANNELS", "PUBSUB NUMPAT") == [0, [], 0]
    server.advance(limits.DEBUG_LEASE_S / 2)
    assert watcher.whats() == ["invalid"]
    server.advance(limits.DEBUG_LEASE_S - 1)
    assert server.edge.pusher.debug.watches
    server.advance(2)
    assert [each.registry.watcher for each in (server, *server.gateways)] == [None] * 4
    page_at(server.edge).say(Join("private-a"))
    assert watcher.whats() == ["subscription"]
    assert len(watcher.answer.lapsed) == 4


def test_too_many_watches_are_refused(server):
    for number in range(limits.DEBUG_WATCHES_MAX):
        Watcher(server, channel=str(number))
    with pytest.raises(ValueError, match="are being watched already"):
        Watcher(server)
    Watcher(server, channel="0")


def test_a_silent_gateway_is_named_and_loses_no_record(server):
    watcher = Watcher(server)
    page_at(server.edge)
    server.edge.up.is_stalled = True
    del server.one.registry.reports._makers[debug_log.REPORT]
    assert watcher.poll() == []
    assert watcher.answer.silent == {
        "1/edge paris": "no answer in time",
        "1/worker-1": "it does not take part, because it runs an earlier release",
    }
    server.edge.up.is_stalled = False
    assert watcher.whats() == ["opened"]


def test_a_webhook_is_shown_with_its_answers_and_without_its_secrets(monkeypatch):
    hook = Webhook(url="https://ann:p%40ssword@shop.example/hook?k=abc", events=("member_added",))
    app = replace(APP, webhooks=(hook,))
    server = serving(app)
    poster = server.engine.pusher.hooks.poster = FakePoster()
    watcher = Watcher(server, kind="webhook", member="7")
    join(page_at(server.edge, app), "7")
    server.advance(0.2)
    signature = poster.requests[0][1]["X-Pusher-Signature"]
    quoted = f"k=abc p@ssword YW5uOnBAc3N3b3Jk {signature} {APP.old_secret} abcd"
    poster.waiting.pop()(HookAnswer(419, quoted.encode() + bytes(2000)))
    monkeypatch.setattr(limits, "HOOK_OUTAGE_S_MAX", 1.0)
    server.advance(1.2)
    poster.waiting.pop()(HookAnswer(error="refused"))
    failed, given_up = watcher.poll()
    assert failed.details["url"] == "https://shop.example/hook"
    assert failed.details["events"] == [{"name": "member_added", "channel": ROOM, "user_id": "7"}]
    assert len(failed.details["body"]) == limits.DEBUG_HOOK_BODY_BYTES
    assert failed.details["body"].strip("* \0") == "abcd"
    assert (failed.what, failed.details["status"], "CSRF" in failed.advice) == ("failed", 419, True)
    assert (given_up.what, given_up.details["error"], given_up.details["attempt"]) == ("given_up", "refused", 2)
    assert 1 <= given_up.details["duration_ms"] <= 1200


def test_connections_are_found_by_user_member_socket_and_channel(server):
    ann, bob, _, stranger = page_at(server), page_at(server.edge), page_at(server.one), page_at(server, OTHER)
    sign_in(ann, "7")
    sign_in(stranger, "7")
    join(bob, "7")
    server.advance(1)

    def found(**wanted):
        return {each["socket_id"]: each for each in server.told(search.REPORT, app="1", **wanted)["connections"]}

    assert found(match="7").keys() == {ann.session.socket_id, bob.session.socket_id}
    [row] = found(match=bob.session.socket_id).values()
    assert (row["process"], row["channels"], row["members"], row["age_s"]) == ("edge paris", [ROOM], {ROOM: "7"}, 1.0)
    assert found(channel=ROOM).keys() == {bob.session.socket_id}
    assert (len(found(limit="1")), server.told(search.REPORT, app="1", limit="1")["count"]) == (1, 3)


@pytest.mark.parametrize("is_at_edge", [False, True])
def test_explain_names_a_refused_browser_until_it_is_let_in(server, is_at_edge):
    page, client = page_at(server.edge if is_at_edge else server), named(server, "shop")
    socket_id, channel = page.session.socket_id, "1:private-a"

    def missed():
        server.advance(0.1)
        id_ = client.do(f"BUS.PUBLISH {channel} m").decode()
        return timeline_of(channel, id_, server.about("explain", channel=channel, id=id_)).missed

    def summary(name):
        return Answers(server.about("explain", channel=name, subscriber=socket_id)).joined(name, socket_id, [1]).summary

    page.say(Join("private-a", "key:wrong"))
    assert summary(channel) == f"{socket_id} was not allowed to subscribe"
    [absent] = missed()
    assert (absent.who.name, absent.what) == (socket_id, "refused")
    assert f"not the signature of {socket_id}:private-a" in absent.text
    assert [each["who"]["name"] for each in server.told("explain", channel=channel)["refusals"]] == [socket_id]
    client.do("PUBLISH 1:news m")
    assert summary("1:news") == f"{socket_id} is connected, but has not subscribed to this channel"
    page.subscribe("private-a")
    assert missed() == []


def test_a_removal_and_the_refused_return_are_recorded_with_their_user(server):
    page = page_at(server.edge)
    join(page, "7")
    watcher = Watcher(server)
    withdraw(server.engine.pusher, APP, "7", ROOM, 0, lambda _: None)
    server.advance(0.2)
    assert f"the app removed user 7 from {ROOM}" in [each.text for each in watcher.poll()]
    join(page, "7")
    [refusal] = [each for each in watcher.poll() if each.kind == "refusal"]
    assert (refusal.user, refusal.channel, "may return" in refusal.advice) == ("7", ROOM, True)
