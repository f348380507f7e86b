"""`start_relay` connects to the database in the same way as the project's Django backend."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from tests.contrib.django_project import settings_of
from tests.kit.cluster import running
from tests.kit.databases import PASSWORD, database_server, execute
from tests.kit.deadlines import deadline
from tests.kit.waiting import until

BACKEND = """import pathlib
from django.db.backends.{engine} import base

class DatabaseWrapper(base.DatabaseWrapper):
    def get_connection_params(self):
        return super().get_connection_params() | {{"password": pathlib.Path("password").read_text()}}
"""
SITE = """import sys, django, django.conf
DATABASES = {{}}
{settings}
DATABASES["default"] |= {{"ENGINE": "vault", "PASSWORD": ""}}
django.conf.settings.configure(DATABASES=DATABASES)
from riverbus.contrib.django import outbox
outbox.start_relay({bus!r})
sys.stdin.read()
"""


def test_the_relay_gets_the_options_of_the_settings():
    subprocess.run([sys.executable, Path(__file__).with_name("django_relay_urls.py")], check=True, timeout=deadline(60))


@pytest.mark.full
@pytest.mark.parametrize("kind", ["postgresql", "mariadb"])
async def test_the_relay_asks_the_backend_for_the_current_password(tmp_path, kind):
    with database_server(kind) as server:
        url = server.new_database()
        execute(url, "INSERT INTO riverbus_outbox (channel, event, data) VALUES ('news', 'said', '1')")
        (tmp_path / "vault").mkdir()
        (tmp_path / "vault/base.py").write_text(BACKEND.format(engine=server.dialect))
        (tmp_path / "password").write_text("expired")
        async with running(tmp_path, count=1) as cluster, cluster.connect() as bus:
            program = SITE.format(settings=settings_of(url), bus=cluster.url)
            pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
            site = await asyncio.create_subprocess_exec(sys.executable, "-c", program, cwd=tmp_path, **pipes)
            try:
                assert b"the database request failed" in await site.stderr.readline()
                (tmp_path / "password").write_text(PASSWORD)
                assert await until(lambda: bus.length("news"), "the event is published") == 1
            finally:
                await site.communicate(b"")
