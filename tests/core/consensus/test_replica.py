"""How many trips between nodes a publish takes, in a simulated cluster whose nodes are far apart."""

from __future__ import annotations

import pytest

from riverbus.sim.scenario import Story
from riverbus.sim.swarm import Weather

TRIP_S = 0.2  # so long that turns and flushes do not count


@pytest.mark.parametrize(
    ("nodes", "durability", "publisher", "subscriber", "trips"),
    [
        (3, "quorum", 1, 1, 2),
        (3, "quorum", 1, 2, 1),
        (3, "quorum", 2, 2, 2),
        (3, "quorum", 2, 3, 2),
        (3, "memory", 1, 2, 1),
        (3, "memory", 2, 2, 2),
        (5, "quorum", 1, 2, 3),
        (5, "memory", 2, 2, 4),
    ],
)
def test_a_message_reaches_its_subscriber_after_so_many_trips(
    nodes: int, durability: str, publisher: int, subscriber: int, trips: int
) -> None:
    story = Story()
    story.carry_out(f"cluster nodes={nodes}")
    story.carry_out("wait 10")  # until the node that should lead does
    assert story.carry_out("leaders")[0].startswith("shard 0: node 1 leads")
    for line in (f"ann @{publisher}", f"sue @{subscriber}", f"ann: BUS.RULE SET news DURABILITY {durability}"):
        story.carry_out(line)
    for line in ("ann: PUBLISH news first", "sue: SUBSCRIBE news", "wait 1"):
        story.carry_out(line)
    story.world.network.weather = Weather(delay_s=(TRIP_S, TRIP_S))
    story.carry_out("ann< PUBLISH news hello")
    story.carry_out(f"wait {(trips - 0.5) * TRIP_S}")
    assert story.carry_out("sue?") == ["(nothing)"]
    story.carry_out(f"wait {TRIP_S / 2}")
    assert story.carry_out("sue?") == ["[message, news, hello]"]
    story.end()
