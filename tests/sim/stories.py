"""Directed stories for the seeded bugs that a random seed would rarely show. They need no stored seed."""

from unittest.mock import patch

from riverbus.sim.scenario import Story
from riverbus.sim.scripts import Paced


class Broken(AssertionError):
    """A story has shown something wrong. No other exception counts as finding a bug."""


def expect(found, wanted):
    if found != wanted:
        raise Broken(f"{found!r} is not {wanted!r}")


class Stage:
    """A cluster with three clients: `lea` is at the leader of shard 0, and `ann` and `bob` are at its followers."""

    def __init__(self):
        self._story = Story()
        self.runs = []  # for each run of a script: "draft" or "slow path"

    def begin(self, settings="nodes=3"):
        self._story.carry_out(f"cluster {settings}")
        self.world = self._story.world
        self.leader = self.world.leader_of(0, self.world.nodes)
        self.followers = [node for node in self.world.nodes if node is not self.leader] or [self.leader]
        self.play(f"lea @{self.leader.id}", f"ann @{self.followers[0].id}", f"bob @{self.followers[-1].id}")

    def play(self, *steps):
        """Carries out the steps of a scenario, and returns the replies that the last one shows."""
        for step in steps:
            lines = self._story.carry_out(step)
            expect(self.world.observed(), [])
        return " ".join(line.removeprefix("(integer) ") for line in lines if not line.startswith("(after"))

    def key_beside(self, key):
        """Returns a key of another shard."""
        return next(name for name in "abcdefgh" if self.world.shard_of(name) != self.world.shard_of(key))

    def slow_down_commits(self):
        self.play(*[f"disk {node.id} slow" for node in self.world.nodes])

    def perform(self, story):
        """Plays a story. Raises Broken."""
        run = Paced.run

        def counted(interpreter, script, caller):
            self.runs.append("draft" if script.is_urgent else "slow path")
            return run(interpreter, script, caller)

        with patch.object(Paced, "run", counted):
            story(self)
        self._story.end()
