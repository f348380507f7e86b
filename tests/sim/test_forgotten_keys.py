"""Nodes warn while the idempotency keys of publishes are refused."""

from riverbus import limits
from riverbus.core.storage import retention
from riverbus.sim.scenario import Story
from tests.sim.test_budget import after, cluster
from tests.sim.test_retention import engines


def is_warned(story: Story) -> bool:
    return any("idempotency keys" in engine.warnings() for engine in engines(story))


def test_the_warning_comes_with_the_first_key_that_is_refused(monkeypatch):
    monkeypatch.setattr(limits, "PUBLISH_KEYS_MAX", 2)
    monkeypatch.setattr(limits, "PUBLISH_KEYS_PART", 2**62)
    story = cluster()
    assert not is_warned(after(story, "ann: BUS.PUBLISH c m KEY 1", "ann: BUS.PUBLISH c m KEY 2"))
    assert "OOM the idempotency keys" in story.carry_out("ann: BUS.PUBLISH c m KEY 3")[0]
    assert is_warned(after(story))
    monkeypatch.setattr(retention, "RECENT_S", 0.5)
    assert not is_warned(after(story))
    story.end()
