"""Maps each command type to its handler function.

Handlers are discovered by their type annotations. The handler for `SomeCommand` is the public function in one of the
`FAMILIES` modules that has this signature:

    def handler(session: Session, command: SomeCommand) -> Reply

A command that only reads or writes the keys that it names needs no handler of its own. The generic handlers in keys.py
serve all of these commands.
"""

from __future__ import annotations

from types import FunctionType

from riverbus.commands import FACTS, Eval, ListMove, Order, PopFirst, XRead, XReadGroup, types_taken_by
from riverbus.core.handlers import (
    channels,
    client_list,
    connection,
    dumps,
    groups,
    keys,
    outboxes,
    pops,
    pubsub,
    rules,
    scripts,
    server,
    streams,
    tails,
    topology,
    transactions,
    triggers,
    users,
    writers,
)
from riverbus.core.handlers.parts import SEEDED
from riverbus.core.handlers.read_batches import PRODUCERS, start_reads
from riverbus.core.handlers.scripting.sequence import CommandSequence
from riverbus.core.sessions.pipeline import Handler
from riverbus.core.sessions.registry import Batched, BatchedReads

FAMILIES = (
    connection,
    server,
    pubsub,
    triggers,
    channels,
    client_list,
    streams,
    tails,
    groups,
    keys,
    dumps,
    pops,
    transactions,
    scripts,
    users,
    rules,
    topology,
    writers,
    outboxes,
)


def _own() -> dict[type, Handler]:
    """Returns the handlers that the modules of FAMILIES define, by the type of their command."""
    found: dict[type, Handler] = {}
    for family in FAMILIES:
        for function in vars(family).values():
            if isinstance(function, FunctionType) and function.__module__ == family.__name__:
                for command in _carried_out_by(function):
                    assert command not in found, f"{command.__name__} must have one handler, got two"
                    found[command] = function
    return found


def _carried_out_by(function: FunctionType) -> list[type]:
    """Returns the types of commands that a function handles, by its annotations.

    A handler is public, and has the form `function(session: Session, command: SomeCommand) -> Reply`.
    """
    types = list(function.__annotations__.values())
    if function.__name__.startswith("_") or types[::2] != ["Session", "Reply"]:
        return []
    return [each for each in types_taken_by(function) if each in FACTS]


def _usual(order: Order) -> Handler:
    """Returns the general handler for a type of command that has none of its own."""
    return keys.write if order is Order.WRITE else keys.read


HANDLERS: dict[type, Handler] = _own()
HANDLERS |= {kind: _usual(facts.order) for kind, facts in FACTS.items() if kind not in HANDLERS and facts.order}
BATCHED: dict[type, type[Batched]] = {XRead: tails.TailReader, XReadGroup: groups.GroupRead}
BATCHED[Eval] = CommandSequence
BATCHED |= dict.fromkeys((PopFirst, ListMove), pops.BlockingPop)
_KEY_READS = {kind for kind, handler in HANDLERS.items() if handler is keys.read} - SEEDED
BATCHED_READS = BatchedReads(frozenset(_KEY_READS | PRODUCERS.keys()), start_reads)
