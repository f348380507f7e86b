"""One guarded run of a Pydantic AI agent, as chunks of the AI SDK. This module needs that package."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from contextlib import aclosing, suppress
from inspect import signature
from typing import Any, get_args

from pydantic_ai import DeferredToolRequests
from pydantic_ai.ui.vercel_ai import VercelAIAdapter
from pydantic_ai.ui.vercel_ai.request_types import UIMessage

from riverbus.client.framework_json import dump_model, is_terminator
from riverbus.client.values import logger
from riverbus.contrib.ai.chunks import Json, ModelFailed, omit, pick
from riverbus.contrib.ai.job import Job

SDK_VERSION = 7
_CAN_IGNORE_FIELDS = "extra" in signature(UIMessage.model_validate).parameters  # since pydantic 2.12
_CALLBACKS = ("on_complete", "on_cancel")


class GuardedRun:
    def __init__(self, agent: Any, request: Any, options: Json, job: Job, guard: Any, question: Json | None) -> None:
        """`guard` is a ToolGuard or a LegacyGuard. `question` is that of the request's turn."""
        self._agent = agent
        self._guard = guard
        self._recorder = job._recorder
        self._options = dict(options)
        self._may_defer = _allows_deferring(options.get("output_type") or agent.output_type)
        self._error: BaseException | None = None
        has_own_history = options.get("message_history") is not None
        uses_body = has_own_history or not job._has_load
        is_emptied_by_route = question is not None and has_own_history and not job._has_load
        if (request.messages and uses_body) or is_emptied_by_route:
            messages = job._messages_after(list(map(dump_model, request.messages)), question)
        else:
            messages = [message for message in job.messages if message["role"] != "system"]
            self._add_instructions([message for message in job.messages if message["role"] == "system"])
        request = request.model_copy(update={"messages": list(map(_parsed, messages))})
        self._adapter = VercelAIAdapter(agent, request, sdk_version=SDK_VERSION)

    async def chunks(self) -> AsyncGenerator[Json, None]:
        """Yields the adapter's chunks, but not those with which it closes a failed run: they call every tool failed."""
        closing = []
        events = self._events()
        items = self._adapter.transform_stream(events, **pick(self._options, *_CALLBACKS))
        try:
            async for item in items:
                if is_terminator(item):
                    continue
                chunk = self._marked(dump_model(item))
                if self._recorder.shows_provider_call(chunk):  # the adapter would hide it from the next attempt's model
                    await self._recorder.mark_unguarded()
                if self._error is None:
                    yield chunk
                else:
                    closing.append(chunk)
        finally:
            await _close(items)
            await events.aclose()
        if any(chunk["type"] in ("error", "abort") for chunk in closing):
            raise ModelFailed(str(self._error)) from self._error
        for chunk in closing:  # a content filter ends an answer without a failure
            yield chunk

    async def _events(self) -> AsyncGenerator[Any, None]:
        try:
            options = await self._guard.run_options(self._agent, omit(self._options, *_CALLBACKS))
            async with aclosing(self._adapter.run_stream_native(**options)) as events:
                async for event in events:
                    yield event
                    self._guard.on_written(event)
        except BaseException as error:
            self._error = error
            raise

    def _marked(self, chunk: Json) -> Json:
        """Marks a call that no client need claim. If the agent may defer calls, any tool might defer its own."""
        if chunk["type"] != "tool-input-available" or chunk.get("providerExecuted"):
            return chunk
        runs_here = not self._may_defer or chunk["toolName"] in self._guard.tools_with_approval
        return chunk | {"runsAt": "backend"} if runs_here else chunk

    def _add_instructions(self, system: list[Json]) -> None:
        """Passes the database's system messages as instructions. The adapter would drop them as a client's."""
        if texts := [part["text"] for message in system for part in message["parts"] if part["type"] == "text"]:
            given = self._options.get("instructions") or []
            self._options["instructions"] = [*(given if isinstance(given, list | tuple) else [given]), *texts]


async def _close(items: AsyncGenerator[Any, None]) -> None:
    """Closes the adapter's stream. Older versions yield their last chunks even then, so a second call is needed."""
    with suppress(RuntimeError):
        await items.aclose()
    await items.aclose()


def _allows_deferring(output_type: Any) -> bool:
    members = output_type if isinstance(output_type, list | tuple) else get_args(output_type)
    return output_type is DeferredToolRequests or any(map(_allows_deferring, members))


def _parsed(message: Json) -> Any:
    """Returns the adapter's message, without what it can't read. One such part would end the chat for good."""
    parsed = _validated(message | {"parts": []})
    for part in message["parts"]:
        try:
            parsed.parts += _validated(message | {"parts": [part]}).parts
        except ValueError:
            logger.warning(
                "Pydantic AI can't read a part of the type %.100r, so the part is not sent to the model", part["type"]
            )
    return parsed


def _validated(message: Json) -> Any:
    lenient = {"extra": "ignore"} if _CAN_IGNORE_FIELDS else {}
    return UIMessage.model_validate(pick(message, "id", "role", "metadata", "parts"), **lenient)
