"""Trees that leave a node give the same state, and bad rows are refused."""

import io
import random
import struct

import pytest

from riverbus._native import Export, Import, Volume
from riverbus.commands import Rename, StoredShare, Trim, XDel, XTrim
from riverbus.core.state.backup import BackupReader, BadBackup, Section, read_shard, slices_of, states
from riverbus.core.state.restore import fed_with
from riverbus.core.state.snapshot.trees import archive_of, live_rows, manifest_of, trees_in
from riverbus.core.state.snapshot.writer import FRAME, frame
from riverbus.runtime.disk.restore import verify
from tests.core.state.shard import Shard, ids
from tests.core.state.test_on_disk import PLENTY, Restless, entry_of, make_cold, some_setting, some_write
from tests.core.state.traffic import visible
from tests.runtime.disk.backups import backup_of


def some_entry(dice, machine):
    at_ms = machine.time_ms + dice.choice([0, 1, 60])
    return entry_of(at_ms, *[some_setting(dice, at_ms)] * (dice.random() < 0.1), some_write(dice, machine))


def some_state(dice, volume):
    replica = Restless(dice, volume)
    replica.apply(entry_of(10**6, StoredShare(PLENTY)))
    for _ in range(150):
        replica.apply(some_entry(dice, replica.machine))
    if replica.writer is not None:
        replica.writer.abort()
    replica.machine.settle()
    return replica.machine


def by_transfer(machine):
    slices, volume = list(slices_of(machine)), Volume.in_memory(10**9)
    for is_segment, tree in trees_in(archive_of(slices, machine.catalog.archive.volume)):
        Import(volume).tree(is_segment, tree.flushes, Export.whole(tree), tree.id)
    return fed_with(slices, volume).finish()


@pytest.mark.parametrize("seed", [*range(4), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(4, 200))])
def test_copies_go_on_like_the_original(seed):
    machine = some_state(dice := random.Random(seed), Volume.in_memory(0))
    backup = backup_of([machine])
    [row] = verify(BackupReader(io.BytesIO(backup)))
    assert row[2:5] == (machine.store.channels, machine.store.messages, machine.key_count)
    copies = by_transfer(machine), next(states(BackupReader(io.BytesIO(backup))))[1]
    for _ in range(3):
        for copy in copies:
            copy.invariants()
            assert (visible(copy), copy.running_hash) == (visible(machine), machine.running_hash)
        for _ in range(15):
            entry = some_entry(dice, machine)
            for each in (machine, *copies):
                each.apply(each.applied_index + 1, entry)


@pytest.fixture
def shard():
    shard = Shard()
    shard.do(StoredShare(PLENTY))
    shard.add(b"a", "1 2 3", b"kept")
    shard.add(b"b", "1 9", b"kept")
    make_cold(shard.machine)
    return shard


def test_a_backup_has_nothing_that_was_deleted(shard):
    for number in range(1, 6):
        shard.add(b"c", str(number), b"secret" if number % 2 else b"kept")
    shard.add(b"d", "1", b"secret")
    assert backup_of([shard.machine]).count(b"secret") == 4
    for command in (XTrim(b"c", Trim(maxlen=4)), XDel(b"c", ids("3 5")), Rename(b"a", b"d")):
        shard.do(command)
    backup = backup_of([shard.machine])
    assert (backup.count(b"secret"), backup.count(b"kept")) == (0, 7)


def test_verify_finds_the_newest_id_on_disk(shard):
    assert verify(BackupReader(io.BytesIO(backup_of([shard.machine]))))[0].newest == "9-0"


def test_the_manifest_is_found_however_the_snapshot_is_sliced(shard):
    data = b"".join(framed[FRAME.size :] for framed in slices_of(shard.machine))
    assert manifest_of(frame(bytes([byte])) for byte in data) == shard.machine.catalog.archive.manifest
    with pytest.raises(OSError, match="damaged"):
        manifest_of([frame(data[:50])])


def rows_in(blocks):
    data = b"".join(blocks)
    while data:
        size = 6 + sum(struct.unpack_from(">HI", data))
        yield data[:size]
        data = data[size:]


def spoiled(rows):
    yield rows[::-1]
    for at, row in enumerate(rows):
        of_another_number = row[:8] + bytes([row[8] ^ 1]) + row[9:]
        for instead in ([], [row, row], [row[:-1]], [of_another_number], [bytes(6), row], [b"\xff" * 6]):
            yield rows[:at] + instead + rows[at + 1 :]


@pytest.mark.parametrize("is_written", [False, True])
def test_rows_that_are_missing_doubled_or_misplaced_are_refused(shard, is_written):
    machine, volume = shard.machine, Volume.in_memory(0) if is_written else None
    section, slices = Section(0, machine.applied_index, 1), list(slices_of(machine))
    catalog, segment = (list(rows_in(blocks)) for blocks in live_rows(machine.catalog.archive))
    assert read_shard(section, slices, [catalog, segment], volume).machine.store.messages == 5
    bad = [[], [catalog], [segment, catalog], [catalog, segment, segment]]
    bad += [[each, segment] for each in spoiled(catalog)] + [[catalog, each] for each in spoiled(segment)]
    for trees in bad:
        with pytest.raises(BadBackup, match="shard 0 is damaged"):
            read_shard(section, slices, trees, volume)
