"""The console's files know what the nodes report."""

from __future__ import annotations

import hashlib
import re
from pathlib import Path

from riverbus.console import static_files
from riverbus.core.model.counters import REASONS

STATIC = Path(static_files.__file__).with_name("static")
PREACT = ("11.3.0", "948b322c19f2fe6f0e9a8ba7f893fe5336666f2c731809f108dcefe4f8b84911")  # of dist/preact.mjs


def test_each_reason_for_a_drop_is_explained() -> None:
    named = re.findall(r"^  (\w+): \[", (STATIC / "drops.js").read_text(), re.MULTILINE)
    assert sorted(named) == sorted(REASONS)


def test_preact_is_the_unmodified_release_that_the_manual_names() -> None:
    version, digest = PREACT
    assert hashlib.sha256((STATIC / "preact.mjs").read_bytes()).hexdigest() == digest
    assert f"preact@{version} " in (Path(__file__).parents[2] / "docs/develop/console.md").read_text()


def test_views_read_through_their_page_so_that_it_can_report_missing_data() -> None:
    """The trial outlives its view, and counts the messages that it could not check."""
    direct = {path.name for path in STATIC.glob("*.js") if re.search(r"(?<![.\w])(ask|fetch)\(", path.read_text())}
    assert direct == {"api.js", "page.js", "trial.js"}


def test_no_view_makes_html_or_gives_a_switch_as_text() -> None:
    """Preact sets properties, and the text 'false' is true."""
    for path in STATIC.glob("*.js"):
        assert not re.search(r"(?i)innerHTML|outerHTML|AdjacentHTML|spellcheck: '", path.read_text()), path.name
