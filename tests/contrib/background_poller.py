"""A fixture for test files that open ports on the loop of the sync clients, as `riverbus_url` does."""

import pytest

from riverbus.client import background
from riverbus.runtime.clients.ports import sockets_of


@pytest.fixture(autouse=True, scope="session")
def background_poller():
    """Opens that loop's one poller. It lasts as long as the process, so it is no leak of the first such file."""

    async def open_poller():
        sockets_of(background.loop())

    background.run(open_poller)
