"""The interpreter's process as its node sees it."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable
from typing import Any

import pytest

from riverbus.commands import Command, Eval
from riverbus.messages import ErrorReply, Reply
from riverbus.runtime.scripts import interpreter
from riverbus.runtime.scripts.interpreter import ScriptProcess


class Caller:
    """`answer` is what became of the script."""

    def __init__(self) -> None:
        self.answer: asyncio.Future[Reply] = asyncio.get_running_loop().create_future()

    def call(self, command: Command, answer: Callable[[Reply], None]) -> None:
        raise AssertionError(command)

    def ended(self, reply: Reply) -> None:
        self.answer.set_result(reply)

    def stopped(self, error: ErrorReply) -> None:
        self.answer.set_result(error)


@pytest.mark.uvloop
async def test_an_interpreter_that_hangs_is_given_up_and_the_next_script_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run(scripts: ScriptProcess) -> Any:
        caller = Caller()
        scripts.run(Eval(b"return 1", (), ()), b"", b"return 1", 2, caller)
        return await caller.answer

    scripts = ScriptProcess(asyncio.get_running_loop(), lambda act, *given: act(*given))
    async with asyncio.timeout(60):
        assert (await run(scripts)).data == b":1\r\n"
        assert scripts._process is not None
        os.kill(scripts._process.get_pid(), signal.SIGSTOP)
        monkeypatch.setattr(interpreter, "SCRIPT_SILENT_S", 0.1)
        assert "did not go on" in (await run(scripts)).text
        monkeypatch.undo()
        assert (await run(scripts)).data == b":1\r\n"
        await scripts.close()
