"""Added apps at a node and its gateways: who is served, who is visited, and what a process that is behind does."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import AppRemove, AppSet, Hook, QueueHooks
from riverbus.core.access.apps import AppNames, AppTable
from riverbus.core.feeds.apps import APPS_IN_FORCE, InForce
from riverbus.core.model.rules import CACHE_AGE_MS
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher.served_apps import UNSERVED_APPS
from riverbus.messages import ErrorReply
from riverbus.messages.pusher import App, Webhook
from tests.core.gateway.rig import Home
from tests.core.pusher.browser import APP, Browser
from tests.core.state.shard import limit_table
from tests.kit.work import Work

SHOP = App(id="7", key="shop", secret="first", prefix=b"7:")


def added_to(shards: int = 1) -> Home:
    home = Home(shards=shards)
    home.engine.pusher.added.read = msgspec.json.Decoder(App).decode
    home.advance(0.2)
    return home


def write(home: Home, command, shard: int = 0):
    replies = []
    submit_one(home.engine, shard, command, replies.append)
    home.settle()
    [reply] = replies
    return reply


def put(home: Home, app: App, version: int = 0):
    return write(home, AppSet(app.id, app.key, version, msgspec.json.encode(app)))


@pytest.mark.parametrize(
    ("names", "other"),
    [
        (("7", "k", "x:", "x:stream:"), "7"),
        (("1", "gone", "1:", "1:stream:"), "88"),
        (("1", "k", "", "stream:"), "7"),
        (("1", "k", "8", "8stream:"), "88"),
        (("1", "k", "1:", "7:runs/"), "7"),
        (("1", "k", "7@riverbus:news.", "x:"), "7"),
        (("1", "k", "88@", "x:"), "88"),
        (("1", "k", "7@shop:", "8@riverbus:"), None),
        (("8", "k", "8:", "8:stream:"), None),
        (("1", "k", "77", "888"), None),
    ],
)
def test_a_configured_app_collides_by_its_id_its_key_or_the_start_of_a_prefix(names, other) -> None:
    table = AppTable()
    table.put("7", "shop", b"{}")
    table.put("88", "gone", b"")
    assert table.collision(AppNames(*names)) == other


def test_a_full_memory_of_ids_refuses_a_new_app_and_no_removal(monkeypatch) -> None:
    limit_table(monkeypatch, "APP_IDS", 1)
    home = added_to()
    assert [put(home, SHOP), write(home, AppRemove("7")), write(home, AppRemove("7"))] == [1, 2, 0]
    refusal = put(home, replace(SHOP, id="8", key="other"))
    assert isinstance(refusal, ErrorReply)
    assert "no more ids" in refusal.text


def test_settings_that_cannot_be_read_cost_only_their_app() -> None:
    home = added_to()
    write(home, AppSet("8", "later", 0, b"{}"))
    put(home, SHOP)
    assert list(home.engine.pusher.by_id) == ["1", "7"]
    assert "settings of app 8" in home.engine.warnings()[UNSERVED_APPS]


def test_a_gateway_serves_an_app_with_its_rule_and_visits_only_the_clients_of_one_that_changes() -> None:
    home = added_to()
    linked, visited = home.add_gateway(), []
    put(home, SHOP)
    assert linked.gateway.view.rule_of(b"7:cache-a").age_ms == CACHE_AGE_MS
    assert b"has_apps" not in b"".join(linked.feed.view.rules)  # a released gateway would refuse the field
    bystander, page = Browser(linked.pusher), Browser(linked.pusher, SHOP)
    linked.pusher.on_apps = lambda keys, sessions: visited.append((keys, sessions))
    put(home, rotated := replace(SHOP, secret="second", old_secret="first"), version=1)
    assert (page.session.app, page.read()) == (rotated, [])
    write(home, AppRemove("7"))
    assert (page.read()[-1], bystander.read()) == ({"close": 4001}, [])
    assert visited == [(["shop"], [page.session])] * 2


def test_a_gateway_that_is_behind_has_the_app_when_it_has_caught_up_and_confirms_it_only_then() -> None:
    def in_force() -> tuple[InForce, list[str]]:
        reports = []
        home.registry.ask_this(APPS_IN_FORCE, {}, reports.extend)
        home.advance(limits.GATEWAY_ANSWER_S + 0.1)
        return msgspec.json.decode(reports[0].json, type=InForce), list(reports[0].unheard)

    home = added_to()
    linked, seen = home.add_gateway(is_worker=True), []
    linked.down.is_stalled = True
    linked.pusher.catch_up(lambda error: seen.append((error, "shop" in linked.pusher.apps)))
    put(home, SHOP)
    report, unheard = in_force()
    assert (report.version, len(unheard), seen) == (1, 1, [])
    linked.down.is_stalled = False
    assert in_force() == (InForce(1), [])
    assert seen == [(None, True)]


def test_a_gateway_gets_an_app_only_with_a_position_that_no_home_without_it_has(monkeypatch) -> None:
    home = added_to()
    linked = home.add_gateway()
    with monkeypatch.context() as patch:
        patch.setattr(linked.feed.cursor, "read", lambda _: False)  # as if earlier entries took all its turns
        put(home, SHOP)
        assert "shop" not in linked.pusher.apps
    home.advance(0.2)
    assert "shop" in linked.pusher.apps
    assert linked.gateway.follower.positions[0].index == home.engine.shards[0].replica.applied_index


def test_the_leader_of_another_shard_drops_no_hook_of_an_app_that_it_has_yet_to_learn(monkeypatch) -> None:
    class Poster:
        def post(self, url, *_) -> None:
            posted.append(url)

    home, posted, waiting = added_to(shards=2), [], []
    pusher = home.engine.pusher
    pusher.hooks.poster = Poster()
    monkeypatch.setattr(pusher.hooks, "_catch_up", waiting.append)
    pusher.configure([replace(APP, webhooks=(Webhook(url="https://other"),))])
    write(home, QueueHooks((Hook("cache_miss", b"9:news"), Hook("cache_miss", b"7:news"))), shard=1)
    home.advance(1.5)
    put(home, replace(SHOP, webhooks=(Webhook(url="https://shop"),)))
    waiting.pop()(None)
    home.advance(1.5)
    assert (posted, waiting) == (["https://shop"], [])
    assert [hook.channel for _, hook in home.engine.machines[1].keyspace.tables.hooks.waiting] == [b"7:news"]


def test_idle_apps_cost_a_second_of_a_node_and_its_gateway_nothing() -> None:
    def lines(count: int) -> int:
        home = added_to()
        home.add_gateway(is_worker=True)
        home.engine.pusher.hooks.poster = object()
        for number in range(10, 9 + count):
            app = App(id=str(number), key=str(number), secret="s", prefix=b"%d:" % number, webhooks=(Webhook(url="u"),))
            home.engine.view.apps.put(app.id, app.key, msgspec.json.encode(app))
        put(home, replace(SHOP, webhooks=(Webhook(url="u"),)))
        home.advance(0.5)  # the shard learns of its tenants
        assert len(home.engine.shards[0].store.accounts.tenants.by_id) >= count
        with Work() as work:
            home.advance(1.5)
        return work.lines

    assert lines(limits.APPS_MAX) - lines(1) < limits.APPS_MAX


def test_changes_of_many_apps_are_followed_once_for_an_entry_and_use_up_the_turn(monkeypatch) -> None:
    home, follows, works = added_to(), [], []
    engine, on_applied = home.engine, home.engine.host.on_applied
    apps = [App(id=str(number), key=str(number), secret="s", prefix=b"%d:" % number) for number in range(10, 510)]
    for app in apps[3:]:
        engine.view.apps.put(app.id, app.key, msgspec.json.encode(app))
    served = engine.pusher.added.served
    monkeypatch.setattr(engine.pusher.added, "served", lambda table: follows.append(table.version) or served(table))
    monkeypatch.setattr(engine.host, "on_applied", lambda *given: works.append(given[-1].work) or on_applied(*given))
    for app in apps[:3]:
        submit_one(engine, 0, AppSet(app.id, app.key, 0, msgspec.json.encode(app)), lambda _: None)
    home.settle()
    assert follows == [len(apps)]
    assert engine.pusher.by_id.keys() >= {app.id for app in apps}
    assert max(works) > limits.APPLIED_PER_TURN


def test_a_gateway_gets_only_the_apps_that_have_changed() -> None:
    home = added_to()
    put(home, SHOP)
    linked = home.add_gateway()
    linked.down.is_stalled = True
    put(home, replace(SHOP, id="8", key="other", prefix=b"8:"))
    assert b"shop" not in b"".join(linked.down.frames)
    linked.down.is_stalled = False
    home.settle()
    assert list(linked.pusher.apps) == ["key", "shop", "other"]
    write(home, AppRemove("7"))
    assert list(linked.pusher.apps) == ["key", "other"]
