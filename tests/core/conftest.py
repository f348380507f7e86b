"""What most tests of sessions begin with: a `FakeNode`, and a client that is connected to it."""

from __future__ import annotations

from functools import partial

import pytest

from riverbus.core.model.rules import SHARED, UNLIMITED
from riverbus.core.sessions.pipeline import Pipeline
from riverbus.core.sessions.scripting import Scripting
from tests.core.fakes import FakeClient, FakeNode
from tests.core.lone_node import LoneNode
from tests.core.shapes import SHARDED_OLD, SHIPPED, name_of
from tests.kit import drafts
from tests.kit.plugin import variation


@pytest.fixture(params=[SHIPPED, variation(SHARDED_OLD)], ids=name_of)
def shape(request):
    return request.param


@pytest.fixture
def shared_streams(monkeypatch):
    """Configures each node of the test so that a stream shares the log of the channel with its name."""
    monkeypatch.setattr(LoneNode, "streams", SHARED)


@pytest.fixture
def make_node(shape):
    shards, level = shape
    return partial(FakeNode, shards=shards, level=level)


@pytest.fixture
def node(make_node) -> FakeNode:
    return make_node()


@pytest.fixture
def client(node: FakeNode) -> FakeClient:
    return node.connect()


@pytest.fixture
def slow_path(monkeypatch):
    """Makes every script run at its client's node."""
    monkeypatch.setattr(Scripting, "stays", lambda *_: True)


@pytest.fixture
def own_ways(monkeypatch):
    """Lets only scripts travel in sequences. Other commands start as those do that a leader has sent back."""
    monkeypatch.setattr(Pipeline, "may_mix", lambda _: False)


@pytest.fixture
def on_drafts():
    """Makes every sequence run on the leader's draft, as one with a script or a transaction does."""
    with drafts.on_drafts:
        yield


@pytest.fixture(params=["logged", "on_drafts"])
def each_sequence(request):
    if request.param == "on_drafts":
        request.getfixturevalue("on_drafts")
    return request.param


@pytest.fixture(params=["draft", "slow_path"])
def each_path(request):
    if request.param == "slow_path":
        request.getfixturevalue("slow_path")


@pytest.fixture
def no_reserves(monkeypatch):
    """Makes a shard that is full for keys full for streams and history too."""
    monkeypatch.setattr("riverbus.limits.RESERVE_PART", UNLIMITED + 1)
