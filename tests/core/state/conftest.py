"""What most tests of a shard's state begin with."""

from __future__ import annotations

import pytest

from riverbus.core.model.levels import LEVEL, LEVEL_MIN
from tests.core.state.shard import Shard


@pytest.fixture(params=[LEVEL, LEVEL_MIN], ids=["shipped", "old"])
def level(request):
    return request.param


@pytest.fixture
def shard(level) -> Shard:
    return Shard(level=level)
