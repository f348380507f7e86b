"""A `FakeNode` that tells about the console's topics."""

from __future__ import annotations

from riverbus.console.reports import add_reports
from tests.core.fakes import FakeNode


def console_node(shards: int = 1) -> FakeNode:
    node = FakeNode(shards=shards)
    add_reports(node.registry)
    return node
