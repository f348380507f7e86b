"""Follows docs/start/tutorial.md as a reader would, with `riverbus dev` and a real browser.

Every file and command is taken from the tutorial's text, with two exceptions: the test uses free ports, and it links
to the installed pusher-js instead of running npm. The Python environment contains only the packages that `make run`
and the tutorial install.
"""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import signal
from collections import deque
from contextlib import AsyncExitStack
from pathlib import Path

import httpx2
import pytest

import riverbus
from tests.browser.chromium import CHROMIUM, chromium
from tests.docs.environment import Environment
from tests.docs.tutorial import TUTORIAL, Listing, steps
from tests.kit.deadlines import within
from tests.kit.launcher import die_with_parent
from tests.kit.ports import free_ports
from tests.kit.processes import dev
from tests.kit.waiting import until

NODE_MODULES = Path(__file__).parents[2] / ".venv-clients/node/node_modules"
ID = re.compile(r"\d{13}-\d+")
LINES = "[...document.querySelectorAll('#lines li')].map((line) => line.textContent)"
ONLINE = "document.querySelector('#online')?.textContent"
CAN_WRITE = "document.querySelector('input')?.disabled === false"


class Reader:
    """Plays the reader: saves the listings that precede the next command, runs the command, and checks its output."""

    def __init__(self, text, directory, stack):
        self.left = deque(steps(text))
        self._directory = directory
        self._stack = stack
        self._environment = Environment(directory.with_name("venv"))

    def next_command(self, beginning):
        while isinstance(step := self.left.popleft(), Listing) or step.line.startswith("pip install"):
            if isinstance(step, Listing):
                step.save(self._directory)
            else:
                self._environment.install(step.line)
        assert step.line.startswith(beginning)
        return step

    async def start(self, beginning):
        command = self.next_command(beginning)
        process = await asyncio.create_subprocess_exec(
            *shlex.split(command.line),
            cwd=self._directory,
            env={**os.environ, "PATH": self._environment.search_path, "PYTHONUNBUFFERED": "1", "no_proxy": "*"},
            stdout=asyncio.subprocess.PIPE,
            preexec_fn=die_with_parent,
        )
        self._stack.push_async_callback(stop, process)
        for line in command.output.splitlines():
            assert ID.sub("ID", await next_line(process)) == ID.sub("ID", line), command.line
        return process

    async def run(self, beginning):
        process = await self.start(beginning)
        assert ((await process.communicate())[0], process.returncode) == (b"", 0)


async def next_line(process):
    return (await process.stdout.readline()).decode().rstrip("\n")


async def stop(process):
    if process.returncode is None:
        process.terminate()
    await process.communicate()


async def write(tab, text):
    await tab.run(f"document.forms[0].text.value = {text!r}; document.forms[0].requestSubmit()")


async def serves(http, url):
    try:
        return (await http.get(url)).status_code == 200
    except httpx2.TransportError:
        return False


async def process_with_most_browsers(http, cluster):
    counts = {}
    for metrics, process in re.findall(r"(\S+/metrics)  process (\d+)", "\n".join(cluster.lines)):
        connected = re.findall(r"^riverbus_app_connected\S* (\S+)", (await http.get(metrics)).text, re.M)
        counts[int(process)] = sum(map(float, connected))
    assert any(counts.values())
    return max(counts, key=counts.get)


@pytest.mark.full
@pytest.mark.needs(CHROMIUM, "curl", NODE_MODULES / "pusher-js")
async def test_the_tutorial_builds_a_chat_that_survives_a_killed_node(tmp_path):
    chat = tmp_path / "chat"
    chat.mkdir()
    [port] = free_ports(1)
    site = f"http://127.0.0.1:{port}/"
    async with within(90), AsyncExitStack() as stack:
        cluster = stack.enter_context(dev(tmp_path / "dev"))
        [pusher_port] = re.findall(r"^chat  http://127.0.0.1:(\d+)", "\n".join(cluster.lines), re.M)
        ports = {"6001": pusher_port, "8000": port} | {str(6380 + at): cluster.base_port + at for at in range(3)}
        text = re.sub(rf"\b({'|'.join(ports)})\b", lambda found: str(ports[found[0]]), TUTORIAL.read_text())
        reader = Reader(text, chat, stack)
        http = await stack.enter_async_context(httpx2.AsyncClient(trust_env=False))

        await reader.run("python send.py ann")
        listener = await reader.start("python listen.py")
        await reader.run("python send.py bob")
        assert await next_line(listener) == "bob: hi, Ann"
        await reader.run("python history.py")
        await stop(listener)

        listener = await reader.start("python listen.py")
        async with riverbus.connect(cluster.url) as bus:
            newest = str((await bus.history("lobby"))[-1].id)
        await until(lambda: (chat / "last-id").read_text() == newest, "the listener has saved its id")
        await stop(listener)
        await reader.run("python send.py ann")
        listener = await reader.start("python listen.py")

        await reader.run("mkdir")
        reader.next_command("npm install")
        (chat / "node_modules").symlink_to(NODE_MODULES)
        await reader.run("cp")
        await reader.run("curl")
        server = await reader.start("uvicorn")
        browser = await stack.enter_async_context(chromium(tmp_path / "profile"))
        await until(lambda: serves(http, site), "the server answers")
        ann = await stack.enter_async_context(browser.tab(f"{site}?name=ann"))
        await ann.until(CAN_WRITE)
        await write(ann, "<b>hi</b>")
        await ann.until(f"{LINES}.includes('ann: <b>hi</b>')")
        assert await next_line(listener) == "ann: <b>hi</b>"

        await stop(server)
        await reader.start("uvicorn")
        await until(lambda: serves(http, site), "the server answers")
        await ann.do("Page.reload", ignoreCache=True)
        bob = await stack.enter_async_context(browser.tab(f"{site}?name=bob"))
        for tab in (ann, bob):
            await tab.until(f"{ONLINE} === 'online: ann, bob' && {CAN_WRITE}")

        os.kill(await process_with_most_browsers(http, cluster), signal.SIGKILL)
        await reader.run("python send.py eve")
        await write(bob, "no")
        said = ["eve: did you miss this?", "bob: no"]
        assert [await next_line(listener) for _ in said] == said
        for tab in (ann, bob):
            await tab.until(f"{LINES}.includes('bob: no')")
            assert (await tab.run(LINES), await tab.run(ONLINE), tab.errors) == (said, "online: ann, bob", [])
        assert not reader.left
