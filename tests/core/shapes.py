"""The shards and level of a test's nodes. By default it runs on what ships, and on two shards at the level before."""

import pytest

from riverbus.core.model.levels import LEVEL, SERVED_MIN

SHAPES = SHIPPED, SHARDED_OLD, SHARDED, OLD = (1, LEVEL), (2, SERVED_MIN), (2, LEVEL), (1, SERVED_MIN)


def name_of(shape):
    return "shards{}-level{}".format(*shape)


several_shards = pytest.mark.parametrize("shape", [SHARDED, SHARDED_OLD], ids=name_of)
newest_level = pytest.mark.parametrize("shape", [SHIPPED], ids=name_of)
