"""Of a log whose middle is damaged, what is before the damage and what is behind it can be read."""

from __future__ import annotations

import io
import os
from contextlib import closing
from pathlib import Path

from riverbus._native import Log
from riverbus.core.state.backup import BackupReader, states
from riverbus.core.state.entries import encode_entry
from riverbus.messages import ID_MAX, ID_MIN, Kind
from riverbus.runtime.disk.identity import open_identity
from riverbus.runtime.disk.salvage import opened
from tests.core.state.batches import BatchBuilder
from tests.core.state.shard import START_MS
from tests.native.log.test_contract import elected, settle

ENTRIES = 400


def write_log(path: Path) -> None:
    """Of one shard, in files of 16 KiB. Each entry has a message, and comes 10 ms after the last one."""
    with closing(Log.open(str(path), file_bytes=16 << 10)) as log:
        raft = elected(log, 0)
        for number in range(ENTRIES):
            builder = BatchBuilder(1)
            builder.add_run(b"news", int(Kind.PUBLISH), [b"%d" % number * 40])
            raft.propose(encode_entry(START_MS + 10 * number, [builder.finish(number + 1)]))
            settle(log, raft)


def test_what_is_before_and_behind_a_damaged_file_of_the_log_is_there(tmp_path: Path) -> None:
    data = tmp_path / "data"
    with closing(open_identity(data, 1, 1, (1,))) as identity:
        (data / "log").mkdir()
        write_log(data / "log")
        identity.bootstrap({1: identity.incarnation})
    files = sorted(data.glob("log/*.raftlog"))
    assert len(files) > 4
    middle = files[len(files) // 2]
    with middle.open("r+b") as file:
        file.seek(os.path.getsize(middle) // 2)
        file.write(bytes(2048))
    out = io.BytesIO()
    with opened([data], tmp_path) as found:
        found.write(out)
        faults = found.faults
    out.seek(0)
    [messages] = [machine.range(b"news", ID_MIN, ID_MAX) for _, machine in states(BackupReader(out))]
    numbers = [(message.id.ms - START_MS) // 10 for message in messages]
    assert [message.body for message in messages] == [b"%d" % number * 40 for number in numbers]
    assert numbers[0] == 0
    assert numbers[-1] >= ENTRIES - 2
    assert ENTRIES // 2 < len(numbers) < ENTRIES
    assert "the log is damaged" in faults[0]
    assert "are lost: messages with ids from" in faults[-1]
