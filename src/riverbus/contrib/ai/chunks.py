"""The chunks of Vercel's AI SDK (UIMessageChunk), and the message (UIMessage) that they add up to."""

from __future__ import annotations

import reprlib
from collections.abc import Mapping
from contextlib import suppress
from copy import deepcopy
from itertools import groupby
from typing import Any, TypeAlias

from pydantic_core import from_json

from riverbus.client.framework_json import dump_model

Json: TypeAlias = dict[str, Any]

_WHOLE_PARTS = {  # the fields of each, beside providerMetadata
    "file": ("mediaType", "url", "filename"),
    "reasoning-file": ("mediaType", "url"),
    "source-url": ("sourceId", "url", "title"),
    "source-document": ("sourceId", "mediaType", "title", "filename"),
    "custom": ("kind",),
    "steering-message": ("id", "parts"),
}
_DELTA_FIELDS = {"text-delta": "delta", "reasoning-delta": "delta", "tool-input-delta": "inputTextDelta"}
_TOOL_STATES = {
    "tool-input-start": "input-streaming",
    "tool-input-available": "input-available",
    "tool-input-error": "output-error",
    "tool-approval-request": "approval-requested",
    "tool-output-available": "output-available",
    "tool-output-error": "output-error",
    "tool-output-denied": "output-denied",
}
_STATE_FIELDS = ("output", "errorText", "preliminary", "inputEncoding")  # each new input or output replaces them
_TOOL_FIELDS = ("input", "providerExecuted", "title", "toolMetadata", *_STATE_FIELDS)
_APPROVAL_FIELDS = {  # by their names in a chunk
    "approvalId": "id",
    "approvalDescriptor": "descriptor",
    "inputSchemaInput": "inputSchemaInput",
    "reason": "requestReason",
    "isAutomatic": "isAutomatic",
    "signature": "signature",
}


class ModelFailed(Exception):
    """Raised when the model sends an `error` or `abort` chunk. Contains the chunk's text, which readers never see."""


class ModelAborted(ModelFailed):
    """The app has ended the model's run, for example with a timeout. The AI SDK's `abort` chunk then has a reason."""


def checked_chunk(item: Any) -> Json:
    """Returns what to append for an item of a model. Raises ModelFailed if it reports a failure."""
    chunk = dump_model(item) if hasattr(item, "model_dump") else item
    match chunk:
        case {"type": "abort", "reason": str(reason)}:
            raise ModelAborted(reason)
        case {"type": "error" | "abort" as kind}:
            raise ModelFailed(chunk.get("errorText") or chunk.get("reason") or kind)
        case {"type": "finish", "finishReason": "error"}:
            raise ModelFailed("the model has finished with an error, and gave no reason: see its provider's log")
        case {"type": str()}:
            return dict(chunk)
    raise TypeError(f"a model must give chunks of the AI SDK, which have a type, got {reprlib.repr(item)}")


def join_deltas(chunks: list[Json]) -> list[Json]:
    """Returns chunks that make the same message, with one for each run of deltas."""
    joined: list[Json] = []
    for shared, run in groupby(chunks, lambda chunk: omit(chunk, *_DELTA_FIELDS.values())):
        if field := _DELTA_FIELDS.get(shared["type"]):
            joined.append(shared | {field: "".join(chunk[field] for chunk in run)})
        else:
            joined += run
    return joined


