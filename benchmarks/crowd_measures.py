"""Computes the figures of the crowd benchmark from what the visitors, the backends and the proxy observed.

Nothing here relies on a statement of the servers. All times are seconds since the Unix epoch.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence, Set
from dataclasses import dataclass

Figures = dict[str, float]
_MAXIMA = ("leave_s", "kept_publish_s", "new_publish_s", "failover_publish_s")


@dataclass(frozen=True, slots=True)
class Absence:
    """The fields of `absence` in visitors/crowd.go."""

    address: str
    lost: float
    attempts: Sequence[Sequence[float]]
    back: float
    is_resumed: bool


@dataclass(frozen=True, slots=True)
class Publish:
    """The fields of `publish` in visitors/probes.go."""

    is_kept: bool
    began: float
    ended: float
    failures: int


@dataclass(frozen=True, slots=True)
class Episode:
    """One failure, and the return of the crowd. A rolling restart has an episode for each server."""

    failed: float
    available: float  # since when a server could accept the crowd; later than `failed` only if all servers were down
    ended: float
    displaced: Set[str]  # the addresses of the visitors who were connected to a failed server
    absences: Sequence[Absence]  # in the order in which they began
    publishes: Sequence[Publish]
    lost_redis_subscribers: int  # of healthy servers

    @property
    def missing(self) -> set[str]:
        """The visitors who are still away, or still connected to a failed server."""
        away = {absence.address for absence in self.absences if not absence.back}
        return away | (set(self.displaced) - {absence.address for absence in self.absences})

    @property
    def return_period(self) -> tuple[float, float]:
        """From the first attempt that could have succeeded until the last visitor is back, or the episode ends."""
        returns = [absence.back for absence in self.absences if absence.back]
        available = min([self.available, *returns])
        attempts = (attempt for absence in self.absences for attempt in absence.attempts)
        starts = (max(began, available) for began, ended in attempts if (ended or self.ended) >= available)
        return min(starts, default=self.failed), self.ended if self.missing else max(returns, default=self.ended)

    def figures(self) -> Figures:
        first_retry, back = self.return_period
        losses = Counter(absence.address for absence in self.absences)
        first_losses = {absence.address: absence.lost for absence in reversed(self.absences)}
        # A displaced visitor returns to a healthy server, so only the visitor's first disconnection is expected.
        bystanders = sum(count > (address in self.displaced) for address, count in losses.items())
        during = [publish for publish in self.publishes if publish.began >= first_retry]
        return {
            "displaced": len(self.displaced),
            "bystanders": bystanders + self.lost_redis_subscribers,
            "redis_bystanders": self.lost_redis_subscribers,
            "returned": len(losses.keys() - self.missing),
            "missing": len(self.missing),
            "resumed": sum(absence.is_resumed for absence in self.absences),
            "failed_attempts": sum(
                0 < ended != absence.back for absence in self.absences for _, ended in absence.attempts
            ),
            "leave_s": max(first_losses.get(address, self.ended) for address in self.displaced) - self.failed,
            "return_s": back - first_retry,
            "back_s": back - self.failed,
            "kept_publish_s": self._slowest([publish for publish in during if publish.is_kept], first_retry),
            "new_publish_s": self._slowest([publish for publish in during if not publish.is_kept], first_retry),
            "failed_publishes": sum(publish.failures > 0 for publish in during),
            "failover_publish_s": self._slowest([it for it in self.publishes if it.began < first_retry], self.ended),
        }

    def _slowest(self, publishes: Sequence[Publish], since: float) -> float:
        """If no publish began, all backends were still waiting for earlier publishes, and the whole period counts."""
        durations = ((publish.ended or self.ended) - publish.began for publish in publishes)
        return max(durations, default=self.ended - since)


def combined(episodes: Sequence[Figures], paced_per_s: float) -> Figures:
    """Returns the figures of a run: the worst waits of its episodes, and the sums of all other figures."""
    total = {name: (max if name in _MAXIMA else sum)(each[name] for each in episodes) for name in episodes[0]}
    rate = total["returned"] / total["return_s"]
    return total | {"paced_per_s": paced_per_s, "returned_per_s": rate, "share_of_paced": rate / paced_per_s}
