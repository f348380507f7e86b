"""Runs an agent of Pydantic AI as the model of a conversation."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator, Callable, Mapping
from typing import Any
from uuid import uuid4

from riverbus.client.stream_json import json_of
from riverbus.contrib.ai.job import GuardedModel, Job
from riverbus.contrib.ai.turns import BadTurn, is_message

_OLDEST_VERSION = (1, 52)  # the first whose adapter takes `sdk_version`
_GUARDED_VERSION = (2, 16)  # the first with `ToolFailed`


def pydantic_ai_model(
    agent: Any, body: Mapping[str, Any] | None = None, **options: Any
) -> Callable[..., AsyncIterator[Any]]:
    """Return a model function that runs a Pydantic AI agent on a conversation's history.

    Each tool call runs at most once. `options`, such as `deps`, are passed to `VercelAIAdapter.run_stream`. If you pass
    a request's `body` and the conversation has no `load` function, the agent receives the body's `messages` instead of
    the history.

    Raises `BadTurn` if `body` is not a valid AI SDK request, and `ImportError` if Pydantic AI is older than 1.52. With
    a version before 2.16, an answer is not retried once it has called a tool.
    """
    guard_class = _guard_class()

    from pydantic_ai.ui.vercel_ai import VercelAIAdapter  # optional

    from riverbus.contrib.ai.pydantic_ai_run import SDK_VERSION, GuardedRun

    def run(job: Job | None = None) -> Any:
        if job is None:
            return VercelAIAdapter(agent, request, sdk_version=SDK_VERSION).run_stream(**options)
        return GuardedRun(agent, request, options, job, guard_class(job._recorder), question).chunks()

    if body is None or _is_claim(body):
        body = {"id": str(uuid4()), "trigger": "submit-message", "messages": []}
    try:
        request = VercelAIAdapter.build_run_input(json_of(body))
    except ValueError as error:
        raise BadTurn(f"the body must be a request of the AI SDK, got {str(error)[:500]}") from error
    question = _question_of(body)
    return GuardedModel(run)


def _guard_class() -> Callable[..., Any]:
    """Returns the class that watches runs of the installed version. Raises ImportError if that version is too old."""
    from pydantic_ai import __version__ as installed  # optional

    version = tuple(map(int, re.findall(r"\d+", installed)[:2]))
    if version < _OLDEST_VERSION:
        oldest = ".".join(map(str, _OLDEST_VERSION))
        raise ImportError(f"pydantic_ai_model requires Pydantic AI {oldest} or later, got {installed}")
    if version < _GUARDED_VERSION:
        from riverbus.contrib.ai.pydantic_ai_legacy import LegacyGuard

        return LegacyGuard
    from riverbus.contrib.ai.pydantic_ai_guard import ToolGuard

    return ToolGuard


def _question_of(body: object) -> dict[str, Any] | None:
    match body:
        case {"turn": {"question": question}} if is_message(question):
            return dict(question)
    return None


def _is_claim(body: object) -> bool:
    match body:
        case {"turn": {"claim": _}}:
            return True
    return False
