"""The conformance suite of the Durable Streams protocol, unmodified: all its tests but those of forks."""

import asyncio
import json
import os
import shutil
from pathlib import Path

import pytest

from tests.kit.cluster import Node, running
from tests.kit.deadlines import deadline
from tests.kit.edges import with_edges
from tests.kit.plugin import variation

MODULES = Path(__file__).parents[2] / ".venv-clients/node/node_modules"
TESTS = 250
SUITE_S = 240
SHARED = '[history]\nstreams = "shared"\n'
# Two tests wait 20 s for a long poll to end. Meanwhile the others go on.
OPTIONS = ["--testNamePattern=^(?!Fork - )", "--testTimeout=60000", "--sequence.concurrent", "--maxConcurrency=4"]
pytestmark = pytest.mark.needs("node", MODULES / "@durable-streams/server-conformance-tests")


def make_project(folder: Path) -> None:
    (folder / "node_modules").mkdir(parents=True)  # vitest writes its cache there
    for package in ("@durable-streams", "vitest"):
        (folder / "node_modules" / package).symlink_to(MODULES / package)
    shutil.copy(Path(__file__).with_name("node") / "durable_streams_suite.mjs", folder / "suite.test.mjs")


async def run_suite(folder: Path, server: Node) -> None:
    """Its streams are under the folder's name, so that several suites can share a cluster."""
    make_project(folder)
    url = f"http://127.0.0.1:{server.http_port}/streams/app-key/{folder.name}"
    words = [MODULES / "vitest/vitest.mjs", "run", "--pool=threads", "--reporter=json", "--outputFile=report.json"]
    process = await asyncio.create_subprocess_exec(
        "node", *words, *OPTIONS, cwd=folder, env=os.environ | {"STREAMS_URL": url}
    )
    try:
        await asyncio.wait_for(process.wait(), deadline(SUITE_S))
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    [file] = json.loads((folder / "report.json").read_text())["testResults"]
    results = [each for each in file["assertionResults"] if not each["fullName"].startswith("Fork - ")]
    failed = {each["fullName"]: each["failureMessages"] for each in results if each["status"] == "failed"}
    assert failed == {}, folder.name
    assert sum(each["status"] == "passed" for each in results) == TESTS, file["message"]
    assert process.returncode == 0


@pytest.mark.full
@pytest.mark.parametrize("place", ["follower", variation("edge")])
async def test_all_pass_in_a_cluster(tmp_path, place):
    async with with_edges(tmp_path, config=SHARED) as (cluster, [edge]):
        leader = await cluster.busiest_leader()
        follower = next(node for node in cluster.nodes if node is not leader)
        await run_suite(tmp_path / place, edge if place == "edge" else follower)


@pytest.mark.variation
@pytest.mark.parametrize(("place", "workers", "shards"), [("leader", 0, 1), ("worker", 2, 2)])
async def test_all_pass_where_streams_share_their_channels(tmp_path, place, workers, shards):
    async with running(tmp_path, 1, shards, workers=workers) as cluster:
        await run_suite(tmp_path / place, cluster.nodes[0])
