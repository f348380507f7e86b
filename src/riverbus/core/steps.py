"""Long work is done in steps, one a turn, so that the node goes on serving everybody else meanwhile."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TypeVar

from riverbus.messages import Reply

NOTHING = object()  # in place of a reply: there is none yet, or none at all

Steps = Generator[None, None, Reply]
Made = TypeVar("Made")


def in_steps(make: Callable[[], Generator[None, None, Made]]) -> Callable[[], Made]:
    """A `produce` that takes a step each time it is called: NOTHING, until what it makes is whole."""
    steps: Generator[None, None, Made] | None = None

    def produce() -> Made:
        nonlocal steps
        steps = steps or make()
        try:
            next(steps)
        except StopIteration as end:
            made: Made = end.value
            return made
        return NOTHING  # type: ignore[return-value]  # it stands for any reply

    return produce


def whole(produce: Callable[[], Reply]) -> Reply:
    """The reply, now."""
    while (reply := produce()) is NOTHING:
        pass
    return reply
