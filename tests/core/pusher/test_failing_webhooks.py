"""Receivers that are slow, down, or reject some events, in virtual time."""

import hmac
from collections import Counter, defaultdict
from functools import partial
from itertools import pairwise
from random import Random

import msgspec
import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import Hook, QueueHooks
from riverbus.core.model.counters import HOOK_REFUSED
from riverbus.core.model.status import WebhookFailures
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.ports import HookAnswer
from riverbus.messages.pusher import Webhook
from tests.core.fakes import FakeNode
from tests.core.pusher.attending import APP
from tests.core.pusher.test_hooks import OTHER, URL, edge_with, waiting
from tests.core.state.shard import limit_table


class Receiver:
    """A node and its webhooks. `respond` gets a request's events, and returns the status and the time that it takes."""

    def __init__(self, respond, urls=(URL,), shards=1, **settings):
        self.node = FakeNode(None, shards)
        self.pusher, _, _ = edge_with(self.node, *[Webhook(url=url, **settings) for url in urls])
        self.pusher.hooks.poster = self
        self.respond = respond
        self.start = self.node.time()
        self.queued = []  # the channel and the time of each event, whose index is its ID
        self.accepted = defaultdict(dict)  # by URL and ID: when it was first accepted
        self.repeats = Counter()  # by URL: how many accepted events had been accepted before
        self.down = set()  # URLs that respond with 503
        self.requests = []  # the time, the number of events, the status and the body's size

    @property
    def now(self):
        return self.node.time() - self.start

    @property
    def dropped(self):
        return self.node.registry.counters.dropped[HOOK_REFUSED]

    @property
    def failures(self):
        return self.pusher.hooks.status()[APP.id].failures

    def post(self, url, headers, body, done):
        events = msgspec.json.decode(body)["events"]
        status, took_s = (503, 0.01) if url in self.down else self.respond(events)
        self.requests.append((self.now, len(events), status, len(body)))
        for event in events if status == 200 else ():
            self.repeats[url] += event["id"] in self.accepted[url]
            self.accepted[url].setdefault(event["id"], self.now)
        self.node.schedule(self.node.time() + took_s, partial(done, HookAnswer(status)))

    def queue(self, *channels, padding=0):
        by_shard = defaultdict(list)
        for channel in channels:
            more = msgspec.json.encode({"id": len(self.queued), "padding": "x" * padding})
            name = f"1:{channel}".encode()
            by_shard[self.node.shard_of(name)].append(Hook("member_added", name, more))
            self.queued.append((channel, self.now))
        for shard, hooks in by_shard.items():
            submit_one(self.node, shard, QueueHooks(tuple(hooks)))
        self.node.settle()

    def run(self, seconds, each_step=lambda: None, step_s=0.05):
        for _ in range(round(seconds / step_s)):
            each_step()
            self.node.now += step_s
            self.node.settle()

    def new_channels(self, count, name="visitor"):
        self.queue(*[f"{name}-{len(self.queued) + at}" for at in range(count)])

    def delays(self, name="", since=0.0):
        """Returns how long each matching event took to be accepted. It raises KeyError for one that was not."""
        events = [(id_, at) for id_, (channel, at) in enumerate(self.queued) if name in channel and at >= since]
        return [self.accepted[URL][id_] - at for id_, at in events]


def has_bad(events):
    return any("bad" in event["channel"] for event in events)


@pytest.mark.parametrize("batch", [1, 100])
@pytest.mark.parametrize("failure", [(502, 0.5), (0, limits.HOOK_ANSWER_S)], ids=["502", "timeout"])
@pytest.mark.parametrize("channels", [1, 1000])
def test_a_slow_receiver_that_is_far_behind_loses_nothing_by_one_failure(batch, failure, channels):
    site = Receiver(
        lambda _: failure if len(site.requests) == 25 else (200, 0.5), batch=batch, concurrency=1, retry_s=3
    )
    site.queue(*[f"room-{number % channels}" for number in range(30 * batch)])
    site.run(90, step_s=0.25)
    assert (len(site.delays()), site.dropped, waiting(site.node)) == (30 * batch, 0, 0)


