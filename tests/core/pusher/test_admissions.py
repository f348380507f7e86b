"""A subscriber of a private channel receives no event from before its admission, and still resumes without a loss."""

from __future__ import annotations

import json
from random import Random

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.core.pusher.admissions import digest_of
from riverbus.messages.event_streams import id_bytes_max
from riverbus.messages.pusher import USER_CHANNEL, Quit
from riverbus.messages.revocations import EVERYTHING
from riverbus.wire.pusher.reading import read
from tests.core.pusher.browser import Browser, say
from tests.core.pusher.test_grants import APP
from tests.core.pusher.test_listeners import Source
from tests.core.pusher.test_resuming import Named
from tests.core.pusher.test_withdrawals import Site, sign_in

CASE = "private-case.7"
OWN = f"{USER_CHANNEL}ann"
WITHHELD = "history_not_granted"


class Court(Site):
    def say(self, channel, *events):
        self.home.now += 0.002
        self.home.settle()
        say(self.home.engine, channel, *events)
        self.home.settle()

    def subscribe(self, channel=CASE, since="now", token=None, user=None, page=None):
        """Subscribes a new page with the frame that a client sends."""
        page = page or self.page()
        if channel == OWN:
            self.tell(page, sign_in(page))
        user = "ann" if channel.startswith("presence-") else user
        data = user and json.dumps({"user_id": user})
        auth = token or page.auth(f"{channel}:{data}" if data else channel)
        frame = {"channel": channel, "auth": auth, "channel_data": data, "since": since}
        page.say(read(json.dumps({"event": "pusher:subscribe", "data": frame})))
        self.home.settle()
        return page

    def stream(self, channels, since=None, **more):
        source = Source(self.core.pusher, channels, since, APP, self.token(**more))
        self.home.settle()
        return source

    def named(self, *channels):
        page = Named(self.core.pusher, *channels, app=APP)
        self.run(page)
        return page

    def run(self, page):
        """Lets a page that resumes by name subscribe, and returns what it has received."""
        received = []
        for _ in range(3):
            self.home.advance(limits.TICK_S)
            received += heard(page)
        return received

    def configure(self, **settings):
        self.home.engine.pusher.configure([replace(APP, **settings)])
        self.home.advance(1)


def heard(page):
    """Returns the data of the page's new events, and the reason of each gap."""
    frames = [frame for frame in page.read() if frame.get("event") in ("said", "pusher:gap")]
    return [each["data"] if each["event"] == "said" else json.loads(each["data"]).get("reason") for each in frames]


def streamed(source):
    return [json.loads(data).get("reason") if name.endswith("gap") else data for name, data in source.read()]


@pytest.fixture(params=["node", "worker", "edge"])
def court(request):
    return Court(request.param, shards=3 if request.param == "edge" else 1)


@pytest.mark.parametrize("channel", [CASE, "presence-case", "private-encrypted-case", OWN])
@pytest.mark.parametrize("since", ["0", "-50", "-5000", "1-1", "first", "first.0123456789abcdef"])
def test_a_signature_grants_only_later_events(court, channel, since):
    court.say(channel, "first", "secret")
    first = court.home.engine.history.newest(APP.prefix + channel.encode(), 2)[-1].id
    page = court.subscribe(channel, since.replace("first", str(first)))
    court.say(channel, "later")
    assert heard(page) == [WITHHELD, "later"]
    [refusal] = court.core.pusher.registry.journal.web_refusals.of_app(APP.id, 0)
    assert (refusal.error_code, refusal.channel) == (WITHHELD, channel)


@pytest.mark.parametrize("channel", [CASE, "presence-case", OWN])
@pytest.mark.parametrize("before", [(), ("secret",)])
@pytest.mark.parametrize("received", [(), ("received",)])
def test_a_client_resumes_from_its_last_id_at_any_process(court, channel, before, received):
    for event in before:
        court.say(channel, event)
    page = court.subscribe(channel)
    for event in received:
        court.say(channel, event)
    assert heard(page) == [*received]
    page.session.on_closed()
    court.say(channel, "missed", "too")
    for core in (court.core, court.home.engine):
        assert heard(court.subscribe(channel, page.last[channel], page=Browser(core.pusher, APP))) == ["missed", "too"]


