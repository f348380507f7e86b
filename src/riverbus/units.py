"""Reads sizes, durations and choices as people type them: in a file, the environment, a flag, a URL or a command.

Sizes follow redis.conf and Kubernetes: `1G` and `1g` are decimal, `1Gi`, `1GiB` and `1gb` are binary. `1GB`, with a
capital B, is the SI unit and so decimal. Fractions are rounded up, because 0 often means "no limit". The text of each
ValueError is for whoever wrote the value.
"""

from __future__ import annotations

import math
import re
from fractions import Fraction

_TEXT_MAX = 100  # characters of a value: clients send these, too
_NUMBER = r"\d+(?:_\d+)*(?:\.\d+)?|\.\d+"
_PREFIXES = "kmgtpe"
_SIZE = re.compile(rf"({_NUMBER})(e\+?\d\d?)?\s*(?:([{_PREFIXES}])((?a:i))?)?(b|bytes?)?", re.IGNORECASE)
_DURATION_PART = re.compile(rf"({_NUMBER})\s*([A-Za-z]+)\s*")
_DURATION_MS = {
    name: ms
    for names, ms in (
        ("ms msec msecs millisecond milliseconds", 1),
        ("s sec secs second seconds", 1000),
        ("m min mins minute minutes", 60_000),
        ("h hr hrs hour hours", 3_600_000),
        ("d day days", 86_400_000),
        ("w week weeks", 604_800_000),
    )
    for name in names.split()
}

_BINARY_UNITS = (("TiB", 2**40), ("GiB", 2**30), ("MiB", 2**20), ("KiB", 2**10))


def parse_bytes(value: object) -> int:
    if isinstance(value, float) and value.is_integer():  # TOML's 1e9
        return int(value)
    if isinstance(value, int) and not isinstance(value, bool):
        return value
    if match := _SIZE.fullmatch(_text_of(value)):
        number, exponent, prefix, binary, suffix = match.groups("")
        base = 1024 if binary or suffix == "b" else 1000
        power = _PREFIXES.index(prefix.lower()) + 1 if prefix else 0
        if prefix or exponent or "." not in number:
            return math.ceil(Fraction(number + exponent) * Fraction(base) ** power)
    raise ValueError(f"{value!r} is not a size: write bytes, or a number and a unit, such as 512MiB, 512mb or 1.5GB")


def parse_duration(value: object) -> int:
    """Milliseconds. All but 0 needs a unit: some people take a bare number for seconds, others for milliseconds."""
    text = _text_of(value)
    if text == "0":
        return 0
    parts = _DURATION_PART.findall(text)
    if not parts or _DURATION_PART.sub("", text) or any(unit.lower() not in _DURATION_MS for _, unit in parts):
        raise ValueError(f"{value!r} is not a duration: write a number and ms, s, m, h or d, such as 10m")
    if any(unit == "M" for _, unit in parts):
        raise ValueError(f"{value!r} is not a duration: M may mean minutes or months, so write min or d")
    return math.ceil(sum(Fraction(number) * _DURATION_MS[unit.lower()] for number, unit in parts))


def parse_seconds(text: str) -> float:
    """A duration where a bare number is known to mean seconds."""
    try:
        return float(text)
    except ValueError:
        return parse_duration(text) / 1000


def parse_choice(value: object) -> object:
    """One of some words, in any case. The caller checks that it is among them."""
    return value.strip().lower() if isinstance(value, str) else value


def format_duration(ms: int) -> str:
    """Writes a duration in the largest unit that divides it."""
    for unit in ("d", "h", "m", "s"):
        if ms and ms % _DURATION_MS[unit] == 0:
            return f"{ms // _DURATION_MS[unit]}{unit}"
    return f"{ms}ms"


def format_bytes(size: int) -> str:
    """Writes a size in the largest binary unit that divides it."""
    for unit, factor in _BINARY_UNITS:
        if size and size % factor == 0:
            return f"{size // factor}{unit}"
    return str(size)


def rounded_bytes(size: int) -> str:
    """Writes a size for people, as in "1.5 MiB"."""
    for unit, factor in _BINARY_UNITS:
        if size >= factor:
            return f"{size / factor:.1f} {unit}"
    return f"{size} B"


def _text_of(value: object) -> str:
    text = str(value).strip()
    return text if len(text) <= _TEXT_MAX else ""
