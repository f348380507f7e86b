"""What the entries of NAME/turns mean (docs/reference/conversation-format.md). conversation-log.js has the same rules.

Nobody locks the log. A writer appends, and reads back whether its entry counts. Any entry may be stored twice.
"""

from __future__ import annotations

from collections.abc import Iterable
from copy import copy
from dataclasses import dataclass
from typing import Any

from riverbus.contrib.ai.chunks import Json
from riverbus.contrib.ai.turns import first_message, is_message, is_turn_id

_SAVE_MS_MAX = 600_000  # a save without an end is then taken to have died


@dataclass(slots=True)
class Save:
    position: int
    time_ms: float
    is_overlapped: bool
    has_ended: bool = False
    marks: list[str] | None = None  # set if it has succeeded, but `load` did not return it at once


class Log:
    def __init__(self, entries: Iterable[Any] = ()) -> None:
        self.turns: dict[str, Json] = {}  # those that count, by id, in their order
        self.answers: dict[str, Json] = {}  # the newest entry of the type `answer`, by its turn's id
        self.saves: dict[str, Save] = {}
        self.saved: str | None = None  # the last save that `load` has returned, and that no other has overlapped
        self.written: str | None = None  # the same, whether or not `load` has returned it
        self.message_ids: set[str] = set()  # of all questions and answers
        self.last_answer_id: str | None = None  # of the message that was recorded last
        self.is_last_answer_new = False  # whether that id was new in the log
        self.deleted_marks: list[str] = []  # identify the versions from before a deletion that `load` may still return
        self._length = 0
        self._changed_at: dict[str, int] = {}  # by a turn's id, the position of its last entry
        self._continued: set[str] = set()
        self._claims: dict[tuple[str, str], str] = {}
        for entry in entries:
            self.add(entry)

    def copy(self) -> Log:
        """Returns a log that later entries do not change."""
        other = Log()
        vars(other).update({name: copy(value) for name, value in vars(self).items()})
        other.saves = {save_id: copy(save) for save_id, save in self.saves.items()}
        return other

    def add(self, entry: Any) -> None:
        """Takes the next entry. Skips one of an unknown form."""
        self._length += 1
        match entry:
            case {"id": turn_id} if is_turn_id(turn_id):
                self._add_turn(entry)
            case {"type": "answer", "turn": str(), "attempt": int(), "results": int()}:
                self._add_answer(entry)
            case {"type": "claim", "turn": str(turn_id), "toolCallId": str(call_id), "page": str(client)}:
                self._claims.setdefault((turn_id, call_id), client)
            case {"type": "save-start", "save": str(save_id), "time": int(time_ms) | float(time_ms)}:
                self._start_save(save_id, time_ms)
            case {"type": "save-end", "save": str(save_id)}:
                self._end_save(save_id, entry.get("marks"), has_failed=bool(entry.get("failed")))
            case {"type": "save-confirmed", "save": str(save_id)} if save_id in self.unconfirmed_saves():
                self._count(save_id)
            case {"type": "deleted", "marks": list(marks)}:
                self.deleted_marks += marks

    @property
    def awaits_database(self) -> bool:
        """Whether `load` has yet to return a save or a deletion."""
        return bool(self.deleted_marks or self.unconfirmed_saves())

    def unconfirmed_saves(self) -> dict[str, Save]:
        """Returns by ID the saves that have succeeded, but that `load` has not returned yet."""
        saved_at = self._position_of(self.saved)
        return {key: save for key, save in self.saves.items() if save.marks is not None and save.position > saved_at}

    def unconfirmed_marks(self) -> list[str]:
        return [mark for save in self.unconfirmed_saves().values() for mark in save.marks or ()]

    def claimant(self, turn_id: str, call_id: str) -> str | None:
        """Returns the client that may run a tool call, if one has asked to."""
        return self._claims.get((turn_id, call_id))

    def turns_since(self, save_id: str | None) -> list[Json]:
        """Returns the turns to apply to what a save has stored: from the first that it lacks in whole or part."""
        saved_at = self._position_of(save_id)
        for index, turn_id in enumerate(self.turns):
            if turn_id not in self.answers or self._changed_at[turn_id] > saved_at:
                return list(self.turns.values())[index:]
        return []

    def has_changed_since(self, save_id: str | None) -> bool:
        return max(self._changed_at.values(), default=0) > self._position_of(save_id)

    def running_saves(self, time_ms: float) -> list[Save]:
        return [save for save in self.saves.values() if not save.has_ended and time_ms - save.time_ms < _SAVE_MS_MAX]

    def is_news(self, answer: Json) -> bool:
        """Returns whether an entry would replace what is known of its turn's answer."""
        known = self.answers.get(answer["turn"])
        return known is None or (answer["attempt"], answer["results"]) > (known["attempt"], known["results"])

    def answer_id(self, turn: Json) -> str:
        """Returns the id of a turn's answer. Until that is recorded, its model may choose another."""
        answer = self.answers.get(turn["id"])
        return str((answer["message"] if answer else first_message(turn))["id"])

    def is_overtaken(self, turn_id: str) -> bool:
        """Returns whether a later turn has continued or dropped this one's answer."""
        behind: set[str] = set()  # to drop one of these messages leaves the answer
        first_later = list(self.turns).index(turn_id) + 1
        for later in list(self.turns.values())[first_later:]:
            is_dropped = "drops" in later and later["drops"] not in behind
            if is_dropped or later.get("continues") == turn_id:
                return True
            if later["question"]["role"] == "user":
                behind |= {later["question"]["id"], self.answer_id(later)}
        return False

    def dropped_by(self, turn: Json) -> str | None:
        """Returns the id of the first message that a turn drops. One of version 0.6 names only the turn of that."""
        if turn.get("drops") is not None:
            return str(turn["drops"])
        if not turn.get("replaces"):
            return None
        replaced = self.turns.get(turn["replaces"], turn)  # an edit keeps its question's id by default
        return str(replaced["question"]["id"])

    def _position_of(self, save_id: str | None) -> int:
        return self.saves[save_id].position if save_id in self.saves else 0

    def _add_turn(self, turn: Json) -> None:
        if turn["id"] in self.turns or not is_message(turn.get("question")):
            return
        if "continues" in turn:
            version = f"{turn['continues']!r} {turn['question']['id']}"
            if version in self._continued:  # another device was first
                return
            self._continued.add(version)
        drops = self.dropped_by(turn)
        self.turns[turn["id"]] = turn if drops is None else turn | {"drops": drops}
        self.message_ids.add(turn["question"]["id"])
        self._changed_at[turn["id"]] = self._length

    def _add_answer(self, answer: Json) -> None:
        if self.is_news(answer) and is_message(answer.get("message")):
            self.answers[answer["turn"]] = answer
            self.last_answer_id = message_id = answer["message"]["id"]
            self.is_last_answer_new = message_id not in self.message_ids
            self.message_ids.add(message_id)
            self._changed_at[answer["turn"]] = self._length

    def _start_save(self, save_id: str, time_ms: float) -> None:
        if save_id in self.saves:
            return
        running = self.running_saves(time_ms)
        for other in running:
            other.is_overlapped = True
        self.saves[save_id] = Save(self._length, time_ms, is_overlapped=bool(running))

    def _end_save(self, save_id: str, marks: object, *, has_failed: bool) -> None:
        """An entry with `marks` also says `failed`, so that version 0.7 keeps applying the turns too."""
        save = self.saves.get(save_id)
        if save is None or save.has_ended:
            return
        save.has_ended = True
        save.marks = marks if isinstance(marks, list) else None
        if not save.is_overlapped and (not has_failed or save.marks is not None):
            self.written = save_id
        if not has_failed:
            self._count(save_id)

    def _count(self, save_id: str) -> None:
        if not self.saves[save_id].is_overlapped:
            self.saved = save_id
            self.deleted_marks = []
