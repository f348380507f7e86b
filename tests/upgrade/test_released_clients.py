"""Programs with the unchanged packages of 0.4 to 0.7, for Python and JavaScript, at a node of this release.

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

OFFICIAL_CLIENT = ROOT / ".venv-clients/node/node_modules/@durable-streams"  # the package 0.4 depends on it
pytestmark = [pytest.mark.long, pytest.mark.needs("node", "git", OFFICIAL_CLIENT), pytest.mark.timeout(300)]

COMMITS = {"0.4": "7810a38a", "0.5": "af87c989", "0.6": "e9620846", "0.7": "c64262f8"}
READERS = list(product(("python", "node"), (*COMMITS, "this")))
WRITERS = [client for client in READERS if client != ("node", "0.4")]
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
    folders = {release: tmp_path_factory.mktemp("project") for release in (*COMMITS, "this")}
    (folders["this"] / "src").symlink_to(ROOT / "src")
    for release, commit in COMMITS.items():
        archive = subprocess.check_output(["git", "archive", commit, "src"], cwd=ROOT)
        subprocess.run(["tar", "-xf", "-"], input=archive, cwd=folders[release], check=True)
    for folder in folders.values():
        shutil.copytree(folder / "src/riverbus/js", folder / "node_modules/riverbus")
        shutil.copy(Path(__file__).with_name("answers.mjs"), folder)
    (folders["0.4"] / "node_modules/@durable-streams").symlink_to(OFFICIAL_CLIENT)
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
        for client in WRITERS:
            name = "-".join(client)
            writer = await start(client, "write", name)
            readers = [await start(each, "read", name) for each in READERS]
            assert await finish(writer) == "whole"
            assert {await finish(reader) for reader in readers} == {"lo whole"}


async def test_no_reader_takes_the_answer_of_a_dead_writer_for_whole(projects, tmp_path):
    expected = dict.fromkeys(READERS, "abandoned") | {("node", "0.4"): "failed"}
    async with programs(projects, tmp_path) as start:
        writer = await start(("python", "0.5"), "write", "dead", "5")
        live = {client: await start(client, "read", "dead") for client in READERS}
        await kill(writer)
        assert {client: await finish(reader) for client, reader in live.items()} == expected
        assert {client: await finish(await start(client, "read", "dead")) for client in READERS} == expected


async def test_a_frozen_writer_fails_only_if_it_has_a_lease_that_is_shorter_than_its_pause(projects, tmp_path):
    without_lease, *with_lease = WRITERS
    async with programs(projects, tmp_path) as start:
        brief = [await start(client, "write", f"brief{at}") for at, client in enumerate(with_lease)]
        patient = [await start(client, "write", f"patient{at}", "60") for at, client in enumerate(with_lease)]
        patient.append(await start(without_lease, "write", "old"))
        for writer in brief + patient:
            writer.send_signal(signal.SIGSTOP)
        await keep_up("the freeze", 26)
        for writer in brief + patient:
            writer.send_signal(signal.SIGCONT)
        assert [await finish(writer) for writer in brief] == ["abandoned"] * len(brief)
        assert [await finish(writer) for writer in patient] == ["whole"] * len(patient)


HUB_FROM_THE_BEGINNING = """
import asyncio, sys
import riverbus

async def main(url, channel):
    async with riverbus.connect(url) as bus, bus.hub().subscribe(channel, since="0-0", on_gap="yield") as reader:
        taking = asyncio.ensure_future(anext(reader))
        await asyncio.wait([taking], timeout=1)
        await bus.publish(channel, "first")
        print(type(await taking).__name__)

asyncio.run(main(*sys.argv[1:]))
"""


async def test_no_hub_reports_a_gap_at_the_beginning_of_a_new_channel(projects, tmp_path):
    async with running(tmp_path, count=1) as cluster:
        for release, folder in projects.items():
            command = sys.executable, "-c", HUB_FROM_THE_BEGINNING, cluster.url, release
            environment = os.environ | {"PYTHONPATH": str(folder / "src")}
            assert await asyncio.to_thread(subprocess.check_output, command, env=environment) == b"Message\n"
