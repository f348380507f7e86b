"""What a `FakeNode` tells about a topic, in the form that others read."""

from __future__ import annotations

from typing import Any

import msgspec

from tests.core.fakes import FakeNode


def told(node: FakeNode, topic: str, kind: Any = Any, /, **given: str) -> Any:
    """Raises ValueError if the node refuses the question."""
    steps = node.registry.reports.make(1, topic, given)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            if end.value.refusal:
                raise ValueError(end.value.refusal) from None
            return msgspec.json.decode(end.value.json, type=kind)
