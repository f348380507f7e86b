"""Pytest fixtures: a cluster inside the test's process, without a server.

    async def test_it(riverbus_cluster):               # with pytest-asyncio, anyio, or asyncio.run inside
        async with riverbus_cluster.connect() as bus:
            await riverbus_cluster.failover()

    def test_view(riverbus_url):                       # for clients with sockets, also without asyncio
        assert redis.Redis.from_url(riverbus_url).ping()

`@pytest.mark.riverbus(nodes=1, settings={"history": {"count": 3}})` changes its size and configuration. pytest finds
this module by its entry point. A test session without the fixtures imports no other file of Riverbus.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from riverbus.client.embedded_cluster import EmbeddedCluster
    from riverbus.contrib.pusher import App, SyncApp

MARKER = "riverbus(nodes=3, settings={}): how many nodes the fixtures of Riverbus have, and their configuration"


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", MARKER)


@pytest.fixture
def riverbus_cluster(request: pytest.FixtureRequest) -> Iterator[EmbeddedCluster]:
    """Three nodes on the test's event loop: connect(), listen(), failover(), partition(), slow_consumers(), kill().

    They start when they are used, and end after the test, or with the loop.
    """
    cluster = _cluster(request)
    yield cluster
    loop = cluster.loop  # None if the loop has ended, which has ended the cluster too
    if loop is not None and not loop.is_running() and not loop.is_closed():
        loop.run_until_complete(cluster.close())


@pytest.fixture
def riverbus(riverbus_cluster: EmbeddedCluster) -> EmbeddedCluster:
    """The same under a shorter name, which hides the module `riverbus` in the test."""
    return riverbus_cluster


@pytest.fixture
def _riverbus_in_thread(request: pytest.FixtureRequest) -> Iterator[EmbeddedCluster]:
    from riverbus.client import background

    cluster = _cluster(request, nodes=1)  # whose URL any Redis client can read
    yield cluster
    background.run(cluster.close())


@pytest.fixture
def riverbus_url(_riverbus_in_thread: EmbeddedCluster) -> str:
    """The URL of a node that runs in a thread until the test ends, whatever event loops the test has."""
    from riverbus.client import background

    return background.run(_riverbus_in_thread.listen())


@pytest.fixture
def riverbus_http_url(_riverbus_in_thread: EmbeddedCluster) -> str:
    """The URL of the web port of `riverbus_url`'s node: WebSockets, event streams, HTTP streams and the HTTP API."""
    from riverbus.client import background

    return background.run(_riverbus_in_thread.listen_http())


@pytest.fixture
def riverbus_app(request: pytest.FixtureRequest) -> App:
    """The app that the fixtures' web ports serve: the first of the marker's settings, or else the built-in one."""
    from riverbus.contrib.pusher import App

    return App(**_credentials(request))


@pytest.fixture
def riverbus_sync_app(request: pytest.FixtureRequest) -> SyncApp:
    """The same as `riverbus_app`, for tests without asyncio."""
    from riverbus.contrib.pusher import SyncApp

    return SyncApp(**_credentials(request))


def _credentials(request: pytest.FixtureRequest) -> dict[str, Any]:
    app = _cluster(request)._first_app()
    return {"key": app.key, "secret": app.secret, "prefix": app.prefix.decode()}


def _cluster(request: pytest.FixtureRequest, **options: Any) -> EmbeddedCluster:
    from riverbus.client.embedded_cluster import EmbeddedCluster

    for marker in reversed(list(request.node.iter_markers("riverbus"))):  # the nearest marker wins
        if marker.args or not set(marker.kwargs) <= {"nodes", "settings"}:
            given = f"{len(marker.args)} positional arguments and {sorted(marker.kwargs)}"
            raise pytest.UsageError(f"pytest.mark.riverbus takes nodes=... and settings=... only, got {given}")
        options.update(marker.kwargs)
    return EmbeddedCluster(**options)
