"""Converts the objects of frameworks to the JSON that their own clients expect.

A class is known by its module, so no framework is imported. A program's own models get pydantic's defaults, which are
also those of LangChain.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Callable
from functools import lru_cache
from typing import Any

_AG_UI = "ag_ui."
_AI_SDK = "pydantic_ai.ui.vercel_ai."
_AI_SDK_CHUNKS = f"{_AI_SDK}response_types"
_PROVIDERS = ("openai.", "anthropic.")
_AGENTS_EVENTS = "agents.stream_events"


def dump_model(model: Any) -> Any:
    """Converts a model of pydantic."""
    return model.model_dump(mode="json", **_dump_options(model.__class__))


@lru_cache(maxsize=1024)
def _dump_options(kind: type) -> dict[str, bool]:
    if kind.__module__.startswith(_PROVIDERS):  # not its bases: programs derive their own models from openai.BaseModel
        return {"by_alias": True}  # with null for a field that was not sent, which programs read by its name
    modules = [base.__module__ for base in kind.__mro__]
    if _AI_SDK_CHUNKS in modules:
        return {"by_alias": True, "exclude_none": True}
    if any(module.startswith((_AG_UI, _AI_SDK)) for module in modules):
        return {"by_alias": True}
    return {}


def _dump_agents_event(value: Any) -> Any:
    """Converts an event of OpenAI Agents, or a part of it. Of an agent, readers get the name but no instructions."""
    if is_instance(value, "agents.agent", "Agent"):
        return {"name": value.name}
    if type(value).__module__ in (_AGENTS_EVENTS, "agents.items") and dataclasses.is_dataclass(value):
        names = [field.name for field in dataclasses.fields(value) if not field.name.startswith("_")]
        return {name: _dump_agents_event(getattr(value, name)) for name in names}
    return value


def _dump_pydantic_ai(value: Any) -> Any:
    """Converts an event or a message of Pydantic AI. Of a run's result, readers get the output but no prompts."""
    if is_instance(value, "pydantic_ai.run", "AgentRunResultEvent"):
        return {"event_kind": value.event_kind, "result": {"output": value.result.output}}
    return _adapter_of(value.__class__).dump_python(value, mode="json")


@lru_cache(maxsize=256)
def _adapter_of(kind: type) -> Any:
    from pydantic import TypeAdapter  # Pydantic AI has loaded it

    return TypeAdapter(kind)


# By module. msgspec would encode all fields of these dataclasses, private ones too, without asking a hook.
DATACLASS_DUMPERS: dict[str, Callable[[Any], Any]] = {
    _AGENTS_EVENTS: _dump_agents_event,
    "pydantic_ai.messages": _dump_pydantic_ai,
    "pydantic_ai.run": _dump_pydantic_ai,
}


def is_terminator(message: object) -> bool:
    """Returns whether this is Pydantic AI's `[DONE]`, which ends an HTTP response. The AI SDK refuses it as a chunk."""
    kind = type(message)
    return kind.__name__ == "DoneChunk" and kind.__module__ == _AI_SDK_CHUNKS


def is_lazy_text(value: object) -> bool:
    """Returns whether this is a lazy string of Django, as from `gettext_lazy`."""
    return is_instance(value, "django.utils.functional", "Promise")


def is_instance(value: object, module: str, name: str) -> bool:
    """Does what `isinstance` does, for a class that may not be installed."""
    return any(base.__name__ == name and base.__module__ == module for base in type(value).__mro__)