@pytest.mark.parametrize("failure", [(502, 0.001), (502, 0.2), (500, 0.2), (0, 0.001)])
def test_the_backlog_of_an_outage_drains_in_full_batches(failure):
    site = Receiver(lambda _: failure if 2 <= site.now < 22 else (200, 0.2), batch=100)
    site.run(26, partial(site.new_channels, 10))
    site.run(1)
    assert max(at for id_, at in site.accepted[URL].items() if site.queued[id_][1] < 22) < 24
    assert max(site.delays(since=24)) < 0.2
    assert sum(22 <= at < 24 for at, *_ in site.requests) < 110  # 40 for the backlog, and 40 for new events
    assert sum(status != 200 for _, _, status, _ in site.requests) < limits.HOOK_DOWN_AFTER + 20 * 20
    assert (len(site.delays()), site.dropped) == (5200, 0)


@pytest.mark.parametrize("batch", [1, 100])
@pytest.mark.parametrize("failure", [(502, 0.01), (0, limits.HOOK_ANSWER_S)], ids=["502", "timeout"])
@pytest.mark.parametrize("events", [1, 300])
def test_events_wait_for_a_receiver_that_is_down_for_hours(batch, failure, events):
    site = Receiver(lambda _: failure if site.now < 7200 else (200, 0.01), batch=batch)
    site.new_channels(events)
    site.run(7200, step_s=5)
    assert site.failures[0].is_failing
    assert len(site.requests) < 1200
    site.run(limits.HOOK_PROBE_S_MAX + limits.HOOK_ANSWER_S + 3, step_s=0.1)
    assert (len(site.delays()), site.dropped, site.failures) == (events, 0, ())


@pytest.mark.parametrize("batch", [1, 100])
def test_after_slow_errors_the_backlog_drains_in_full_batches_at_full_concurrency(batch):
    site = Receiver(lambda _: (502 if site.now < 20 else 200, 1.1), batch=batch, concurrency=64, retry_s=35)
    site.new_channels(2000)
    site.run(60)
    assert (len(site.delays()), site.dropped) == (2000, 0)
    assert max(site.delays()) < 20 + 1.1 * (2 + 2000 / batch / 64)
    assert sum(status == 200 for _, _, status, _ in site.requests) <= 2000 / batch + 25  # and the last probes


def test_an_outage_does_not_use_up_the_period_of_an_event_that_fails_once_more_afterward():
    def respond(events):
        attempts.append(site.now > 600 and has_bad(events))
        return (502 if site.now <= 600 or (attempts[-1] and sum(attempts) == 1) else 200), 0.01

    attempts, site = [], Receiver(respond, retry_s=5)
    site.queue("bad")
    site.run(700, partial(site.new_channels, 1), step_s=1)
    assert (sum(attempts), site.dropped) == (2, 0)


@pytest.mark.parametrize("channels", [40, 1])
def test_after_a_day_without_an_accepted_request_each_event_has_a_last_attempt(channels):
    site = Receiver(lambda _: (500, 0.01))
    site.queue(*[f"room-{number % channels}" for number in range(40)])
    site.run(limits.HOOK_OUTAGE_S_MAX - 60, step_s=60)
    assert (waiting(site.node), site.dropped) == (40, 0)
    site.run(180, step_s=0.5)
    assert (waiting(site.node), site.dropped) == (0, 40)


@pytest.mark.parametrize("batch", [1, 100])
@pytest.mark.parametrize("took_s", [0.01, 2, limits.HOOK_ANSWER_S])
def test_the_events_behind_a_rejected_one_arrive_after_it_is_given_up(batch, took_s):
    site = Receiver(lambda events: (500, took_s) if events[0]["id"] == 0 else (200, 0.01), batch=batch, retry_s=30)
    site.queue("room")
    site.run(1)
    site.queue(*["room"] * 5)
    site.run(28, step_s=0.25)
    assert site.failures == (WebhookFailures(URL, "it responded with status 500", True, 0, "", 6, 29_000),)
    site.run(45, step_s=0.25)
    assert [id_ for id_ in site.accepted[URL] if id_ <= 5] == [1, 2, 3, 4, 5]
    assert site.failures == (WebhookFailures(URL, "it responded with status 500", False, 1, "room"),)
    site.run(limits.HOOK_DROPS_SHOWN_S, step_s=60)
    assert (site.failures, site.dropped) == ((), 1)


