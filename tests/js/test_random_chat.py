"""Seeded steps on two devices of the example chat, with each backend. CHAT_SEEDS=5,6,7 chooses other seeds."""

import json
import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.browser.test_ai_chat import BACKENDS, FRAMEWORKS
from tests.browser.test_retried_jobs import run
from tests.js.test_package import CONFIG, SECRET
from tests.kit.cluster import running
from tests.kit.js import CHAT, CHAT_MODULES, NODE, link_modules
from tests.kit.plugin import variation
from tests.kit.ports import free_ports

pytestmark = [pytest.mark.needs(NODE, CHAT_MODULES, FRAMEWORKS), pytest.mark.timeout(900)]

DATABASE_AND_APPROVAL = {
    "javascript": ("load, save, ", "toolApproval: { pay: 'user-approval' }, "),
    "python": ("load=load, save=save, ", "(requires_approval=True)"),
}


def remove(path, *texts):
    for text in texts:
        assert text in path.read_text()
        path.write_text(path.read_text().replace(text, ""))


@pytest.mark.parametrize(
    ("language", "is_whole", "seed"),
    [
        variation("javascript", True, 1),
        ("python", True, 2),
        variation("javascript", False, 3),
        variation("python", False, 4),
    ],
)
async def test_histories_agree_and_no_effect_happens_twice(language, is_whole, seed, tmp_path):
    """Unless the example `is_whole`, it uses the bus alone, and pays without approval."""
    project = shutil.copytree(CHAT, tmp_path / "chat", ignore=shutil.ignore_patterns("node_modules", "dist"))
    shutil.copytree(Path(__file__).with_name("random_chat"), project, dirs_exist_ok=True)
    (project / "dist").mkdir()
    link_modules(project, CHAT_MODULES)
    if not is_whole:
        remove(project / BACKENDS[language][-1], *DATABASE_AND_APPROVAL[language])
    with closing(sqlite3.connect(tmp_path / "chat.sqlite3")) as database:
        database.executescript((CHAT / "schema.sql").read_text())
    plan = {
        "seeds": [int(each) for each in os.environ.get("CHAT_SEEDS", str(seed)).split(",")],
        "command": ["env", *map(str, BACKENDS[language])],
        "hasDatabase": is_whole,
        "needsApproval": is_whole,
    }
    async with running(tmp_path, count=1, config=CONFIG) as cluster:
        environment = {
            "PORT": free_ports(1)[0],
            "LEASE": 4,
            "DATABASE": tmp_path / "chat.sqlite3",
            "RIVERBUS_URL": cluster.url,
            "RIVERBUS_STREAMS": f"http://127.0.0.1:{cluster.nodes[0].http_port}/streams/app-key",
            "RIVERBUS_APP_SECRET": SECRET,
            "RIVERBUS_APP_PREFIX": "1:",
            "OPENAI_API_KEY": "none",
        }
        variables = (f"{name}={value}" for name, value in environment.items())
        await run(project, "env", *variables, NODE, "steps.mjs", json.dumps(plan))
