"""How long a node that has lost its shards waits for them."""

from __future__ import annotations

from typing import Any

from riverbus.core.cluster.successors import Successors
from riverbus.core.consensus.members import Members
from riverbus.core.loop.timers import Timers
from riverbus.messages.peer import Health, Stage

CLOCKS: Any = None  # are not asked


class Watched:
    """Node 2 as node 1 sees it."""

    def __init__(self) -> None:
        self.timers = Timers()
        self.successors = Successors(Members.founding(1, (1, 2, 3)), self.timers, CLOCKS)

    def serve(self, seconds: int, stage: Stage = Stage.SERVES) -> None:
        for _ in range(seconds):
            self.timers.now += 1.0
            self.successors.on_health(2, Health(True, stage))

    def lose(self) -> int:
        """It loses two shards, and is back. Returns for how many seconds it waits then."""
        self.timers.now += 1.5
        self.successors.on_lost(2)
        self.timers.now += 0.5
        self.successors.on_lost(2)
        waited = -1
        while waited < 0 or not self.successors.is_trusted(2):
            self.serve(1)
            waited += 1
        return waited


def test_who_loses_its_shards_again_and_again_waits_twice_as_long_each_time_up_to_minutes() -> None:
    node = Watched()
    node.serve(10)
    assert [node.lose() for _ in range(9)] == [3, 6, 12, 24, 48, 96, 192, 300, 300]


def test_an_orderly_stop_or_a_quiet_while_ends_that() -> None:
    node = Watched()
    node.serve(10)
    assert [node.lose() for _ in range(3)] == [3, 6, 12]
    node.serve(1, Stage.LEAVES)
    assert [node.lose() for _ in range(3)] == [3, 6, 12]
    node.serve(900)
    assert node.lose() == 3