@pytest.mark.parametrize("batch", [1, 100])
@pytest.mark.parametrize("rejected", [{3, 4}, set(range(10, 30)), {0, 7, 8, 38}], ids=["two", "twenty", "scattered"])
def test_the_only_channel_of_a_site_loses_just_its_rejected_events(batch, rejected):
    def respond(events):
        return 500 if any(event["id"] in rejected for event in events) else 200, 0.01

    site = Receiver(respond, batch=batch, retry_s=5)
    site.queue(*["room"] * 40)
    site.run(25)
    assert list(site.accepted[URL]) == [id_ for id_ in range(40) if id_ not in rejected]
    assert (site.dropped, waiting(site.node), site.repeats[URL]) == (len(rejected), 0, 0)


def test_several_events_in_a_row_that_hang_are_given_up():
    site = Receiver(lambda events: (0, limits.HOOK_ANSWER_S) if events[0]["id"] < 3 else (200, 0.01))
    site.queue(*["room"] * 5)
    site.run(2400, step_s=2)
    assert (list(site.accepted[URL]), site.dropped) == ([3, 4], 3)


def test_an_event_behind_a_rejected_one_has_its_own_retry_period():
    site = Receiver(
        lambda events: (500 if events[0]["id"] == 0 or (events[0]["id"] == 1 and site.now < 15) else 200, 0.01),
        retry_s=10,
    )
    site.queue("room")
    site.run(9)
    site.queue("room", "room")
    site.run(20)
    assert (list(site.accepted[URL]), site.dropped) == ([1, 2], 1)


def test_a_second_rejected_event_delays_its_channel_only_by_its_own_retry_period():
    site = Receiver(lambda events: (500 if events[0]["id"] < 2 else 200, 0.01), retry_s=20)
    site.queue("room")
    site.run(5, step_s=0.02)
    site.queue("room", "room")
    site.run(20 + 5, step_s=0.02)
    assert (list(site.accepted[URL]), site.dropped) == ([2], 2)


def test_a_channel_that_rejects_everything_does_not_keep_another_one_blocked():
    site = Receiver(lambda events: (500 if has_bad(events) or events[0]["id"] == 9 else 200, 0.01), retry_s=5)
    site.queue(*["bad"] * 9, "room", "room")
    site.run(18)
    assert list(site.accepted[URL]) == [10]


@pytest.mark.parametrize("failures", [*range(1, 18), 60])
def test_an_outage_loses_nothing_whichever_request_is_the_first_after_it(failures):
    site = Receiver(lambda _: (500 if len(site.requests) < failures else 200, 0.01), retry_s=2)
    site.queue(*["room"] * 6)
    while waiting(site.node) and site.now < 600:
        site.run(1, step_s=0.1)
    first, *others = site.accepted[URL]
    assert (others, site.dropped) == ([id_ for id_ in range(6) if id_ != first], 0)


@pytest.mark.parametrize("known", [b"new", b"old"])
def test_a_rotation_of_the_secret_does_not_make_an_event_look_rejected(known):
    def post(url, headers, body, done):
        is_signed = headers["X-Pusher-Signature"] == hmac.new(known, body, "sha256").hexdigest()
        site.down = set() if is_signed else {URL}
        Receiver.post(site, url, headers, body, done)

    site = Receiver(lambda events: (500 if events[0]["id"] < 2 else 200, 0.01), retry_s=2)
    site.post = post
    site.pusher.configure([replace(site.pusher.apps[APP.key], secret="new", old_secret="old")])
    site.queue(*["room"] * 6)
    site.run(20)
    assert (list(site.accepted[URL]), site.dropped) == ([2, 3, 4, 5], 2)


def test_an_event_does_not_inherit_the_failures_of_an_evicted_one(monkeypatch):
    limit_table(monkeypatch, "HOOKS", 5)
    site = Receiver(lambda events: (500 if has_bad(events) else 200, 0.01), retry_s=20)
    site.queue("bad", "bad")
    site.run(18, partial(site.new_channels, 1), step_s=0.5)
    site.run(1)
    site.new_channels(4)
    site.run(1)
    assert site.dropped == 1
    site.run(18, partial(site.new_channels, 1), step_s=0.5)
    assert site.dropped == 1


