"""Runs an agent of Pydantic AI as the model of a conversation."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any
from uuid import uuid4

from riverbus.client.stream_json import json_of
from riverbus.contrib.ai.job import GuardedModel, Job
from riverbus.contrib.ai.turns import BadTurn


def pydantic_ai_model(
    agent: Any, body: Mapping[str, Any] | None = None, **options: Any
) -> Callable[..., AsyncIterator[Any]]:
    """Return a model function that runs a Pydantic AI agent on a conversation's history.

    Each tool call runs at most once. `options`, such as `deps`, are passed to `VercelAIAdapter.run_stream`. If you pass
    a request's `body` and the conversation has no `load` function, the agent receives the body's `messages` instead of
    the history.

    Raises `BadTurn` if `body` is not a valid AI SDK request.
    """
    from pydantic_ai.ui.vercel_ai import VercelAIAdapter  # optional

    from riverbus.contrib.ai.pydantic_ai_run import SDK_VERSION, GuardedRun

    def run(job: Job | None = None) -> Any:
        if job is None:
            return VercelAIAdapter(agent, request, sdk_version=SDK_VERSION).run_stream(**options)
        return GuardedRun(agent, request, options, job).chunks()

    if body is None or _is_claim(body):
        body = {"id": str(uuid4()), "trigger": "submit-message", "messages": []}
    try:
        request = VercelAIAdapter.build_run_input(json_of(body))
    except ValueError as error:
        raise BadTurn(f"the body must be a request of the AI SDK, got {str(error)[:500]}") from error
    return GuardedModel(run)


def _is_claim(body: object) -> bool:
    match body:
        case {"turn": {"claim": _}}:
            return True
    return False
