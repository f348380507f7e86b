"""Flushes and snapshots of a cluster whose publishes are of durability memory. tests/scenarios has what clients see."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus.core.engine import Engine
from riverbus.core.state.entries import IN_MEMORY, encode_entry, is_in_memory
from riverbus.limits import MEMORY_FLUSH_S
from riverbus.messages import PUBLISH
from riverbus.sim.scenario import Story
from tests.core.state.batches import BatchBuilder

STEP_S = MEMORY_FLUSH_S / 5


@pytest.fixture
def story(request: pytest.FixtureRequest) -> Iterator[Story]:
    story = Story()
    story.carry_out(f"cluster nodes=3 {getattr(request, 'param', '')}")
    for line in ("ann @1", "bob @2", "ann: BUS.RULE SET ticks DURABILITY memory"):
        story.carry_out(line)
    story.carry_out("ann: PUBLISH ticks first")
    yield story
    story.end()


def engines(story: Story) -> list[Engine]:
    return [node.engine for node in story.world.nodes if node.engine is not None]


def publish(story: Story, count: int, step_s: float = STEP_S) -> None:
    for _ in range(count):
        story.carry_out("ann< PUBLISH ticks x")
        story.carry_out(f"wait {step_s}")


def test_rounds_share_a_flush_and_the_last_one_is_flushed_without_a_tick(
    story: Story, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Engine, "on_tick", lambda _: None)
    before = [(engine.batches.flushed, engine.host.applied_entries) for engine in engines(story)]
    publish(story, 100)
    for engine, (batch, entries) in zip(engines(story), before, strict=True):
        assert 10 <= engine.batches.flushed - batch <= 0.6 * (engine.host.applied_entries - entries)
    story.carry_out(f"wait {4 * MEMORY_FLUSH_S}")
    assert all(engine.shards[0].replica.awaits_batch <= engine.batches.flushed for engine in engines(story))


@pytest.mark.parametrize("command", ["SET key value", "BUS.PUBLISH ticks x", "PUBLISH kept x", "XLEN kept"])
@pytest.mark.parametrize("client", ["ann", "bob"])
def test_what_needs_the_disk_does_not_wait_for_a_delayed_flush(
    story: Story, client: str, command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("riverbus.core.consensus.memory_acks.MEMORY_FLUSH_S", 10.0)
    monkeypatch.setattr(Engine, "on_tick", lambda _: None)
    story.carry_out("sue @1")
    assert story.carry_out("sue: PUBLISH ticks x") == ["(integer) 0"]
    assert all(engine.shards[0].replica.early for engine in engines(story))
    [reply] = story.carry_out(f"{client}: {command}")
    assert not reply.startswith(("(error)", "(no"))


@pytest.mark.parametrize("story", ["snapshot_s=1"], indirect=True)
def test_snapshots_are_taken_though_some_entry_is_always_early(story: Story) -> None:
    for node in story.world.nodes:
        node.disk.sync_s = (0.02, 0.04)
    before = [engine.shards[0].keeper.taken for engine in engines(story)]
    publish(story, 400, 0.01)
    for engine, taken in zip(engines(story), before, strict=True):
        assert engine.shards[0].keeper.taken >= taken + 2
    story.carry_out("wait 0.2")
    assert not any(engine.shards[0].replica.is_early_paused for engine in engines(story))


@given(marks=st.lists(st.booleans(), max_size=4), payload=st.binary(max_size=40), cut=st.integers(1, 60))
def test_an_entry_is_in_memory_if_it_is_whole_and_all_its_batches_are_marked(
    marks: list[bool], payload: bytes, cut: int
) -> None:
    batches = []
    for seq, is_marked in enumerate(marks):
        builder = BatchBuilder(7)
        builder.add_run(b"ticks", PUBLISH, [payload])
        batches.append(builder.finish(seq | IN_MEMORY * is_marked))
    data = encode_entry(5, batches)
    assert is_in_memory(data) == (bool(marks) and all(marks))
    if not marks or cut != len(batches[-1]):
        assert not is_in_memory(data[:-cut])
