"""Bitmaps, SETRANGE and HyperLogLogs on a node. tests/clients/test_differential.py compares them with Redis."""

from functools import reduce
from operator import and_, or_, xor
from random import Random
from types import GeneratorType
from zlib import crc32

import pytest

from riverbus import limits
from riverbus.commands import BitCount, PfAdd, SetRange, SetString, is_plain
from riverbus.core.loop.steps import whole
from riverbus.core.state.keys import key as key_module
from riverbus.core.state.keys.key import StringKey
from tests.core.fakes import ask, error_text
from tests.core.handlers.test_admission import assert_refused_whole, commands_of, connect, each_form, multi
from tests.core.handlers.test_workload import work_of_all

NOT_VALID = "WRONGTYPE Key is not a valid HyperLogLog string value."
DAMAGED = "INVALIDOBJ Corrupted HLL object detected"
SPARSE = b"HYLL\x01" + bytes(10) + b"\x80"


def bits_of(value):
    return "".join(f"{byte:08b}" for byte in value)


def test_a_string_in_pieces_follows_a_bytearray_and_leaves_its_copies_alone(monkeypatch):
    monkeypatch.setattr(key_module, "PIECE_BYTES", 8)
    random = Random(1)
    for _ in range(200):
        model = bytearray(random.randbytes(random.randrange(30)))
        key = StringKey(b"k", 0, 0, bytes(model))
        for _ in range(12):
            copy, before = key.frozen(), bytes(model)
            data, at = random.randbytes(random.randrange(20)), random.randrange(len(model) + 1)
            if random.random() < 0.3:
                key.append(data)
                model += data
            elif data := data[: len(model) - at]:
                key.overwrite(at, data)
                model[at : at + len(data)] = data
            start, stop = random.randrange(len(model) + 9), random.randrange(len(model) + 9)
            assert (key.size, key.part(start, stop), copy.value) == (len(model), model[start:stop], before)
            assert random.choice((key, key.frozen(), key.frozen())).value == model


