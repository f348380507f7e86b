"""What riverbus/ai/server keeps in the app's database and on the bus."""

import shutil
from pathlib import Path

import pytest

from tests.js.test_ai import check_at_a_node
from tests.kit.js import CHAT_MODULES, NODE

pytestmark = pytest.mark.needs(NODE, CHAT_MODULES)


@pytest.mark.parametrize("subject", ["lag", "versions"])
async def test_the_backend_at_a_node(tmp_path, subject):
    for name in ("kit", subject):
        shutil.copy(Path(__file__).with_name(f"conversation_backend_{name}.mjs"), tmp_path)
    await check_at_a_node(f"conversation_backend_{subject}.mjs", tmp_path)
