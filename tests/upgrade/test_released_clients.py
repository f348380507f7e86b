"""Programs with the unchanged packages of the previous release, for Python and JavaScript, at a node of this release.

`make upgrade` runs it. The packages come from git, and no client needs the crate.
"""

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from contextlib import AsyncExitStack, asynccontextmanager
from itertools import product
from pathlib import Path

import pytest

from tests.kit.cluster import running
from tests.kit.js import ROOT
from tests.kit.waiting import keep_up
from tests.upgrade.released import extract

pytestmark = [pytest.mark.long, pytest.mark.needs("node", "git"), pytest.mark.timeout(300)]

RELEASES = ("previous", "this")
CLIENTS = list(product(("python", "node"), RELEASES))
SECRET = "a secret that is long enough for tokens"
CONFIG = f'[[app]]\nid = "1"\nkey = "key"\nsecret = "{SECRET}"\nstream_prefix = "stream:"\n'
PYTHON = """
import asyncio, os, sys
import riverbus

async def read(stream):
    async for message in stream.read():
        print(message.payload["text"])

async def write(stream, lease=None):
    async with stream.writer(lease=float(lease)) if lease else stream.writer() as answer:
        await answer.write({"text": "Hel"})
        print("Hel")
        await asyncio.to_thread(sys.stdin.read)
        await answer.write({"text": "lo"})

async def main(action, url, name, *lease):
    async with riverbus.connect(url) as bus:
        try:
            await globals()[action](bus.stream(name), *lease)
            print("whole")
        except riverbus.StreamFailed as error:
            print("abandoned" if "abandoned" in str(error) else error)

assert riverbus.__file__.startswith(os.environ["PYTHONPATH"])
asyncio.run(main(*sys.argv[1:]))
"""


@pytest.fixture(scope="module")
def projects(tmp_path_factory):
    """A folder for each release, with its `src` and `node_modules`."""
    folders = {release: tmp_path_factory.mktemp("project") for release in RELEASES}
    (folders["this"] / "src").symlink_to(ROOT / "src")
    extract(folders["previous"], "src")
    for folder in folders.values():
        shutil.copytree(folder / "src/riverbus/js", folder / "node_modules/riverbus")
        shutil.copy(Path(__file__).with_name("answers.mjs"), folder)
    return folders


@asynccontextmanager
async def programs(projects, path):
    """Starts a node. Yields a function that starts a program, and returns it when it has written or read "Hel"."""

    async def start(client, action, *arguments):
        language, release = client
        if language == "python":
            command = sys.executable, "-uc", PYTHON, action, cluster.url
        else:
            url = f"http://127.0.0.1:{cluster.nodes[0].http_port}/streams/key"
            command = "node", "answers.mjs", action, url, SECRET
        folder = projects[release]
        environment = os.environ | {"PYTHONPATH": str(folder / "src")}
        process = await asyncio.create_subprocess_exec(
            *command, *arguments, cwd=folder, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE
        )
        stack.push_async_callback(kill, process)
        assert await process.stdout.readline() == b"Hel\n"
        return process

    async with running(path, count=1, config=CONFIG) as cluster, AsyncExitStack() as stack:
        yield start


async def kill(process):
    if process.returncode is None:
        process.kill()
    await process.wait()


async def finish(process):
    """Lets a program go on, and returns the rest of its output."""
    process.stdin.close()
    output, _ = await process.communicate()
    return " ".join(output.decode().split())


async def test_each_reader_gets_the_whole_answer_of_each_writer(projects, tmp_path):
    async with programs(projects, tmp_path) as start:
        for client in CLIENTS:
            name = "-".join(client)
            writer = await start(client, "write", name)
            readers = [await start(each, "read", name) for each in CLIENTS]
            assert await finish(writer) == "whole"
            assert {await finish(reader) for reader in readers} == {"lo whole"}


async def test_no_reader_takes_the_answer_of_a_dead_writer_for_whole(projects, tmp_path):
    async with programs(projects, tmp_path) as start:
        writer = await start(("python", "previous"), "write", "dead", "5")
        live = {client: await start(client, "read", "dead") for client in CLIENTS}
        await kill(writer)
        expected = dict.fromkeys(CLIENTS, "abandoned")
        assert {client: await finish(reader) for client, reader in live.items()} == expected
        assert {client: await finish(await start(client, "read", "dead")) for client in CLIENTS} == expected


async def test_a_frozen_writer_fails_only_if_it_has_a_lease_that_is_shorter_than_its_pause(projects, tmp_path):
    async with programs(projects, tmp_path) as start:
        brief = [await start(client, "write", f"brief{at}") for at, client in enumerate(CLIENTS)]
        patient = [await start(client, "write", f"patient{at}", "60") for at, client in enumerate(CLIENTS)]
        for writer in brief + patient:
            writer.send_signal(signal.SIGSTOP)
        await keep_up("the freeze", 26)
        for writer in brief + patient:
            writer.send_signal(signal.SIGCONT)
        assert [await finish(writer) for writer in brief] == ["abandoned"] * len(brief)
        assert [await finish(writer) for writer in patient] == ["whole"] * len(patient)
