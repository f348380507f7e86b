"""Relates a shard's three kinds of time, which differ once the nodes' wall clocks have been corrected.

- The *log's time* is the timestamp of entries. It never decreases, and all stored deadlines and the IDs of published
  messages are in it. When the clocks are set forward, it jumps with them.
- The *time of day* is what the majority's clocks show. Clients send and receive it, for example in EXPIREAT and TIME.
  When the clocks are set back, the log's time cannot follow, and stays ahead of the time of day.
- The *steady time* is the log's time without its jumps, so a difference between two steady times is a real duration.

For example, if the clocks are set back by one hour and then forward by three, the log's time is first one hour ahead,
and then jumps by two hours. core/consensus/clocks.py decides on a step, and core/state/clock_steps.py applies it.
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus.commands.bounds import Count


class ClockSteps(NamedTuple):
    """The sum of all corrections of the clocks that a shard has followed."""

    taken: Count = 0  # the number of steps
    last_ms: Count = 0  # the log's time at the end of the last step
    jumped_ms: Count = 0  # the log's time minus the steady time
    ahead_ms: Count = 0  # the log's time minus the time of day

    def after(self, step_ms: int, time_ms: int) -> ClockSteps:
        """Returns the sum with one more step, taken at the log's time `time_ms`. A negative step goes back."""
        jump_ms = max(0, step_ms - self.ahead_ms)
        return ClockSteps(self.taken + 1, time_ms + jump_ms, self.jumped_ms + jump_ms, max(0, self.ahead_ms - step_ms))


NO_STEPS = ClockSteps()
