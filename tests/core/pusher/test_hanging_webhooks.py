"""What waits behind a webhook that hangs: for how long, in how much memory, and at whose expense."""

import tracemalloc
from functools import partial

import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import Hook, HooksSent, QueueHooks, TenantsChange
from riverbus.core.model.counters import HOOK_REFUSED
from riverbus.core.model.tenants import tenant_of
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.ports import HookAnswer
from riverbus.core.state.hooks import HOOK_COST
from riverbus.messages.pusher import Webhook
from tests.core.fakes import FakeNode
from tests.core.pusher.attending import APP, edge_of
from tests.core.pusher.test_hooks import TAKEN, URL, waiting
from tests.core.state.shard import limit_table


class Site:
    """Two apps with the same URL, which hangs for channels that say so, and answers for others in half a second."""

    def __init__(self) -> None:
        self.node = FakeNode()
        app = replace(APP, webhooks=(Webhook(url=URL),))
        self.pusher = edge_of(self.node, app)
        apps = [app, replace(app, id="2", key="two", prefix=b"2:")]
        self.pusher.configure(apps)
        submit_one(self.node, 0, TenantsChange(tuple(map(tenant_of, apps))))  # a fake node has no `TenantKeeper`
        self.pusher.hooks.poster = self
        self.taken = 0

    def post(self, url, headers, body, done) -> None:
        hangs = b"hangs" in body
        self.taken += not hangs
        after_s, answer = (limits.HOOK_ANSWER_S, HookAnswer(error="no answer")) if hangs else (0.5, TAKEN)
        self.node.schedule(self.node.time() + after_s, partial(done, answer))

    @property
    def dropped(self) -> int:
        return self.node.registry.counters.dropped[HOOK_REFUSED]


def queue(node: FakeNode, name: bytes, count: int, channels: int = 1) -> None:
    hooks = tuple(Hook("member_added", b"%b-%d" % (name, number % channels)) for number in range(count))
    submit_one(node, 0, QueueHooks(hooks))
    node.settle()


def let(node: FakeNode, seconds: float) -> None:
    for _ in range(int(2 * seconds)):
        node.advance(0.5)
        node.settle()


def test_an_app_whose_webhook_hangs_takes_no_room_and_no_request_from_another(monkeypatch) -> None:
    limit_table(monkeypatch, "HOOKS", 40)
    site = Site()
    queue(site.node, b"2:slow", 10)
    for _ in range(4):
        queue(site.node, b"1:hangs", 25, channels=25)
    let(site.node, 6)
    assert (site.taken, site.dropped) == (10, 70)


def test_a_leader_needs_less_than_half_of_what_a_hook_counts() -> None:
    site, count = Site(), 8 * limits.HOOK_CHANNELS_AHEAD
    site.node.is_leader = False
    for part in range(8):
        queue(site.node, b"1:hangs-%d" % part, count // 8, channels=count)
    site.node.is_leader = True
    tracemalloc.start()
    try:
        for _ in range(4 + count // limits.TABLE_ROWS_PER_STEP):
            site.node.advance(0.25)
        held, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert site.pusher.hooks._led[0].seen == count
    assert held < count * HOOK_COST // 2


@pytest.mark.parametrize("apps", [[APP], []], ids=["webhook", "app"])
def test_hooks_go_when_the_last_webhook_is_removed(apps) -> None:
    site = Site()
    queue(site.node, b"1:hangs", 300, channels=30)
    site.pusher.configure(apps)
    queue(site.node, b"1:later", 1)
    let(site.node, 3)
    assert waiting(site.node) == 0
    let(site.node, limits.HOOK_ANSWER_S)
    assert (site.taken, site.dropped) == (0, 0)


def test_a_node_that_starts_without_webhooks_removes_hooks_after_a_while() -> None:
    node = FakeNode()
    edge_of(node, APP)
    queue(node, b"1:left", 3)
    let(node, limits.HOOKS_UNWANTED_S + 1)
    assert waiting(node) == 3
    let(node, limits.HOOKS_UNWANTED_S + 1)
    assert waiting(node) == 0


def test_a_hook_that_an_earlier_leader_has_posted_is_skipped() -> None:
    site = Site()
    queue(site.node, b"1:slow", 4)
    submit_one(site.node, 0, HooksSent((2, 3)))
    site.node.settle()
    let(site.node, 3)
    assert (waiting(site.node), site.taken) == (0, 2)
