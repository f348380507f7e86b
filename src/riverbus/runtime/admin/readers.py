"""Takes the names of channels, keys, users and clients out of an answer for somebody who is no operator.

The routes of readers answer with figures, so names can only come in texts: in warnings, and in errors. A warning keeps
its text only if this module or console/troubles.py says that it has none, so a new one is withheld until somebody has
checked it. Errors quote the names in them, so no text keeps what it has between quotes.

It works on the JSON that is about to be sent, and so it covers the answers of nodes of other releases too.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

import msgspec

from riverbus.console.troubles import WARNED

WITHHELD = "`riverbus doctor` shows an operator more"
_WITHOUT_NAMES = frozenset(  # subjects without a row of their own in console/troubles.py
    (
        *("memory", "memory settings", "clients' memory", "workers' client memory", "subscriber counts", "open files"),
        *("history", "history on disk", "stored", "small disk", "flush", "compaction", "unreadable history"),
        "repaired history",
        *("channel rules", "rule streams", "rule storage", "time", "the stop"),
    )
)
_QUOTED = re.compile(r"""(?<!\w)b?(['"])(?:\\.|(?!\1).)*(?:\1|\Z)""", re.DOTALL)


def for_reader(answer: object) -> Any:
    """`answer` is anything that JSON can have."""
    return _cleaned(msgspec.json.decode(msgspec.json.encode(answer)))


def _cleaned(value: Any) -> Any:
    if isinstance(value, str):
        return _QUOTED.sub("'...'", value)
    if isinstance(value, list):
        return [_cleaned(each) for each in value]
    if isinstance(value, dict):
        return {name: _cleaned(each) for name, each in (value | _warnings_in(value)).items()}
    return value


def _warnings_in(fields: Mapping[str, Any]) -> dict[str, object]:
    """A status has them by subject, and as a list of texts."""
    found: dict[str, object] = {}
    texts: dict[str, str] = {}  # for operators, and for readers
    for name in ("warnings_by_subject", "warnings"):
        if isinstance(warnings := fields.get(name), dict):
            found[name] = shown = dict(_warning(number, *each) for number, each in enumerate(warnings.items(), 1))
            texts = dict(zip(warnings.values(), shown.values(), strict=True))
        elif warnings:
            found[name] = [texts.get(text, WITHHELD) for text in warnings]
    return found


def _warning(number: int, subject: str, text: str) -> tuple[str, str]:
    if subject in _WITHOUT_NAMES:
        return subject, text
    for warned in WARNED:
        if warned.covers(subject):
            headline = warned.headline
            return subject, text if headline is None else f"{headline.format(subject=subject)}: {WITHHELD}"
    return f"warning {number}", f"there is a warning that may have names in it: {WITHHELD}"
