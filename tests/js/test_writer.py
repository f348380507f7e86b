"""The JavaScript writer. The scenarios are in the scripts beside this file, each of which must exit by itself."""

import asyncio
import shutil
from pathlib import Path

import pytest

from tests.js.test_package import CONFIG, SECRET, run
from tests.kit.cluster import running
from tests.kit.edges import with_edges
from tests.kit.js import link_modules

pytestmark = pytest.mark.needs("node")


async def passes(path, script, *arguments):
    link_modules(path)
    shutil.copy(Path(__file__).with_name(script), path)
    report = await asyncio.to_thread(run, path, "node", "--test-reporter=tap", script, *arguments)
    assert "# fail 0\n# cancelled 0\n" in report


async def passes_at(path, server):
    await passes(path, "writer_at_bus.mjs", f"http://127.0.0.1:{server.http_port}/streams/app-key/", SECRET)


async def test_pace_retries_and_leases(tmp_path):
    await passes(tmp_path, "writer_in_virtual_time.mjs")


@pytest.mark.parametrize("workers", [0, 2])
async def test_answers_at_a_node_and_at_workers(tmp_path, workers):
    async with running(tmp_path, count=1, config=CONFIG, workers=workers) as cluster:
        await passes_at(tmp_path, cluster.nodes[0])


async def test_answers_at_an_edge_of_two_shards(tmp_path):
    async with with_edges(tmp_path, nodes=1, shards=2, config=CONFIG) as (_, [edge]):
        await passes_at(tmp_path, edge)
