"""The rule that a test waits for the thing itself, and not for time. tests/kit/waiting.py has the ways to wait."""

from __future__ import annotations

import ast
from collections.abc import Iterator

from tools.modules import Module

_SLEEPERS = ("time", "asyncio", "anyio")
_KIT = ("tests/kit/waiting.py", "tests/kit/virtual_time.py")
# These play users' programs, in environments without the kit.
_APPLICATIONS = (
    "tests/clients/apps/",
    "tests/programs/channel_layer.py",
    "tests/programs/job_queues.py",
    "tests/programs/streams_client.py",
)
_LOOPS = (ast.For, ast.AsyncFor, ast.While)


def sleeps(module: Module) -> Iterator[str]:
    """Yields a problem for each sleep of a test module. `asyncio.sleep(0)` is none: it only turns the loop."""
    may_sleep_async = module.path.as_posix().startswith(_KIT + _APPLICATIONS)
    sleepers = ("time",) if may_sleep_async else _SLEEPERS
    banned = {f"{name}.sleep" for name in sleepers}
    turns = {node.func for node in module.nodes if isinstance(node, ast.Call) and _is_turn(node)}
    uses = [node for node in module.nodes if isinstance(node, ast.Attribute) and node.attr == "sleep"]
    lines = [node.lineno for node in uses if ast.unparse(node) in banned and node not in turns]
    lines += [line for line, name in module.imported if name in banned]
    for line in lines:
        yield f"{module.path}:{line}: a test must wait for the thing itself, got a sleep: see tests/kit/waiting.py"


def lone_paces(module: Module) -> Iterator[str]:
    """Yields a problem for each `pace` outside a loop, which would be a sleep by another name."""
    uses = [node for node in module.nodes if isinstance(node, ast.Name) and node.id == "pace"]
    if not any(name == "tests.kit.waiting.pace" for _, name in module.imported):
        return
    repeated = {inner for node in module.nodes if isinstance(node, _LOOPS) for inner in ast.walk(node)}
    for node in uses:
        if node not in repeated:
            yield f"{module.path}:{node.lineno}: pace must be in a loop"


def _is_turn(call: ast.Call) -> bool:
    match call:
        case ast.Call(func=ast.Attribute(value=ast.Name(id="asyncio"), attr="sleep"), args=[ast.Constant(value=0), *_]):
            return True
    return False