@pytest.mark.parametrize("has_traffic", [False, True])
@pytest.mark.parametrize("position", [0, 37, 99])
def test_a_rejected_event_is_isolated_from_its_batch(position, has_traffic):
    site = Receiver(lambda events: (500 if has_bad(events) else 200, 0.05), batch=100, retry_s=10)
    site.queue(*["bad" if number == position else f"visitor-{number}" for number in range(100)])
    site.run(14, partial(site.new_channels, 2) if has_traffic else lambda: None)
    site.run(1)
    assert max(site.delays("visitor")) < 3
    assert (site.dropped, waiting(site.node)) == ((1, 0) if has_traffic else (0, 1))


def test_an_event_is_not_dropped_with_a_rejected_one_although_its_period_ends_during_the_halving():
    site = Receiver(lambda events: (500 if has_bad(events) else 200, 0.8), batch=100, retry_s=2)
    site.queue("bad", *[f"visitor-{number}" for number in range(99)])
    site.run(20, partial(site.new_channels, 1, "other"), step_s=0.2)
    assert (len(site.delays("visitor")), site.dropped) == (99, 1)


@pytest.mark.parametrize("seed", range(5))
def test_a_few_accepted_channels_do_not_starve_behind_many_rejected_ones(seed):
    random = Random(seed)
    site = Receiver(lambda events: (500 if has_bad(events) else 200, 0.5), batch=100)
    while len(site.queued) < 100:
        site.new_channels(random.randint(1, 60), "bad")
        site.new_channels(random.randint(1, 10))
        site.run(0.05)
    site.run(40)
    assert max(site.delays("visitor")) < 20


def test_only_the_rejected_event_of_a_channel_is_dropped():
    site = Receiver(
        lambda events: (500 if any(each["id"] in (60, 70) for each in events) else 200, 0.05), batch=100, retry_s=5
    )
    site.queue(*["room"] * 300)
    site.run(25, partial(site.new_channels, 1))
    assert [id_ for id_ in site.accepted[URL] if id_ < 300] == [id_ for id_ in range(300) if id_ not in (60, 70)]


@pytest.mark.parametrize("batch", [1, 100])
@pytest.mark.parametrize("took_s", [0.01, limits.HOOK_ANSWER_S], ids=["rejects", "hangs"])
def test_a_busy_channel_that_always_fails_delays_no_other(batch, took_s):
    site = Receiver(lambda events: (500, took_s) if has_bad(events) else (200, 0.01), batch=batch, retry_s=5)
    site.run(60, lambda: (site.queue(*["bad"] * 5), site.new_channels(1)))
    site.run(1)
    assert max(site.delays("visitor", since=25)) < 0.2
    assert len(site.delays("visitor")) == 1200


@pytest.mark.parametrize("batch", [1, 100])
def test_very_many_failing_channels_do_not_block_the_others(batch):
    site = Receiver(lambda events: (500 if has_bad(events) else 200, 0.005), batch=batch)
    site.run(7.5, lambda: (site.new_channels(1, "bad"), site.new_channels(1)), step_s=0.005)
    site.run(2, partial(site.new_channels, 1, "later"), step_s=0.005)  # batches are halved only while some succeed
    assert len(site.delays("visitor")) == 1500 > limits.HOOK_CHANNELS_AHEAD
    assert max(site.delays("visitor")) < 2


def test_many_channels_that_hang_leave_half_of_the_requests_to_the_others():
    site = Receiver(lambda events: (0, limits.HOOK_ANSWER_S) if has_bad(events) else (200, 0.01))
    site.new_channels(60, "bad")
    site.run(200, partial(site.new_channels, 1), step_s=0.25)
    site.run(1)
    assert max(site.delays("visitor", since=100)) < 0.3
    assert len(site.delays("visitor")) == 800


def test_a_request_fits_the_default_limit_of_express():
    site = Receiver(lambda _: (200, 0.01), batch=100)
    site.queue(*["a" * 150] * 100, padding=2000)
    site.queue("large", padding=100_000)
    site.run(1)
    assert all(size < 100_000 or count == 1 for _, count, _, size in site.requests)
    assert (len(site.delays()), len(site.requests)) == (101, 4)


def test_batches_that_are_too_large_are_split_only_while_they_are_rejected():
    site = Receiver(lambda events: (413 if len(events) > 20 and site.now < 3 else 200, 0.01), batch=100)
    site.run(10, partial(site.new_channels, 50))
    site.run(1)
    assert (len(site.delays()), site.dropped) == (10_000, 0)
    assert max(site.delays()) < 1
    assert min(count for at, count, _, _ in site.requests if at > 4) >= 50


