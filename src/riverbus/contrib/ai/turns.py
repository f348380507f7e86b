"""Checks the turn that a client has posted. docs/reference/conversation-format.md has the format."""

from __future__ import annotations

import re
import reprlib
from collections.abc import Mapping
from typing import Any, TypeAlias

Turn: TypeAlias = Mapping[str, Any]

_TURN_ID = re.compile(r"[A-Za-z0-9_-]{1,64}")
_RESERVED_IDS = ("turns", "deletions")  # the token of NAME/answers would read these answers of NAME
_CLAIM_CHARACTERS_MAX = 65_536  # some providers put a signature into a call's id


class BadTurn(ValueError):
    """Raised when the turn in a request is rejected. Respond with the exception's text and its HTTP `status`.

    The status is 400 for an invalid turn or name, 409 if the client's state is out of date, 410 after a deletion, and
    413 if the turn is too large.
    """

    status = 400

    def __init__(self, *args: object, status: int = 400) -> None:
        super().__init__(*args)
        if status != self.status:
            self.status = status


def stale(got: str) -> BadTurn:
    return BadTurn(f"a turn must follow the conversation's current messages, got {got}", status=409)


def check_turn(turn: object) -> None:
    if not isinstance(turn, Mapping):
        raise BadTurn(f"a turn must be an object with an id and a question, got {reprlib.repr(turn)}")
    check_id("id", turn.get("id"))
    if not is_message(question := turn.get("question")):
        raise BadTurn(f"a question must be a UIMessage of the user or the assistant, got {reprlib.repr(question)}")
    if "replaces" in turn:
        check_id("replaces", turn["replaces"])


def check_posted_turn(turn: Any) -> None:
    """Does `check_turn`, and checks the fields that only `ask` reads."""
    check_turn(turn)
    if turn["id"] in _RESERVED_IDS:
        raise BadTurn(f"a turn's 'id' must be none of {_RESERVED_IDS}, got {turn['id']!r}")
    if "after" not in turn and "claim" not in turn:
        raise BadTurn("a turn's 'after' must be a message's id or null, got none: reload the page")
    rules = {
        "after": (isinstance(turn.get("after"), str | None), "a message's id or null"),
        "drops": (isinstance(turn.get("drops"), str), "a message's id"),
        "epoch": (isinstance(turn.get("epoch"), str | None), "a string"),
        "resumes": (isinstance(turn.get("resumes"), bool), "true or false"),
        "skipsAnswer": (isinstance(turn.get("skipsAnswer"), bool), "true or false"),
        "earlier": (_are_messages(turn.get("earlier")), "a list of the user's and the assistant's UIMessages"),
        "answered": (_are_messages(turn.get("answered")), "a list of the assistant's UIMessages"),
        "claim": (_is_claim(turn.get("claim")), "an object with a call's id and its claimant"),
    }
    for field, (is_valid, wanted) in rules.items():
        if field in turn and not is_valid:
            raise BadTurn(f"a turn's {field!r} must be {wanted}, got {reprlib.repr(turn[field])}")


def check_name(name: str) -> None:
    """Refuses a name whose URL or token would reach the streams of another conversation."""
    is_path = name.isprintable() and {"", ".", ".."}.isdisjoint(name.split("/"))
    if not is_path or "*" in name:
        raise BadTurn(f"a conversation's name must be a path without *, such as chat/42, got {reprlib.repr(name)}")


def first_message(turn: Turn) -> dict[str, Any]:
    """Returns the assistant's message before the turn's first chunk: an empty one, or the one that it continues."""
    empty = {"id": turn.get("messageId", f"{turn['id']}-answer"), "role": "assistant", "parts": []}
    return dict(turn["question"]) if turn["question"]["role"] == "assistant" else empty


def may_choose_id(turn: Turn) -> bool:
    """Returns whether the `start` chunk of a turn's model names its answer."""
    return "after" in turn and "messageId" not in turn and turn["question"]["role"] == "user"


def is_of_old_backend(turn: Turn) -> bool:
    """Returns whether a recorded turn continues a message for a backend of version 0.6, which keeps no journal."""
    return turn["question"]["role"] == "assistant" and "continues" not in turn


def is_turn_id(value: object) -> bool:
    return isinstance(value, str) and _TURN_ID.fullmatch(value) is not None


def is_message(value: object, roles: tuple[str, ...] = ("user", "assistant")) -> bool:
    match value:
        case {"id": str(), "role": role, "parts": list(parts)} if role in roles:
            return all(isinstance(part, Mapping) and isinstance(part.get("type"), str) for part in parts)
    return False


def check_id(field: str, value: object) -> None:
    if not is_turn_id(value):
        raise BadTurn(f"a turn's {field!r} must have 1 to 64 letters, digits, - or _, got {reprlib.repr(value)}")


def _are_messages(value: object) -> bool:
    return isinstance(value, list) and all(map(is_message, value))


def _is_claim(value: object) -> bool:
    match value:
        case {"toolCallId": str(call_id), "page": str(client)} if client:
            return len(call_id) + len(client) <= _CLAIM_CHARACTERS_MAX
    return False
