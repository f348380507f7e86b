"""Reads a list from the text of a variable or a flag. The text is a JSON array, or has commas between its items.

Other notations are errors, because splitting them at commas would produce a different list. For example, `[cache:*]`
would become a glob that matches the one-letter key `c`.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any

import msgspec

_SEPARATOR_OR_QUOTE = re.compile(r"""[\s;|"'`\u201c\u201d\u2018\u2019\u3001\uff0c\uff1b]""")  # also typographic ones
_BRACKETS = (("[", "]"), ("{", "}"), ("(", ")"))


def parse_list(text: str, item_type: Any = str) -> list[Any]:
    """Returns the items: strings, or from JSON values of `item_type`. Only blank text and `[]` are empty lists.

    Raises ValueError, which does not quote the text, because a webhook's URL may contain a secret.
    """
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(text, type=list[item_type])
    items = [item for part in text.split(",") if (item := part.strip())]
    if any(map(_has_other_notation, items)) or (text.strip() and not items):
        raise ValueError(
            'must be a list with commas, as in a,b, or a JSON array, as in ["a", "b"]. '
            "Use JSON if an item contains a space, quote, bracket, semicolon or comma"
        )
    return items


def _has_other_notation(item: str) -> bool:
    """Returns whether an item may be a list, or a piece of one. Brackets inside an item are valid, as in `[ab]:*`."""
    is_enclosed = (item[0], item[-1]) in _BRACKETS
    is_unbalanced = any(item.count(opening) != item.count(closing) for opening, closing in _BRACKETS)
    return is_enclosed or is_unbalanced or _SEPARATOR_OR_QUOTE.search(item) is not None
