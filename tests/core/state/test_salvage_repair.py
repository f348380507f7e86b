"""Whatever trees are damaged, the mended state is consistent, and each lost message is in a reported range."""

import io
import random
import re
import shutil

import pytest

from riverbus._native import Volume
from riverbus.commands import StoredShare, Sweep, XGroupCreate, XGroupDestroy
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.rules import ChannelRule, Rules
from riverbus.core.state.backup import BackupReader, slices_of, states
from riverbus.core.state.restore import fed_with
from riverbus.core.state.salvage_repair import mended
from riverbus.messages import ID_MAX, ID_MIN, XADD
from tests.core.state.shard import FOREVER, body, id_, machine_at
from tests.core.state.snapshot.test_trees import some_entry
from tests.core.state.test_on_disk import PLENTY, entry_of, make_cold
from tests.core.state.traffic import RULES
from tests.runtime.disk.backups import backup_of


def mend(slices, path):
    """The state as a restore finds it in the salvage's backup."""
    target = Volume.in_memory(0)
    machine, losses = mended(fed_with(slices, target), Volume.open(path, 0, 0), target)
    machine.leave_cluster()
    machine.invariants()
    _, restored = next(states(BackupReader(io.BytesIO(backup_of([machine])))))
    restored.invariants()
    return restored, losses


def on_files(path, rules):
    machine = fed_with(slices_of(machine_at(LEVEL, rules)), Volume.open(path, 10**6, 0)).finish()
    machine.apply(1, entry_of(10**6, StoredShare(PLENTY)))
    return machine


def flip(folder, *places):
    """Each place is a fraction of the tree's largest file."""
    file = max((each for each in folder.rglob("*") if each.is_file()), key=lambda each: each.stat().st_size)
    data = bytearray(file.read_bytes())
    for place in places:
        data[int(place * len(data))] ^= 1
    file.write_bytes(data)


def filled(path, streams, length):
    machine, dice = on_files(path, FOREVER), random.Random(0)
    for index in (2, 3, 4):
        runs = [[b"s%d" % n, XADD, [body(dice.randbytes(500)) for _ in range(length)]] for n in range(streams)]
        machine.apply(index, entry_of(10**6 + index, *runs))
        make_cold(machine)
    return machine


def messages_of(machine):
    return {(name, each.id, each.body) for name in machine.names() for each in machine.range(name, ID_MIN, ID_MAX)}


@pytest.mark.parametrize(("streams", "length"), [(1, 1000), (100, 10)])
@pytest.mark.parametrize("places", [(0.001,), (0.3, 0.7), ()])
def test_only_damaged_blocks_are_lost_and_their_ids_are_reported(tmp_path, streams, length, places):
    machine = filled(tmp_path, streams, length)
    before, folder = messages_of(machine), tmp_path / f"{machine.catalog.archive.segments[1].id:016x}"
    if places:
        flip(folder, *places)
    else:
        shutil.rmtree(folder)
    restored, losses = mend(slices_of(machine), tmp_path)
    reported = set()
    for line in losses:
        for first, last in re.findall(r"from (\S+) to ([\d-]+)", line):
            name = line.split()[0].encode()
            reported |= {each for each in before if each[0] == name and id_(first) <= each[1] <= id_(last)}
    assert messages_of(restored) == before - reported
    assert 0 < len(reported) <= (50 * len(places) or 1000)
    assert losses[-1] == f"its history on disk has {3000 - len(reported)} messages of 3000"


@pytest.mark.parametrize("kind", [0, XADD])
def test_subscribers_get_a_gap_also_after_older_messages_have_expired(tmp_path, kind):
    machine = on_files(tmp_path, Rules((ChannelRule("*", 100, 1000, 10**6, streams="shared", storage="disk"),)))
    for index in range(2, 6):
        machine.apply(index, entry_of(10**6 + 300 * index, [b"a", kind, [body(b"x")]]))
        make_cold(machine)
    _, second, lost, last = (each.id for each in machine.range(b"a", ID_MIN, ID_MAX))
    shutil.rmtree(tmp_path / f"{machine.catalog.archive.segments[2].id:016x}")
    restored, _ = mend(slices_of(machine), tmp_path)
    for index, commands in ((6, []), (7, [Sweep((b"a",), 0, 0)])):
        restored.apply(index, entry_of(10**6 + 1850, *commands))
        assert lost <= restored.read_after(b"a", second).gap_until < last
        assert [each.id for each in restored.range(b"a", second, ID_MAX)] == [second, last]


@pytest.mark.full
def test_a_missing_file_costs_only_its_part_of_a_tree(tmp_path):
    machine = on_files(tmp_path, FOREVER)
    for index in range(2, 72):
        machine.apply(index, entry_of(10**6 + index, [b"a", XADD, [body(bytes(2**20))]]))
    make_cold(machine)
    (tmp_path / f"{machine.catalog.archive.segments[0].id:016x}" / "000000.table").unlink()
    assert mend(slices_of(machine), tmp_path)[0].length(b"a") == 6


def test_an_outdated_record_finds_the_later_messages(tmp_path):
    machine = filled(tmp_path, 300, 1)
    before = messages_of(machine)
    flip(tmp_path / f"{machine.catalog.archive.layers[-1].id:016x}", 0.5)
    restored, losses = mend(slices_of(machine), tmp_path)
    assert messages_of(restored) == before
    assert losses[0].startswith("the catalog is damaged, and has 300 channels of 300")


def test_a_loss_behind_an_outdated_record_is_a_gap(tmp_path):
    machine = filled(tmp_path, 1, 1)
    first, lost, last = (each.id for each in machine.range(b"s0", ID_MIN, ID_MAX))
    archive = machine.catalog.archive
    for tree in (archive.segments[1], *archive.layers[1:]):
        shutil.rmtree(tmp_path / f"{tree.id:016x}")
    restored, losses = mend(slices_of(machine), tmp_path)
    assert lost <= restored.read_after(b"s0", first).gap_until < last
    assert losses[0].startswith("s0 may have lost messages, from")


def test_a_stream_whose_key_is_lost_is_named(tmp_path):
    machine = filled(tmp_path, 1, 1)
    for index, command in enumerate([XGroupCreate(b"s0", b"g", ID_MIN), XGroupDestroy(b"s0", b"g")], 5):
        machine.apply(index, entry_of(10**6 + index, command))
        make_cold(machine)
    shutil.rmtree(tmp_path / f"{machine.catalog.archive.layers[-1].id:016x}")
    assert mend(slices_of(machine), tmp_path)[1][0] == "s0 is left out: its last record is lost"


@pytest.mark.parametrize("seed", [*range(6), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(6, 200))])
def test_a_state_that_has_lost_any_trees_is_consistent_and_goes_on(tmp_path, seed):
    dice, machine = random.Random(seed), on_files(tmp_path, RULES)
    for index in range(2, 101):
        machine.apply(index, some_entry(dice, machine))
        if index % 20 == 0:
            machine.settle()
            slices = list(slices_of(machine))
    for folder in sorted(tmp_path.iterdir()):
        if dice.random() < 0.4:
            shutil.rmtree(folder)
    restored, _ = mend(slices, tmp_path)
    for index in range(101, 140):
        restored.apply(index, some_entry(dice, restored))
    restored.invariants()
