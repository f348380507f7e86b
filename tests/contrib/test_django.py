"""The outbox in the guide's Django project, on real databases and servers."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.contrib.django_project import Project, settings_of
from tests.kit.cluster import running
from tests.kit.databases import database_server, execute, kinds
from tests.kit.deadlines import deadline
from tests.kit.plugin import variation
from tests.kit.waiting import until

SETTINGS = """DATABASES["replica"] = DATABASES["default"] | {"TEST": {"MIRROR": "default"}}"""
REPORT_RELAYS = """import os, riverbus.outbox
def run(relay, run=riverbus.outbox.Relay.run):
    os.write(1, b"relay begins in %d\\n" % os.getpid())
    run(relay)
    os.write(1, b"relay ends in %d\\n" % os.getpid())
riverbus.outbox.Relay.run = run"""
PRELOADING = "gunicorn mysite.wsgi --preload --workers 2 --bind"


@pytest.mark.full
@pytest.mark.parametrize(
    ("kind", "command", "relay_count"),
    [
        variation("sqlite", PRELOADING, 2),
        ("postgresql", PRELOADING, 2),
        variation("pgbouncer", "gunicorn mysite.wsgi --bind", 1),
        variation("mariadb", "python manage.py runserver", 1),
        variation("mysql", "gunicorn mysite.wsgi --bind", 1),
    ],
)
async def test_a_project_passes_its_tests_and_each_worker_relays(tmp_path, kind, command, relay_count):
    def relaying():
        begun, ended = (re.findall(rf"relay {verb} in (\d+)", project.log.read_text()) for verb in ("begins", "ends"))
        return [int(pid) for pid in begun if pid not in ended]

    with database_server(kind) as server:
        url = server.new_database(has_outbox=False)
        async with running(tmp_path, count=1) as cluster, cluster.connect() as bus:
            project = Project(tmp_path / "site", url, cluster.url)
            project.add("mysite/settings.py", f"{SETTINGS}\n{REPORT_RELAYS}")
            shutil.copy(Path(__file__).with_name("django_cases.py"), project.path / "shop/test_cases.py")
            printed = project.run("python manage.py test --keepdb")
            assert "Ran 15 tests" in printed
            assert "relay begins" not in printed
            async with project.serving(command) as parent:
                await until(lambda: len(relaying()) == relay_count and parent.pid not in relaying(), "workers relay")
                execute(url, "INSERT INTO riverbus_outbox (channel, event, data) VALUES ('news', 'said', '1')")
                assert await until(lambda: bus.length("news"), "the event is published without any request") == 1


@pytest.mark.parametrize("kind", kinds("sqlite", "postgresql", "mariadb"))
def test_a_project_without_migrations_gets_the_tables(kind):
    with database_server(kind) as server:
        environment = os.environ | {"SETTINGS": settings_of(server.new_database(has_outbox=False))}
        command = sys.executable, Path(__file__).with_name("django_unmigrated.py")
        subprocess.run(command, env=environment, check=True, timeout=deadline(120))
