"""A node's directory is tested with one shard, the default, and with two that share the log."""

import pytest

from tests.kit.plugin import variation


@pytest.fixture(params=[variation(1), 2], ids=["1 shard", "2 shards"])
def shards(request):
    return request.param
