"""Lets a task in the run queue wait for a callback."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.loop.cold_reads import Gate, waiting_for
from riverbus.core.loop.steps import Task


def awaiting(registry: Delivery, begin: Callable[[Callable[[Any], None]], object]) -> Task[Any]:
    """Calls `begin` with a callback, waits until that is called, and returns its argument.

    The task goes on in the run queue, and so never while an entry is being applied.
    """
    gate = Gate(is_closed=True)
    results: list[Any] = []

    def done(result: Any) -> None:
        results.append(result)
        gate.open()
        registry.ask_for_turn()

    begin(done)
    if not results:
        yield from waiting_for(gate)
    return results[0]
