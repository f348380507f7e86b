"""What the bridge has seen, and whether Redis can go.

`Results` collects it, with times of the event loop. A report has the wall clock's. cli/bridge.py makes sentences of it.
"""

from __future__ import annotations

from collections import Counter
from datetime import UTC, datetime, timedelta
from math import exp2, log2
from typing import Any

from riverbus.bridge.echoes import Copy, Echoes
from riverbus.bridge.redis_clients import StillAtRedis

CHANNELS_NAMED_MAX = 1000  # with differences; those of further channels are counted together
BLIND_MAX = 1000  # spans that are remembered one by one; then the last one grows
STEPS_PER_DOUBLE = 16  # delays are counted in steps: each is 4 % longer than the one before
CLIENTS_SHOWN_MAX = 100


class Direction:
    """The counts, delays and losses of the messages that are mirrored to one side."""

    def __init__(self) -> None:
        self.echoes = Echoes()
        self.mirrored = 0
        self.repeated = 0  # sent again after a lost connection: some may have come twice
        self._delays: Counter[int] = Counter()  # by step, so its size does not depend on the number of messages
        self.differences: dict[bytes, Counter[str]] = {}  # by channel, how many messages are missing, and why

    def on_echo(self, copy: Copy, now: float) -> None:
        self.mirrored += 1
        self._delays[round(log2(max(now - copy.heard_at, 1e-6)) * STEPS_PER_DOUBLE)] += 1

    def _delay_ms(self, share: float) -> float | None:
        """How long this share of the messages took at most, to within 4 %."""
        left = self._delays.total() * share
        for step in sorted(self._delays):
            left -= self._delays[step]
            if left <= 0:
                return round(exp2(step / STEPS_PER_DOUBLE) * 1000, 2)
        return None

    def on_missing(self, channel: bytes, reason: str, count: int = 1) -> None:
        if channel not in self.differences and len(self.differences) >= CHANNELS_NAMED_MAX:
            channel = b"(other channels)"
        self.differences.setdefault(channel, Counter())[reason] += count

    @property
    def missing(self) -> int:
        return sum(reasons.total() for reasons in self.differences.values())

    def report(self) -> dict[str, Any]:
        return {
            "mirrored": self.mirrored,
            "under_way": self.echoes.due,
            "missing": self.missing,
            "out_of_order": self.echoes.out_of_order,
            "repeated": self.repeated,
            "delay_ms_p50": self._delay_ms(0.5),
            "delay_ms_p99": self._delay_ms(0.99),
            "differences": [
                {"channel": name_as_text(channel), "reasons": dict(reasons)}
                for channel, reasons in self.differences.items()
            ],
        }


class Results:
    def __init__(self, now: float, quiet_s: float, leaves_keys: bool = False) -> None:
        self.to_redis = Direction()
        self.to_riverbus = Direction()
        self.blind: list[tuple[datetime, datetime]] = []
        self.still_at_redis: StillAtRedis | None = None
        self.news_at = now  # when a client of Redis published last, or may have
        self._quiet_s = quiet_s
        self._leaves_keys = leaves_keys

    def on_blind(self, begun: float, ended: float, now: float) -> None:
        """Records that Redis was not heard between these two times of the loop."""
        self.news_at = max(self.news_at, ended)
        span = (_wall(begun, now), _wall(ended, now) + timedelta(milliseconds=1))  # reports leave out microseconds
        if len(self.blind) == BLIND_MAX:
            span = (self.blind.pop()[0], span[1])
        self.blind.append(span)

    @property
    def is_clean(self) -> bool:
        """True if no message is missing or out of order, and Redis was heard all the time."""
        return not self.blind and not any(
            direction.missing or direction.echoes.out_of_order for direction in (self.to_redis, self.to_riverbus)
        )

    def report(self, now: float, problems: list[str]) -> dict[str, Any]:
        """Builds the bridge's report, with the verdict whether Redis can go.

        `problems` says what does not work at the moment.
        """
        quiet_s = now - self.news_at
        is_nobody_left = self.still_at_redis is not None and self.still_at_redis.is_nobody
        found = self.still_at_redis or StillAtRedis([], [], problem="not checked yet")
        is_kept_by_keys = found.keys != 0 and not self._leaves_keys
        return {
            "at": _text(_wall(now, now)),
            "problems": problems,
            "to_riverbus": self.to_riverbus.report(),
            "to_redis": self.to_redis.report(),
            "blind": [{"from": _text(begun), "until": _text(ended)} for begun, ended in self.blind],
            "at_redis": {
                "subscribers": [each._asdict() for each in found.subscribers[:CLIENTS_SHOWN_MAX]],
                "subscriber_count": len(found.subscribers),
                "publishers": [each._asdict() for each in found.publishers[:CLIENTS_SHOWN_MAX]],
                "publisher_count": len(found.publishers),
                "other_count": found.others,
                "collection_commands": list(found.collection_commands),
                "key_commands": list(found.key_commands),
                "keys": found.keys,
                "is_kept_by_keys": is_kept_by_keys,
                "has_call_counts": found.has_call_counts,
                "listened_to": found.listened,
                "problem": found.problem,
                "quiet_s": round(quiet_s, 1),
                "quiet_wanted_s": self._quiet_s,
            },
            "is_clean": self.is_clean,
            "redis_can_go": quiet_s >= self._quiet_s and is_nobody_left and not is_kept_by_keys and not problems,
        }


def name_as_text(name: bytes) -> str:
    """A name for people and JSON: bytes that are not UTF-8 are written as \\xff."""
    return name.decode(errors="backslashreplace")


def _wall(at: float, now: float) -> datetime:
    """The wall clock's time of a time of the loop."""
    return datetime.fromtimestamp(datetime.now(UTC).timestamp() - (now - at), UTC)


def _text(at: datetime) -> str:
    return at.isoformat(timespec="milliseconds")
