"""Notices that this node's disk is full, or hangs: a batch of the log is on its way to it for DISK_HANGS_S.

Others have what this node's disk lacks, so publishes go on meanwhile. But a leader may not run far ahead of its own
disk. So a node whose disk hangs hands over what it leads.

A leader whose disk is full refuses publishes. There are two signs of a full disk. The world looks at the file system,
and leaves a reserve. The log waits for room: quotas, for one, can't be seen in another way.
"""

from __future__ import annotations

from riverbus.limits import DISK_HANGS_S


class DiskWatch:
    def __init__(self) -> None:
        self._batch = 0  # awaited now
        self._since = 0.0
        self.is_hanging = False
        self.is_full = False
        self.why_full = ""
        self._shortage = ""
        self._stall = ""
        self.identity_failure: str | None = None  # why the world can't write identity.json

    def on_tick(self, now: float, flushed: int, completed: int, stall: str | None) -> None:
        """`flushed`, `completed`: the log's last batch, and its last one on disk. `stall`: why it waits for room."""
        self._stall = stall or ""
        self._judge()
        if completed >= self._batch:
            self._batch, self._since = flushed, now
        self.is_hanging = completed < self._batch and now - self._since >= DISK_HANGS_S

    def on_look(self, shortage: str) -> None:
        """Call it once a second. `shortage` says what the file system lacks, or is empty."""
        self._shortage = shortage
        self._judge()

    def _judge(self) -> None:
        self.why_full = self._stall or self._shortage
        self.is_full = bool(self.why_full)

    def warnings(self) -> dict[str, str]:
        """A warning, by subject, if identity.json can't be written."""
        if self.identity_failure is None:
            return {}
        text = "identity.json can't be written, so a restart finds the members of before"
        return {"identity.json": f"{text}: {self.identity_failure}"}

    def unready(self) -> list[str]:
        if self.is_full:
            return [f"{self.why_full}: publishes are refused"]
        return ["the log's disk does not answer"] if self.is_hanging else []
