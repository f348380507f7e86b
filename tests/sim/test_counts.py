"""R1 accepts a cluster that loses frames of subscriber counts, and finds one that does not send them."""

from riverbus.core.interest import CountSender
from riverbus.peer_messages import SubscriberCounts
from riverbus.sim.world import Options, World

OPTIONS = Options(7, nodes=3, chaos_s=2.0, has_faults=False, changes={"has_upgrade": False})


def test_counts_converge_though_every_pushed_change_is_lost():
    world, lost = World(OPTIONS), []

    def is_dropped(_, frame):
        lost.append(type(frame) is SubscriberCounts and not frame.piece)
        return lost[-1]

    world.network.is_dropped = is_dropped
    assert not world.run().violations
    assert any(lost)


def test_changes_that_are_never_pushed_are_found(monkeypatch):
    monkeypatch.setattr(CountSender, "flush", lambda _: None)
    assert {violation[0] for violation in World(OPTIONS).run().violations} == {"R1"}
