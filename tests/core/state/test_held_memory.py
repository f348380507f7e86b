"""What is removed or replaced is freed, so the memory that a shard counts bounds what it holds."""

import ctypes
import sys
import tracemalloc
from contextlib import contextmanager

import pytest

from riverbus import commands as c
from riverbus._native import Deque, Table
from riverbus.limits import CHANNEL_BYTES_MAX, KIB
from riverbus.messages import ID_MIN
from tests.core.state.shard import Shard
from tests.core.state.test_on_disk import entry_of

LARGE = 64 * KIB
NOISE = 256 * KIB  # what the interpreter and other threads may allocate meanwhile


class Allocated(ctypes.Structure):
    """glibc's `struct mallinfo2`."""

    _fields_ = [("before", ctypes.c_size_t * 4), ("mapped", ctypes.c_size_t), ("between", ctypes.c_size_t * 2)]
    _fields_ += [("in_use", ctypes.c_size_t), ("after", ctypes.c_size_t * 2)]


@pytest.fixture
def growth():
    """The bytes that malloc has handed out since the test began, and has not got back."""
    if (mallinfo := getattr(ctypes.CDLL(None), "mallinfo2", None)) is None:
        pytest.skip("only glibc counts its allocations")
    mallinfo.restype = Allocated

    def allocated():
        return (info := mallinfo()).mapped + info.in_use

    before = allocated()
    return lambda: allocated() - before


def test_a_hash_frees_the_values_that_it_replaces(growth):
    table = Table("hash")
    for size in (LARGE, 4):
        for field in range(200):
            table.set(b"%d" % field, bytes(size))
    assert growth() < 2 * table.memory + NOISE


@pytest.mark.parametrize("kind", ["hash", "set", "zset"])
def test_a_table_frees_the_names_that_it_removes(growth, kind):
    table, value = Table(kind), 1.0 if kind == "zset" else b""
    for number in range(300):
        table.set(b"%d" % number, value)
        table.set(b"%d" % number + bytes(LARGE), value)
    for number in range(300):
        assert table.remove((b"%d" % number + bytes(LARGE),))
    assert growth() < 2 * table.memory + NOISE


def test_a_sorted_set_has_each_member_once_however_often_it_moves(growth):
    table = Table("zset")
    for number in range(1000):
        table.set(b"%d" % (number % 200) + bytes(LARGE), float(number * 7919 % 1000))
    assert growth() < 1.02 * table.memory + NOISE


@pytest.mark.parametrize("left", [1, 4, 20])
@pytest.mark.parametrize("remove", [lambda it, count: it.pop(count, True), lambda it, count: it.remove(b"x", count)])
def test_a_list_that_was_long_frees_its_chunks(growth, remove, left):
    lists = [Deque() for _ in range(1000)]
    for each in lists:
        each.push((b"x",) * 100, False)
        remove(each, 100 - left)
    assert growth() < 1.5 * sum(each.memory for each in lists) + NOISE


@contextmanager
def traced():
    tracemalloc.start()
    try:
        yield lambda: tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()


def run(machine, *commands):
    machine.apply(machine.applied_index + 1, entry_of(1, *commands))


@pytest.mark.parametrize("persists", [False, True])
def test_long_names_are_freed_before_they_would_have_expired(persists):
    machine = Shard().machine
    run(machine, *[c.SetString(b"%d" % number, b"", 10**6) for number in range(500)])
    with traced() as held:
        for number in range(300):
            name = (b"%d" % number).ljust(CHANNEL_BYTES_MAX)
            run(machine, c.SetString(name, b"", 10**6), *[c.Persist(name)] * persists, c.Del((name,)))
        assert held() < 64 * CHANNEL_BYTES_MAX


def test_a_stream_frees_the_room_of_deleted_groups_and_consumers():
    machine, names = Shard().machine, [b"%d" % number for number in range(500)]
    run(machine, *[c.XGroupCreate(b"s", name, ID_MIN, True) for name in names])
    run(machine, *[c.XGroupCreateConsumer(b"s", b"0", name) for name in names])
    run(machine, *[c.XGroupDelConsumer(b"s", b"0", name) for name in names[1:]])
    run(machine, *[c.XGroupDestroy(b"s", name) for name in names[1:]])
    key = machine.keyspace.find(b"s")
    [group] = key.groups.values()
    assert list(group.consumers) == [b"0"]
    assert sum(map(sys.getsizeof, (key.groups, group.consumers, group.numbers))) < 1.5 * key.memory