class MessageBuilder:
    """Adds chunks to a message. It skips those of an unknown type or part."""

    def __init__(self, first: Mapping[str, Any]) -> None:
        self._message: Json = deepcopy(dict(first))
        self._parts: list[Json] = self._message["parts"]
        self._texts: dict[tuple[str, str], Json] = {}

    @property
    def message(self) -> Json:
        """The message so far. A tool's partial input is parsed here, since each delta would parse it all again."""
        for part in self._parts:
            _parse_partial_input(part)
        return self._message

    def call(self, call_id: str, *, in_step: bool = False) -> Json | None:
        """Returns the last part of a tool call. Some providers use the same id again in a later step."""
        candidates = self._parts[self._step_start() :] if in_step else self._parts
        return next((part for part in reversed(candidates) if part.get("toolCallId") == call_id), None)

    def add(self, chunk: Any) -> None:
        match chunk:
            case {"type": str(kind)} if kind in _WHOLE_PARTS:
                self._parts.append(pick(chunk, "type", *_WHOLE_PARTS[kind], "providerMetadata"))
            case {"type": "tool-input-delta", "toolCallId": str(call_id), "inputTextDelta": str(delta)}:
                self._add_input(call_id, delta)
            case {"type": str(kind), "id": str()} if kind.startswith(("text-", "reasoning-")):
                self._add_text(chunk)
            case {"type": str(kind), "toolCallId": str()} if kind in _TOOL_STATES:
                self._add_tool(chunk)
            case {"type": str(kind)} if kind.startswith("data-") and not chunk.get("transient"):
                self._add_data(chunk)
            case {"type": "tool-approval-response"}:
                self._add_approval(chunk)
            case {"type": "start-step"}:
                self._parts.append({"type": "step-start"})
            case {"type": "reset-step"}:
                del self._parts[self._step_start() :]
            case {"messageMetadata": metadata} if metadata is not None:
                self._message["metadata"] = _merged(self._message.get("metadata"), metadata)

    def _add_text(self, chunk: Json) -> None:
        kind, _, phase = chunk["type"].partition("-")
        key = kind, chunk["id"]
        if phase == "start":
            identity = pick(chunk, "id") if kind == "reasoning" else {}
            self._texts[key] = {"type": kind, **identity, "text": "", "state": "streaming"}
            self._parts.append(self._texts[key])
        if (part := self._texts.get(key)) is None:
            return
        part["text"] += chunk.get("delta", "")
        part.update(pick(chunk, "providerMetadata", "citations"))
        if phase == "end":
            part["state"] = "done"

    def _add_input(self, call_id: str, delta: str) -> None:
        if (part := self.call(call_id)) is not None:
            part["rawInput"] = part.get("rawInput", "") + delta

    def _add_tool(self, chunk: Json) -> None:
        if (part := self._tool_part(chunk)) is None:
            return
        state = _TOOL_STATES[chunk["type"]]
        if "input" not in chunk:
            _parse_partial_input(part)
        keeps_raw_input = chunk["type"] == "tool-output-error" and part["type"] != "dynamic-tool"
        for field in _STATE_FIELDS if keeps_raw_input else (*_STATE_FIELDS, "rawInput"):
            part.pop(field, None)
        part.update(pick(chunk, *_TOOL_FIELDS), state=state)
        if "providerMetadata" in chunk:
            field = "resultProviderMetadata" if state.startswith("output-") else "callProviderMetadata"
            part[field] = chunk["providerMetadata"]
        if "approvalId" in chunk:
            part["approval"] = {name: chunk[field] for field, name in _APPROVAL_FIELDS.items() if field in chunk}

    def _tool_part(self, chunk: Json) -> Json | None:
        """Finds or adds the part of a call."""
        is_input = "toolName" in chunk
        part = self.call(chunk["toolCallId"], in_step=is_input)
        if part is not None or not is_input:
            return part
        if chunk.get("dynamic"):
            self._parts.append({"type": "dynamic-tool", **pick(chunk, "toolName", "toolCallId")})
        else:
            self._parts.append({"type": f"tool-{chunk['toolName']}", **pick(chunk, "toolCallId")})
        return self._parts[-1]

    def _add_approval(self, chunk: Json) -> None:
        for part in self._parts:
            if part.get("approval") and part["approval"]["id"] == chunk["approvalId"]:
                part["state"] = "approval-responded"
                part["approval"].update(pick(chunk, "approved", "reason"))
                part.update(pick(chunk, "providerExecuted"))
                if "providerMetadata" in chunk:
                    part["callProviderMetadata"] = chunk["providerMetadata"]

    def _add_data(self, chunk: Json) -> None:
        for part in self._parts if "id" in chunk else ():
            if (part["type"], part.get("id")) == (chunk["type"], chunk["id"]):
                part["data"] = chunk.get("data")
                return
        self._parts.append(dict(chunk))

    def _step_start(self) -> int:
        """Returns the index of the current step's first part."""
        return max((after for after, part in enumerate(self._parts, 1) if part["type"] == "step-start"), default=0)


def pick(chunk: Json, *fields: str) -> Json:
    return {field: chunk[field] for field in fields if field in chunk}


def omit(value: Mapping[str, Any], *fields: str) -> Json:
    return {field: each for field, each in value.items() if field not in fields}


def _parse_partial_input(part: Json) -> None:
    if part.get("state") != "input-streaming" or not isinstance(text := part.get("rawInput"), str):
        return
    with suppress(ValueError):
        is_text = part.get("inputEncoding") == "text"
        part["input"] = text if is_text else from_json(text.encode(), allow_partial="trailing-strings")


def _merged(old: Any, new: Any) -> Any:
    if isinstance(old, dict) and isinstance(new, dict):
        return old | {key: _merged(old.get(key), value) for key, value in new.items()}
    return new