def test_an_id_proves_only_its_own_channel_and_position(court):
    other = court.subscribe("private-case.8")
    court.say(CASE, "secret")
    page = court.subscribe()
    heard(other), heard(page)
    signature = page.last[CASE].partition(".")[2]
    for since in (other.last["private-case.8"], f"0-0.{signature}", f"0-0.1.{signature}"):
        assert heard(court.subscribe(since=since)) == [WITHHELD]


def test_nothing_is_reported_if_nothing_is_withheld(court):
    assert [heard(court.subscribe(since=since)) for since in ("0", "-50", "1-1")] == [[], [], []]
    court.say(CASE, "secret")
    assert heard(court.subscribe(since=str(court.home.engine.history.last_id(b"1:" + CASE.encode())))) == []


def test_public_channels_and_cached_events_need_no_admission(court):
    for channel in ("news", "private-cache-score"):
        court.say(channel, "old", "newest")
    page = court.subscribe("news", "0")
    assert (heard(page), "." in page.last["news"]) == (["old", "newest"], False)
    assert heard(court.subscribe("private-cache-score")) == ["newest"]
    assert heard(court.subscribe("private-cache-score", "-2")) == [WITHHELD]


def test_the_owner_grants_earlier_events_by_a_token_or_a_setting(court):
    court.say(CASE, "old")
    assert heard(court.subscribe(since="0", token=court.token())) == [WITHHELD]
    assert heard(court.subscribe(since="0", token=court.token(history=("private-case.8",)))) == [WITHHELD]
    assert heard(court.subscribe(since="0", token=court.token(history=("private-case.*",)))) == ["old"]
    assert heard(court.subscribe(since="0", token=court.token(channels=(), history=("*",)))) == []
    court.configure(open_history=("private-case.*",))
    page = court.subscribe(since="-5", page=Browser(court.core.pusher, court.core.pusher.by_id[APP.id]))
    assert (heard(page), "." in page.last[CASE]) == (["old"], False)


def test_an_id_holds_for_as_long_as_the_secret_that_signed_it(court):
    page = court.subscribe()
    heard(page)
    court.say(CASE, "missed")
    court.configure(secret="n" * 32, old_secret=APP.secret)
    assert heard(court.subscribe(since=page.last[CASE])) == ["missed"]
    court.configure(secret="n" * 32)
    returning = Browser(court.core.pusher, replace(APP, secret="n" * 32))
    assert heard(court.subscribe(since=page.last[CASE], page=returning)) == [WITHHELD]


@pytest.mark.parametrize("scope", [CASE, EVERYTHING])
def test_a_user_who_regains_access_cannot_read_the_time_in_between(court, scope):
    page = court.subscribe(user="ann")
    court.say(CASE, "received")
    heard(page)
    court.take(scope)
    quiet = court.subscribe(user="ann")
    heard(quiet)
    court.take(scope, "bob")
    court.say(CASE, "later")
    assert heard(court.subscribe(since=page.last[CASE], user="ann")) == [WITHHELD]
    assert heard(court.subscribe(since=quiet.last[CASE], user="ann")) == ["later"]  # an ID from after the return
    assert heard(court.subscribe(since=page.last[CASE], user="cas")) == ["later"]
    court.take(scope)
    assert heard(court.subscribe(since=quiet.last[CASE], user="ann")) == [WITHHELD]


def test_a_lagging_edge_delivers_nothing_that_was_acknowledged_before_the_subscription():
    court = Court("edge")
    court.subscribe()
    turn, court.linked.turn = court.linked.turn, lambda: False
    court.say(CASE, "secret")
    page, source = court.subscribe(), court.stream(CASE)
    court.linked.turn = turn
    court.say("news", "the edge catches up")
    court.say(CASE, "later")
    assert (heard(page), streamed(source)) == (["later"], ["later"])


