"""Makes the log's entry for an answer from its stream and its journal."""

from __future__ import annotations

from collections.abc import Iterable
from copy import deepcopy
from typing import Any

from riverbus.client.stream_json import json_of
from riverbus.contrib.ai import calls
from riverbus.contrib.ai.chunks import Json, MessageBuilder, pick
from riverbus.contrib.ai.journal import Journal
from riverbus.contrib.ai.streams import Contents
from riverbus.contrib.ai.turns import first_message, is_of_old_backend, may_choose_id

_CALL_IDENTITY = ("type", "toolName", "input")


def answer_entry(turn: Json, stream: Contents | None, journal: Journal) -> Json:
    """Returns the entry for an answer. Its `end` is None while the stream is open."""
    end = stream.end if stream else "expired"
    if end in (None, "complete"):
        message = _message_of(turn, stream.payloads if stream else ())
    else:
        message = fullest_message(turn, stream.payloads if stream else (), journal)
        lacks_record = not journal.attempt and (stream is None or is_of_old_backend(turn))
        _close_calls(message, may_have_run=journal.is_unguarded or lacks_record)
    entry = {
        "type": "answer",
        "turn": turn["id"],
        "message": message,
        "end": end,
        "attempt": stream.attempt if stream else 0,
        "results": len(journal.results),
    }
    return entry | {"error": journal.error} if end == "failed" and journal.error else entry


def fullest_message(turn: Json, chunks: Iterable[Any], journal: Journal) -> Json:
    """Returns an interrupted answer: that of the last attempt, unless an earlier attempt got further."""
    streamed = _with_results(_message_of(turn, chunks), kept_message(turn, journal))
    if journal.draft is None or not _shows_calls_of(journal.draft, streamed):
        return streamed
    return max(streamed, _with_results(deepcopy(journal.draft), kept_message(turn, journal)), key=_progress)


def kept_message(turn: Json, journal: Journal) -> Json:
    """Returns the message with which the next attempt begins."""
    return _message_of(turn, [{"type": "start", "messageId": journal.message_id}, *journal.kept_chunks()])


def _shows_calls_of(draft: Json, streamed: Json) -> bool:
    """Returns whether a draft has every call of a later attempt. Otherwise, the draft could hide a tool's effect."""
    shown = calls.calls_of(draft)
    return all(
        key in shown and pick(shown[key], *_CALL_IDENTITY) == pick(call, *_CALL_IDENTITY)
        for key, call in calls.calls_of(streamed).items()
        if call.get("state") != "input-streaming"
    )


def _progress(message: Json) -> tuple[int, int, int]:
    """Ranks messages by their tool results, then by the length of their text, and then by their size."""
    parts = message["parts"]
    text_length = sum(len(part.get("text", "")) for part in parts if part["type"] == "text")
    return sum(map(calls.has_result, parts)), text_length, len(json_of(parts))


def _message_of(turn: Json, chunks: Iterable[Any]) -> Json:
    builder = MessageBuilder(first_message(turn))
    lacks_id = may_choose_id(turn)
    chosen = {}
    for chunk in chunks:
        builder.add(chunk)
        match chunk:
            case {"type": "start", "messageId": str(message_id)} if lacks_id:
                chosen = {"id": message_id}
                lacks_id = False
    message: Json = builder.message | chosen
    while message["parts"][-1:] == [{"type": "step-start"}]:  # the AI SDK shows a step once it has a part
        message["parts"].pop()
    return message


def _with_results(streamed: Json, kept: Json) -> Json:
    """Adds the journal's results. A stream lacks whole calls if its attempt has ended before it repeated them."""
    shown = calls.calls_of(streamed)
    for key, call in calls.calls_of(kept).items():
        if not calls.has_result(call):
            continue
        if key not in shown:
            return kept
        if not calls.has_result(shown[key]) or calls.is_unknown(shown[key]):
            calls.set_result(shown[key], call)
    return streamed


def _close_calls(message: Json, *, may_have_run: bool) -> None:
    for call in filter(calls.may_run, calls.calls_of(message).values()):
        if may_have_run:
            calls.set_unknown(call)
        elif calls.is_approved(call):
            calls.set_result(call, {"state": "approval-responded"})
