"""Cancels an OpenAI Agents run when `pipe` stops reading the run's events.

A run executes in a separate task, which is canceled only if the run's `stream_events()` generator is canceled while
waiting for an event. If that generator is suspended at a `yield`, the run continues to call the model and its tools.

The public way to cancel the run is `pipe(events, on_stop=run.cancel)`. However, `pipe(run.stream_events())` is
documented to cancel the run too, even if the program has wrapped the events in its own generators. No public interface
leads from a generator to the objects that it uses, so this module finds the run through the garbage collector. The
search happens only in programs that have imported OpenAI Agents.
"""

from __future__ import annotations

import gc
import sys
from collections.abc import Iterator
from types import AsyncGeneratorType, CellType
from typing import Any

_EVENTS_METHOD = "RunResultStreaming.stream_events"


def cancel_agent_runs(model: object) -> None:
    """Cancels the runs whose events `model` yields. Any other run that a generator refers to may belong to a tool."""
    run_class = getattr(sys.modules.get("agents"), "RunResultStreaming", None)
    if run_class is None:
        return
    for generator in _nested_generators(model):
        if generator.__qualname__ == _EVENTS_METHOD:
            for run in _variables(generator):
                if isinstance(run, run_class) and not run.is_complete:
                    run.cancel()


def _nested_generators(model: object) -> Iterator[AsyncGeneratorType[Any, Any]]:
    pending = [model]
    seen: set[int] = set()
    while pending:
        held = pending.pop()
        if type(held) is AsyncGeneratorType and id(held) not in seen:
            seen.add(id(held))
            yield held
            pending += gc.get_referents(held)  # these include the iterator of an `async for`, which has no name


def _variables(generator: object) -> list[Any]:
    """Returns the values of a generator's variables. A variable that an inner function uses is stored in a cell."""
    values = gc.get_referents(generator)
    return values + gc.get_referents(*(value for value in values if type(value) is CellType))
