"""No reply that a copy takes in is much larger than a piece, however uneven the data is. Sizes are scaled down."""

import asyncio

import msgspec
import pytest

from riverbus.copying import keys, pieces, server, writing
from riverbus.copying.report import DIFFERENT
from tests.copying.sides import after, copy, undo

pytestmark = pytest.mark.needs("redis-server")
PIECE_BYTES = 64 * 1024
READ_BYTES_MAX = 8 * PIECE_BYTES
SOCKET_READ_BYTES = 256 * 1024  # asyncio's: a reply may begin in a read that is charged to the one before
SMALL = [b"%d" % number for number in range(1100)]
LARGE = [each.ljust(PIECE_BYTES // 2) for each in SMALL[:80]]
ORDERED = ("RPUSH list", "ZADD zset {}", "XADD stream 1-{} field", "HSET hash {}")


@pytest.fixture
def sizes(monkeypatch):
    """The bytes of the replies to each pipeline."""
    for module in (keys, pieces, writing):
        monkeypatch.setattr(module, "COPY_PIECE_BYTES", PIECE_BYTES)
    monkeypatch.setattr(server, "COPY_READ_BYTES_MAX", READ_BYTES_MAX)
    ask_once, found = server.Server.ask_once, []

    async def asking(side, commands):
        replies = await ask_once(side, commands)
        found.append(pieces.size_of(replies))
        return replies

    monkeypatch.setattr(server.Server, "ask_once", asking)
    return found


async def fill(side, lines, values):
    await asyncio.gather(*(side(line.format(at), value) for line in lines for at, value in enumerate(values)))


@pytest.mark.parametrize("rule", ["+memory", "-memory"])
async def test_later_elements_may_be_large(old, start_redis, sizes, rule):
    new = await start_redis()
    await fill(old, (*ORDERED, "SADD set"), SMALL + LARGE)
    await fill(old, ["SET string:{}"], LARGE)
    await old.run("SELECT 1", f"ACL SETUSER default {rule}")
    await fill(old, ["RPUSH short:{}"], [each * 2 for each in LARGE[:30]])
    await old("SET beside 1")
    for is_dry in (True, False):
        assert (await copy(old, new, is_dry=is_dry)).is_ok
    assert max(sizes) <= READ_BYTES_MAX + SOCKET_READ_BYTES
    assert await new.contents() == await old.contents()


async def test_the_targets_elements_may_be_larger_than_the_sources(old, start_redis, sizes):
    new = await start_redis()
    await fill(old, ORDERED, SMALL + [b"x" + each.strip() for each in LARGE])
    await fill(new, ORDERED, SMALL + LARGE)
    assert (await copy(old, new)).differences.count(DIFFERENT) == len(ORDERED)
    assert max(sizes) <= 2 * READ_BYTES_MAX


async def test_even_data_takes_a_round_trip_for_1000_elements(old, new, monkeypatch):
    await old("RPUSH jobs", *[b"x" * 200] * 20_000)
    reads = after(monkeypatch, b"LRANGE", None, 0)
    await copy(old, new, is_dry=True)
    assert len(reads) == 4 + 20  # the first ones have 1, 8, 64 and 512


async def test_an_undo_saves_and_restores_large_values_in_pieces(old, start_redis, sizes, tmp_path, monkeypatch):
    def decode(payload, **options):
        sizes.append(len(payload))
        return decode_whole(payload, **options)

    new, decode_whole = await start_redis(), msgspec.msgpack.decode
    await fill(new, (*ORDERED, "SADD set", "APPEND string"), SMALL + LARGE)
    await old("SET string other")
    before = await new.everything()
    monkeypatch.setattr(msgspec.msgpack, "decode", decode)
    assert (await copy(old, new, replaces=True, deletes=True, undo_file=tmp_path / "undo")).is_ok
    assert (await undo(tmp_path / "undo", new)).is_ok
    assert max(sizes) <= READ_BYTES_MAX + SOCKET_READ_BYTES
    assert await new.everything() == before
