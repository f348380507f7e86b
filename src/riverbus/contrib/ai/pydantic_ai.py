"""Runs an agent of Pydantic AI as the model of a conversation."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any

from riverbus.client.stream_json import json_of
from riverbus.contrib.ai.turns import BadTurn

_SDK_VERSION = 7


def pydantic_ai_model(agent: Any, body: Mapping[str, Any], **options: Any) -> Callable[[], AsyncIterator[Any]]:
    """Return a model for `Conversation.answer` that runs a Pydantic AI agent on the `messages` of a client's request.

    `options`, such as `deps`, go to `VercelAIAdapter.run_stream`. Raises BadTurn if the body is not the AI SDK's.
    """
    from pydantic_ai.ui.vercel_ai import VercelAIAdapter  # optional

    try:
        request = VercelAIAdapter.build_run_input(json_of(body))
    except ValueError as error:
        raise BadTurn(f"the body must be a request of the AI SDK, got {str(error)[:500]}") from error
    return lambda: VercelAIAdapter(agent, request, sdk_version=_SDK_VERSION).run_stream(**options)
