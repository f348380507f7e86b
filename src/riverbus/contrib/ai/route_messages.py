"""Combines the messages that a route passes to the model with what the backend knows about tool calls.

A route may mask, trim or replace the messages of a request, so the content of the messages comes from the route. The
state of each tool call comes from the backend, because a stale or forged state could make a tool run twice, or run
without an approval.
"""

from __future__ import annotations

from copy import deepcopy

from riverbus.contrib.ai import calls
from riverbus.contrib.ai.chunks import Json, pick
from riverbus.contrib.ai.history import index_of
from riverbus.contrib.ai.turns import first_message


def with_backend_calls(
    given: list[Json], history: list[Json], turn: Json, answer: Json, posted_question: Json | None
) -> list[Json]:
    """Returns the route's messages, followed by the answer so far.

    `history` has the backend's messages before the answer. `posted_question` is the turn's question as the browser
    sent it, which shows whether the route has removed a call or the browser never had that call.
    """
    given = deepcopy(given)
    base = first_message(turn) | {"parts": answer["parts"][: len(first_message(turn)["parts"])]}
    index = _index_of_continued(given, base | pick(answer, "id"))
    continued = given.pop(index) if index is not None else base | {"parts": []}
    known = {message["id"]: message for message in history}
    for message in given:
        _update_calls(message, known.get(message["id"], message))
    seen = calls.calls_of(posted_question) if posted_question and index is not None else {}
    parts = _continued_parts(continued, base, seen, resumes=bool(turn.get("resumes"))) if base["parts"] else []
    return [*given, answer | {"parts": parts + answer["parts"][len(base["parts"]) :]}]


def _index_of_continued(given: list[Json], base: Json) -> int | None:
    """Finds the message that the answer continues. A route's own history may have it last, under another ID."""
    index = index_of(given, base["id"])
    if index is None and given and calls.calls_of(given[-1]).keys() & calls.calls_of(base).keys():
        return len(given) - 1
    return index


def _continued_parts(continued: Json, base: Json, seen: dict[tuple[str, int], Json], *, resumes: bool) -> list[Json]:
    """Returns the route's version of the continued message, with the calls that the model must know about."""
    _update_calls(continued, base)
    own, given = calls.calls_of(base), calls.calls_of(continued)
    forged = [call for key, call in given.items() if key not in own and not calls.has_result(call)]
    parts = [part for part in continued["parts"] if part not in forged]
    while resumes and parts and not calls.is_call(parts[-1]):  # the interrupted step starts again
        parts.pop()
    return parts + [call for key, call in own.items() if key not in given and not calls.has_result(seen.get(key, {}))]


def _update_calls(message: Json, own: Json) -> None:
    """Gives calls the backend's state. A result that the route already has may be masked, so it stays."""
    own_calls = calls.calls_of(own)
    for key, call in calls.calls_of(message).items():
        known = own_calls.get(key, call)
        if not calls.has_result(known):
            current = dict(known)  # the call may run now, so its input must be the one that was approved
        elif call.get("state") != known["state"] or not calls.has_result(call):
            current = known | pick(call, "input")
        else:
            continue
        call.clear()
        call.update(current)
