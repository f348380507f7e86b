"""Only the newest files of the log stay in the page cache (decision 28)."""

from __future__ import annotations

import time
from pathlib import Path

from riverbus._native import Log
from tests.native.log.test_contract import elected, settle
from tests.page_cache import cached_bytes, need_a_disk

CACHED_FILES = 8


def test_old_files_leave_the_page_cache(tmp_path: Path) -> None:
    need_a_disk(tmp_path)
    log = Log.open(str(tmp_path / "log"), file_bytes=32 << 10)
    raft = elected(log, 1)
    for number in range(3 * CACHED_FILES):
        raft.propose(bytes([number]) * (40 << 10))
        settle(log, raft)
    files = sorted((tmp_path / "log").glob("*.raftlog"))
    assert len(files) > 2 * CACHED_FILES
    deadline = time.monotonic() + 30
    while any(map(cached_bytes, files[:-CACHED_FILES])):  # a thread does it
        assert time.monotonic() < deadline
    assert any(map(cached_bytes, files[-CACHED_FILES:-1]))
    log.close()