# --- event streams ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("channels", [CASE, f"{CASE},news,private-other"])
@pytest.mark.parametrize("since", ["0", "-50"])
def test_an_event_stream_resumes_with_a_new_token_but_reads_nothing_earlier(court, channels, since):
    court.say(CASE, "secret")
    assert streamed(court.stream(channels, since, history=(CASE,))) == ["secret"]
    source = court.stream(channels, since)
    assert streamed(source) == [WITHHELD]
    for received in ("missed", "missed again"):
        source.leave()
        court.say(CASE, received)
        court.home.advance(1)
        source.token = court.token()
        source.connect(court.core.pusher)
        court.home.settle()
        assert streamed(source) == [received]


@pytest.mark.parametrize("first", [CASE, f"{CASE},news"])
def test_a_channel_that_is_added_to_a_stream_starts_at_its_own_admission(court, first):
    source = court.stream(first)
    for added in ("private-a", "private-b"):
        source.leave()
        court.say(added, "secret")
        court.say(CASE, "missed")
        source.channels += f",{added}"
        source.connect(court.core.pusher)
        court.home.settle()
        assert sorted(streamed(source)) == [WITHHELD, "missed"]
        if added == "private-a":
            oldest = source.last_id
    proof = next(item for item in source.last_id.split("~") if item.startswith("."))
    forged = "~".join([*(item for item in oldest.split("~") if not item.startswith(".")), proof])
    assert "secret" not in streamed(court.stream(source.channels, forged))


def test_the_id_of_a_stream_that_gains_channels_stays_within_its_bound(court):
    source, random = court.stream(f"{CASE},news"), Random(1)
    for number in range(3 * limits.SSE_FLOORS_MAX):
        source.leave()
        court.say(random.choice(source.channels.split(",")), str(number))
        source.channels += f",private-{number}"
        source.connect(court.core.pusher)
        court.home.settle()
        assert streamed(source) == [str(number)]
        proof = next(item for item in source.last_id.split("~") if item.startswith("."))
        assert len(proof) <= id_bytes_max(0, 0, number + 2)


# --- resuming by name -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("has_noticed", [True, False])
def test_a_name_resumes_a_private_channel_only_from_its_admission(court, has_noticed):
    page = court.named("news")
    court.say(CASE, "secret")
    court.say("private-other", "secret")
    page.subscribe(CASE)
    assert court.run(page) == []
    if has_noticed:
        page.session.on_closed()
    court.say(CASE, "missed")
    page.channels = (CASE, "private-other")
    page.connect(court.home.engine.pusher)  # unless the end was noticed, the log does not know the page's channels
    assert [each for each in court.run(page) if each != WITHHELD] == ["missed"]


def test_a_name_without_an_admission_hears_of_the_gap_although_its_first_return_was_cut_short(court):
    page = court.named(CASE)
    page.session.admissions.clear()  # as if it had subscribed before the upgrade was finalized
    page.session._save_admissions(lambda: None)
    court.run(page)
    page.session.on_closed()
    court.say(CASE, "missed")
    page.connect(court.core.pusher)
    assert court.run(page) == [WITHHELD]  # assume that this never arrives: the page has not answered a ping since
    page.cut()
    assert court.run(page) == [WITHHELD]


def test_a_name_does_not_resume_the_time_in_which_its_client_was_unsubscribed(court):
    page = court.named(CASE)
    page.say(Quit(CASE))
    court.say(CASE, "secret")
    page.subscribe(CASE)
    court.run(page)
    court.say(CASE, "missed")
    page.cut()
    assert court.run(page) == ["missed"]


def test_the_log_drops_the_admissions_of_channels_that_a_named_client_has_left(court):
    page = court.named(CASE)
    for number in range(5):
        page.say(Quit(f"private-{number - 1}"))
        page.subscribe(f"private-{number}")
        court.run(page)
    page.cut()
    court.run(page)
    assert page.session.admissions.keys() == {digest_of(CASE), digest_of("private-4")}
