"""The chunks of Vercel's AI SDK (UIMessageChunk), and the message (UIMessage) that they add up to."""

from __future__ import annotations

import reprlib
from collections.abc import Mapping
from copy import deepcopy
from typing import Any, TypeAlias

from riverbus.client.framework_json import dump_model, is_terminator

Json: TypeAlias = dict[str, Any]

_WHOLE_PARTS = ("file", "reasoning-file", "source-url", "source-document", "custom", "steering-message")
_TOOL_STATES = {
    "tool-input-start": "input-streaming",
    "tool-input-available": "input-available",
    "tool-input-error": "output-error",
    "tool-approval-request": "approval-requested",
    "tool-output-available": "output-available",
    "tool-output-error": "output-error",
    "tool-output-denied": "output-denied",
}
_TOOL_FIELDS = ("input", "output", "errorText", "preliminary", "providerExecuted", "title", "toolMetadata")


class ModelFailed(Exception):
    """The model has sent an `error` or `abort` chunk. This has its text, which readers never get."""


def checked_chunk(message_id: str, item: Any) -> Any:
    """Returns what to append for an item of a model. Raises ModelFailed if it reports a failure."""
    if is_terminator(item):
        return item
    chunk = dump_model(item) if hasattr(item, "model_dump") else item
    match chunk:
        case {"type": "error" | "abort" as kind}:
            raise ModelFailed(chunk.get("errorText") or chunk.get("reason") or kind)
        case {"type": "finish", "finishReason": "error"}:
            raise ModelFailed("the model has finished with an error, and gave no reason: see its provider's log")
        case {"type": "start"}:
            return {**chunk, "messageId": message_id}
        case {"type": str()}:
            return chunk
    raise TypeError(f"a model must give chunks of the AI SDK, which have a type, got {reprlib.repr(item)}")


class MessageBuilder:
    """Adds chunks to a message. It skips those of an unknown type or part, and a tool's input until that is whole."""

    def __init__(self, first: Mapping[str, Any]) -> None:
        self.message: Json = deepcopy(dict(first))
        self._parts: list[Json] = self.message["parts"]
        self._texts: dict[tuple[str, str], Json] = {}

    def add(self, chunk: Any) -> None:
        match chunk:
            case {"type": str(kind)} if kind in _WHOLE_PARTS:
                self._parts.append(chunk)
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
                self.message["metadata"] = _merged(self.message.get("metadata"), metadata)

    def _add_text(self, chunk: Json) -> None:
        kind, _, phase = chunk["type"].partition("-")
        key = kind, chunk["id"]
        if phase == "start":
            identity = _pick(chunk, "id") if kind == "reasoning" else {}
            self._texts[key] = {"type": kind, **identity, "text": "", "state": "streaming"}
            self._parts.append(self._texts[key])
        if (part := self._texts.get(key)) is None:
            return
        part["text"] += chunk.get("delta", "")
        part.update(_pick(chunk, "providerMetadata", "citations"))
        if phase == "end":
            part["state"] = "done"

    def _add_tool(self, chunk: Json) -> None:
        if (part := self._tool_part(chunk)) is None:
            return
        state = _TOOL_STATES[chunk["type"]]
        if part.pop("preliminary", False):
            part.pop("output", None)
        part.update(_pick(chunk, *_TOOL_FIELDS), state=state)
        if "providerMetadata" in chunk:
            field = "resultProviderMetadata" if state.startswith("output-") else "callProviderMetadata"
            part[field] = chunk["providerMetadata"]
        if "approvalId" in chunk:
            part["approval"] = {"id": chunk["approvalId"], **_pick(chunk, "isAutomatic", "signature")}

    def _tool_part(self, chunk: Json) -> Json | None:
        """Finds or adds the part of a call. Some providers use the same id again in a later step."""
        is_input = "toolName" in chunk
        candidates = self._parts[self._step_start() :] if is_input else self._parts
        for part in reversed(candidates):
            if part.get("toolCallId") == chunk["toolCallId"]:
                return part
        if not is_input:
            return None
        if chunk.get("dynamic"):
            self._parts.append({"type": "dynamic-tool", **_pick(chunk, "toolName", "toolCallId")})
        else:
            self._parts.append({"type": f"tool-{chunk['toolName']}", **_pick(chunk, "toolCallId")})
        return self._parts[-1]

    def _add_approval(self, chunk: Json) -> None:
        for part in self._parts:
            if part.get("approval") and part["approval"]["id"] == chunk["approvalId"]:
                part["state"] = "approval-responded"
                part["approval"].update(_pick(chunk, "approved", "reason"))

    def _add_data(self, chunk: Json) -> None:
        for part in self._parts if "id" in chunk else ():
            if (part["type"], part.get("id")) == (chunk["type"], chunk["id"]):
                part["data"] = chunk.get("data")
                return
        self._parts.append(chunk)

    def _step_start(self) -> int:
        """Returns the index of the current step's first part."""
        return max((after for after, part in enumerate(self._parts, 1) if part["type"] == "step-start"), default=0)


def _pick(chunk: Json, *fields: str) -> Json:
    return {field: chunk[field] for field in fields if field in chunk}


def _merged(old: Any, new: Any) -> Any:
    if isinstance(old, dict) and isinstance(new, dict):
        return old | {key: _merged(old.get(key), value) for key, value in new.items()}
    return new
