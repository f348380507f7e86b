"""Measures the event loop time spent on load-dependent work: applying entries, feeding gateways and running scripts.

Plain utilization would be misleading. A node commits as often as it can, so the fixed cost of commits fills the loop
even under light load. Each measurement therefore counts only the time that exceeds an allowance for the fixed cost. The
allowances are too high for a faster machine, but that matters little, because a node near its capacity processes few,
large entries.

Callers read the clock before and after a whole entry, frame or draft, and update the sums directly to save a Python
call. No decision in the core depends on the sums.
"""

from __future__ import annotations

from collections.abc import Callable

ENTRY_FIXED_S = 100e-6  # applying an entry with one short message
FEED_FIXED_S = 50e-6  # reading, filling or sending one gateway's frame with such a message
DRAFT_FIXED_S = 200e-6  # making a draft, and encoding its effects


class LoopMeter:
    def __init__(self) -> None:
        self.clock: Callable[[], float] = float  # always 0, until the runtime sets the thread's processor time
        self.applying_s = 0.0
        self.feeding_s = 0.0
        self.scripts_s = 0.0

    def totals(self) -> dict[str, float]:
        """Returns the seconds that the event loop has spent applying entries, feeding gateways and running scripts.

        The keys are those of `LOOP_REMEDIES` (model/budgets.py).
        """
        return {"applying": self.applying_s, "feeding": self.feeding_s, "scripts": self.scripts_s}
