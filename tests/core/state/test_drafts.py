"""Commands on a draft answer as they will in the log, and change nothing. Stamps notice every change."""

from __future__ import annotations

import random
from itertools import permutations

import pytest

from riverbus.commands import Erase, FlushAll, FlushDatabase, PublishOnce, Transaction, XInfoStream, touched_by
from riverbus.core.model.levels import LEVEL
from riverbus.core.state.drafts.draft import Draft
from riverbus.core.state.drafts.stamps import stamp_of
from riverbus.core.state.entries import encode_entry
from riverbus.core.state.execute import query
from riverbus.core.state.keys.key import StreamKey
from riverbus.core.state.machine import StateMachine
from riverbus.core.state.operations import AnyCommand
from tests.core.seeds import seeds
from tests.core.state import traffic
from tests.core.state.batches import BatchBuilder, results_in
from tests.core.state.shard import START_MS, plain
from tests.core.state.traffic import RULES, some_command, some_entry, visible

_NOT_IN_SCRIPTS = (Erase, FlushAll, FlushDatabase, PublishOnce, Transaction)


@pytest.mark.sampled
@pytest.mark.parametrize("has_snapshots", [False, True])
@pytest.mark.parametrize("seed", seeds(8))
def test_a_draft_answers_as_the_log_will_and_changes_nothing(
    seed: int, has_snapshots: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("riverbus.core.state.keys.key.BLOCK_ENTRIES", 8)
    monkeypatch.setattr(traffic, "some_settings", lambda dice: [])  # memory has no limit in this draft
    dice = random.Random(seed)
    machine, at_ms = StateMachine(RULES), START_MS

    def apply(data: bytes) -> list[object]:
        applied = machine.apply(machine.applied_index + 1, data)
        machine.invariants()
        return [plain(result.reply) for result in results_in(applied, tuple)]

    for _ in range(120):
        at_ms += dice.choice([0, 1, 40, 200])
        apply(some_entry(dice, machine, at_ms))
        if has_snapshots and dice.random() < 0.05:
            writer = machine.begin_snapshot()
            while writer.next_slice(10_000) is not None:
                pass
        before = visible(machine)
        script: list[AnyCommand] = []
        while len(script) < 4:
            command = some_command(dice, machine)
            if touched_by(command) and not isinstance(command, _NOT_IN_SCRIPTS):
                script.append(command)
        at_ms += 1
        draft = Draft(machine.keyspace)
        draft.base_on(machine.keyspace, at_ms)
        said = [plain(draft.run(command, touched_by(command))) for command in script]
        machine.invariants()
        assert visible(machine) == before
        builder = BatchBuilder(1)
        for command in script:
            builder.add_write(command)
        assert apply(encode_entry(at_ms, [builder.finish(1)])) == said


@pytest.mark.parametrize("seed", seeds(4))
def test_a_stream_never_changes_without_its_stamp(seed):
    dice, machine, seen = random.Random(seed), StateMachine(RULES), {}
    machine.store.level = LEVEL
    for index in range(1, 400):
        machine.apply(index, some_entry(dice, machine, START_MS + index))
        for name in traffic.NAMES:
            if isinstance(key := machine.keyspace.see(name, machine.time_ms), StreamKey):
                state = key.expire_ms, key.http, plain(query(machine.keyspace, XInfoStream(name, True, 1000), START_MS))
                assert seen.setdefault((name, stamp_of(machine.keyspace, name, machine.time_ms)), state) == state
    assert len(seen) > 20


def test_an_assignment_to_the_wrong_part_of_a_keyspace_fails() -> None:
    """Tests and seeded bugs are not type-checked, so such a mistake would otherwise just have no effect."""
    real = StateMachine(RULES).keyspace
    for space in (real, Draft(real)):
        owners = {"count": space, "is_admitted": space.entry, "sequences": space.tables}
        for (name, owner), (_, other) in permutations(owners.items(), 2):
            value = getattr(owner, name)
            with pytest.raises(AttributeError):
                setattr(other, name, value)
