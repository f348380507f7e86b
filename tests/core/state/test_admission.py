"""Random transactions in a nearly full shard, against the level at which each command was admitted alone."""

import random

import pytest

from riverbus.commands import FlushAll, MemoryShare, Publish, PublishOnce, SetString, Transaction, XNack, touched_by
from riverbus.core.model.levels import ALL_OR_NOTHING
from riverbus.core.state.replies import OUT_OF_MEMORY
from riverbus.core.state.restore import Restore
from tests.core.seeds import seeds
from tests.core.state.shard import Shard, body
from tests.core.state.traffic import NAMES, RULES, some_command, visible
from tests.golden.record import slices_of


def restored(shard):
    restore, twin = Restore(RULES), Shard()
    for piece in slices_of(shard.machine):
        restore.feed(piece)
    twin.machine, twin.at_ms = restore.finish(), shard.at_ms
    return twin


def some_transaction(dice, machine):
    commands = [some_command(dice, machine) for _ in range(5)]
    commands.insert(dice.randint(0, 5), Publish(dice.choice(NAMES), dice.choice([0, 2]), [body(b"x")], "id"))
    left_out = PublishOnce, XNack  # a repeated XNACK answers differently at the older level
    return Transaction(
        (), tuple(command for command in commands if touched_by(command) and type(command) not in left_out)
    )


@pytest.mark.full
@pytest.mark.parametrize("seed", seeds(4))
@pytest.mark.usefixtures("no_reserves")
def test_a_transaction_is_refused_whole_and_only_if_a_command_would_be(seed):
    dice, shard, refused = random.Random(seed), Shard(RULES.with_default_streams("shared")), 0  # at both levels
    for _ in range(60):
        shard.at_ms += dice.choice([0, 1, 200])
        shard.do(MemoryShare(shard.machine.store.memory_bytes + dice.choice([0, 1000, 2500, 6000])))
        command = some_transaction(dice, shard.machine)
        twin, old, idle = restored(shard), restored(shard), restored(shard)
        idle.tick(0)  # the version of a missing key is the index of the last entry
        old.machine.store.level = ALL_OR_NOTHING - 1
        reply, one_by_one = shard.do(command), old.do(command)
        assert twin.do(command) == reply
        assert twin.machine.running_hash == shard.machine.running_hash
        if reply == OUT_OF_MEMORY.text:
            refused += 1
            assert OUT_OF_MEMORY.text in one_by_one
            assert visible(shard.machine)[1:] == visible(idle.machine)[1:]  # all but the running hash
        else:
            assert OUT_OF_MEMORY.text not in reply
            assert reply == one_by_one or OUT_OF_MEMORY.text in one_by_one
    assert 0 < refused < 60


@pytest.mark.parametrize(("level", "is_refused"), [(6, False), (7, True)])
def test_the_share_of_memory_holds_after_flushall_from_level_7_on(level, is_refused):
    shard = Shard()
    shard.machine.store.level = level
    shard.do(MemoryShare(1000))
    reply = shard.do(Transaction((), (FlushAll(), SetString(b"k", bytes(2000)))))
    assert (reply == OUT_OF_MEMORY.text) == is_refused


def test_a_shard_that_streams_overfill_asks_for_no_empty_entries():
    """They would free nothing, and would keep its leader from other upkeep, such as ending a dead node's presence."""
    shard = Shard()
    shard.add(b"stream", "1")
    shard.do(MemoryShare(1))
    assert shard.machine.next_expiry_ms is None
