"""What comes of a check: a verdict, and what was seen.

A check ends well, or raises `Differs` or `Unchecked`. Their text is for people: it says what the server answered.
"""

from __future__ import annotations

import json
import re
from enum import StrEnum
from typing import Any, NamedTuple

_CLOCK_ID = re.compile(r"\b1[6-9]\d{11}-\d+\b")
_SHOWN = 200  # letters


class Verdict(StrEnum):
    HOLDS = "holds"
    DIFFERS = "differs"
    NOT_SUPPORTED = "not supported"  # the server says itself that it doesn't have it
    NOT_CHECKED = "not checked"  # the suite could not ask


class Result(NamedTuple):
    """`asks` is the sentence that holds or doesn't. `seen` is the last answer, or what is wrong with it."""

    group: str
    name: str
    asks: str
    verdict: Verdict
    seen: str


class Differs(Exception):
    pass


class Unchecked(Exception):
    pass


class Unreachable(Exception):
    """There is no server, or none that lets us in. The suite ends."""


def same(seen: object, wanted: object) -> None:
    if seen != wanted:
        raise Differs(f"the server must answer {shown(wanted)}, got {shown(seen)}")


def holds(condition: bool, seen: object) -> None:
    """Checks an answer where there is no single right one."""
    if not condition:
        raise Differs(shown(seen))


def shown(value: Any) -> str:
    """An answer for people: an error as it is, the rest as JSON. Long ones are cut."""
    text = str(value) if isinstance(value, Exception) else json.dumps(value, default=str)
    return text if len(text) <= _SHOWN else f"{text[:_SHOWN]}... ({len(text)} letters)"


def settled(text: str) -> str:
    """Without ids of the clock, so that two runs say the same."""
    return _CLOCK_ID.sub("ID", text)
