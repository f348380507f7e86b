"""A state that was replaced is freed in parts, by reference counts alone, as nothing collects its cycles."""

from __future__ import annotations

import gc
import tracemalloc

import pytest

from riverbus.core.model.rules import Rules
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.restore import DamagedSnapshot, Restore
from tests.core.state.batches import BatchBuilder

CHANNELS = 6_000


def entry_for_all() -> bytes:
    builder = BatchBuilder(1)
    for number in range(CHANNELS):
        builder.add_run(b"channel %d" % number, 0, [b"x" * 500])
    return encode_entry(1_000, [builder.finish(1)])


ENTRY = entry_for_all()  # before anything is counted: Python keeps 2,000 of the builder's tuples for later


def filled() -> StateMachine:
    machine = StateMachine(Rules())
    machine.apply(1, ENTRY)
    return machine


def grown_bytes(made: StateMachine | Restore) -> int:
    """The objects of the state that are left after it was released."""
    steps = 1
    while made.release_some():
        steps += 1
    assert steps > 2, "a large state is freed in several steps"
    return tracemalloc.get_traced_memory()[0]


@pytest.fixture(autouse=True)
def no_collector() -> object:
    gc.collect()
    gc.disable()
    tracemalloc.start()
    yield
    tracemalloc.stop()
    gc.enable()


def test_a_released_state_is_gone() -> None:
    before = tracemalloc.get_traced_memory()[0]
    machine = filled()
    assert tracemalloc.get_traced_memory()[0] - before > CHANNELS * 500
    left = grown_bytes(machine)
    assert left - before < 200_000


@pytest.mark.full
def test_a_restore_that_failed_is_gone() -> None:
    source = filled()
    writer = source.begin_snapshot()
    slices = []
    while (framed := writer.next_slice(100_000)) is not None:
        slices.append(framed)
    before = tracemalloc.get_traced_memory()[0]
    restore = Restore(Rules())
    for framed in slices[:-1]:
        restore.feed(framed)
    with pytest.raises(DamagedSnapshot):
        restore.finish()
    assert tracemalloc.get_traced_memory()[0] - before > CHANNELS * 500
    left = grown_bytes(restore)
    assert left - before < 200_000
