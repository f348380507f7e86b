"""The tables of subscribed names grow and are read in small parts."""

import tracemalloc
from itertools import islice

import pytest

from riverbus._native import SplitDict
from riverbus.core.loop.steps import whole
from tests.core.delivery.test_fanout import Hall

NAMES = [b"room-%05d" % number for number in range(20_000)]


@pytest.fixture
def hall():
    hall = Hall()
    for name in NAMES:
        hall.fanout.count_fed("bus", name, 1)
    return hall


@pytest.mark.parametrize("count", [10, len(NAMES)])
def test_a_split_dict_has_what_a_dict_would(count):
    table, model = SplitDict(), {}
    for number, name in enumerate(NAMES[:count] * 2):
        table[name] = model[name] = number
    with pytest.raises(KeyError):
        del table[b"other"]
    assert (len(table), dict(table.items())) == (count, model)
    for name in table:
        assert table[name] == model.pop(name)
        del table[name]
        assert name not in table
    assert (len(table), table.parts, model) == (0, [{}], {})


def test_a_publish_finds_its_receivers_in_tables_of_small_parts(hall):
    fanout, member = hall.fanout, hall.member(("bus", NAMES[7]))
    fanout.remote.update(2, [("bus", name, 3) for name in NAMES])
    fanout.on_counts_changed()
    remote = fanout.remote.tables[2]["bus"]
    assert max(len(part) for table in (*fanout.tables, remote) for part in table.parts) < 200
    assert hall.run(NAMES[7], b"x") == 5
    fanout.spill()
    assert len(member.lines()) == 1
    whole(fanout.remote.drop(2))
    assert not remote


def test_the_first_names_are_read_without_a_copy_of_all(hall):
    tracemalloc.start()
    next(hall.fanout.names(shard=False))
    next(hall.fanout.subscribed())
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()
    assert peak_bytes < 2 * len(NAMES)


def test_names_that_stay_are_listed_once_while_others_come_and_go(hall):
    hall.member(("channel", NAMES[0]))
    names = hall.fanout.names(shard=False)
    listed = list(islice(names, 5000))
    for name in NAMES[1::2]:
        hall.fanout.count_fed("bus", name, -1)
        hall.fanout.count_fed("bus", name + b"+", 1)
    listed += names
    assert len(listed) == len(set(listed))
    assert set(listed) >= set(NAMES[::2])
