"""The stored results of one run: its rows, and the machine and commit on which all of them were measured.

A file of results has room for only one machine, so that ratios from different runs cannot be mixed. Only the benchmarks
of failures, which publish no ratios, can be replaced by a separate run, and the file then records that run's machine.
"""

from __future__ import annotations

import json
import os
import platform
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field
from pathlib import Path

from benchmarks.harness import BenchmarkError, Row, find_program

TREE = Path(__file__).parent.parent
PUBLISHED = TREE / "docs" / "benchmarks"
FILE_NAME = "results.json"


@dataclass(frozen=True, slots=True)
class Results:
    """The rows of one run, including its regression checks."""

    machine: dict[str, str]
    rows: Sequence[Row]
    repeated: Sequence[str] = ()  # the benchmarks that ended in an error, and were therefore measured again
    separate: Mapping[str, dict[str, str]] = field(default_factory=dict)  # the machines of separate runs, by benchmark

    @classmethod
    def load(cls, path: Path = PUBLISHED / FILE_NAME) -> Results:
        stored = json.loads(path.read_text())
        rows = [Row(**{name: value for name, value in row.items() if name != "verdict"}) for row in stored["rows"]]
        return cls(stored["machine"], rows, stored.get("repeated", ()), stored.get("separate", {}))

    def save(self, path: Path) -> None:
        """Writes the file atomically. A detail that JSON cannot represent is stored as text."""
        rows = [asdict(row) | {"verdict": row.verdict} for row in self.rows]
        path.parent.mkdir(parents=True, exist_ok=True)
        unfinished = path.with_suffix(".tmp")
        stored = {"machine": self.machine, "repeated": self.repeated, "separate": self.separate, "rows": rows}
        unfinished.write_text(json.dumps(stored, indent=1, default=str) + "\n")
        unfinished.replace(path)

    def differences_from_now(self) -> list[str]:
        """Returns what has changed since the run. Commits that change neither the package nor the crate are ignored."""
        now = this_machine()
        names = [name for name, value in self.machine.items() if name != "riverbus" and now[name] != value]
        command = ["git", "-C", str(TREE), "diff", "--quiet", self.machine["riverbus"], "--", "src", "native"]
        has_changed = subprocess.run(command, capture_output=True, check=False).returncode != 0
        return [*names, "riverbus"] if has_changed else names


def this_machine() -> dict[str, str]:
    """Describes the hardware, the software and the commit on which the figures depend."""
    return {
        "measured": time.strftime("%Y-%m-%d", time.gmtime()),
        "cores": str(os.cpu_count()),
        "cpu": _field("/proc/cpuinfo", "model name"),
        "memory": _field("/proc/meminfo", "MemTotal"),
        "kernel": platform.release(),
        "python": platform.python_version() + (" of the distribution" if sys.base_prefix == "/usr" else ""),
        "redis-server": _version("redis-server").split(" sha=")[0].removeprefix("Redis server v="),
        "valkey-server": _version("valkey-server").split(" sha=")[0].removeprefix("Valkey server v="),
        "nats-server": _version("nats-server").removeprefix("nats-server: "),
        "riverbus": _commit(),
    }


def _commit() -> str:
    """Returns the commit, marked as dirty if the source has changed. Docs are ignored, because a run writes some."""
    git = ("git", "-C", str(TREE))
    changed = _output(*git, "status", "--porcelain", "--", "src", "native", "benchmarks") not in ("?", "absent")
    return _output(*git, "rev-parse", "--short=8", "HEAD") + "-dirty" * changed


def _field(path: str, name: str) -> str:
    try:
        lines = Path(path).read_text().splitlines()
    except OSError:
        return "?"
    return next((line.split(":", 1)[1].strip() for line in lines if line.startswith(name)), "?")


def _version(program: str) -> str:
    try:
        return _output(find_program(program, ""), "--version")
    except BenchmarkError:
        return "absent"


def _output(*command: str) -> str:
    try:
        return subprocess.run(command, capture_output=True, text=True, timeout=10, check=False).stdout.strip() or "?"
    except OSError:
        return "absent"
