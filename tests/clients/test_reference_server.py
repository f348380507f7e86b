"""soketi, a server of the Pusher protocol that many run, beside three nodes: both are asked the same.

docs/reference/reverb-and-soketi.md has a table of all answers that differ. This test fails if the table lacks
one, or has one too many.
"""

from __future__ import annotations

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from riverbus.conformance.pusher.promises import judged
from riverbus.conformance.pusher.questions import answers
from riverbus.conformance.pusher.site import site_of
from tests.clients.conformance_page import SOKETI
from tests.clients.test_applications import INSTALLED
from tests.clients.test_conformance import explained, wrong
from tests.kit.cluster import Cluster
from tests.kit.launcher import die_with_parent
from tests.kit.ports import free_ports
from tests.kit.waiting import until

MODULES = INSTALLED / "node/node_modules"
OLD_NODE = Path(__file__).parents[2] / ".venv-peers/node/bin/node"  # soketi's native module needs Node.js 20
PAGE = Path(__file__).parents[2] / "docs/reference/reverb-and-soketi.md"
APP = "http://app-key:app-secret@{}/apps/app-id"  # which both have by default


@pytest.fixture
async def soketi():
    """The address of a server that allows client events."""
    port, metrics, cluster = free_ports(3)
    settings = {
        "SOKETI_HOST": "127.0.0.1",
        "SOKETI_PORT": f"{port}",
        "SOKETI_METRICS_SERVER_PORT": f"{metrics}",
        "SOKETI_CLUSTER_PORT": f"{cluster}",
        "SOKETI_DEFAULT_APP_ENABLE_CLIENT_MESSAGES": "true",
        "SOKETI_DEFAULT_APP_USER_AUTHENTICATION": "true",
    }
    server = await asyncio.create_subprocess_exec(
        *(OLD_NODE, MODULES / "@soketi/soketi/bin/server.js", "start"),
        env=os.environ | settings,
        stdout=subprocess.DEVNULL,
        preexec_fn=die_with_parent,
    )
    try:
        await until(lambda: _listens(port), "soketi listens")
        yield f"127.0.0.1:{port}"
    finally:
        if server.returncode is None:
            server.kill()
        await server.wait()


async def _listens(port: int) -> bool:
    try:
        _, writer = await asyncio.open_connection("127.0.0.1", port)
    except OSError:
        return False
    writer.close()
    return True


def listed() -> dict[str, tuple[str, str]]:
    """The rows of the table: the question, soketi's answer and that of Riverbus."""
    _, section = PAGE.read_text().split("\n## Differences from soketi\n")
    rows = section.splitlines()
    cells = [[cell.strip() for cell in row.strip("|").split(" | ")] for row in rows if row.startswith("| ")][1:]
    return {question: (theirs, ours) for question, theirs, ours, _ in cells}


@pytest.mark.timeout(90)
@pytest.mark.needs(OLD_NODE, MODULES / "uWebSockets.js")
async def test_soketi_answers_the_same_but_for_what_the_documentation_explains(soketi: str, cluster: Cluster) -> None:
    ours = f"127.0.0.1:{cluster.nodes[0].http_port}"
    theirs, found = await asyncio.gather(*(answers(site_of(APP.format(at))) for at in (soketi, ours)))
    assert wrong(judged(found)) == {}
    assert {name: verdict for name, (verdict, _) in wrong(judged(theirs)).items()} == explained(SOKETI)
    differing = {title: (theirs[title], found[title]) for title in found if theirs[title] != found[title]}
    assert {title: (f"`{theirs}`", f"`{ours}`") for title, (theirs, ours) in differing.items()} == listed()
