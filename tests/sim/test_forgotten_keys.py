"""Nodes warn while the idempotency keys of publishes are refused or, before an upgrade is finalized, forgotten."""

from riverbus import limits
from riverbus.core.model.levels import LEVEL
from riverbus.core.state import tables
from riverbus.core.state.idempotency import keys
from riverbus.core.storage import retention
from riverbus.sim.scenario import Story
from tests.sim.test_budget import after, cluster
from tests.sim.test_retention import engines


def is_warned(story: Story) -> bool:
    return any("idempotency keys" in engine.warnings() for engine in engines(story))


def test_the_warning_comes_with_the_first_key_that_is_pushed_out(monkeypatch):
    monkeypatch.setattr(tables, "KEPT_KEYS", LEVEL + 1)
    monkeypatch.setattr(keys, "BUCKETS", 1)
    monkeypatch.setattr(keys, "BUCKET_KEYS_MAX", 2)
    story = cluster()
    assert not is_warned(after(story, "ann: BUS.PUBLISH c m KEY 1", "ann: BUS.PUBLISH c m KEY 2"))
    assert is_warned(after(story, "ann: BUS.PUBLISH c m KEY 3"))
    monkeypatch.setattr(retention, "RECENT_S", 0.5)
    assert not is_warned(after(story))
    story.end()


def test_the_warning_comes_with_the_first_key_that_is_refused(monkeypatch):
    monkeypatch.setattr(limits, "PUBLISH_KEYS_MAX", 2)
    monkeypatch.setattr(limits, "PUBLISH_KEYS_PART", 2**62)
    story = cluster()
    assert not is_warned(after(story, "ann: BUS.PUBLISH c m KEY 1", "ann: BUS.PUBLISH c m KEY 2"))
    assert "OOM the idempotency keys" in story.carry_out("ann: BUS.PUBLISH c m KEY 3")[0]
    assert is_warned(after(story))
    story.end()
