"""Compression and encryption: what was packed comes back, and nothing else passes for it."""

import functools
import tracemalloc
from compression import zstd
from pathlib import Path

import pytest

from riverbus.backups import packing
from riverbus.backups.packing import chunks_of, packed, unpacked
from riverbus.core.state.backup import BadBackup
from riverbus.limits import MIB
from tests.backups.making import plain

HEAD, MESSAGE = 8 + 16 + 24 + 17, 65536 + 17
key_of = functools.cache(packing._key_of)


@pytest.fixture(autouse=True)
def each_key_is_derived_once(monkeypatch):
    monkeypatch.setattr(packing, "_key_of", key_of)


@pytest.fixture(scope="module")
def sealed():
    return b"".join(packed([plain(size=200_000)], "sesame"))


def unpack(data, passphrase="sesame"):
    return b"".join(chunks_of(unpacked([data], passphrase)))


def test_each_form_comes_back(sealed):
    data = plain(size=200_000)
    compressed = b"".join(packed([data], ""))
    assert unpack(data) == unpack(compressed) == unpack(sealed) == data
    assert zstd.decompress(compressed) == data
    assert data[1000:1016] not in sealed


def test_the_first_encrypted_format_stays_readable_however_an_accent_is_typed():
    assert unpack(Path(__file__).with_name("rbcrypt1.enc").read_bytes(), "se\u0301same") == b"golden" * 100


@pytest.mark.parametrize("end", [8, 30, HEAD, HEAD + 5, HEAD + MESSAGE, HEAD + 3 * MESSAGE, -1])
def test_a_cut_is_detected(sealed, end):
    with pytest.raises(BadBackup, match="truncated"):
        unpack(sealed[:end])


def test_changed_missing_and_added_bytes_are_detected(sealed):
    flipped = sealed[:999] + bytes([sealed[999] ^ 1]) + sealed[1000:]
    for data in (flipped, sealed[:HEAD] + sealed[HEAD + MESSAGE :], sealed + b"x"):
        with pytest.raises(BadBackup, match="damaged"):
            unpack(data)


@pytest.mark.parametrize(("passphrase", "said"), [("", "must be set"), ("barley", "is wrong for this backup")])
def test_a_missing_or_wrong_passphrase_is_named(sealed, passphrase, said):
    with pytest.raises(BadBackup, match=said):
        unpack(sealed, passphrase)


def test_memory_is_bounded_at_any_ratio():
    tracemalloc.start()
    try:
        file = unpacked(packed((bytes(MIB) for _ in range(64)), "sesame"), "sesame")
        assert sum(map(len, chunks_of(file))) == 64 * MIB
        assert tracemalloc.get_traced_memory()[1] < 12 * MIB
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("stated", ["sesame\n", "sesame\r\n", "\ufeffsesame\r\n"])
def test_a_backup_that_0_6_encrypted_with_a_line_end_opens_with_and_without_it(stated, monkeypatch):
    with monkeypatch.context() as release:
        release.setattr(packing, "_as_typed", str)
        old = list(packed([b"data"], stated))
    assert [unpacked(old, passphrase).read(9) for passphrase in ("sesame", stated)] == [b"data"] * 2


def test_a_new_backup_is_encrypted_with_the_typed_passphrase(monkeypatch):
    monkeypatch.setattr(packing, "_spellings_of", lambda passphrase: [passphrase])
    assert unpacked(packed([b"data"], "\ufeff sesame \r\n"), " sesame ").read(9) == b"data"
