"""Fixtures for the tests of the runtime."""

import asyncio
import socket
import threading
from types import SimpleNamespace

import pytest

from tests.kit.deadlines import deadline


@pytest.fixture
def _loop_errors():
    """Outlives the loop, so that errors of tasks that are cancelled at its end count too."""
    errors = []
    yield errors
    assert errors == []


@pytest.fixture
async def no_loop_errors(_loop_errors):
    """Fails the test on an exception that reaches only the loop's handler. In a node, that stops the process."""
    asyncio.get_running_loop().set_exception_handler(lambda _, context: _loop_errors.append(context))


@pytest.fixture
def hanging_names(monkeypatch):
    """Resolves every name to loopback, except that lookups under hangs.test block until `give_up` is set."""
    names = SimpleNamespace(asked=[], give_up=threading.Event())

    def getaddrinfo(host, *_, **__):
        names.asked.append(host)
        if host.endswith(".hangs.test"):
            names.give_up.wait(deadline(120))
            raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")
        return [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", 0))]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)
    yield names
    names.give_up.set()
