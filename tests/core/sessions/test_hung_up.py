"""What a client has sent is carried out, also if it has gone since."""

from __future__ import annotations

import pytest

from riverbus.limits import HUNG_UP_S
from riverbus.wire.redis.table import command_of
from tests.core.fakes import FakeClient, FakeNode, ask, words_of

NAMES = [f"k{number}" for number in range(6)]  # of both shards


@pytest.mark.parametrize(
    "lines",
    [
        ["SET k0 1", "SET k1 1"],
        ["MULTI", *(f"SET {name} 1" for name in NAMES), "EXEC"],
        [" ".join(["MSET", *(f"{name} 1" for name in NAMES)])],
        [line for name in NAMES for line in (f"SET {name} 1", f"GET {name}")],
    ],
)
def test_all_of_it(node: FakeNode, client: FakeClient, lines: list[str]) -> None:
    client.session.handle([command_of(words_of(line)) for line in lines])
    client.disconnect()
    assert not client.session.is_closed
    node.settle()
    assert client.session.is_closed
    names = {word for line in lines for word in line.split() if word in NAMES}
    assert ask(node.connect(), " ".join(["EXISTS", *names])) == len(names)


def test_a_full_socket_does_not_keep_what_is_behind_a_long_reply(node: FakeNode, client: FakeClient) -> None:
    ask(client, "SET k0 " + "x" * 10_000)
    client.session.on_blocked()
    client.session.handle([command_of(words_of(line)) for line in ("XRANGE s - +", "GET k0", "SET k1 1")])
    client.disconnect()
    node.settle()
    assert client.session.is_closed
    assert ask(node.connect(), "EXISTS k1") == 1


def test_it_has_a_deadline(node: FakeNode, client: FakeClient) -> None:
    ask(node.connect(), "CLIENT PAUSE 60000")
    client.send(command_of(words_of("SET k0 1")))
    client.disconnect()
    node.advance(HUNG_UP_S / 2)
    assert not client.session.is_closed
    node.advance(HUNG_UP_S / 2)
    assert client.session.is_closed
    assert node.registry.counters.dropped["commands_abandoned"] == 1


def test_progress_extends_the_deadline(node: FakeNode, client: FakeClient) -> None:
    pause = f"CLIENT PAUSE {HUNG_UP_S * 600:.0f}"
    client.session.handle([command_of(words_of(line)) for line in (pause, pause, pause, "SET k0 1")])
    client.disconnect()
    for _ in range(20):
        node.advance(HUNG_UP_S / 10)
    node.settle()
    assert ask(node.connect(), "EXISTS k0") == 1


def test_one_that_is_killed_meanwhile_is_forgotten(node: FakeNode, client: FakeClient) -> None:
    for is_lost in (False, True):
        client = node.connect()
        client.session.handle([command_of([b"SET", b"k0", b"1"])])
        hung_up = node.registry.hung_up
        (hung_up.on_lost if is_lost else hung_up.on_half_closed)(client.session)
        node.end_turn()
        client.session.abort()
        node.settle()
        assert not hung_up.sessions


def test_what_waits_for_a_leader_is_given_up(node: FakeNode, client: FakeClient) -> None:
    client.send(command_of([b"SET", b"k0", b"1"]))
    node.leaders = [0, 1]
    client.disconnect()
    assert client.session.is_closed