@pytest.mark.parametrize("seed", range(20))
def test_random_failures_and_leader_changes_keep_order_and_lose_nothing(seed):
    random = Random(seed)
    failure_rate, is_down = random.choice([0, 0.05, 0.3]), False

    def respond(events):
        if is_down or has_bad(events) or random.random() < failure_rate:
            return random.choice([0, 413, 500, 502]), random.choice(
                [0.001] * 20 + [0.3] * 8 + [1.5, limits.HOOK_ANSWER_S]
            )
        return 200, random.choice([0.001, 0.05, 0.3])

    def step():
        nonlocal is_down
        site.queue(*random.choices([*rooms, "bad", f"visitor-{len(site.queued)}"], k=random.choice([0, 1, 1, 1, 30])))
        is_down ^= random.random() < (0.05 if is_down else 0.01)
        site.node.is_leader ^= random.random() < (0.01 if site.node.is_leader else 0.1)

    urls, rooms = (URL, OTHER)[: random.randint(1, 2)], [f"room-{number}" for number in range(random.choice([3, 50]))]
    settings = {"batch": random.choice([1, 3, 100]), "concurrency": random.choice([2, 16]), "retry_s": 86_400}
    site = Receiver(respond, urls, shards=random.randint(1, 2), **settings)
    site.run(30, step, step_s=0.2)
    site.node.is_leader, is_down = True, False
    bad = sum(channel == "bad" for channel, _ in site.queued)
    while waiting(site.node) > bad and site.now < 3600:
        site.run(10, step_s=0.2)

    assert (waiting(site.node), site.dropped) == (bad, 0)
    for url in urls:
        by_channel = sorted(site.accepted[url], key=lambda id_: site.queued[id_][0])  # keeps the order of arrival
        good = [id_ for id_, (channel, _) in enumerate(site.queued) if channel != "bad"]
        assert by_channel == sorted(good, key=lambda id_: site.queued[id_][0])


@pytest.mark.parametrize("seed", range(12))
def test_outages_from_seconds_to_hours_lose_only_rejected_events(seed):
    random = Random(seed)
    failure = None

    def respond(events):
        if failure is not None:
            return failure[0], random.choice(failure[1])
        if any(event["id"] in rejected for event in events):
            return 500, random.choice([0.001, 2, limits.HOOK_ANSWER_S])
        return 200, random.choice([0.001, 0.05, 1.5])

    def step():
        for _ in range(random.choice([0, 0, 1, 1, 5])):
            if random.random() < 0.01:
                rejected.add(len(site.queued))
            site.queue(random.choice([*rooms, f"visitor-{len(site.queued)}"]))
        site.node.is_leader ^= random.random() < (0.005 if site.node.is_leader else 0.3)

    rooms, rejected = [f"room-{number}" for number in range(random.choice([3, 50]))], set()
    settings = {"batch": random.choice([1, 3, 100]), "concurrency": random.choice([1, 2, 16, 64])}
    site = Receiver(respond, shards=random.randint(1, 2), retry_s=random.choice([15, 35, 300]), **settings)
    for _ in range(6):
        failure = None
        site.run(random.choice([2, 10, 30]), step, step_s=0.5)
        failure = random.choice([0, 413, 500, 502]), random.choice([[0.001], [1.1], [0.001, limits.HOOK_ANSWER_S]])
        outage_s = 10 ** random.uniform(0, 4.1)
        site.run(outage_s, step, step_s=max(0.5, outage_s / 60))
    site.node.is_leader, failure = True, None
    events, until = len(site.queued), site.now + 7200
    while site.now < until and sum(id_ < events for id_ in site.accepted[URL]) + site.dropped < events:
        site.new_channels(1)
        site.run(4, step_s=0.5)

    by_channel = sorted([id_ for id_ in site.accepted[URL] if id_ < events], key=lambda id_: site.queued[id_][0])
    assert sorted(by_channel) == sorted(set(range(events)) - rejected)
    overtaking = [
        id_ for id_, next_ in pairwise(by_channel) if (site.queued[id_][0], id_) > (site.queued[next_][0], next_)
    ]
    assert len(overtaking) <= 1  # an outage has ended during a lookahead
    assert site.dropped >= len(rejected)  # a new leader may repeat one
