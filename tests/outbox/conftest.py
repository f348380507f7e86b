from contextlib import closing

import pytest

from riverbus.outbox.drivers import Connection
from tests.contrib.background_poller import background_poller  # noqa: F401 - a fixture
from tests.kit.databases import database_server, kinds


@pytest.fixture(scope="module", params=kinds("sqlite", "postgresql", "mariadb", "mysql"))
def server(request):
    with database_server(request.param) as server:
        yield server


@pytest.fixture
def url(server):
    return server.new_database()


@pytest.fixture
def sql(url):
    """An application's connection."""
    with closing(Connection(url)) as connection:
        yield connection
