"""Writes one attempt of an answer: its chunks to the stream, and its tool calls to the journal.

A call's start is appended first. Then the attempt checks that it still has the stream, and only then the tool runs. A
later attempt takes the stream first, and then reads the journal. So it sees every call that can have begun.

A tool that the provider runs can't be recorded before it starts. The journal has a *span* instead, during which no
attempt may follow. A span begins with a request that offers such a tool, or with the first chunk of such a call. It
ends once the journal has the provider's complete response.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from riverbus.client.framework_json import is_terminator
from riverbus.client.stream_json import json_of
from riverbus.client.streams import StreamWriter
from riverbus.contrib.ai import calls, streams
from riverbus.contrib.ai.callbacks import detach
from riverbus.contrib.ai.chunks import Json, MessageBuilder, checked_chunk, join_deltas, pick
from riverbus.contrib.ai.failures import UnsafeToRepeat
from riverbus.contrib.ai.history import index_of
from riverbus.contrib.ai.journal import Journal
from riverbus.contrib.ai.turns import first_message, may_choose_id
from riverbus.contrib.ai.view import ChatView
from riverbus.limits import MIB

_ENTRY_BYTES_TARGET = MIB  # of the chunks in one entry of the journal


class AnswerLost(Exception):
    """The attempt no longer has its stream, so it must start no tool."""


class CallRefused(Exception):
    """The model repeats a call whose outcome is unknown."""


class AttemptRecorder:
    def __init__(
        self, view: ChatView, turn: Json, writer: StreamWriter, on_late_result: Callable[[], Awaitable[object]]
    ) -> None:
        self.number = writer.attempt
        self.builder = MessageBuilder(first_message(turn))
        self.has_kept_calls = False
        self.is_over = False
        self._is_model_guarded = True
        self._has_unrecorded_calls = False
        self._spans: dict[str, str] = {}  # the IDs of the open spans, by their cause: a "request" or a "call"
        self._awaits_response = False  # nothing has arrived since the span of the request began
        self._view = view
        self.turn = turn
        self._writer = writer
        self._on_late_result = on_late_result
        self._answer = view.streams.answer(turn["id"])
        self._journal = view.streams.journal(turn["id"])
        self._has_journal = False
        self._has_started = False
        self._step = 0
        self._step_has_calls = False
        self._started_calls: set[str] = set()
        self._pending: list[Json] = []  # chunks that the journal lacks
        self._journaled_count = 0
        self._journaling = asyncio.Lock()

    @property
    def is_unguarded(self) -> bool:
        """True if a tool may have run without a record."""
        return self._has_unrecorded_calls or bool(self._spans)

    async def write_kept(self, journal: Journal) -> None:
        """Begins the stream with what earlier attempts have done."""
        if kept := journal.kept_chunks():
            self.has_kept_calls = True
            await self._start({"type": "start", "messageId": journal.message_id or self.builder.message["id"]})
        for chunk in kept:
            self.builder.add(chunk)
            await self._writer.append(chunk)

    async def expect_unguarded_model(self) -> None:
        """Prepares for a model that runs its tools without a record. Raises UnsafeToRepeat and AnswerLost."""
        self._is_model_guarded = False
        if self.has_kept_calls:
            raise UnsafeToRepeat("a model must be guarded to go on after the tools of an earlier attempt")
        if calls.has_approved_call(self.builder.message):
            await self.mark_unguarded()

    async def write(self, item: Any) -> None:
        """Passes an item of the model on. Raises ModelFailed if it reports a failure."""
        if is_terminator(item):
            return
        chunk = checked_chunk(item)
        if chunk["type"] == "start":
            await self._write_start(chunk)
            return
        if not self._has_started:
            await self._write_start({"type": "start"})
        if self._would_duplicate_approval(chunk):
            return
        is_unguarded_call = "toolCallId" in chunk and not self._is_model_guarded
        if is_unguarded_call and not self._has_unrecorded_calls:
            await self.mark_unguarded()
        elif self.shows_provider_call(chunk):
            await self._begin_span("call")
        await self._writer.append(chunk)
        self._note(chunk)
        if (is_unguarded_call or chunk.get("providerExecuted")) and chunk["type"] != "tool-input-delta":
            await self._writer.flush()  # the stream is the only record of this call
        elif chunk["type"] == "finish-step" and self._step_has_calls:
            await self._journal_chunks()
            await self._end_span("call")

    async def begin_request(self, provider_tools: Iterable[str]) -> None:
        """Records that a model request will offer tools that the provider runs itself. Raises AnswerLost."""
        if "request" not in self._spans and not self._view.options.safe_to_repeat.issuperset(provider_tools):
            await self._begin_span("request")
            self._awaits_response = True

    async def end_request(self) -> None:
        """Records that the provider's response is complete. All chunks of the response must have been written."""
        await self._end_span("request")

    async def withdraw_request(self) -> None:
        """Records that the provider has refused the request, unless a part of a response shows otherwise."""
        if self._awaits_response:
            await self._end_span("request")

    async def begin_call(self, call_id: str) -> str | None:
        """Records that a call is about to run, and returns its key for `end_call`. Raises CallRefused and AnswerLost.

        A call that the message does not show can't be kept for another attempt, so it gets no key.
        """
        call = self.builder.call(call_id)
        if call is None or not calls.may_run(call):
            await self.mark_unguarded()
            return None
        if self._repeats_unknown(call):
            raise CallRefused(calls.UNKNOWN_OUTCOME)
        key = secrets.token_urlsafe(9)
        self._started_calls.add(key)
        start = {"call": key, "step": self._step, "toolCallId": call_id, "toolName": calls.tool_name(call)}
        await asyncio.gather(self._writer.flush(), self._journal_chunks())
        await self.append("start", start)
        if self.is_over or not await self.has_stream():
            await self.end_call(key, {"withdrawn": True})
            raise AnswerLost
        return key

    async def end_call(self, key: str | None, result: Json) -> None:
        """Records a call's `output` or `errorText`, or that it is `withdrawn`."""
        if key is not None:
            await self.append("result", {"call": key, **result})
            if self.is_over:
                await self._on_late_result()

    async def mark_unguarded(self) -> None:
        """Rules out another attempt, since tools may run without a record. Raises AnswerLost."""
        if not self._has_unrecorded_calls:
            await self.append("unguarded", {})
            self._has_unrecorded_calls = True
        if not await self.has_stream():
            raise AnswerLost

    def is_safe_to_repeat(self, call: Json | None) -> bool:
        return call is not None and calls.tool_name(call) in self._view.options.safe_to_repeat

    def shows_provider_call(self, chunk: Json) -> bool:
        """Returns whether a chunk names a call that the provider runs, and that must not be repeated."""
        return bool(chunk.get("providerExecuted")) and "toolName" in chunk and not self.is_safe_to_repeat(chunk)

    async def has_stream(self) -> bool:
        state = await streams.read_state(self._answer)
        if state is None or state.end is not None:
            return False
        if state.attempt:
            return state.attempt == self.number
        # Without the right to BUS.TAKE nothing fences a second job, so the first to start a call wins.
        first_call = next(iter((await self._view.journal(self.turn["id"])).starts), None)
        return first_call is None or first_call in self._started_calls

    async def append(self, kind: str, fields: Json) -> None:
        """Appends to the journal. Raises AnswerLost if the conversation was deleted."""
        entry = {"type": kind, "attempt": self.number, **fields}
        if self._has_journal:
            if await streams.append(self._journal, entry) is None:
                raise AnswerLost
        elif await create_journal(self._view, self.turn["id"], entry):
            self._has_journal = True
        else:
            raise AnswerLost

    async def _begin_span(self, cause: str) -> None:
        if cause not in self._spans:
            self._spans[cause] = secrets.token_urlsafe(9)
            await self.append("unguarded", {"span": self._spans[cause]})
            if not await self.has_stream():
                raise AnswerLost

    async def _end_span(self, cause: str) -> None:
        """Ends a span, unless the provider still owes a result. The next attempt would not show the model that call."""
        span = self._spans.get(cause)
        if span is None or any(map(self._is_running_at_provider, self.builder.message["parts"])):
            return
        await self._journal_chunks()
        await self.append("guarded", {"span": span})
        self._spans.pop(cause, None)

    def _is_running_at_provider(self, part: Json) -> bool:
        return bool(part.get("providerExecuted")) and calls.may_run(part) and not self.is_safe_to_repeat(part)

    async def _journal_chunks(self) -> None:
        async with self._journaling:
            count = len(self._pending)
            first = self._journaled_count
            for batch in _batches(join_deltas(self._pending)):
                await self.append("chunks", {"messageId": self.builder.message["id"], "from": first, "chunks": batch})
                first += len(batch)
            self._journaled_count = first
            del self._pending[:count]

    async def _write_start(self, chunk: Json) -> None:
        """Writes the stream's only `start`. Of a later one, it passes on the metadata."""
        metadata = {"type": "message-metadata", **pick(chunk, "messageMetadata")}
        has_metadata = "messageMetadata" in chunk
        if not self._has_started:
            await self._start(chunk | {"messageId": self._message_id(chunk.get("messageId"))})
        elif has_metadata:
            await self._writer.append(metadata)
        if has_metadata:
            self._note(metadata)

    async def _start(self, chunk: Json) -> None:
        self._has_started = True
        self.builder.message["id"] = chunk["messageId"]
        await self._writer.append(chunk)

    def _message_id(self, wanted: object) -> str:
        """Returns the model's id for the answer if it may have that, or else the turn's."""
        recorded = self._view.log.answers.get(self.turn["id"])
        if recorded is not None and recorded["message"]["parts"]:  # the database may have it under this id
            return str(recorded["message"]["id"])
        is_free = isinstance(wanted, str) and wanted != "" and index_of(self._view.history(), wanted) is None
        if is_free and may_choose_id(self.turn):
            return str(wanted)
        return str(self.builder.message["id"])

    def _note(self, chunk: Json) -> None:
        self.builder.add(chunk)
        if chunk["type"].startswith(("text-", "reasoning-", "tool-input-")):
            self._awaits_response = False
        if not chunk.get("transient"):
            self._pending.append(chunk)
        if chunk["type"] == "start-step":
            self._step += 1
            self._step_has_calls = False
        elif "toolCallId" in chunk:
            self._step_has_calls = True

    def _would_duplicate_approval(self, chunk: Json) -> bool:
        """Returns whether a chunk repeats an approved call of an earlier step, which would then stay approved."""
        if chunk["type"] != "tool-input-available" or self.builder.call(chunk["toolCallId"], in_step=True):
            return False
        call = self.builder.call(chunk["toolCallId"])
        return call is not None and call.get("state") == "approval-responded"

    def _repeats_unknown(self, call: Json) -> bool:
        if calls.is_approved(call) or self.is_safe_to_repeat(call):
            return False
        unknown = filter(calls.is_unknown, self.builder.message["parts"])
        return (calls.tool_name(call), call.get("input")) in [(calls.tool_name(it), it.get("input")) for it in unknown]


async def create_journal(view: ChatView, turn_id: str, entry: Json) -> bool:
    """Appends to a journal that may not exist yet. Returns False, and leaves no journal, if the answer was deleted."""

    async def create() -> bool:
        await streams.create_with(view.streams.journal(turn_id), entry)
        if await streams.read_state(view.streams.answer(turn_id)) is not None:
            return True
        await streams.remove(view.streams.journal(turn_id))
        return False

    return await asyncio.shield(detach(create()))


def _batches(chunks: list[Json]) -> list[list[Json]]:
    batches: list[list[Json]] = []
    room = 0
    for chunk in chunks:
        size = len(json_of(chunk))
        if size > room:
            batches.append([])
            room = _ENTRY_BYTES_TARGET
        batches[-1].append(chunk)
        room -= size
    return batches
