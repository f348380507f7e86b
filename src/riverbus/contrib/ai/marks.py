"""Determines which save is contained in a result of `load`. ai-server/marks.js implements the same rules.

`load` may read a lagging replica or a cache, so the backend must check whether the result contains the latest save.
Comparing whole versions of the history does not work, because `save` may change the messages that it stores.

The backend compares *marks* instead. A mark is the hash of one property of a version, such as a message's ID. If `load`
has not returned a save yet, the backend logs marks that only the saved version has. A later result of `load` contains
that save if the result has one of those marks.
"""

from __future__ import annotations

from hashlib import sha256

from riverbus.contrib.ai.chunks import Json
from riverbus.contrib.ai.log import Log

_MARK_LENGTH = 16


def unless_deleted(log: Log, loaded: list[Json]) -> list[Json]:
    """Returns the messages from `load`, or none if they predate a deletion."""
    return [] if log.deleted_marks and not _marks_of(log, loaded).isdisjoint(log.deleted_marks) else loaded


def newest_save_in(log: Log, stored: list[Json]) -> str | None:
    """Returns the ID of the newest unconfirmed save that the stored messages contain, if there is one."""
    saves = [(save_id, save) for save_id, save in log.unconfirmed_saves().items() if not save.is_overlapped]
    marks = _marks_of(log, stored) if saves else set()
    return next((save_id for save_id, save in reversed(saves) if not marks.isdisjoint(save.marks or ())), None)


def marks_to_await(log: Log, before: list[Json], written: list[Json], after: list[Json] | None) -> list[str] | None:
    """Returns the marks for a save of `written`, or None if `load` has already returned that save.

    `before` and `after` are what `load` returned around the save. `after` is None if `load` has failed.
    """
    marks = _marks_of_save(log, before, written)
    if after is None:
        return marks
    if not _marks_of(log, after).isdisjoint(marks):
        return None
    if log.awaits_database:  # the change could then be that of an earlier write
        return marks
    ends_earlier = not after or any(message["id"] == after[-1]["id"] for message in written[:-1])
    has_changed = not ends_earlier and _outline_of(after) != _outline_of(before)
    return None if has_changed or _outline_of(after) == _outline_of(written) else marks


def marks_of_undeleted(before: list[Json], after: list[Json]) -> list[str]:
    """Returns marks for the version that `load` still returns after a deletion. An added greeting does not count."""
    has_question = any(message["role"] == "user" for message in after)
    return [_end_mark(after, "")] if has_question and _end_mark(after, "") == _end_mark(before, "") else []


def _marks_of_save(log: Log, before: list[Json], written: list[Json]) -> list[str]:
    """A version with the answer that was recorded last has all earlier changes, so that answer identifies a save."""
    answer = next((message for message in written if message["id"] == log.last_answer_id), None)
    if answer is not None and not log.is_last_answer_new:
        return [_content_mark(answer)]
    taken = _marks_of(log, before).union(log.unconfirmed_marks())
    last_ids = [""] if answer is not None else ["", written[-1]["id"] if written else ""]
    end_marks = [mark for last_id in last_ids if (mark := _end_mark(written, last_id)) not in taken]
    return end_marks if answer is None else [_id_mark(answer), *end_marks]


def _marks_of(log: Log, messages: list[Json]) -> set[str]:
    """An ID that the log does not know was assigned by the database, so only the text can identify that message."""
    last_id = messages[-1]["id"] if messages else ""
    end = _end_mark(messages, last_id if last_id in log.message_ids else "")
    return {*map(_id_mark, messages), *map(_content_mark, messages), end}


def _outline_of(messages: list[Json]) -> list[str]:
    return list(map(_content_mark, messages))


def _id_mark(message: Json) -> str:
    return _hash_of("id", message["id"])


def _content_mark(message: Json) -> str:
    calls = [part for part in message["parts"] if part.get("toolCallId")]
    states = [str(call.get(field) or "") for call in calls for field in ("toolCallId", "state")]
    return _hash_of("content", message["id"], _text_of(message), *states)


def _end_mark(messages: list[Json], last_id: str) -> str:
    return _hash_of("end", last_id, *map(_text_of, messages[-2:]))


def _text_of(message: Json) -> str:
    return "".join(str(part.get("text") or "") for part in message["parts"] if part["type"] == "text")


def _hash_of(*fields: str) -> str:
    return sha256("\n".join(fields).encode(errors="replace")).hexdigest()[:_MARK_LENGTH]
