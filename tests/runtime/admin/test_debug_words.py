"""Advice is found by words in a refusal's reason, so it would vanish silently if that reason were reworded."""

from pathlib import Path

import riverbus
from riverbus.runtime.admin import debug_words


def test_each_advice_is_for_a_reason_that_the_source_has():
    files = set(Path(riverbus.__file__).parent.rglob("*.py")) - {Path(debug_words.__file__)}
    source = "\n".join(file.read_text() for file in files)
    assert [words for words, _ in debug_words.ADVICE if words not in source] == []
