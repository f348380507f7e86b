"""The files of the console's page know what the nodes tell."""

from __future__ import annotations

import re
from pathlib import Path

from riverbus.console import pages
from riverbus.core.model.counters import REASONS

STATIC = Path(pages.__file__).with_name("static")


def test_each_reason_for_a_drop_is_explained() -> None:
    named = re.findall(r"^  (\w+): \[", (STATIC / "drops.js").read_text(), re.MULTILINE)
    assert sorted(named) == sorted(REASONS)
