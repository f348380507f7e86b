"""R1 accepts a cluster that loses frames of subscriber counts, and finds one that does not send them."""

from riverbus.core.cluster.subscriber_counts import CountSender
from riverbus.messages.peer import SubscriberCounts
from riverbus.sim.world import Options, World

OPTIONS = Options(7, nodes=3, chaos_s=2.0, has_faults=False, changes={"has_upgrade": False, "heals_all_at_once": True})


def test_counts_converge_though_every_pushed_change_is_lost():
    world, lost = World(OPTIONS), []

    def is_dropped(_, frame):
        lost.append(type(frame) is SubscriberCounts and not frame.piece)
        return lost[-1]

    world.network.is_dropped = is_dropped
    assert not world.run().violations
    assert any(lost)


def test_a_sender_that_ignores_its_watchers_is_found(monkeypatch):
    monkeypatch.setattr(CountSender, "on_watch", lambda *_: None)
    assert {violation[0] for violation in World(OPTIONS).run().violations} == {"R1"}
