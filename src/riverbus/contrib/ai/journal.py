"""What the entries of NAME/journals/TURN mean: the backend's record of an answer's tool calls.

Each entry names its `attempt`, and may be stored twice.

    chunks      `messageId`, and the model's `chunks` from the index `from`, without those of earlier attempts
    start       a `call` is about to run: its `step` in that attempt, `toolCallId` and `toolName`
    result      that `call` has an `output` or an `errorText`, or is `withdrawn`: it has not run
    unguarded   tools may run without a record, so no attempt may follow. With a `span`, the provider runs those tools
    guarded     that `span` has ended, and the journal has the chunks of the provider's calls
    failure     an attempt has failed: whether that is `final`, and the `error` as the app has worded it
    draft       a piece of the fullest message before a restart (drafts.py). Its `attempt` is 0
"""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable

from riverbus.contrib.ai.calls import UNKNOWN_OUTCOME, result_chunk
from riverbus.contrib.ai.chunks import Json

_RESULTS = ("tool-output-available", "tool-output-error", "tool-output-denied", "tool-input-error")


class Journal:
    def __init__(self, entries: Iterable[Json], safe_to_repeat: Collection[str]) -> None:
        self.attempt = 0  # the last that has written
        self.message_id: str | None = None
        self.starts: dict[str, Json] = {}
        self.results: dict[str, Json] = {}
        self.error: str | None = None  # the last that the app has worded
        self.draft: Json | None = None
        self._has_failed_for_good = False
        self._open_spans: set[str | None] = set()  # None never ends
        self._ended_spans: set[str] = set()
        self._draft_pieces: dict[str, dict[int, str]] = {}
        self._chunks: dict[int, list[Json]] = {}
        self._safe_to_repeat = safe_to_repeat
        for entry in entries:
            self._add(entry)

    @property
    def is_unguarded(self) -> bool:
        """True if a tool may have run without a record."""
        return bool(self._open_spans - self._ended_spans)

    @property
    def is_final(self) -> bool:
        """True if no attempt may follow."""
        return self.is_unguarded or self._has_failed_for_good

    def kept_chunks(self) -> list[Json]:
        """Returns what the next attempt begins with: all steps up to the last call that has begun, with results."""
        return [chunk for attempt in self._chunks for chunk in self._kept_of(attempt)]

    def _add(self, entry: Json) -> None:
        self.attempt = max(self.attempt, entry["attempt"])
        match entry:
            case {"type": "result", "call": call}:
                self.results[call] = entry
            case {"type": "draft"}:
                self._add_draft_piece(entry)
            case _ if entry["attempt"] < self.attempt:
                pass  # that attempt had lost the answer, so it has started nothing
            case {"type": "chunks", "from": first, "chunks": chunks, "messageId": message_id}:
                self.message_id = message_id
                self._chunks.setdefault(self.attempt, [])[first : first + len(chunks)] = chunks
            case {"type": "start", "call": call}:
                self._chunks.setdefault(self.attempt, [])
                self.starts[call] = entry
            case {"type": "unguarded" | "start"}:  # such a start is of a backend in another language
                self._open_spans.add(entry.get("span"))
            case {"type": "guarded", "span": span}:
                self._ended_spans.add(span)
            case {"type": "failure"}:
                self._has_failed_for_good = self._has_failed_for_good or entry["final"]
                self.error = entry.get("error") or self.error

    def _add_draft_piece(self, piece: Json) -> None:
        pieces = self._draft_pieces.setdefault(piece["draft"], {})
        pieces[piece["index"]] = piece["text"]
        if len(pieces) == piece["count"]:
            self.draft = json.loads("".join(pieces[index] for index in sorted(pieces)))

    def _kept_of(self, attempt: int) -> list[Json]:
        steps: list[list[Json]] = [[]]  # step 0 has the calls that were approved before
        for chunk in self._chunks[attempt]:
            if chunk["type"] == "start-step":
                steps.append([])
            steps[-1].append(chunk)
        kept = [_closed_step(step, self._results_of(attempt, number)) for number, step in enumerate(steps)]
        while kept and not any("toolCallId" in chunk for chunk in kept[-1]):
            kept.pop()
        return [chunk for step in kept for chunk in step]

    def _results_of(self, attempt: int, step: int) -> dict[str, Json]:
        """Returns a result for each call of a step that must not run again, by its id."""
        results = {}
        for call, start in self.starts.items():
            if (start["attempt"], start["step"]) != (attempt, step):
                continue
            result = self.results.get(call)
            if result is None and start["toolName"] not in self._safe_to_repeat:
                result = {"errorText": UNKNOWN_OUTCOME}
            if result is not None and not result.get("withdrawn"):
                results[start["toolCallId"]] = result
        return results


def _closed_step(step: list[Json], results: dict[str, Json]) -> list[Json]:
    """Returns a step with its results and its end. An interrupted one loses the calls that have not begun."""
    answered = {chunk["toolCallId"] for chunk in step if chunk["type"] in _RESULTS and not chunk.get("preliminary")}
    kinds = {chunk["type"] for chunk in step}
    chunks = [chunk for chunk in step if chunk["type"] not in ("finish-step", "finish")]
    if "finish-step" not in kinds:
        staying = {None, *answered, *results}
        chunks = [chunk for chunk in chunks if chunk.get("toolCallId") in staying]
    chunks += _missing_text_ends(chunks)
    chunks += [result_chunk(call_id, result) for call_id, result in results.items() if call_id not in answered]
    return [*chunks, {"type": "finish-step"}] if "start-step" in kinds else chunks


def _missing_text_ends(chunks: list[Json]) -> list[Json]:
    phases = {}
    for chunk in chunks:
        kind, _, phase = chunk["type"].partition("-")
        if kind in ("text", "reasoning") and "id" in chunk:
            phases[kind, chunk["id"]] = phase
    return [{"type": f"{kind}-end", "id": text_id} for (kind, text_id), phase in phases.items() if phase != "end"]
