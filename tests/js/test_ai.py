"""riverbus/ai without a browser. tests/browser/test_ai_chat.py has the hook and the example."""

import asyncio
import shutil
from pathlib import Path

import pytest

from tests.js.test_package import CONFIG, INSTALLED, PROJECT, SECRET, run
from tests.kit.cluster import running
from tests.kit.js import CHAT_MODULES, NODE, link_modules

pytestmark = pytest.mark.needs(NODE, CHAT_MODULES)


async def check_at_a_node(script, tmp_path):
    link_modules(tmp_path, CHAT_MODULES)
    shutil.copytree(Path(__file__).with_name("chat_pages"), tmp_path, dirs_exist_ok=True)
    async with running(tmp_path, count=1, config=CONFIG) as cluster:
        streams = f"http://127.0.0.1:{cluster.nodes[0].http_port}/streams/app-key/"
        report = await asyncio.to_thread(run, tmp_path, NODE, "--test-reporter=tap", script, streams, SECRET)
    assert "# fail 0\n# cancelled 0\n" in report


@pytest.mark.parametrize("topic", ["basics", "history", "tools", "sizes", "routes"])
async def test_pages_at_a_node(topic, tmp_path):
    await check_at_a_node(f"{topic}.mjs", tmp_path)


@pytest.mark.needs(INSTALLED / ".bin/tsc")
def test_the_types_fit_those_of_the_sdk(tmp_path):
    link_modules(tmp_path, CHAT_MODULES)
    shutil.copy(Path(__file__).with_name("conversation_types.ts"), tmp_path)
    shutil.copy(PROJECT / "tsconfig.json", tmp_path)
    assert run(tmp_path, NODE, INSTALLED / ".bin/tsc", "--skipLibCheck") == ""
