"""The console's files know what the nodes report."""

from __future__ import annotations

import re
from pathlib import Path

from riverbus.console import static_files
from riverbus.core.model.counters import REASONS

STATIC = Path(static_files.__file__).with_name("static")


def test_each_reason_for_a_drop_is_explained() -> None:
    named = re.findall(r"^  (\w+): \[", (STATIC / "drops.js").read_text(), re.MULTILINE)
    assert sorted(named) == sorted(REASONS)
