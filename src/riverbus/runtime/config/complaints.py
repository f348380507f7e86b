"""Words pydantic's errors like our own: what a setting must be, and what it got.

A value is shown only for the kinds of error that no secret and no URL can have. Others give its type or its length.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from pydantic import BaseModel

from riverbus.quoting import echoed
from riverbus.runtime.config.fields import field_at, format_of

_BOUNDS = {
    "greater_than": "more than",
    "greater_than_equal": "at least",
    "less_than": "less than",
    "less_than_equal": "at most",
}
_RULES = {  # by pydantic's type of error, whose context fills the braces
    "missing": "must be set",
    "extra_forbidden": "unknown key",
    "int_parsing": "must be a whole number, got {value}",
    "int_from_float": "must be a whole number, got {value}",
    "int_type": "must be a whole number, got {type}",
    "bool_parsing": "must be true or false, got {value}",
    "bool_type": "must be true or false, got {type}",
    "literal_error": "must be {expected}, got {value}",
    "ip_any_network": "must be a network such as 10.0.0.0/24, got {value}",
    "url_scheme": "must have the scheme {expected_schemes}",
    "string_type": "must be a string, got {type}",
    "path_type": "must be a path, got {type}",
    "tuple_type": "must be a list, got {type}",
    "dict_type": "must be a table, got {type}",
    "model_type": "must be a table, got {type}",
    "string_too_long": "must have at most {max_length} characters, got {length}",
    "string_pattern_mismatch": "must match {pattern}, got {length} characters that do not",
    "too_long": "must have at most {max_length} items, got more",
}


def complaint(error: Mapping[str, Any], model: type[BaseModel]) -> str:
    """Returns the text for one item of the model's `ValidationError.errors()`, to follow the setting's name."""
    kind, given, context = error["type"], error["input"], error.get("ctx", {})
    if kind == "value_error":
        return str(context["error"])
    if kind in _BOUNDS:
        [bound] = context.values()
        written = format_of(field_at(model, error["loc"])) or str
        got = written(given) if isinstance(given, int) else echoed(given)
        return f"must be {_BOUNDS[kind]} {written(bound)}, got {got}"
    if context.get("min_length") == 1 and not given:
        return "must not be empty"
    if kind not in _RULES:
        return re.sub(r"^\w+ should", "must", error["msg"])
    length = len(given) if isinstance(given, str) else None
    return _RULES[kind].format(**context, value=echoed(given), type=type(given).__name__, length=length)
