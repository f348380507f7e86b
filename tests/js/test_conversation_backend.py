"""riverbus/ai/server at a real node, with the AI SDK's own streamText and mock models."""

import asyncio
import shutil
from pathlib import Path

import pytest

from tests.js.test_package import CONFIG, INSTALLED, PROJECT, SECRET, run
from tests.kit.cluster import running
from tests.kit.js import CHAT_MODULES, NODE, PACKAGE, link_modules

pytestmark = pytest.mark.needs(NODE, CHAT_MODULES)
HERE = Path(__file__).parent
SMALL_APP = f'[[app]]\nid = "2"\nkey = "small-key"\nsecret = "{SECRET}2"\nstream_bytes = 65536\n'


@pytest.mark.parametrize("subject", ["tools", "attempts", "posted", "history"])
async def test_the_backend_at_a_node(tmp_path, subject):
    link_modules(tmp_path, CHAT_MODULES)
    shutil.copytree(PACKAGE, tmp_path / "second-copy")
    shutil.copy(HERE / "conversation_backend_kit.mjs", tmp_path)
    script = shutil.copy(HERE / f"conversation_backend_{subject}.mjs", tmp_path)
    async with running(tmp_path, count=1, config=CONFIG + SMALL_APP) as cluster:
        streams = f"http://127.0.0.1:{cluster.nodes[0].http_port}/streams/app-key/"
        command = [NODE, "--expose-gc", "--test-reporter=tap", script, streams, SECRET]
        report = await asyncio.to_thread(run, tmp_path, *command)
    assert "# fail 0\n# cancelled 0\n" in report


@pytest.mark.needs(INSTALLED / ".bin/tsc")
def test_an_apps_own_types_need_no_cast(tmp_path):
    link_modules(tmp_path, CHAT_MODULES)
    shutil.copy(HERE / "conversation_backend_types.ts", tmp_path)
    shutil.copy(PROJECT / "tsconfig.json", tmp_path)
    assert run(tmp_path, NODE, INSTALLED / ".bin/tsc", "--skipLibCheck") == ""
