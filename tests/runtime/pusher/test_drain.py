"""A stopping process disconnects its browsers as fast as the other processes admit them."""

import asyncio
from bisect import bisect
from types import SimpleNamespace

import pytest

from riverbus import limits
from riverbus.client.embedded import configuration
from riverbus.messages import Unavailable
from riverbus.runtime.pusher.drain import Period, end_gradually, period_of
from tests.kit.deadlines import within
from tests.runtime.pusher.edges import serving

SHOP, BLOG = SimpleNamespace(id="shop"), SimpleNamespace(id="blog")


class Others:
    """Nodes that admit the disconnected browsers one after the other. A third of the browsers belong to the blog."""

    def __init__(self, admitted_per_s):
        self.now, self.admission_s = asyncio.get_running_loop().time, 1 / admitted_per_s
        self.free_at, self.longest_wait_s, self.ended = self.now(), 0, []
        self.admissions = {SHOP.id: [], BLOG.id: []}

    def queue(self, sessions):
        for session in sessions:
            self.free_at = max(self.free_at, self.now()) + self.admission_s
            self.admissions[session.app.id].append(self.free_at)
            self.longest_wait_s = max(self.longest_wait_s, self.free_at - self.now())
        self.ended += sessions

    async def count(self, app):
        return 5000 + bisect(self.admissions[app.id], self.now())

    async def drain(self, browsers, settings=None):
        """Returns the duration of the drain."""
        sessions = [SimpleNamespace(number=number, app=SHOP if number % 3 else BLOG) for number in range(browsers)]
        began = self.now()
        await end_gradually(sessions, period_of(configuration(settings), browsers), self.queue, self.count)
        assert self.ended == sessions
        return self.now() - began


@pytest.mark.virtual_time
@pytest.mark.parametrize(("browsers", "admitted_per_s"), [(1000, 60), (3750, 110), (3750, 400), (20_000, 960)])
async def test_the_others_stay_busy_and_their_queue_stays_short(browsers, admitted_per_s):
    others = Others(admitted_per_s)
    assert browsers / await others.drain(browsers) >= 0.5 * admitted_per_s
    assert others.longest_wait_s * admitted_per_s <= limits.DRAIN_BROWSERS_AWAY * 1.05


@pytest.mark.virtual_time
@pytest.mark.parametrize("answer", ["unchanged", "error", "none"])
@pytest.mark.parametrize(("browsers", "seconds"), [(0, 0), (6, 0.5), (250, 5), (1000, 20), (50_000, 40)])
async def test_a_drain_ends_in_time_if_no_browser_is_seen_to_return(browsers, seconds, answer):
    async def count(_):
        if answer == "error":
            raise Unavailable("no upstream node")
        return 7 if answer == "unchanged" else await asyncio.Future()

    others = Others(1)
    others.count = count
    assert await others.drain(browsers) == pytest.approx(seconds, abs=0.15)


@pytest.mark.virtual_time
async def test_a_wave_of_other_visitors_does_not_disconnect_everyone_at_once():
    counts = iter(range(0, 10**9, 10_000))
    others = Others(1)
    others.count = lambda _: asyncio.sleep(0, next(counts))
    assert await others.drain(3750) == pytest.approx(limits.DRAIN_S_MIN, abs=0.15)


@pytest.mark.parametrize(
    ("settings", "period"),
    [
        ({"node": {"leave": "5m"}}, Period(5, 200)),
        ({"node": {"leave": "3s"}}, Period(2, 2)),
        ({"http": {"drain": "1s"}}, Period(1, 1)),
        ({"http": {"drain": "0s"}}, Period(0, 0)),
    ],
)
def test_the_settings_bound_the_period(settings, period):
    assert period_of(configuration(settings), 50_000) == period


async def test_a_server_does_not_count_its_own_browsers_as_returned():
    async with within(30), serving() as front, front.page("news"), front.page("news"):
        [app] = front.server.pusher.apps.values()
        assert await front.server.api.info.count_connections(app) == (2, [])
        assert await front.server._count_elsewhere(app) == 0