def test_bits_follow_a_model():
    client, random, model = connect(memory=2**30), Random(2), {}
    for _ in range(400):
        name, at, bit = random.choice("xyz"), random.randrange(200), random.choice("01")
        bits = model.get(name, "").ljust(at // 8 * 8 + 8, "0")
        assert ask(client, f"SETBIT {name} {at} {bit}") == int(bits[at])
        bits = model[name] = bits[:at] + bit + bits[at + 1 :]
        start, end = random.randrange(220), random.randrange(220)
        lines = f"GETBIT {name} {end}", f"BITCOUNT {name} {start} {end} BIT", f"BITPOS {name} {bit} {start} {end} BIT"
        expected = [int(bits[end : end + 1] or 0), bits.count("1", start, end + 1), bits.find(bit, start, end + 1)]
        assert client.do(*commands_of(*lines)) == expected
    longest = max(map(len, model.values()))
    for verb, operation in {"AND": and_, "OR": or_, "XOR": xor}.items():
        assert ask(client, f"BITOP {verb} out x y z") == longest // 8
        expected = reduce(operation, [int(bits.ljust(longest, "0"), 2) for bits in model.values()])
        assert int(bits_of(ask(client, "GET out")), 2) == expected
    client.node.machine(b"x").invariants()


@pytest.mark.parametrize(
    ("line", "reply"),
    [
        ("BITFIELD k INCRBY u8 0 200 GET u4 4", [41, 9]),
        ("BITFIELD k OVERFLOW SAT INCRBY u8 0 200 INCRBY i8 #1 -300", [255, -128]),
        ("BITFIELD k OVERFLOW FAIL SET i4 0 8 SET i4 0 -8 GET i8 0", [None, 6, -127]),
        ("BITFIELD k OVERFLOW SAT SET u8 0 -1 GET u8 0", [97, 255]),
        ("BITFIELD k SET i64 3 -1 GET u63 4 GET u8 64", [0x0B10 << 48, 2**63 - 1, 0xE0]),
        ("BITFIELD k GET u16 8 GET i8 4000000000", [0x6200, 0]),
        ("BITFIELD k", []),
        ("SETRANGE k 4 x", 5),
        ("BITPOS nothing 0", 0),
        ("BITOP NOT k nothing", 0),
    ],
)
@pytest.mark.parametrize("run", [ask, lambda client, line: multi(client, "DEL a", line)[1]], ids=["alone", "multi"])
def test_replies(run, line, reply):
    assert run(connect("SET k ab"), line) == reply


def test_a_change_keeps_the_expiry_and_bitop_does_not():
    client = connect("SET k ab EX 100", "PFADD h", "EXPIRE h 100")
    lines = "SETBIT k 99 1", "SETRANGE k 0 x", "PFADD h e", "PFMERGE h none", "TTL k", "TTL h", "BITOP NOT k k", "TTL k"
    assert client.do(*commands_of(*lines))[4:] == [100, 100, 13, -1]


@pytest.mark.parametrize(
    ("line", "is_change"), [("SETBIT k 1 1", False), ("SETBIT k 0 1", True), ("SETBIT k 8 0", True)]
)
def test_watch_notices_only_a_change(line, is_change):
    client = connect("SET k a", "WATCH k")
    ask(client.node.connect(), line)
    assert (multi(client, "SET a 1") is None) == is_change


def test_a_long_read_shows_one_moment_in_several_steps():
    client = connect(memory=2**30)
    client.do(SetRange(b"k", 2**20, b"\xff"))
    task = client.node.machine(b"k").query_in_steps(BitCount(b"k"), 0)
    assert type(task) is GeneratorType
    assert next(task) < limits.QUANTUM_US
    assert ask(client, f"SETBIT k {8 * 2**20} 0") == 1
    assert (whole(task), ask(client, "BITCOUNT k"), ask(client, "BITPOS k 1")) == (8, 7, 8 * 2**20 + 1)


def test_a_command_on_a_large_bitmap_counts_the_bytes_that_it_visits():
    def work(*lines):
        return work_of_all(client, *commands_of(*lines))

    client, copy = connect(memory=2**30), 2**22 // limits.COPIED_BYTES_OF_WRITE
    client.do(SetString(b"k", bytes(2**22)))
    assert min(work("BITCOUNT k"), work("BITOP NOT to k"), work(f"SETBIT new {8 * 2**22} 1")) > 0.75 * copy
    assert 1 < work("SETBIT k 10 1") < copy / 20


@each_form
@pytest.mark.parametrize(
    ("line", "why"),
    [
        ("SETBIT b 800000 1", "OOM"),
        ("SETRANGE b 100000 x", "OOM"),
        ("BITOP NOT b large", "OOM"),
        ("SETBIT b 4000000000 1", "maximum allowed size"),
        ("SETRANGE b 9223372036854775807 x", "maximum allowed size"),
        ("BITOP OR b large large", "the sources are too large"),
    ],
)
def test_a_limit_refuses_the_whole_transaction(run, line, why, monkeypatch):
    monkeypatch.setattr(limits, "BITOP_BYTES_MAX", 100_000)
    client = connect("SET a 1", "SETRANGE large 60000 x", memory=100_000)
    assert why in error_text(ask(client, line))
    assert_refused_whole(client, run, line, why)
    assert ask(client, "EXISTS b") == 0


def test_too_many_subcommands_or_sources_are_refused():
    client = connect()
    for line in ("BITFIELD k" + " GET u1 0" * 4097, "BITOP OR k" + " k" * 4097, "PFCOUNT" + " k" * 4097):
        assert error_text(ask(client, line)).endswith(("the limit is 4096", "at most 4096 source keys, got 4097"))


# --- HyperLogLog ------------------------------------------------------------------------------------------------------


def numbers(start, stop):
    return tuple(b"%d" % at for at in range(start, stop))


@pytest.mark.parametrize(
    ("added", "count", "size", "checksum"),
    [
        (3, 3, 27, 1606615366),
        (1000, 1001, 1923, 2750016058),
        (1700, 1709, 12304, 1421257132),
        (30000, 29850, 12304, 3362538126),
    ],
)
def test_counts_and_values_are_those_that_redis_gave(added, count, size, checksum):
    client = connect(memory=2**30)
    client.do(PfAdd(b"all", numbers(0, added)), PfAdd(b"x", numbers(0, added // 2)))
    client.do(PfAdd(b"y", numbers(added // 3, added)), *commands_of("PFMERGE merged x y"))
    value = ask(client, "GET all")
    assert (len(value), crc32(value), ask(client, "GET merged")) == (size, checksum, value)
    client.do(SetString(b"moved", value))
    assert client.do(*commands_of("PFCOUNT all", "PFCOUNT x y none", "PFCOUNT moved", "PFADD moved 0")) == [
        count
    ] * 3 + [0]
    assert is_plain(PfAdd(b"all", numbers(0, 3)))


def test_a_count_that_redis_has_cached_holds_until_a_change():
    client = connect()
    client.do(SetString(b"h", b"HYLL\x01\0\0\0" + (7).to_bytes(8, "little") + b"\x7f\xff"))
    assert client.do(*commands_of("PFCOUNT h", "PFADD h e", "PFCOUNT h")) == [7, 1, 1]


@pytest.mark.parametrize(
    ("value", "error"),
    [
        (b"", NOT_VALID),
        (b"HYLX" + SPARSE[4:] + b"\x7f\xff", NOT_VALID),
        (b"HYLL\x02" + SPARSE[5:] + b"\x7f\xff", NOT_VALID),
        (b"HYLL\x00" + SPARSE[5:] + bytes(12_289), NOT_VALID),
        (SPARSE, DAMAGED),
        (SPARSE + b"\x7f", DAMAGED),
        (SPARSE + b"\x7f\xfe", DAMAGED),
        (SPARSE + b"\x7f\xfe\x83", DAMAGED),
        (SPARSE + b"\x40\x00" * 16_384 + b"\x00", DAMAGED),
    ],
    ids=range(9),
)
def test_a_damaged_value_gets_an_error_and_stays(value, error):
    client = connect(memory=2**30)
    client.do(SetString(b"h", value))
    replies = client.do(*commands_of("PFADD h e", "PFCOUNT h", "PFCOUNT none h", "PFMERGE h", "PFMERGE new h"))
    assert [error_text(reply) for reply in replies] == [error] * 5
    assert client.do(*commands_of("GET h", "EXISTS new")) == [value, 0]


@pytest.mark.parametrize("byte", [0x00, 0x33, 0xCF, 0xFF])
def test_any_dense_registers_have_a_count(byte):
    client = connect(memory=2**30)
    client.do(SetString(b"h", b"HYLL\x00" + SPARSE[5:] + bytes([byte]) * 12_288))
    assert ask(client, "PFCOUNT h") == ask(client, "PFCOUNT h h") >= 0
