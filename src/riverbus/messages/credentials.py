"""Separates a secret from what editors, shells and clipboards put around it.

A node accepts a configured secret both as it is stated and trimmed. Its clients may get theirs from the same variable,
line end included, or from a person who never saw that line end.
"""

from __future__ import annotations

from functools import lru_cache

from riverbus.limits import APPS_MAX

_FILE_MARKS = "\r\n\ufeff"  # line ends, and the byte order mark
_ZERO_WIDTH_SPACE = "\u200b"


def trim_secret(text: str) -> str:
    """Removes blanks, line ends and byte order marks from both ends of an app's secret, an edge's or an admin token."""
    blanks = "".join(filter(str.isspace, set(text)))
    return text.strip(blanks + _ZERO_WIDTH_SPACE + _FILE_MARKS)


def trim_password(text: str) -> str:
    """Removes line ends and byte order marks from both ends. Blanks are part of a password, as in Redis."""
    return text.strip(_FILE_MARKS)


@lru_cache(maxsize=2 * APPS_MAX)
def accepted_secrets(*stated: str) -> tuple[str, ...]:
    """Returns the stated secrets, and then their trimmed forms. None of them is empty or repeated."""
    return tuple(dict.fromkeys(filter(None, (*stated, *map(trim_secret, stated)))))
