"""A cluster keeps its shards' tenants equal to its apps, and cuts the largest app's history on disk first."""

from msgspec.structs import replace

from riverbus.core.model.rules import DiskCapacity
from riverbus.messages.pusher import App
from tests.sim.test_disk_budget import ON_DISK, cluster, disks  # noqa: F401
from tests.sim.test_retention import engines, length, publish

A, B = (App(id=name, key=name, secret=name, prefix=b"prod:%b:" % name.encode()) for name in "ab")


def configure(story, *apps, nodes=3):
    for node in story.world.nodes[:nodes]:
        node.input().pusher.configure(apps)
    story.carry_out("wait 1.5")
    return story


def tenants(story):
    found = [shard.store.accounts.tenants.by_id for engine in engines(story) for shard in engine.shards]
    assert all(each == found[0] for each in found)
    return {app_id: tenant.storage for app_id, tenant in found[0].items()}


def test_the_apps_of_most_voters_hold_and_shards_divide_an_apps_storage():
    story = configure(cluster(2), A)
    assert tenants(story) == {"a": 0}
    capped = replace(A, storage=50_000)
    assert tenants(configure(story, capped, B, nodes=1)) == {"a": 0}
    assert tenants(configure(story, capped, B, nodes=2)) == {"a": 25_000, "b": 0}


def test_a_removed_app_is_a_tenant_until_its_data_is_gone():
    story = configure(cluster(), A, B)
    story.carry_out("ann: SET prod:a:key 1")
    assert tenants(configure(story)) == {"a": 0}
    assert tenants(configure(story, replace(A, id="renamed"))) == {"renamed": 0}
    story.carry_out("ann: DEL prod:a:key")
    assert tenants(configure(story)) == {}


def test_the_largest_app_loses_its_history_on_disk_although_anothers_is_older(disks):  # noqa: F811
    disks[1] = DiskCapacity(40_000, 0)
    story = configure(cluster(), A, B)
    story.carry_out(ON_DISK)
    publish(story, "prod:b:news", 8)
    for _ in range(12):
        publish(story, "prod:a:news", 5)
        story.carry_out("wait 0.5")
    assert length(story, "prod:b:news") == 8
    assert 20 < length(story, "prod:a:news") < 32


def test_storage_cuts_an_apps_history_on_disk(disks):  # noqa: F811
    story = configure(cluster(), replace(A, storage=20_000), B)
    story.carry_out(ON_DISK)
    publish(story, "prod:b:news", 30)
    publish(story, "prod:a:news", 30)
    story.carry_out("wait 3")
    assert length(story, "prod:b:news") == 30
    assert 12 < length(story, "prod:a:news") < 20
