import pytest

from tests.core.gateway.rig import Home


@pytest.fixture
def home():
    return Home()


@pytest.fixture
def linked(home):
    return home.add_gateway()
