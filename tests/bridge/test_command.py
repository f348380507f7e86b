"""`riverbus bridge` on the command line: its sentences and exit codes."""

from __future__ import annotations

import asyncio
import signal

import pytest
from typer.testing import CliRunner

from riverbus.cli.main import app
from riverbus.limits import MESSAGE_BYTES_MAX
from tests.bridge.scene import DEADLINE_S, Scene
from tests.kit.deadlines import within
from tests.kit.launcher import die_with_parent
from tests.kit.processes import PROGRAM, environment

OLD, NEW = "redis://old.example", "redis://new.example"


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["http://old.example", NEW], "the URL must begin with redis://"),
        (["redis://:secret/word@old.example", NEW], "write a / in a password as %2F"),
        ([OLD, "redis://new.example:port"], "not a host and port"),
        ([OLD, NEW, "--every", "0s"], "--every must be more than 0, got '0s'"),
        ([OLD, NEW, "--quiet", "long"], "is not a duration"),
        ([OLD, NEW, "--name", "a/b"], "--name must have 1 to 64 letters, digits or _.-, got 'a/b'"),
        ([OLD, NEW, "--prepare", "billing=orders"], "must be durable:NAME=CHANNEL"),
    ],
)
def test_wrong_arguments_are_named_without_a_password(arguments: list[str], words: str) -> None:
    result = CliRunner().invoke(app, ["bridge", *arguments])
    assert result.exit_code == 2
    assert words in result.output
    assert "secret" not in result.output


@pytest.mark.needs("redis-server")
async def test_the_last_report_names_what_is_missing_and_the_exit_code_is_1(there: Scene) -> None:
    new = await there.listen(there.new)
    process = await asyncio.create_subprocess_exec(
        *(*PROGRAM, "bridge", *there.urls, "--name", "words", "--quiet", "0s"),
        stdout=asyncio.subprocess.PIPE,
        env=environment(),
        preexec_fn=die_with_parent,
    )
    assert process.stdout is not None
    async with within(DEADLINE_S):
        assert b"the bridge is open" in await process.stdout.readline()
        await there.old.publish("big", b"x" * (MESSAGE_BYTES_MAX + 1))
        await there.old.publish("big", "small")
        await new.wait(1)
        process.send_signal(signal.SIGINT)
        said = (await process.communicate())[0].decode()
    assert process.returncode == 1
    assert "to Riverbus 1 message" in said
    assert "Redis can go: it has been idle for 0" in said
    assert "missing at Riverbus: big: 1 refused: " in said
