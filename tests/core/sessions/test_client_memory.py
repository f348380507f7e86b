"""Clients hold too much of a node's memory together: who is not read, who may finish, who is given up."""

from __future__ import annotations

import sys

import pytest

from riverbus.commands import Exec, Multi, Ping, Publish, Subscribe, Watch
from riverbus.core.delivery.subscriber import Subscriber
from riverbus.limits import CLIENT_MEMORY_FINISH_S, CLIENT_MEMORY_SMALL_BYTES, MIB, WATCHED_MAX
from riverbus.messages import Kind
from tests.core.fakes import FakeClient, FakeNode, error_text

BUDGET = 128 * MIB


class Clients:
    """Of one node, whose holdings are settled as at the end of a turn."""

    def __init__(self) -> None:
        self.node = FakeNode()
        self.client_memory = self.node.registry.client_memory
        self.client_memory.budget_bytes = BUDGET
        self.now = 0.0

    def sending(self, size: int) -> FakeClient:
        """A new client that has sent `size` bytes of a command."""
        client = self.node.connect()
        self.send(client, size)
        return client

    def send(self, client: FakeClient, size: int) -> None:
        client.output.unread_bytes += size
        self.client_memory.weigh(client.session)

    def settle(self, after_s: float = 0.0) -> list[Subscriber]:
        self.now += after_s
        given_up = self.client_memory.settle(self.now)
        self.client_memory.invariants()
        return given_up


@pytest.fixture
def clients() -> Clients:
    return Clients()


def read(clients: list[FakeClient]) -> list[bool]:
    return [client.session.wants_read for client in clients]


def test_up_to_half_of_the_budget_anybody_may_hold_anything(clients: Clients) -> None:
    one = clients.sending(BUDGET // 2)
    assert clients.settle() == []
    assert one.session.wants_read


def test_when_memory_is_short_the_largest_are_not_read_and_the_small_are(clients: Clients) -> None:
    small = [clients.sending(CLIENT_MEMORY_SMALL_BYTES - 1) for _ in range(10)]
    medium = clients.sending(MIB)
    large = [clients.sending(12 * MIB) for _ in range(6)]
    for client in [*large, medium, *small]:
        clients.send(client, 1)
    assert read(large) == [False] * 6
    assert all(read([medium, *small[1:]]))


def test_those_who_have_begun_a_command_finish_it_one_after_the_other(clients: Clients) -> None:
    large = [clients.sending(9 * MIB) for _ in range(9)]
    for client in large:
        clients.send(client, 1)
    finished = 0
    while not all(read(large)):
        assert clients.settle() == []
        going_on = [client for client in large if client.session.wants_read and client.output.unread_bytes]
        assert going_on, "nobody can go on"
        for client in going_on:
            clients.send(client, 7 * MIB)
            client.output.unread_bytes = 0
            clients.client_memory.weigh(client.session)
            finished += 1
        assert clients.client_memory.bytes < BUDGET
    assert finished >= 3


def test_who_does_not_finish_in_time_makes_room_for_others(clients: Clients) -> None:
    large = [clients.sending(9 * MIB) for _ in range(9)]
    for client in large:
        clients.send(client, 1)
    assert clients.settle() == []
    idle = [client.session for client in large if client.session.wants_read]
    assert clients.settle(CLIENT_MEMORY_FINISH_S - 0.1) == []
    assert clients.settle(0.2) == idle
    assert not clients.settle()


def test_who_works_through_input_that_was_read_ahead_gets_more_time(clients: Clients) -> None:
    large = [clients.sending(9 * MIB) for _ in range(9)]
    assert clients.settle() == []
    [working] = [client.session for client in large if client.session.wants_read]
    clients.client_memory.on_progress(working, CLIENT_MEMORY_FINISH_S - 1)
    assert clients.settle(CLIENT_MEMORY_FINISH_S + 1) == []


def test_a_write_under_way_does_not_protect_a_client_that_is_read_ahead(clients: Clients) -> None:
    clients.sending(MIB)
    writer = clients.node.connect()
    writer.send(Publish(b"a", int(Kind.PUBLISH), [b"x"], "receivers"))
    assert writer.session.is_writing
    writer.session.has_waiting_input = True
    clients.send(writer, BUDGET)
    assert clients.settle() == [writer.session]


def test_above_the_budget_the_largest_is_given_up_at_once(clients: Clients) -> None:
    sizes = [5 * MIB, 60 * MIB, 30 * MIB, 40 * MIB]
    large = [clients.sending(size) for size in sizes]
    assert clients.settle() == [large[1].session]


def test_who_is_given_up_is_told_why_and_counted(clients: Clients) -> None:
    client = clients.sending(2 * BUDGET)
    clients.node.end_turn()
    (reply,) = client.read()
    assert str(reply).startswith("OOM the clients of this node have used up their memory (limits.client_memory)")
    assert client.output.is_closed
    assert clients.node.registry.counters.dropped["clients_memory"] == 1
    assert clients.client_memory.bytes == 0
    warning = clients.client_memory.shortage(clients.node.registry.backend.time())
    assert "some are disconnected" in str(warning)
    assert client.session.address not in str(warning), "also those who may only read figures see it"


def test_what_waits_behind_multi_and_what_is_under_way_are_held(clients: Clients) -> None:
    client = clients.node.connect()
    publish = Publish(b"a", int(Kind.PUBLISH), [bytes(MIB)], "receivers")
    client.send(Multi(), publish)
    assert client.session.held_bytes >= MIB
    assert client.session.is_unfinished
    client.send(Exec())
    assert client.session.held_bytes >= MIB
    clients.node.settle()
    assert client.session.held_bytes < 1024


def test_nothing_of_a_command_is_kept_when_it_is_done(clients: Clients) -> None:
    client = clients.node.connect()
    message = bytes(MIB)
    held = sys.getrefcount(message)
    client.do(Ping(message))
    client.output.data.clear()
    assert sys.getrefcount(message) == held


def test_watched_keys_are_held_too_and_there_is_a_bound_for_them(clients: Clients) -> None:
    client = clients.node.connect()
    keys = tuple(b"%d" % number for number in range(WATCHED_MAX))
    assert client.do(Watch(keys)) == b"OK"
    assert client.session.held_bytes > 128 * len(keys)
    assert error_text(client.do(Watch((b"one more",)))).startswith("ERR a connection can WATCH at most")


def test_subscriptions_of_all_clients_together_are_bounded(clients: Clients) -> None:
    clients.client_memory.budget_bytes = 100_000
    first, second = clients.node.connect(), clients.node.connect()
    first.do(Subscribe("channel", tuple(b"%d" % number for number in range(200))))
    refused = error_text(second.do(Subscribe("pattern", (b"a*",))))
    assert refused.startswith("OOM the subscriptions of this node's clients take as much memory as they may")
    first.disconnect()
    assert second.do(Subscribe("pattern", (b"a*",))) == [b"psubscribe", b"a*", 1]
