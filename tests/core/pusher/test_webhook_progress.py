"""A new leader continues each webhook where the last leader stopped, also while another webhook is down."""

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import Hook, HooksProgress, QueueHooks
from riverbus.core.model.levels import HOOK_PROGRESS
from riverbus.messages.pusher import Webhook
from tests.core.pusher.attending import APP
from tests.core.pusher.test_failing_webhooks import Receiver
from tests.core.pusher.test_hook_ids import copy_of
from tests.core.pusher.test_hooks import OTHER, URL, waiting
from tests.core.state.shard import Shard

THIRD, EDITED = "https://c.example/hook", "https://edited.example/hook"


def site_with_one_down(events=300, urls=(URL, OTHER), **settings):
    site = Receiver(lambda _: (200, 0.05), urls, **settings)
    site.down = {OTHER}
    site.queue(*[f"room-{number % 40}" for number in range(events)])
    return site


def configure(site, *webhooks):
    site.pusher.configure([replace(APP, webhooks=webhooks)])


def fail_over(site, while_following=lambda: None):
    site.node.is_leader = False
    site.run(1.5)
    while_following()
    site.node.is_leader = True


def recover(site):
    site.down = set()
    site.run(limits.HOOK_PROBE_S_MAX + 3)
    assert (waiting(site.node), site.dropped) == (0, 0)
    assert not any(machine.keyspace.tables.hooks.memory for machine in site.node.machines)


@pytest.mark.parametrize(("shards", "batch"), [(1, 1), (2, 100)])
def test_a_handover_in_the_middle_of_the_deliveries_repeats_nothing(shards, batch):
    site = site_with_one_down(600, (URL, OTHER, THIRD), shards=shards, batch=batch, concurrency=4 if batch > 1 else 16)
    site.run(0.1 if batch > 1 else 1)
    assert 0 < len(site.accepted[URL]) < 600
    for _ in range(2):
        fail_over(site)
        site.run(3)
    recover(site)
    assert [len(site.accepted[url]) for url in (URL, OTHER, THIRD)] == [600] * 3
    assert site.repeats.total() == 0


def test_the_log_lacks_only_the_last_requests_at_any_moment():
    site = site_with_one_down()
    queue = site.node.machines[0].keyspace.tables.hooks
    first_index = site.node.machines[0].applied_index
    for _ in range(120):
        site.run(0.01, step_s=0.01)
        assert len(site.accepted[URL]) - len(queue.progress) <= 2 * limits.HOOKS_AT_ONCE
    assert len(queue.progress) == 300
    assert site.node.machines[0].applied_index - first_index <= 300 / limits.HOOKS_AT_ONCE + 2


CHANGES = {
    "reordered": ([Webhook(url=OTHER), Webhook(url=URL)], {OTHER}),
    "filtered": ([Webhook(url=URL, events=("member_*",), channels="room*", batch=5), Webhook(url=OTHER)], {OTHER}),
    "added": ([Webhook(url=THIRD), Webhook(url=URL), Webhook(url=OTHER)], {OTHER, THIRD}),
    "healthy removed": ([Webhook(url=OTHER)], {OTHER}),
    "failing removed": ([Webhook(url=URL)], set()),
    "healthy moved": ([Webhook(url=EDITED), Webhook(url=OTHER)], {OTHER}),
    "failing moved": ([Webhook(url=URL), Webhook(url=EDITED)], {EDITED}),
    "both moved": ([Webhook(url=THIRD), Webhook(url=EDITED)], {THIRD, EDITED}),
}


@pytest.mark.parametrize("is_leading", [True, False])
@pytest.mark.parametrize("change", CHANGES)
def test_a_change_of_the_webhooks_keeps_their_progress(change, is_leading):
    webhooks, receivers = CHANGES[change]
    site = site_with_one_down(40)
    site.run(1)
    if is_leading:
        configure(site, *webhooks)
        site.run(1)
    fail_over(site, lambda: configure(site, *webhooks))
    recover(site)
    assert {url: len(ids) for url, ids in site.accepted.items()} == dict.fromkeys({URL, *receivers}, 40)
    assert site.repeats.total() == 0


def test_a_moved_webhook_keeps_its_progress_when_the_failing_one_is_replaced_later():
    site = site_with_one_down(40)
    for urls in ((EDITED, OTHER), (EDITED, THIRD)):
        site.run(1)
        configure(site, *[Webhook(url=url) for url in urls])
    fail_over(site)
    recover(site)
    assert {url: len(ids) for url, ids in site.accepted.items()} == {URL: 40, THIRD: 40}


def test_finalizing_an_upgrade_records_the_progress_that_only_the_leader_knew():
    site = site_with_one_down(0)
    site.node.apply_as_at(HOOK_PROGRESS - 1)
    site.queue(*[f"room-{number}" for number in range(300)])
    site.run(2)
    assert not site.node.machines[0].keyspace.tables.hooks.progress
    site.node.finish_upgrade()
    site.run(4)
    fail_over(site)
    site.run(2)
    assert (site.failures[0].waiting, site.failures[0].oldest_ms > 4000) == (300, True)
    recover(site)
    assert (len(site.accepted[OTHER]), site.repeats.total()) == (300, 0)


def test_before_finalizing_events_leave_the_queue_by_the_entries_of_the_previous_level():
    site = site_with_one_down(0)
    site.node.apply_as_at(HOOK_PROGRESS - 1)
    site.queue("a", "b")
    site.run(15, step_s=0.5)
    recover(site)
    assert site.node.machines[0].keyspace.tables.hooks.first_report_ms is None


def test_the_day_of_waiting_and_the_age_of_events_continue_at_each_new_leader(monkeypatch):
    monkeypatch.setattr(limits, "HOOK_OUTAGE_S_MAX", 1000)
    site = site_with_one_down(3)
    for _ in range(4):
        site.run(240, step_s=2)
        fail_over(site)
    site.run(2)
    assert (site.dropped, site.failures[0].waiting) == (0, 3)
    assert site.failures[0].oldest_ms == pytest.approx(1000 * site.now, abs=5)
    site.run(120, step_s=2)
    assert (site.dropped, waiting(site.node), site.repeats.total()) == (3, 0, 0)
    assert site.node.machines[0].keyspace.tables.hooks.outages == {}


def test_the_time_without_any_leader_is_no_part_of_the_day(monkeypatch):
    monkeypatch.setattr(limits, "HOOK_OUTAGE_S_MAX", 1000)
    site = site_with_one_down(3)
    site.run(30, step_s=1)
    fail_over(site, lambda: site.run(2000, step_s=100))
    site.run(30, step_s=1)
    recover(site)
    assert len(site.accepted[OTHER]) == 3


def test_progress_only_grows_and_ends_with_its_event_and_is_in_snapshots():
    shard = Shard()
    shard.do(QueueHooks((Hook("member_added", b"1:room"),) * 3))
    shard.do(HooksProgress((), tuple((number, {7: True, 8: False}) for number in (0, 1, 2, 4, 2**63 - 1)), {8: 5}))
    assert shard.do(HooksProgress((1,), ((2, {7: False, 9: True}),))) == 1
    for machine in (shard.machine, copy_of(shard).machine):
        queue = machine.keyspace.tables.hooks
        assert (dict(queue.progress), queue.outages) == ({2: {7: True, 8: False, 9: True}}, {8: 5})
        machine.invariants()
