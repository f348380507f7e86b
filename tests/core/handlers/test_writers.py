"""BUS.TAKE before and after an upgrade is finalized."""

import pytest

from riverbus.core.model.levels import KEPT_EXPIRIES
from tests.core.fakes import FakeNode, ask


@pytest.mark.parametrize(("level", "ttl"), [(KEPT_EXPIRIES - 1, 86400), (KEPT_EXPIRIES, -1)])
def test_a_take_without_a_ttl_works_at_both_levels(level, ttl):
    client = FakeNode(level=level).connect()
    ask(client, "XADD s * data 1")
    ask(client, "BUS.TAKE s w l")
    assert ask(client, "TTL s") == ttl
