"""Memory bounds a shard's presence members, and no step grows with their number."""

from __future__ import annotations

from random import Random

import pytest

from riverbus import limits
from riverbus.commands import Del, PresenceMember, PresenceUpdate, SetString
from riverbus.core.consensus.replica import count_for_entry
from riverbus.core.model.presence import Present
from riverbus.core.model.rules import Rules
from riverbus.core.state.backup import slices_of
from riverbus.core.state.entries import encode_batch
from riverbus.core.state.presence import PresenceState
from riverbus.core.state.restore import fed_with
from tests.core.state.shard import Shard

SMALL = Rules(shard_bytes_max=100_000)


def crowd(count: int, rooms: int = 1) -> PresenceUpdate:
    """Each member is charged 1,000 bytes."""
    return PresenceUpdate(
        1, tuple(PresenceMember(b"%d" % (at % rooms), b"%04d" % at, bytes(396)) for at in range(count))
    )


@pytest.mark.parametrize(
    ("level", "limit", "value", "taken"),
    [
        (10, "PRESENCE_MEMBERS_MAX", 5, 5),
        (11, "PRESENCE_MEMBERS_MAX", 5, 50),
        (11, "PRESENCE_MEMBERS_MAX", 70, 70),
        (10, "PRESENCE_BYTES_MAX", 396, 1),
        (11, "PRESENCE_BYTES_MAX", 396, 50),
    ],
)
def test_members_take_half_of_the_memory_or_the_fixed_limits(level, limit, value, taken, monkeypatch):
    monkeypatch.setattr(limits, limit, value)
    shard = Shard(SMALL, level)
    shard.do(crowd(100))
    for machine in (shard.machine, fed_with(slices_of(shard.machine)).finish()):
        space = machine.keyspace
        assert (space.tables.presence.count, space.tables.is_presence_full) == (taken, True)
        assert space.tables.presence.capacity(space.tables.presence_budget) == pytest.approx(
            space.tables.presence.memory, abs=1000
        )


def test_members_take_only_what_the_keys_leave(monkeypatch):
    monkeypatch.setattr(limits, "PRESENCE_MEMBERS_MAX", 5)
    shard = Shard(SMALL)
    shard.do(SetString(b"k", bytes(80_000)))
    shard.do(crowd(100))
    assert shard.machine.keyspace.tables.presence.count == 20
    shard.do(Del((b"k",)))
    shard.do(crowd(100))
    assert shard.machine.keyspace.tables.presence.count == 50


@pytest.mark.parametrize("rooms", [1, 2000])
def test_a_slice_of_a_snapshot_has_few_members(rooms):
    shard = Shard()
    shard.do(crowd(2000, rooms))
    slices = list(slices_of(shard.machine))
    assert len(slices) >= 2000 // limits.MEMBER_CHANGES_MAX
    restored = fed_with(slices).finish()
    restored.invariants()
    assert list(slices_of(restored)) == slices


def test_an_entry_has_few_members_however_many_gateways_write():
    batch = encode_batch(1, 1, [crowd(limits.MEMBER_CHANGES_MAX // 2)])
    assert count_for_entry([(None, 0, batch)] * 4) == 2


def test_rooms_and_their_frozen_views_read_like_dicts():
    random, state = Random(1), PresenceState()
    model, views = {b"": {}, b"1": {}, b"11": {}}, []
    for step in range(4000):
        channel, member = random.choice(list(model)), b"%d" % random.randrange(100 * len(model))
        if model[channel].pop(member, None):
            state.change(PresenceUpdate(1, gone=((channel, member),)))
        else:
            state.change(PresenceUpdate(1, (PresenceMember(channel, member, b"%d" % step),)))
            model[channel][member] = Present(b"%d" % step, (1,))
        if step % 200 == 0:
            views.append((state.members(channel).frozen(), dict(model[channel])))
    state.invariants()
    for view, expected in views:
        assert list(view.items()) == list(expected.items())
        assert list(view) == list(expected)
        assert (view.get(b"7"), b"7" in view) == (expected.get(b"7"), b"7" in expected)
