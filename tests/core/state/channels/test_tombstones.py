"""The last ids of dropped channels, against an ordered dictionary. A snapshot reads those of one moment."""

from __future__ import annotations

from collections import OrderedDict

import pytest
from hypothesis import given
from hypothesis import strategies as st

from riverbus.commands import LevelSet
from riverbus.core.model.levels import SHARED_TOMBSTONES
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.state.channels import store, tombstones
from riverbus.core.state.channels.tombstones import Tombstones
from riverbus.limits import RETAINED_BYTES_PER_TOMBSTONE
from riverbus.messages import ID_MIN
from tests.core.state.shard import Shard

STEPS = st.lists(
    st.tuples(st.sampled_from(["add", "pop", "oldest", "freeze", "read"]), st.integers(0, 30)), max_size=200
)


@given(steps=STEPS)
def test_they_are_an_ordered_dictionary_of_which_a_frozen_view_never_changes(steps: list[tuple[str, int]]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tombstones, "BLOCK_MAX", 4)
        patch.setattr(tombstones, "_SHRINK_AT", (2,))
        model: OrderedDict[bytes, int] = OrderedDict()
        real = Tombstones(partitions=3)
        expected, frozen = iter(list(model.items())), real.frozen()
        for number, (step, name_number) in enumerate(steps):
            name = b"%d" % name_number
            if step == "add" and name not in model:
                model[name] = number
                real.add(name, number)
            elif step == "pop":
                assert real.pop(name) == model.pop(name, None)
            elif step == "oldest" and model:
                assert real.pop_oldest() == model.popitem(last=False)
            elif step == "freeze":
                expected, frozen = iter(list(model.items())), real.frozen()
            elif step == "read":
                assert next(frozen, None) == next(expected, None)
            assert list(real.items()) == list(model.items())
            assert sorted(item for part in range(3) for item in real.of_partition(part)) == sorted(model.items())
            assert (len(real), real.get(name)) == (len(model), model.get(name))
            real.invariants()
        assert list(frozen) == list(expected)


@pytest.mark.parametrize(("shards", "kept"), [(1, 40), (4, 16), (8, 8), (64, 5)])
def test_the_shards_of_a_node_divide_its_tombstones_once_the_level_allows_it(
    shards: int, kept: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(store, "TOMBSTONES_MIN", 5)
    monkeypatch.setattr(store, "TOMBSTONES_MAX", 40)
    shard = Shard(
        Rules(default=ChannelRule(age_ms=1), shard_bytes_max=64 * RETAINED_BYTES_PER_TOMBSTONE // shards), level=1
    )
    for level, expected in ((SHARED_TOMBSTONES - 1, 40), (SHARED_TOMBSTONES, kept)):
        shard.do(LevelSet(level))
        names = [b"%d.%d" % (level, number) for number in range(50)]
        for name in names:
            shard.publish(name, b"x")
            shard.tick(10)
        assert [name for name, _ in shard.machine.forgotten_after(ID_MIN)] == names[-expected:]
        assert all(shard.machine.read_after(name, ID_MIN).gap_until is not None for name in names)
