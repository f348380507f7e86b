"""How long a command may wait for its shard. Nodes and gateways decide it alike, once a tick.

While a majority is in reach, a missing leader is only a pause: commands wait for `wait_s`. A process that is cut off
fails them after COMMAND_DEADLINE_S instead, so that its clients can go elsewhere.
"""

from __future__ import annotations

from math import inf

from riverbus import limits


class Deadline:
    """A process counts as cut off after `cut_off_s` without a majority. A shorter loss is a link that is made anew."""

    def __init__(self, cut_off_s: float) -> None:
        self.wait_s = limits.FAILOVER_WAIT_S
        self.cut_off_s = cut_off_s
        self.is_cut_off = False
        self.too_old = -inf  # a command that was submitted at or before this time has waited long enough
        self.reached_at = -inf  # when it last had a majority
        self._ticked_at, self._woke_at = inf, -inf

    def on_tick(self, now: float, has_majority: bool) -> None:
        # A process that has just started, or was frozen, has yet to make its links. Its cluster is not to blame.
        if self.reached_at == -inf:
            self.reached_at = now + limits.RELINK_S - self.cut_off_s
        if now - self._ticked_at > limits.CLOCK_GAP_S:
            self._woke_at = now
        self._ticked_at = now
        if has_majority:
            self.reached_at = now
        if now < self._woke_at + limits.RELINK_S:
            self.is_cut_off, self.too_old = False, -inf
            return
        self.is_cut_off = now - self.reached_at >= self.cut_off_s
        self.too_old = now - (limits.COMMAND_DEADLINE_S if self.is_cut_off else self.wait_s)
