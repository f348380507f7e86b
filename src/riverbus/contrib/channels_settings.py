"""The channel layer's settings, and how it reports lost messages."""

from __future__ import annotations

import logging
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Literal, NamedTuple

from riverbus import MessageId
from riverbus.quoting import escape_record

log = logging.getLogger("riverbus.contrib.channels")
log.addFilter(escape_record)


class Loss(NamedTuple):
    """A consumer will not get the messages of a source whose ids are in (after, until]."""

    source: str
    after: MessageId
    until: MessageId
    reason: Literal["trimmed", "expired", "unknown"]


class LayerGap(NamedTuple):
    """These channels will not get some messages with ids in (after, until].

    `group` is the group to which the messages were sent, or None if they were sent to the channels themselves. The
    reason is "trimmed" if the history no longer has them, and "expired" if nobody took them in time. It is "unknown" if
    a failover hides who took a message of a named channel.
    """

    group: str | None
    channels: tuple[str, ...]
    after: MessageId | None
    until: MessageId | None
    reason: Literal["trimmed", "expired", "unknown"]


OnGap = Callable[[LayerGap], Awaitable[None] | None]


def log_gap(gap: LayerGap) -> None:
    source = "their own messages" if gap.group is None else f"group {gap.group}"
    log.warning("%d channels lost messages of %s in (%s, %s]: %s", len(gap.channels), source, *gap[2:])


@dataclass(frozen=True)
class Settings:
    prefix: str
    expiry_s: float
    capacity: Callable[[str], int]
    on_gap: OnGap

    def alive_ms(self) -> int:
        """Messages sent before this time have expired."""
        return now_ms() - int(self.expiry_s * 1000)


def now_ms() -> int:
    return time.time_ns() // 1_000_000
