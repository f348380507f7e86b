"""Watches the runs of Pydantic AI before version 2.16, which lacks the interfaces that pydantic_ai_guard.py needs.

Tool calls are not recorded, so an answer is not retried after its first tool call.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from pydantic_ai.models.wrapper import WrapperModel

from riverbus.contrib.ai.chunks import Json
from riverbus.contrib.ai.pydantic_ai_requests import possible_provider_tools
from riverbus.contrib.ai.recorder import AttemptRecorder


class LegacyGuard:
    """Has the interface of `ToolGuard`."""

    def __init__(self, recorder: AttemptRecorder) -> None:
        self.tools_with_approval: set[str] = set()
        self._recorder = recorder

    async def run_options(self, agent: Any, options: Json) -> Json:
        await self._recorder.expect_unguarded_model()
        model = options.get("model") or agent.model
        return options | {"model": _WatchedModel(model, self._recorder)} if model else options

    def on_written(self, event: Any) -> None:
        """Does nothing, because no tool waits for its chunks."""


class _WatchedModel(WrapperModel):  # type: ignore[misc]
    """Records each request that may offer tools which the provider runs itself."""

    def __init__(self, wrapped: Any, recorder: AttemptRecorder) -> None:
        super().__init__(wrapped)
        self._recorder = recorder

    @asynccontextmanager
    async def request_stream(
        self, messages: Any, model_settings: Any, model_request_parameters: Any, run_context: Any = None
    ) -> AsyncIterator[Any]:
        parameters = model_request_parameters
        tools = parameters.native_tools if hasattr(parameters, "native_tools") else parameters.builtin_tools
        await self._recorder.begin_request(possible_provider_tools(tools, self.wrapped, model_settings))
        async with super().request_stream(messages, model_settings, parameters, run_context) as response:
            yield response
