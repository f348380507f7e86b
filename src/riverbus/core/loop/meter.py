"""Sums the event loop's time for the work that grows with the load: applying, feeding gateways, and scripts.

A node commits as often as it can, so the fixed cost of commits fills the loop even at a low load. Each measurement
therefore counts only what exceeds an allowance for that cost. On a faster machine the allowances are too high, which
matters little: near its limit a node has few, large entries.

Callers read the clock around a whole entry, frame or draft, and add to the sums themselves, which saves a Python call.
No decision of the core depends on the sums.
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
