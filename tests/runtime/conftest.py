"""Fixtures for the tests of the runtime."""

import asyncio

import pytest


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
