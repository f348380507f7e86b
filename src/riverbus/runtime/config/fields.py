"""Finds a setting's field, and the unit in which its values are written."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, get_args

from pydantic import BaseModel, BeforeValidator
from pydantic.fields import FieldInfo

from riverbus.units import format_bytes, format_duration, parse_bytes, parse_duration

_FORMATS: dict[object, Callable[[int], str]] = {parse_duration: format_duration, parse_bytes: format_bytes}


def field_at(model: type[BaseModel], location: Iterable[str | int]) -> FieldInfo:
    """Returns the innermost field on the path of a validation error."""
    name, *rest = (part for part in location if isinstance(part, str))
    field = model.model_fields[name]
    for part in _flattened([field.annotation]):
        if rest and hasattr(part, "model_fields"):
            return field_at(part, rest)
    return field


def format_of(field: FieldInfo) -> Callable[[int], str] | None:
    """Returns the function that writes a field's durations or sizes, or None if it has no unit."""
    parts = _flattened([*field.metadata, field.annotation])
    parsers = (part.func for part in parts if isinstance(part, BeforeValidator))
    return next((_FORMATS[parser] for parser in parsers if parser in _FORMATS), None)


def _flattened(annotations: Iterable[Any]) -> Iterator[Any]:
    for each in annotations:
        yield from _flattened(arguments) if (arguments := get_args(each)) else [each]
