"""Checks the turn that a client has posted. docs/reference/conversations.md has the format."""

from __future__ import annotations

import re
import reprlib
from collections.abc import Mapping
from typing import Any, TypeAlias

Turn: TypeAlias = Mapping[str, Any]

_TURN_ID = re.compile(r"[A-Za-z0-9_-]{1,64}")


class BadTurn(ValueError):
    """A request has no valid turn, or names no valid conversation. Answer it with status 400."""


def check_turn(turn: object) -> None:
    if not isinstance(turn, Mapping):
        raise BadTurn(f"a turn must be an object with an id and a question, got {reprlib.repr(turn)}")
    _check_id("id", turn.get("id"))
    if not _is_message(question := turn.get("question")):
        raise BadTurn(f"a question must be a UIMessage of the user or the assistant, got {reprlib.repr(question)}")
    if "replaces" in turn:
        _check_id("replaces", turn["replaces"])


def check_name(name: str) -> None:
    """Refuses a name whose URL or token would reach the streams of another conversation."""
    is_path = name.isprintable() and {"", ".", ".."}.isdisjoint(name.split("/"))
    if not is_path or "*" in name:
        raise BadTurn(f"a conversation's name must be a path without *, such as chat/42, got {reprlib.repr(name)}")


def first_message(turn: Turn) -> Mapping[str, Any]:
    """Returns the assistant's message before the turn's first chunk: an empty one, or the one that it continues."""
    empty = {"id": f"{turn['id']}-answer", "role": "assistant", "parts": []}
    question: Mapping[str, Any] = turn["question"]
    return question if question["role"] == "assistant" else empty


def _is_message(value: object) -> bool:
    match value:
        case {"id": str(), "role": "user" | "assistant", "parts": list(parts)}:
            return all(isinstance(part, Mapping) and isinstance(part.get("type"), str) for part in parts)
    return False


def _check_id(field: str, value: object) -> None:
    if not isinstance(value, str) or not _TURN_ID.fullmatch(value):
        raise BadTurn(f"a turn's {field!r} must have 1 to 64 letters, digits, - or _, got {reprlib.repr(value)}")
