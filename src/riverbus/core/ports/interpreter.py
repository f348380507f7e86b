"""What the engine needs to run Lua. runtime/scripts/ implements it, and sim/ports.py imitates it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Protocol

import msgspec

from riverbus.commands import Command, Eval
from riverbus.messages import ErrorReply, Reply


class Script(msgspec.Struct, gc=False):
    text: bytes
    digest: bytes
    call: Eval | None  # None: it is only compiled
    protocol: int = 2  # the client's
    is_read_only: bool = False
    is_exclusive: bool = False  # no other script may run meanwhile
    is_suspect: bool = False  # SCRIPT KILL found it among others, and aborts it unless it now ends quickly
    calls: int = 0  # answered so far


class Caller(Protocol):
    """Executes the commands that a script calls."""

    def call(self, command: Command, answer: Callable[[Reply], None]) -> None: ...

    def is_allowed(self, command: Command) -> bool:
        """May the script's user run this command? It is not run."""

    def ended(self, reply: Reply) -> None:
        """What the script returned, or its error. What it did before an error counts, as in Redis."""

    def stopped(self, error: ErrorReply | None, is_suspect: bool = False) -> None:
        """The script was aborted, and must have no effect. Without an error it has to run again, exclusively."""


class Interpreter(Protocol):
    """Runs scripts concurrently where they can do no harm, and aborts those that take too long."""

    def run(self, script: Script, caller: Caller) -> None: ...

    def stop(self) -> bool:
        """Aborts the running scripts. False if there are none."""
