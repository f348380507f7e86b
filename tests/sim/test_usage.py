"""Each app's usage is counted once in the cluster, and warnings name the largest app.

tests/runtime/feeds/test_usage.py covers every protocol, with real processes.
"""

from collections import Counter

import pytest
from msgspec.structs import replace

from riverbus.core.model.app_usage import AppUsage
from riverbus.core.model.rules import DiskCapacity
from riverbus.core.model.shortages import Lack, Shortage
from riverbus.core.observe.health import apps_status
from riverbus.limits import REFUSAL_SERIES_MAX
from riverbus.messages.refusals import Cause
from tests.sim.test_disk_budget import cluster, disks  # noqa: F401
from tests.sim.test_retention import cluster_short_of_memory, engines, publish
from tests.sim.test_tenants import A, B, configure


def counted(story, key):
    total = Counter()
    for engine in engines(story):
        total.update({app_id: figures.get(key, 0) for app_id, figures in apps_status(engine).items()})
    return +total


@pytest.mark.parametrize("durability", ["quorum", "memory", "none"])
def test_a_message_is_counted_once_and_not_again_when_a_log_is_replayed(durability):
    story = configure(cluster(2), A, B)
    story.carry_out(f"ann: BUS.RULE SET prod:* DURABILITY {durability}")
    story.carry_out("bob @2")
    story.carry_out("bob: PSUBSCRIBE prod:*")
    for channel, count in (("prod:a:news", 3), ("prod:b:news", 2), ("prod:c:news", 1)):
        publish(story, channel, count)
    story.carry_out("wait 1")
    assert counted(story, "published_events") == counted(story, "deliveries") == {"a": 3, "b": 2, "": 1}
    story.carry_out("crash 1")
    story.carry_out("start 1")
    assert counted(configure(story, A, B), "published_events") == {}


def test_counts_stay_with_their_app_when_the_apps_change():
    usage = AppUsage()
    usage.follow([A, B])
    usage.add_published(b"prod:b:news", 2)
    usage.follow([B])
    usage.add_published(b"prod:b:news", 1)
    usage.add_published(b"prod:a:news", 5)
    assert usage.totals() == {"b": {"published_events": 3}, "": {"published_events": 5}}


def test_a_delivery_that_is_taken_back_never_lowers_the_counter():
    usage, seen = AppUsage(), []
    for more in (3, -2, 1, 4):
        usage.add_delivered(b"news", more)
        seen.append(usage.totals()[""]["deliveries"])
    assert seen == [3, 3, 3, 6]


def test_a_lack_of_room_has_one_reason_in_every_protocol():
    usage, text = AppUsage(), Shortage("a", Lack.DISK).reply.text
    usage.follow([A])
    usage.count_error(text, 2)
    usage.count_error(f"EXECABORT Transaction discarded because of: {text}", 1)
    usage.count_refusal("a", Cause.NOT_DONE(problem=text))
    usage.count_error(Shortage("", Lack.MEMORY).reply.text, 1)
    usage.count_error("EXECABORT Transaction discarded because of previous errors.", 1)
    assert usage.totals() == {"a": {"refusals.disk": 4}, "": {"refusals.memory": 1}}


def test_the_series_of_refusals_are_bounded_and_lose_no_refusal():
    usage, apps = AppUsage(), [replace(A, id=str(at), prefix=b"%d:" % at) for at in range(1000)]
    causes = [cause for cause in Cause if "{" not in cause.text][:10]
    usage.follow(apps)
    for cause in causes:
        for app_id in (*(app.id for app in apps), f"unknown {cause.code}"):
            usage.count_refusal(app_id, cause())
    totals = usage.totals()
    assert [sum(figures.values()) for figures in totals.values()] == [len(causes)] * 1001
    assert sum(map(len, totals.values())) <= REFUSAL_SERIES_MAX + 1001


def test_warnings_about_memory_name_the_largest_app():
    story = configure(cluster_short_of_memory(), A, B)
    publish(story, "prod:b:news", 5)
    for _ in range(18):
        story.carry_out("ann: PUBLISH prod:a:news x*5000")
    story.carry_out("wait 1")
    for engine in engines(story):
        assert "insufficient memory (app a stores the most): " in engine.warnings()["history"]
    for at in range(18):
        story.carry_out(f"ann: SET prod:a:{at} x*5000")
    story.carry_out("wait 1")
    assert "their memory (app a stores the most): " in engines(story)[2].warnings()["memory"]
    assert list(counted(story, "refusals.memory")) == ["a"]


def test_a_warning_about_the_disk_says_when_most_is_outside_the_apps(disks):  # noqa: F811
    disks[1] = DiskCapacity(40_000, 0)
    story = configure(cluster(), A, B)
    story.carry_out("ann: BUS.RULE SET * STORAGE disk")
    story.carry_out("ann: XADD prod:b:jobs * a x*1000")
    replies = [story.carry_out("ann: XADD jobs * a x*5000")[0] for _ in range(10)]
    story.carry_out("wait 1")
    assert "(most is stored outside the apps, and the largest app is b)" in engines(story)[1].warnings()["disk budget"]
    assert counted(story, "refusals.disk") == {"": sum("OOM" in reply for reply in replies)}


def test_every_node_warns_of_an_apps_own_limit_for_a_while(monkeypatch):
    monkeypatch.setattr("riverbus.core.storage.retention.RECENT_S", 2)
    story = configure(cluster(), replace(A, storage=5000), B)
    assert "OOM app a " in story.carry_out("ann: SET prod:a:key x*6000")[0]
    story.carry_out("wait 1")
    assert all("because app a reached" in engine.warnings()["storage of apps"] for engine in engines(story))
    story.carry_out("wait 2")
    assert [engine.warnings() for engine in engines(story)] == [{}, {}, {}]
