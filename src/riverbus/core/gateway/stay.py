"""Decides when an edge gives up its home: that is silent, behind, without a leader, or about to stop.

It counts ticks, not seconds. An edge that was stopped has heard nothing meanwhile, and its home is not to blame.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus import limits

if TYPE_CHECKING:
    from riverbus.core.gateway.forwarding import Forwarding

_LEADERLESS_TICKS = 30  # longer than any election: this home is cut off from the leader, and another may not be
_BEHIND_TICKS = 2  # a healthy follower catches up within so many ticks
_NAMES_PER_TICK = 2000  # a busy home learns at least so many of a new gateway's interests
_LEAVE_TICKS = 5  # an edge that leaves its home waits so long for forwarded commands
_STAY_TICKS = 10  # ... and it stays at least so long at one that was unfit from the start, as all may be


class Stay:
    """One link's time. Call `poll` or `check_only_home` at each tick; they return the reason to leave, or None."""

    def __init__(self, forwarding: Forwarding) -> None:
        self._forwarding = forwarding
        self.silent_ticks = 0  # each frame resets it
        self._ticks = self._leaderless_ticks = self._behind_ticks = self._leaving_ticks = 0

    def check_only_home(self) -> str | None:
        self.silent_ticks += 1
        return self._silence(limits.ONLY_HOME_SILENT_S)

    def poll(
        self, is_led: bool, is_unfit: bool, is_hurried: bool, is_behind: bool, is_writing: bool, unsent_names: int
    ) -> str | None:
        """`is_behind`: a new home says that it is catching up. `unsent_names`: the interests it may be learning.

        `is_hurried`: the home has no majority, and commands still wait for the edge to find one that has.
        """
        self._ticks += 1
        self.silent_ticks += 1
        self._leaderless_ticks = 0 if is_led else self._leaderless_ticks + 1
        self._behind_ticks = self._behind_ticks + 1 if is_behind else 0
        is_urgent = is_writing and self.silent_ticks > 1 and not self._forwarding.needs_home
        if reason := self._silence(limits.HOME_SILENT_WRITING_S if is_urgent else limits.HOME_SILENT_S):
            return reason
        if self._behind_ticks > _BEHIND_TICKS:
            return "the home is catching up"
        if self._leaderless_ticks > _LEADERLESS_TICKS + unsent_names // _NAMES_PER_TICK:
            return "the home is behind, or reaches no leader"
        if self._leaving_ticks or (is_unfit and (is_hurried or self._ticks > _STAY_TICKS)):
            self._forwarding.is_held, self._leaving_ticks = True, self._leaving_ticks + 1
            if self._leaving_ticks > _LEAVE_TICKS or not self._forwarding.is_busy:
                return "the home stops, or is cut off from its cluster"
        return None

    def _silence(self, most_s: float) -> str | None:
        return f"the home was silent for {most_s:g} s" if self.silent_ticks * limits.TICK_S > most_s else None
