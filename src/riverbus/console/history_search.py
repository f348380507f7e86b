"""Decides which messages match what an operator has typed into the search of a channel's history.

A search is either a text or a JSON condition such as `$.order.price = 10.50`. Both compare what a person reads rather
than bytes, because producers write the same value in different ways: `Москва` may be stored in capitals or as JSON
escapes, and 10.50 as `10.5` or `"10.50"`.
"""

from __future__ import annotations

import codecs
import json
import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any
from unicodedata import normalize

from riverbus.commands.fields import decode_fields
from riverbus.messages import Kind, Message

_PATH = re.compile(r"\$((?:\.[^.\[\]=\s]+|\[\d{1,9}\])+)\s*(?:==?\s*(.*))?", re.DOTALL)
_COMPARISON = re.compile(r"\$[.\[][^=\s]*?\s*(!=|[<>]=?)")
_ESCAPES = codecs.lookup("raw_unicode_escape")  # looked up now, because that imports a module
_PLAIN_BACKSLASH = re.compile(r"\\(?!u[0-9a-fA-F]{4})")
_JSON = json.JSONDecoder(parse_float=Decimal)  # unlike msgspec, it reads the NaN that Python writes
_MISSING = object()


def matcher(search: str) -> Callable[[Message], bool]:
    """Returns a test of messages for a text or a JSON condition. Raises ValueError."""
    if (comparison := _COMPARISON.match(search)) is not None:
        raise ValueError(f"a JSON condition must use = or no operator, got {comparison[1]}")
    if (path := _PATH.fullmatch(search)) is not None:
        steps, is_wanted = re.findall(r"[^.\[\]]+", path[1]), _value_matcher(path[2])
        return lambda message: is_wanted(_value_in(message, steps))
    if not search:
        return lambda _: True
    wanted = _as_read(search)
    return lambda message: wanted in _as_read(_text_of(message))


def _folded(text: str) -> str:
    """Removes differences of case and of Unicode composition. The Turkish dotted and dotless i both count as i."""
    if text.isascii():
        return text.lower()
    return normalize("NFKC", normalize("NFKC", text).casefold().replace("i\u0307", "i").replace("\u0131", "i"))


def _text_of(message: Message) -> str:
    body = b" ".join(decode_fields(message.body)) if message.kind == Kind.XADD else message.body
    return body.decode(errors="backslashreplace")


def _as_read(text: str) -> str:
    r"""Folds a text and decodes its escapes, so that `Garc\u00eda` becomes `garcía`, also in JSON inside a JSON string.

    It works on any text, because a search is usually only a part of a JSON document.
    """
    if "\\" in text:
        text = text.replace("\\\\", "\\").replace("\\\\", "\\").replace("\\/", "/").replace('\\"', '"')
        escaped, _ = _ESCAPES.encode(_PLAIN_BACKSLASH.sub(r"\\u005c", text))
        text, _ = _ESCAPES.decode(escaped)
        text = text.encode("utf-16", errors="surrogatepass").decode("utf-16", errors="replace")  # joins surrogate pairs
    return _folded(text).replace('": ', '":').replace(', "', ',"')


def _value_matcher(typed: str | None) -> Callable[[object], bool]:
    """Returns a test for the value of a condition. An unquoted number also matches a string that contains only it."""
    if typed is None:
        return lambda found: found is not _MISSING
    wanted = _parsed(typed.lower() if typed.isalpha() else typed)  # TRUE and NULL
    text = _folded(wanted if isinstance(wanted, str) else typed)

    def is_same(found: object) -> bool:
        return found == wanted and isinstance(found, bool) == isinstance(wanted, bool)  # for Python, True equals 1

    def is_wanted(found: object) -> bool:
        if isinstance(found, str):
            return _folded(found) == text or (type(wanted) in (int, Decimal) and is_same(_parsed(found)))
        return found is not _MISSING and is_same(found)

    return is_wanted


def _value_in(message: Message, steps: list[str]) -> object:
    """Returns the value at a path in a message's JSON or XADD fields. In an event, the path may start at its data."""
    if message.kind == Kind.XADD:
        parts = [part.decode(errors="replace") for part in decode_fields(message.body)]
        return _value_at(dict(zip(parts[::2], parts[1::2], strict=True)), steps)
    root = _parsed(message.body.decode(errors="replace"))
    found = _value_at(root, steps)
    is_event = isinstance(root, dict) and "event" in root
    return _value_at(root, ["data", *steps]) if found is _MISSING and is_event else found


def _value_at(found: Any, steps: list[str]) -> object:
    """Follows a path, also into JSON inside a string, which is how events and many XADD fields store their data."""
    try:
        for step in steps:
            found = _parsed(found) if isinstance(found, str) else found
            found = found[int(step)] if isinstance(found, list) else found[step]
    except LookupError, TypeError, ValueError:
        return _MISSING
    return found


def _parsed(text: str) -> object:
    try:
        return _JSON.decode(text)
    except ValueError, ArithmeticError, RecursionError:
        return _MISSING
