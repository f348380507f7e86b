"""The native containers against dicts and lists."""

from bisect import bisect_left, bisect_right
from itertools import chain
from math import inf
from random import Random

import pytest

from riverbus._native import Deque, Table

ALL = 2**62


def figures(items):
    return len(items), items.size, items.memory, items.digest, items.encoding


def assert_holds(table, kind, model, dice):
    pairs = table.pairs(0, ALL)
    assert (dict(pairs), len(table)) == (model, len(model))
    twin = Table(kind, table.encoding)
    twin.update(tuple(chain(*pairs)))
    assert (twin.pairs(0, ALL), figures(twin)) == (pairs, figures(table))
    scores = [score for _, score in pairs]
    assert kind != "zset" or pairs == sorted(pairs, key=lambda pair: pair[::-1])
    for at in dice.sample(range(len(pairs)), min(100, len(pairs))):
        name, value = pairs[at]
        assert (table.pairs(at, at + 3), table.get(name)) == (pairs[at : at + 3], value)
        if kind == "zset":
            ranks = table.rank(name), table.rank_of_score(value, False), table.rank_of_score(value, True)
            assert ranks == (at, bisect_left(scores, value), bisect_right(scores, value))


@pytest.mark.parametrize("kind", ["hash", "zset"])
@pytest.mark.parametrize("size", [20, 1500, pytest.param(70_000, marks=pytest.mark.full)])
def test_a_table_and_its_copies_follow_a_dict(kind, size):
    dice, table, model, copies = Random(size), Table(kind), {}, []
    for share in (1, 0.7, 0.1, 0, 0.9):
        for _ in range(size):
            name = (b"%d" % dice.randrange(size)).lstrip(b"0")
            if dice.random() < share:
                value = (
                    dice.choice([-inf, inf, 0.0, -0.0, dice.uniform(-9, 9)]) if kind == "zset" else dice.randbytes(3)
                )
                assert table.set(name, value) == model.get(name)
                model[name] = value
            else:
                assert table.remove((name,)) == (model.pop(name, None) is not None)
        copies.append((table.frozen(), dict(model)))
        start = dice.randrange(len(model) // 4 + 1)
        stop = start + int(len(model) * (0.45 if share else 0.7))
        for name in table.names(start, stop):
            del model[name]
        table.remove_slice(start, stop)
    for copy, then in [*copies, (table, model)]:
        assert_holds(copy, kind, then, dice)


def test_a_scan_returns_each_lasting_name_once():
    dice, table, seen, cursor = Random(1), Table("set"), [], 0
    lasting = [b"stays%d" % at for at in range(1000)]
    table.add(tuple(lasting))
    for _ in range(2000):
        cursor, page = table.scan(cursor, 10, ALL)
        assert len(page) <= 10
        seen += [name for name, _ in page if name.startswith(b"stays")]
        dice.choice([table.add, table.remove])(tuple(b"%d" % dice.randrange(3000) for _ in range(50)))
        if not cursor:
            break
    assert sorted(seen) == sorted(lasting)


def test_small_sets_have_the_order_of_redis():
    table = Table("set")
    table.add((b"10", b"-3", b"9", b"-20", b"0"))
    assert (table.encoding, table.names(0, ALL)) == ("intset", b"-20 -3 0 9 10".split())
    table.add((b"01", b"5"))
    assert (table.encoding, table.names(4, ALL)) == ("listpack", b"10 01 5".split())


@pytest.mark.parametrize("size", [4, 200, 6000])
def test_a_deque_and_its_copies_follow_a_list(size):
    dice, deque, model, copies = Random(size), Deque(), [], []
    values = [b"%d" % at for at in range(30)]
    for _ in range(250):
        left, count, value = dice.random() < 0.5, dice.randint(1, size), dice.choice(values)
        at = dice.randint(0, len(model))
        match dice.randrange(7):
            case 0 | 1:
                more = dice.choices(values, k=count)
                model = more[::-1] + model if left else model + more
                assert deque.push(tuple(more), left) == len(model)
            case 2:
                assert deque.pop(count, left) == (model if left else model[::-1])[:count]
                model = model[count:] if left else model[:-count]
            case 3:
                deque.insert(at, b"new")
                deque.set(at, value)
                model.insert(at, value)
            case 4:
                deque.remove_slice(at, at + count)
                del model[at : at + count]
            case 5:
                found = [index for index, each in enumerate(model) if each == value][:: 1 if left else -1]
                assert deque.find(value, not left, 1, 0, 0) == found[1:]
                assert deque.remove(value, 3 if left else -3) == len(found[:3])
                for index in sorted(found[:3], reverse=True):
                    del model[index]
            case _:
                copies.append((deque.frozen(), list(model)))
        assert deque.values(at, at + count) == model[at : at + count]
    for copy, then in copies:
        twin = Deque()
        twin.push(tuple(then), False)
        assert (copy.values(0, ALL), figures(copy)) == (then, figures(twin))


@pytest.mark.parametrize("widths", [(0, 1, 2), (0, 700, 2100, 5000)], ids=["short", "uneven"])
def test_searches_and_removals_cross_the_leaves_of_a_deque(widths):
    dice, deque, model = Random(1), Deque(), []
    values = [bytes(width) for width in widths]
    for _ in range(60):
        more = dice.choices(values, k=1500 - len(model))
        model += more
        deque.push(tuple(more), False)
        value, step = dice.choice(values), dice.choice([1, -1])
        count, maxlen = dice.choice([0, 1, 2, 200, 2000]), dice.randint(1, 1600)
        near = [at for at in range(len(model))[::step][:maxlen] if model[at] == value]
        assert deque.find(value, step < 0, count, 0, maxlen) == near[count:]

        gone = set([at for at, each in enumerate(model) if each == value][::step][: count or None])
        model = [each for at, each in enumerate(model) if at not in gone]
        twin = Deque()
        twin.push(tuple(model), False)
        assert deque.remove(value, step * count) == len(gone)
        assert (deque.values(0, ALL), figures(deque)) == (model, figures(twin))


@pytest.mark.parametrize(("start", "stop"), [(0, 1000), (505, 1995), (1700, 2000), (7, 30), (3, 1990)])
def test_to_remove_a_range_of_a_sorted_set_equals_removing_each_member(start, stop):
    table = Table("zset")
    for at in range(2000):
        table.set(b"%d" % at, at % 7 - 3.0)
    twin = table.frozen()
    twin.remove(tuple(table.names(start, stop)))
    table.remove_slice(start, stop)
    assert (table.pairs(0, ALL), figures(table)) == (twin.pairs(0, ALL), figures(twin))
    assert table.scan(0, ALL, ALL) == twin.scan(0, ALL, ALL)
    assert table.remove(tuple(twin.names(0, ALL))) == len(twin)
