"""Keeps users' text from acting as anything else: as a terminal's escape, a second line, or a part of a command."""

from __future__ import annotations

import logging
import re
import shlex
from collections.abc import Container

_PLAIN = re.compile(r"(?:[\w.:/-]|\{[\w:-]+\})+", re.ASCII)
_EXPANDED = frozenset("$`!")  # by a shell, even between double quotes
_NAMED = {"\\": "\\\\", '"': '\\"', "\n": "\\n", "\r": "\\r", "\t": "\\t"}
_ECHOED_MAX = 80  # characters of a value in an error


def echoed(value: object) -> str:
    """Writes a wrong value for the "got" of an error: quoted, escaped and short. Never pass it a secret.

    It hides what may have a secret in it by mistake: a table, a login, and a URL with a query.
    """
    if isinstance(value, list | tuple):
        text = f"[{', '.join(map(_echoed_item, value[:_ECHOED_MAX]))}]"
    else:
        text = _echoed_item(value)
    return text if len(text) <= _ECHOED_MAX else f"{text[:_ECHOED_MAX]}..."


def _echoed_item(value: object) -> str:
    if value is None:
        return "nothing"
    if isinstance(value, str):
        may_have_secret = "@" in value or "?" in value.partition("://")[2]
        return "text that may have a password in it" if may_have_secret else repr(value)
    return repr(value) if isinstance(value, int | float) else type(value).__name__


def escaped(text: str, keep: Container[str] = "") -> str:
    """The text with a backslash escape for each character that is not printable, except those in `keep`."""
    if text.isprintable():
        return text
    return "".join(
        each if each.isprintable() or each in keep else each.encode("unicode_escape").decode() for each in text
    )


def escape_record(record: logging.LogRecord) -> bool:
    """A filter for a logger of the standard library."""
    if not (message := record.getMessage()).isprintable():
        record.msg, record.args = escaped(message), ()
    return True


def shell_word(value: object) -> str:
    """A name or a path as one printable argument for a shell."""
    text = str(value)
    if text.isprintable():
        return shlex.quote(text)
    return "$'" + "".join(_in_hex(each, "\\'!") for each in text) + "'"


def redis_word(name: bytes) -> str:
    """A name as one argument at the prompt of redis-cli. A shell expands nothing in it.

    A shell also reads the same name, unless that needs escapes such as `\\n` or `\\x24`.
    """
    text = name.decode("utf-8", "surrogateescape")
    if _PLAIN.fullmatch(text):
        return text
    if _EXPANDED.intersection(text) and text.isprintable() and "'" not in text and not text.endswith("\\"):
        return f"'{text}'"
    return '"' + "".join(_NAMED.get(each) or _in_hex(each, _EXPANDED) for each in text) + '"'


def _in_hex(character: str, special: Container[str]) -> str:
    if character.isprintable() and character not in special:
        return character
    return "".join(f"\\x{byte:02x}" for byte in character.encode("utf-8", "surrogateescape"))
