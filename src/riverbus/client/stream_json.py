"""Converts a program's values to JSON, for every call that takes a payload, and reads a stream's entries."""

from __future__ import annotations

import json
from contextlib import suppress
from typing import Any

import msgspec

from riverbus.client.framework_json import DATACLASS_DUMPERS, dump_model, is_lazy_text

DATA, ERROR = b"data", b"streamError"  # the only field of a message, and of the mark of a failure


def to_builtin(value: Any) -> Any:
    """Converts what msgspec does not know: a model of pydantic, a subclass of a plain type, or a lazy string."""
    if hasattr(value, "model_dump"):
        return dump_model(value)
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, float):
        return float(value)
    if is_lazy_text(value):
        return str.__str__(str(value))
    raise TypeError(f"a payload must consist of JSON types, dataclasses or pydantic models, got {type(value).__name__}")


_encode = msgspec.json.Encoder(enc_hook=to_builtin).encode


def json_of(message: Any) -> bytes:
    """Encodes a message. NaN and the infinities become null, as in JavaScript. Raises TypeError."""
    if (module := type(message).__module__) in DATACLASS_DUMPERS:
        message = DATACLASS_DUMPERS[module](message)
    try:
        return _encode(message)
    except UnicodeEncodeError:  # UTF-8 has no half of a surrogate pair, but JSON can escape one
        escaped = json.dumps(msgspec.to_builtins(message, enc_hook=to_builtin))
        finite = json.loads(escaped, parse_constant=lambda _: None)
        return json.dumps(finite, separators=(",", ":")).encode()


def payload_of(fields: list[bytes]) -> Any:
    """Returns what a reader over HTTP gets: the JSON in `data`, or else an object of the fields."""
    if fields[::2] == [DATA]:
        with suppress(ValueError, RecursionError):
            return json.loads(fields[1])
    texts = [field.decode(errors="replace") for field in fields]
    return dict(zip(texts[::2], texts[1::2], strict=True))


def failure_of(fields: list[bytes]) -> str | None:
    """Returns the failure that an entry marks, or None for a message."""
    return fields[1].decode(errors="replace") if fields[::2] == [ERROR] else None
