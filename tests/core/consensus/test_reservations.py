"""Which writes wait for a script that has had a conflict, and for how long."""

from types import SimpleNamespace

from riverbus.commands import SetString, Transaction
from riverbus.core.consensus.reservations import Reservations
from riverbus.core.loop.timers import Timers
from riverbus.core.ports.writes import Write
from riverbus.limits import SCRIPT_RESERVATION_S
from riverbus.messages import NULL_ARRAY

OWN, OTHER, THIRD = 1, 2, 3
BUSY, QUIET = SetString(b"busy", b""), SetString(b"quiet", b"")
SCRIPT = Transaction((), (BUSY,), stamps=((b"busy", b""),), time_ms=1)


class Node:
    def __init__(self, *owners):
        self.timers, self.freed = Timers(), []
        self.reservations = Reservations(OWN, self.timers, lambda it: self.freed.extend(it.commands), lambda: None)
        for origin in owners:
            self.apply(origin, NULL_ARRAY)

    def apply(self, origin, outcome=(), time_ms=1):
        self.reservations.on_batch(SimpleNamespace(origin=origin, ops=[SCRIPT], outcomes=[outcome]), time_ms)
        self.reservations.end_turn()

    def parks(self, command, client=1):
        return self.reservations.parks(Write([command], None, SimpleNamespace(id=client)))


def test_a_client_s_writes_keep_their_order_and_wait_for_no_later_reservation():
    node = Node(OTHER)
    assert [node.parks(BUSY), node.parks(QUIET), node.parks(QUIET, client=2)] == [True, True, False]
    node.apply(THIRD, NULL_ARRAY)
    node.apply(OTHER)
    assert node.freed == [BUSY, QUIET]


def test_a_write_without_a_client_does_not_overtake_one_that_was_just_freed():
    node, later = Node(OTHER), SetString(b"busy", b"later")
    assert node.reservations.parks(Write([BUSY], None))
    node.reservations.on_batch(SimpleNamespace(origin=OTHER, ops=[SCRIPT], outcomes=[()]), 1)
    assert node.reservations.parks(Write([later], None))
    node.reservations.end_turn()
    assert node.freed == [BUSY, later]


def test_scripts_of_several_nodes_take_turns_in_log_order():
    assert not Node(OWN, OTHER).parks(SCRIPT)
    assert Node(OTHER, OWN).parks(SCRIPT)
    assert Node(OWN).parks(BUSY)


def test_a_slow_script_gets_a_longer_reservation():
    node = Node()
    node.apply(OTHER, NULL_ARRAY, time_ms=900)
    node.timers.now += 2 * SCRIPT_RESERVATION_S
    node.reservations.end_turn()
    assert node.parks(BUSY)


def test_the_reservation_of_a_dead_node_expires():
    node = Node(OTHER)
    assert node.parks(BUSY)
    node.timers.now += SCRIPT_RESERVATION_S
    node.reservations.end_turn()
    assert node.freed == [BUSY]
    assert not node.reservations.is_active
