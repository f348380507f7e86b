"""An operator follows the guide when one write stops every node. Nodes without the bug get the same state."""

import asyncio
import re
import sys
from contextlib import closing
from pathlib import Path

import pytest
from redis.asyncio import Redis

from riverbus.core.state.failed_operations import PROCEDURE
from tests.kit import launcher, processes
from tests.kit.cluster import DRAFT_ERROR, make_cluster, operate, supervised
from tests.kit.deadlines import deadline
from tests.kit.waiting import until

pytestmark = pytest.mark.full

PROGRAM = ("tests.faults.failing_incr",)
ENTRY = r"shard 0, entry \d+, term \d+: KeyError in INCR \(batch \d+, operation \d+\)"
GUIDE = (Path(__file__).parents[2] / PROCEDURE.split("#")[0]).read_text().split("## When one write stops every node")[1]


async def run(folder, line, code=0):
    """Runs a command of the guide on the files in `folder`, and confirms that no voter is missing."""
    verb, *words = line.split()
    command = [
        sys.executable,
        "-m",
        *PROGRAM,
        verb,
        *[word if word[0] == "-" else str(folder / word) for word in words],
    ]
    options = {"input": b"0\n", "capture_output": True, "timeout": deadline(60), "env": processes.environment()}
    done = await asyncio.to_thread(launcher.run, command, **options)
    said = " ".join(done.stderr.decode().split())
    assert done.returncode == code, said
    assert "poison" not in said
    return said


async def entry_named_by(node):
    assert await node.wait_exit() == 1
    last_line = node.log_text().splitlines()[-1]
    assert PROCEDURE in last_line
    assert "poison" not in last_line
    return re.search(ENTRY, last_line)[0]


@pytest.mark.timeout(180)
async def test_a_write_that_stops_every_node_is_set_aside_and_all_else_stays(tmp_path):
    salvage, restore = re.findall(r"\$ riverbus (.*)", GUIDE)
    cluster = make_cluster(tmp_path)
    first, second, third = cluster.nodes
    first.program = second.program = PROGRAM
    async with supervised(cluster):
        await third.kill()  # it misses everything
        async with Redis(port=first.resp_port) as client:
            await client.set("poison", 7)
            id_ = await client.xadd("stream", {"f": "v"})
        _, writer = await asyncio.open_connection("127.0.0.1", first.resp_port)
        writer.write(b"INCR before\r\nINCR poison\r\nINCR after\r\n")
        with closing(writer):
            named = await entry_named_by(await first_to_exit(first, second))
        await cluster.close()
        await first.start()
        await second.start()
        assert await entry_named_by(await first_to_exit(first, second)) == named
        await cluster.close()

        said = await run(tmp_path, salvage.replace("--set-aside", ""), code=1)
        assert f"{named}. `riverbus salvage --set-aside`" in said
        assert not (tmp_path / "rest.backup").exists()
        assert f"set aside: {named}" in await run(tmp_path, salvage)
        await run(tmp_path, restore)
        first.put_data_at(tmp_path / "new")
        await first.start()
        await first.wait_ready()

        logged = len(third.log_text())
        await third.start()  # by mistake, with its old directory
        await third.wait_says("another cluster", logged)
        await third.kill()

        del cluster.nodes[1:]
        for number in 2, 3:
            node = cluster.newcomer(number)
            node.wipe()
            await node.start()
        await operate(first, "member", "add", "2", "3")
        await cluster.wait_ready()
        for count, node in enumerate(cluster.nodes, 1):
            async with Redis(port=node.resp_port) as client:
                assert await client.mget("before", "poison", "after") == [b"1", b"7", b"1"]
                assert await client.xrange("stream") == [(id_, {b"f": b"v"})]
                assert await client.incr("new") == count
        await cluster.wait_converged()
        await operate(cluster.node(3), "backup", "save", str(tmp_path / "later.backup"))


async def test_on_a_draft_the_same_bug_fails_only_its_command_and_is_logged(tmp_path):
    cluster = make_cluster(tmp_path, workers=0)
    for node in cluster.nodes:
        node.program = PROGRAM
    with pytest.raises(AssertionError, match="has survived an internal error"):  # no other test may overlook it
        async with supervised(cluster):
            await fail_at_each_node(cluster)
    logged = [line for node in cluster.nodes for line in node.log_text().splitlines() if DRAFT_ERROR in line]
    assert all("Traceback" in line and "KeyError" in line for line in logged)


async def fail_at_each_node(cluster):
    for count, node in enumerate(cluster.nodes, 1):
        async with Redis(port=node.resp_port) as client:
            pipeline = client.pipeline(transaction=False).get("k").incr("k").incr("poison").get("poison")
            pipeline.dbsize()  # a sequence with a listing needs a draft
            _, before, failed, after, _ = await pipeline.execute(raise_on_error=False)
        assert (before, after) == (count, None)
        assert str(failed).startswith("internal error")
    await cluster.wait_converged()


async def first_to_exit(*nodes):
    """Returns a node that has ended. The others may never learn that the entry is committed."""
    await until(lambda: any(node.process.returncode for node in nodes), "a node exits")
    return next(node for node in nodes if node.process.returncode)
