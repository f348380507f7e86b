"""CLIENT TRACKING: what a client caches is what the bus has, whatever happens in between."""

from __future__ import annotations

from collections import deque
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from riverbus import limits
from riverbus.core.sessions import tracking
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeClient, FakeNode, ask, words_of

KEYS = ("a", "b", "c")


class Cache:
    """A client that keeps each value it reads until it is told to forget it."""

    def __init__(self, node: FakeNode) -> None:
        self._client = node.connect(version=3)
        self.values: dict[str, object] = {}
        self.told = 0
        self._asked: deque[str] = deque()
        assert ask(self._client, "CLIENT TRACKING ON") == b"OK"

    def read(self, key: str) -> None:
        if key not in self.values:
            self._asked.append(key)
            self._client.send(command_of(words_of(f"GET {key}")))

    def listen(self) -> None:
        for item in self._client.read():
            if not isinstance(item, list):
                self.values[self._asked.popleft()] = item
                continue
            self.told += 1
            kind, names = item
            assert kind == b"invalidate"
            for name in self.values.copy() if names is None else map(bytes.decode, names):
                self.values.pop(name, None)


def change(client: FakeClient, line: str) -> None:
    client.send(command_of(words_of(line)))


key = st.sampled_from(KEYS)
steps = st.one_of(
    st.tuples(st.just("read"), key),
    st.tuples(
        st.just("change"),
        st.one_of(
            key.map("INCR {}".format),
            key.map("DEL {}".format),
            key.map("SET {} 7 PX 20".format),
            st.sampled_from(["FLUSHALL", "RENAME a b", "MSET a 1 c 2", "COPY a c REPLACE"]),
        ),
    ),
    st.tuples(st.sampled_from(["commit", "reads", "turn", "listen", "later", "lead"]), st.just("")),
)


@pytest.mark.full
@settings(max_examples=300, deadline=None)
@given(st.lists(steps, max_size=60), st.sampled_from([2, limits.CACHED_KEYS_MAX]))
def test_what_a_client_caches_is_what_the_bus_has(story: list[tuple[str, str]], most: int) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(tracking, "CACHED_KEYS_MAX", most)
        node = FakeNode(shards=1)
        cache, other = Cache(node), node.connect()
        for step, what in story:
            match step:
                case "read":
                    cache.read(what)
                case "change":
                    change(other, what)
                case "commit":
                    node.commit()
                case "reads":
                    node.release_reads()
                case "turn":
                    node.end_turn()
                case "listen":
                    cache.listen()
                case "later":
                    node.now += 0.1
                case "lead":
                    node.leaders = [1 - node.leaders[0]]
                    node.registry.poll()
        node.leaders = [1]
        node.now += 0.1
        node.commit()  # keys whose time is over expire with an entry
        node.settle()
        cache.listen()
        other.read()
        for name, value in cache.values.items():
            assert ask(other, f"GET {name}") == value, name


@pytest.mark.parametrize(
    ("lines", "is_told"),
    [
        (["CLIENT TRACKING ON", "GET k"], True),
        (["CLIENT TRACKING ON", "MULTI", "GET k", "EXEC"], True),
        (["CLIENT TRACKING ON", "MULTI", "SELECT 3", "GET k", "EXEC"], False),
        (["CLIENT TRACKING ON", "EVAL return_1 1 k"], True),
        (["CLIENT TRACKING ON", "SET k 1"], False),
        (["CLIENT TRACKING ON OPTIN NOLOOP", "GET k"], False),
        (["CLIENT TRACKING ON OPTIN", "CLIENT CACHING YES", "GET k"], True),
        (["CLIENT TRACKING ON OPTIN", "CLIENT CACHING YES", "MULTI", "GET k", "EXEC"], True),
        (["CLIENT TRACKING ON OPTIN", "CLIENT CACHING YES", "GET other", "GET k"], False),
        (["CLIENT TRACKING ON OPTOUT", "CLIENT CACHING NO", "GET k"], False),
        (["CLIENT TRACKING ON OPTOUT", "GET k"], True),
        (["CLIENT TRACKING ON", "GET k", "CLIENT TRACKING OFF"], False),
        (["CLIENT TRACKING ON", "GET k", "RESET"], False),
        (["CLIENT TRACKING ON", "GET k", "HELLO 2"], False),
    ],
)
def test_a_client_is_told_once_of_what_it_may_cache(make_node, lines: list[str], is_told: bool) -> None:
    node = make_node()
    client, other = node.connect(version=3), node.connect()
    for line in lines:
        ask(client, line)
    for _ in range(2):
        ask(other, "SET k v")
    expected: list[Any] = [[b"invalidate", [b"k"]]]
    assert client.read() == (expected if is_told else [])


def test_keys_that_clients_cache_block_nobody_and_go_with_their_client(make_node) -> None:
    node = make_node()
    client, other = node.connect(version=3), node.connect()
    ask(client, "CLIENT TRACKING ON")
    ask(client, "MGET a b c")
    assert client.session.held_bytes > 3 * 500
    shown = ask(other, "INFO clients")
    assert b"tracking_clients:1\r\n" in shown
    assert b"blocked_clients:0\r\n" in shown
    assert b"total_blocking_keys:0\r\n" in shown
    client.disconnect()
    assert not node.registry.blocked.waiting
