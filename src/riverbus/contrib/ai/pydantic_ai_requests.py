"""Tells what in a request of Pydantic AI might make the provider run a tool. This module needs that package.

Besides native tools, a setting such as `extra_body` can configure a tool. Providers add settings all the time, so every
setting counts unless it is known to affect only the model's output or cost.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from pydantic_ai.settings import ModelSettings

_TOOL_SEARCH = "tool_search"  # every agent has this native tool, which only finds the agent's other tools
_HARMLESS = ModelSettings.__annotations__.keys() - {"extra_body"}
_HARMLESS_AFTER_PREFIX = {  # as in `openai_user`
    *("effort", "reasoning", "reasoning_effort", "reasoning_format", "reasoning_summary", "send_reasoning_ids"),
    *("thinking", "thinking_config", "thinking_display"),
    *("cache", "cache_instructions", "cache_messages", "cache_tool_definitions"),
    *("prompt_cache_key", "prompt_cache_retention", "service_tier"),
    *("labels", "metadata", "safety_identifier", "safety_settings", "store", "user"),
    *("logprobs", "text_verbosity", "top_logprobs"),
}


def possible_provider_tools(native_tools: list[Any], model: Any, settings: Mapping[str, Any] | None) -> list[str]:
    """Returns the IDs of a request's native tools, and the names of its settings that are not known to be harmless."""
    tools = [tool.unique_id for tool in native_tools if tool.kind != _TOOL_SEARCH]
    return [*tools, *_unknown_settings(model, settings or {})]


def _unknown_settings(model: Any, settings: Mapping[str, Any]) -> list[str]:
    merged = {**(model.settings or {}), **settings}
    names = [name for name, value in merged.items() if value is not None and not _is_harmless(name)]
    fallbacks = getattr(model, "models", ())  # each has its own settings
    return names + [name for each in fallbacks for name in _unknown_settings(each, settings)]


def _is_harmless(name: str) -> bool:
    return name in _HARMLESS or name.partition("_")[2] in _HARMLESS_AFTER_PREFIX
