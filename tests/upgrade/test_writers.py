"""The writers and readers of both releases work at each step of an upgrade. `make upgrade` runs it."""

import asyncio
from contextlib import suppress
from itertools import permutations
from pathlib import Path

import pytest

import riverbus
from tests.kit.cluster import operate, supervised
from tests.kit.deadlines import within
from tests.python_client.test_writer import answer_with
from tests.upgrade.old_directories import ask
from tests.upgrade.test_rolling_upgrade import BEFORE, THIS, install
from tests.upgrade.test_scripts import cluster_before

pytestmark = [pytest.mark.long, pytest.mark.needs(Path(BEFORE.python))]

PROGRAM = """
import asyncio, contextlib, sys
import riverbus

async def write(stream, fails):
    with contextlib.suppress(ZeroDivisionError):
        async with stream.writer() as answer:
            await answer.write("Hel")
            if fails:
                raise ZeroDivisionError
            await answer.write("lo")

async def read(stream, fails):
    try:
        async for message in stream.read():
            print(message.payload)
    except riverbus.StreamFailed:
        print("error")

async def main(url, action, name):
    async with riverbus.connect(url) as bus:
        for fails in (False, True):
            await globals()[action](bus.stream(f"{name}-{fails}"), fails)

asyncio.run(main(*sys.argv[1:]))
"""


async def run(release, *arguments):
    """Runs a program with a release's Python, and returns the words that it prints."""
    process = await asyncio.create_subprocess_exec(release.python, "-c", *arguments, stdout=asyncio.subprocess.PIPE)
    try:
        async with within(60):
            output, _ = await process.communicate()
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    assert process.returncode == 0
    return output.decode().split()


async def exchange_answers(node, step):
    """Lets each release read a whole and a failed answer of the other. Returns the attempt of this one's writer."""
    url = f"redis://127.0.0.1:{node.resp_port}"
    for number, (writer, reader) in enumerate(permutations((THIS, BEFORE))):
        await run(writer, PROGRAM, url, "write", f"{step}-{number}")
        assert await run(reader, PROGRAM, url, "read", f"{step}-{number}") == ["Hel", "lo", "Hel", "error"]
    [reply] = await ask(node, [f"BUS.READ stream:{step}-0-False"])
    return dict(zip(reply[::2], reply[1::2], strict=True)).get("attempt", 0)


async def repeat_step(node):
    """Checks that a writer with `create=False` needs its stream, and can repeat a step of a failed attempt."""
    async with riverbus.connect(f"redis://127.0.0.1:{node.resp_port}") as bus:
        stream = bus.stream(f"at-{node.resp_port}")
        with pytest.raises(riverbus.StreamGone):
            await answer_with(stream, [1], create=False)
        with suppress(ZeroDivisionError):
            async with stream.writer(retry_within=60) as answer:
                await answer.append("plan")
                await answer.step("reply")
                await answer.append("half")
                raise ZeroDivisionError
        repeated = await answer_with(stream, ["whole"], create=False, again="continue", from_step="reply")
        assert (repeated.earlier, repeated.end) == (["plan"], "complete")


@pytest.mark.timeout(300)
async def test_each_release_reads_the_answers_of_the_other_before_and_after_finalize(tmp_path):
    async with supervised(cluster_before(tmp_path)) as cluster:
        one, two, three = cluster.nodes
        await install(THIS, one)
        assert await exchange_answers(two, "at-old") == 1
        assert await exchange_answers(one, "at-new") == 1
        await repeat_step(one)
        await repeat_step(two)
        await install(THIS, two)
        await install(THIS, three)
        await operate(one, "upgrade", "finalize")
        await cluster.wait_converged()
        assert await exchange_answers(one, "finalized") == 1
