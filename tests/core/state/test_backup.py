"""The file of a backup: what was written is read, and nothing else passes for a backup."""

from __future__ import annotations

import io
import os
import random
import threading

import msgspec
import pytest
from xxhash import xxh3_64_intdigest

from riverbus.core.state.backup import MAGIC, BackupReader, BackupWriter, BadBackup, Header, Section
from riverbus.core.state.snapshot.writer import FRAME
from tests.core.state.shard import START_MS
from tests.runtime.disk.backups import CLUSTER, TERM, backup_of, some_state


def read(data: bytes) -> list[tuple[Section, list[bytes]]]:
    return [(section, list(slices)) for section, slices in BackupReader(io.BytesIO(data)).sections()]


def whole() -> bytes:
    return backup_of([some_state(1, 3), some_state(2, 3)])


def test_a_backup_is_read_as_it_was_written_and_from_a_pipe_too() -> None:
    data = whole()
    sections = read(data)
    assert [(section.shard, section.term) for section, _ in sections] == [(0, TERM), (1, TERM)]
    outlet, inlet = os.pipe()

    def write() -> None:
        with open(inlet, "wb") as file:
            file.write(data)

    thread = threading.Thread(target=write)
    thread.start()
    with open(outlet, "rb", buffering=0) as pipe:  # gives as little as there is
        reader = BackupReader(pipe)
        assert reader.header == Header(CLUSTER, "0.1.0", 2, START_MS, 1)
        assert [(section, list(slices)) for section, slices in reader.sections()] == sections
    thread.join()


def test_a_flipped_bit_anywhere_is_found() -> None:
    data = whole()
    chance = random.Random(1)
    places = {*range(200), *range(len(data) - 200, len(data)), *(chance.randrange(len(data)) for _ in range(600))}
    for at in sorted(places):
        damaged = bytearray(data)
        damaged[at] ^= 1 << chance.randrange(8)
        with pytest.raises(BadBackup):
            read(bytes(damaged))


def test_a_backup_that_was_cut_off_says_so_and_what_follows_its_end_is_found() -> None:
    data = whole()
    for size in {0, 5, 8, 20, len(data) // 2, *range(len(data) - 60, len(data))}:
        with pytest.raises(BadBackup, match=f"truncated after {size} bytes"):
            read(data[:size])
    with pytest.raises(BadBackup, match="after its end"):
        read(data + b"\n")


def test_parts_that_are_missing_or_exchanged_are_found_though_each_is_sound() -> None:
    one, other = backup_of([some_state(1, 3)]), backup_of([some_state(2, 3)])
    end = other.rindex(FRAME.pack(0, xxh3_64_intdigest(b"")))
    with pytest.raises(BadBackup, match="do not belong together"):
        read(one[: one.rindex(FRAME.pack(0, xxh3_64_intdigest(b"")))] + other[end:])
    writer = BackupWriter()
    with pytest.raises(BadBackup, match="shard 0 is missing"):
        read(writer.begin(Header(CLUSTER, "0.1.0", 1, 0)) + writer.end())


def test_a_node_that_could_not_go_on_says_why() -> None:
    writer = BackupWriter()
    data = writer.begin(Header(CLUSTER, "0.1.0", 2, 0)) + next(writer.shard(Section(0, 9, 1), ()))
    with pytest.raises(BadBackup, match="could not finish this backup: the disk is full"):
        read(data + writer.end("the disk is full"))


def test_other_files_and_newer_formats_are_named() -> None:
    with pytest.raises(BadBackup, match="not a Riverbus backup"):
        read(b"PK\x03\x04 and more than eight bytes")
    payload = msgspec.json.encode({"format": 9, "cluster": 5})
    with pytest.raises(BadBackup, match="has format 9, and this version of Riverbus knows 1"):
        read(MAGIC + FRAME.pack(len(payload), xxh3_64_intdigest(payload)) + payload)
    writer = BackupWriter()
    with pytest.raises(BadBackup, match=r"level 99 is in force, .* install Riverbus 7.0"):
        read(writer.begin(Header(CLUSTER, "7.0", 1, 0)) + next(writer.shard(Section(0, 9, 1, 99), ())))
    for wrong in ({"cluster": "\x1b[2J"}, {"release": "1\n2"}, {"begun_ms": 10**18}, {"begun_ms": -1}):
        header = msgspec.structs.replace(Header(CLUSTER, "0.1.0", 1, 0), **wrong)
        with pytest.raises(BadBackup, match="a part of the backup is damaged"):
            read(BackupWriter().begin(header))
    for shards in (0, -1, 10**9):
        with pytest.raises(BadBackup, match=f"it names {shards} shards"):
            read(BackupWriter().begin(Header(CLUSTER, "0.1.0", shards, 0)))
