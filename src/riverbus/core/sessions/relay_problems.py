"""Stores the problems that outbox relays report, so that the node can show each problem as a warning.

Problems are not replicated, because a relay repeats its report to whichever node it is connected to, for as long as the
problem lasts.
"""

from __future__ import annotations

from riverbus import limits
from riverbus.quoting import escaped

RELAY_OF = "relay of the outbox "  # the prefix of a warning's subject
KEPT_S = 30.0  # longer than one failing attempt of a relay takes


class RelayProblems:
    def __init__(self) -> None:
        self._by_outbox: dict[str, tuple[str, float]] = {}  # each problem, with the time at which it expires

    def report(self, outbox: str, problem: str, now: float) -> bool:
        """Stores a problem, or removes it if `problem` is empty. False if too many outboxes have one."""
        self._expire(now)
        self._by_outbox.pop(outbox, None)
        if problem:
            if len(self._by_outbox) >= limits.RECEIPTS_MAX:
                return False
            self._by_outbox[outbox] = problem, now + KEPT_S
        return True

    def warnings(self, now: float) -> dict[str, str]:
        self._expire(now)
        return {
            RELAY_OF + escaped(outbox): escaped(f"a relay of the outbox {outbox} reports: {problem}")
            for outbox, (problem, _) in self._by_outbox.items()
        }

    def _expire(self, now: float) -> None:
        self._by_outbox = {outbox: each for outbox, each in self._by_outbox.items() if each[1] > now}
