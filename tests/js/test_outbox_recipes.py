"""The code of docs/reference/outbox-recipes.md, with a real database, a relay, a node and `live`."""

import asyncio
import os
import re
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from riverbus.contrib.snapshots import changed_table_query
from riverbus.outbox import Relay
from tests.clients.test_laravel import COMPOSER
from tests.contrib.background_poller import background_poller  # noqa: F401 - a fixture
from tests.docs.guides import fenced
from tests.js.test_live import NODE, make_project
from tests.js.test_package import CONFIG, SECRET, run
from tests.kit.cluster import running
from tests.kit.databases import database_server, execute, kinds
from tests.kit.js import MODULES, ROOT
from tests.kit.launcher import die_with_parent
from tests.kit.ports import free_ports

pytestmark = [pytest.mark.needs("node", MODULES / "pg"), pytest.mark.timeout(180)]


@pytest.fixture
def project(tmp_path):
    """Has each block of the page, in the file that its first line names."""
    blocks = fenced(ROOT / "docs/reference/outbox-recipes.md")
    files = {re.search(r"(?://|--) ([\w/.-]+)", each.text)[1]: each.text for each in blocks}
    registering = files.pop("app/Providers/AppServiceProvider.php")
    files |= {
        # The provider of server.php includes this file first.
        "app/Events/Notice.php": f"<?php require base_path('laravel_recipe.php');\n{registering}",
        "database/changed-table.sql": files["changed-table.sql"],
        "routes/web.php": f"<?php\n{files['routes/web.php']}",
        "routes/channels.php": "<?php Broadcast::channel('stock', fn ($user) => true);",
        "config/app.php": "<?php return [];",
        "config/broadcasting.php": "<?php return [];",
        "package.json": '{"type": "module"}',
        "storage/.keep": "",
        "bootstrap/cache/.keep": "",
    }
    folder = make_project(tmp_path)
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


@pytest.fixture
def database_url(kind):
    with database_server(kind) as server:
        url = server.new_database()
        execute(url, "CREATE TABLE stock (amount integer)", "INSERT INTO stock VALUES (100)")
        yield url


@contextmanager
def laravel(project, database_url):
    """Yields the project's URL. It has no queue, and does not know the node's port."""
    address = f"127.0.0.1:{free_ports(1)[0]}"
    environment = {
        "PATH": os.environ["PATH"],
        "COMPOSER_AUTOLOAD": str(COMPOSER) if COMPOSER.exists() else "",
        "DB_URL": database_url,
        "BROADCAST_CONNECTION": "reverb",
        "REVERB_APP_ID": "1",
        "REVERB_APP_KEY": "app-key",
        "REVERB_APP_SECRET": SECRET,
        "REVERB_HOST": "127.0.0.1",
    }
    command = "php", "-S", address, ROOT / "tests/clients/debian/laravel_app/server.php"
    with subprocess.Popen(command, cwd=project, env=environment, preexec_fn=die_with_parent) as process:
        try:
            yield f"http://{address}"
        finally:
            process.kill()


async def run_with_relay(project, database_url, *script):
    """Runs a script, which has the assertions. Its last argument is a node's HTTP port."""
    async with running(project.parent, count=1, config=CONFIG) as cluster:
        [node] = cluster.nodes
        with Relay(database_url, f"redis://127.0.0.1:{node.resp_port}", app="1"):
            await asyncio.to_thread(run, project, *NODE, *script, str(node.http_port))


def test_the_recipes_use_the_same_check_as_the_python_integrations(project):
    assert (project / "changed-table.sql").read_text().partition("\n")[2].strip() == changed_table_query()


@pytest.mark.parametrize("kind", kinds("postgresql"))
async def test_pages_that_open_while_node_js_writes_count_each_event_once(project, database_url):
    await run_with_relay(project, database_url, "node_recipe.mjs", database_url)


@pytest.mark.needs("php", Path("/usr/share/php/Illuminate/Database"))
@pytest.mark.parametrize("kind", kinds("sqlite", "postgresql", "mariadb", "mysql"))
async def test_laravel_broadcasts_in_its_transaction(project, database_url):
    with laravel(project, database_url) as site:
        await run_with_relay(project, database_url, "laravel_recipe.mjs", site, database_url.partition(":")[0])
