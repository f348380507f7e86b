"""Capabilities of Pydantic AI that record each tool call before it runs. This module needs version 2.16 or later."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Any

import anyio
from pydantic_ai import exceptions, messages
from pydantic_ai.capabilities import AbstractCapability, CapabilityOrdering
from pydantic_core import to_jsonable_python

from riverbus.contrib.ai.callbacks import detach
from riverbus.contrib.ai.chunks import Json
from riverbus.contrib.ai.pydantic_ai_requests import possible_provider_tools
from riverbus.contrib.ai.recorder import AttemptRecorder, CallRefused

_ANNOUNCEMENT_S = 5.0  # another capability may hold a call's event back. Then the call runs unguarded
_NOT_RUN = (exceptions.ApprovalRequired, exceptions.CallDeferred, exceptions.SkipToolExecution)
_WORDED = (exceptions.ModelRetry, exceptions.ToolFailed)


class RequestGuard(AbstractCapability[Any]):  # type: ignore[misc]
    """Records each model request that may offer tools which the provider runs itself."""

    def __init__(self, recorder: AttemptRecorder) -> None:
        super().__init__()
        self._recorder = recorder

    def get_ordering(self) -> Any:
        return CapabilityOrdering(position="innermost")  # so it sees the tools that other capabilities add

    async def before_model_request(self, ctx: Any, request_context: Any) -> Any:
        tools = request_context.model_request_parameters.native_tools
        names = possible_provider_tools(tools, request_context.model, request_context.model_settings)
        await self._recorder.begin_request(names)
        return request_context

    prepare_model_request = before_model_request  # newer versions may also add tools in this later hook


class ToolGuard(AbstractCapability[Any]):  # type: ignore[misc]
    def __init__(self, recorder: AttemptRecorder) -> None:
        super().__init__()
        self.tools_with_approval: set[str] = set()
        self._recorder = recorder
        self._announced: defaultdict[str, asyncio.Event] = defaultdict(asyncio.Event)

    async def run_options(self, agent: Any, options: Json) -> Json:
        """Returns the options of a run that this guard watches."""
        return options | {"capabilities": [*(options.get("capabilities") or ()), self, RequestGuard(self._recorder)]}

    def on_written(self, event: Any) -> None:
        """Notes that an event's chunks are written. The agent runs in another task, and may be ahead of them."""
        if isinstance(event, messages.FunctionToolCallEvent):
            self._announced[event.tool_call_id].set()
        elif isinstance(event, messages.FunctionToolResultEvent):
            self._announced.pop(event.tool_call_id, None)

    def get_ordering(self) -> Any:
        return CapabilityOrdering(position="outermost")  # so it records a result as other capabilities leave it

    async def prepare_tools(self, ctx: Any, tool_defs: list[Any]) -> list[Any]:
        self.tools_with_approval = {tool.name for tool in tool_defs if tool.kind == "unapproved"}
        return tool_defs

    async def before_output_process(self, ctx: Any, *, output_context: Any, output: Any) -> Any:
        if output_context.has_function:  # it may have effects, as a tool does
            await self._recorder.mark_unguarded()
        return output

    async def wrap_tool_execute(self, ctx: Any, *, call: Any, tool_def: Any, args: Any, handler: Any) -> Any:
        if not _is_shown(ctx, call, tool_def):
            await self._recorder.mark_unguarded()
            return await handler(args)
        with suppress(TimeoutError):
            async with asyncio.timeout(_ANNOUNCEMENT_S):
                await self._announced[call.tool_call_id].wait()
            await self._recorder.end_request()  # calls are announced after the response's last chunk
        execution = _Execution(partial(handler, args))
        try:
            return await asyncio.shield(detach(self._run(call.tool_call_id, execution)))
        except asyncio.CancelledError:
            execution.cancel()
            raise

    async def _run(self, call_id: str, execution: _Execution) -> Any:
        """Runs a call between its two records. An unforeseen exception leaves its outcome unknown."""
        try:
            key = await self._recorder.begin_call(call_id)
        except CallRefused as refusal:
            raise exceptions.ToolFailed(str(refusal)) from None
        if execution.is_cancelled:
            await self._recorder.end_call(key, {"withdrawn": True})
            return None
        try:
            result = await execution.run()
        except _NOT_RUN:
            await self._recorder.end_call(key, {"withdrawn": True})
            raise
        except Exception as error:
            worded = error if isinstance(error, _WORDED) else error.__cause__  # Pydantic AI may have wrapped it
            if isinstance(worded, _WORDED):
                await self._recorder.end_call(key, {"errorText": str(worded)})
            raise
        await self._recorder.end_call(key, _result_of(result))
        return result


class _Execution:
    """A tool's run. Unlike asyncio's, AnyIO's cancellation spares a task that waits for a plain tool's thread."""

    def __init__(self, tool: Callable[[], Awaitable[Any]]) -> None:
        self.is_cancelled = False
        self._tool = tool
        self._outer = anyio.CancelScope()
        self._inner = anyio.CancelScope()

    async def run(self) -> Any:
        with self._outer, self._inner:
            return await self._tool()
        raise asyncio.CancelledError

    def cancel(self) -> None:
        self.is_cancelled = True
        self._outer.cancel()
        self._inner.shield = True  # AnyIO would also cancel each wait of the tool's cleanup


def _is_shown(ctx: Any, call: Any, tool: Any) -> bool:
    """Returns whether clients get a call and its result: it is the model's own, and neither private nor redacted."""
    responses = [message for message in ctx.messages if isinstance(message, messages.ModelResponse)]
    asked = [each.tool_call_id for response in responses[-1:] for each in response.tool_calls]
    visibilities = {getattr(each, "ui_visibility", None) for each in (call, tool)}  # older versions hide no tool
    return call.tool_call_id in asked and visibilities <= {None, "public"}


def _result_of(returned: Any) -> Json:
    value = returned.return_value if isinstance(returned, messages.ToolReturn) else returned
    return {"output": to_jsonable_python(value, by_alias=False, bytes_mode="base64")}
