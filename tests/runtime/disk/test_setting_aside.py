"""A salvage leaves out the operations that raise, without a trace, and keeps all others."""

from unittest.mock import patch

import pytest

from riverbus.commands import GetString, Increase, LevelSet, StoredShare, Transaction
from riverbus.core.consensus.shard import BOOTSTRAP_INDEX
from riverbus.core.model.levels import LEVEL
from riverbus.core.state.entries import encode_batch, encode_entry
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.messages import ID_MAX, ID_MIN
from riverbus.runtime.disk import salvage
from riverbus.runtime.disk.sources import Last, SalvageError, Source
from tests.core.handlers.test_admission import commands_of
from tests.core.state.shard import START_MS
from tests.faults.failing_incr import planted

GOOD, BAD = Increase(b"good", 1), Increase(b"poison", 1)
[XADD] = commands_of("XADD stream * f 1")


class Panic(BaseException):
    """What a bug in the crate raises."""


class LogSource(Source):
    """Has entries from index 7 on, each as a list of batches, or None if it is lost."""

    def __init__(self, *entries):
        self._entries = dict(enumerate([[[LevelSet(LEVEL), StoredShare(2**30)]], *entries], BOOTSTRAP_INDEX + 1))
        super().__init__(None, lasts=[Last(9, max(self._entries))])

    def snapshots(self, shard):
        return {}

    def state(self, shard, index, scratch):
        return None

    def bounds(self, shard):
        return range(min(self._entries), max(self._entries) + 1)

    def entry(self, shard, index):
        if (batches := self._entries[index]) is None:
            return None
        return 9, encode_entry(START_MS + 10 * index, [encode_batch(at, index, ops) for at, ops in enumerate(batches)])


@pytest.fixture
def rebuild(tmp_path):
    with salvage._scratch(tmp_path) as scratch:
        yield lambda *entries: salvage.rebuild(0, [LogSource(*entries)], scratch, sets_aside=True)


def values(machine):
    machine.invariants()
    return [machine.query(GetString(name), 0) for name in (b"good", b"poison")]


@pytest.mark.parametrize("error", [KeyError, Panic])
def test_only_the_failing_commands_and_transactions_are_left_out(rebuild, error):
    shared = [[GOOD, XADD], [GOOD, BAD, XADD, BAD], [Transaction((), (GOOD, XADD, BAD)), GOOD]]
    retries = [[[XADD, BAD]]] * 20
    with planted(error), patch.object(salvage, "_begin", side_effect=salvage._begin) as begin:
        machine, _, missing, faults = rebuild([[XADD]], shared, *retries, [[GOOD]])
    assert values(machine) == [b"4", None]
    assert len(machine.range(machine.store.log_name(b"stream"), ID_MIN, ID_MAX)) == 23
    assert machine.catalog.channels == 1
    assert (missing, len(faults), begin.call_count) == (0, 23, 2)
    start = f"set aside: shard 0, entry 8, term 9: {error.__name__} in"
    assert faults[:3] == (
        f"{start} INCR (batch 1, operation 1)",
        f"{start} INCR (batch 1, operation 3)",
        f"{start} a transaction or script with INCR, XADD (batch 2, operation 0)",
    )


def test_lost_entries_before_a_failing_one_count_once(rebuild):
    with planted():
        machine, _, missing, faults = rebuild([[GOOD]], None, [], [[BAD, GOOD, BAD]])
    assert values(machine) == [b"2", None]
    assert (missing, len(faults), len(machine.store.restore_gaps.gaps)) == (2, 3, 1)


@pytest.mark.parametrize("error", [MemoryError, OSError, KeyboardInterrupt])
def test_trouble_of_the_machine_sets_nothing_aside(rebuild, error):
    with planted(error), pytest.raises(error):
        rebuild([[BAD]])


def test_an_entry_whose_commands_break_its_cleanup_is_left_out(rebuild):
    def free_due(space):
        assert space.find(b"poison") is None

    with patch.object(Keyspace, "free_due", free_due):
        machine, _, _, [fault] = rebuild([[GOOD]], [[GOOD, BAD]], [[GOOD]])
    assert values(machine) == [b"2", None]
    assert fault.startswith("set aside with all its commands: shard 0, entry 8")


def test_an_error_that_no_command_causes_ends_the_salvage(rebuild):
    with patch.object(Keyspace, "free_due", side_effect=KeyError), pytest.raises(SalvageError, match="No command"):
        rebuild([[GOOD]])
