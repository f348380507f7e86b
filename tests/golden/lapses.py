"""Durable cursors that lapse in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import DurableOpen, DurableTarget

_TARGETS = (DurableTarget("channel", b"lapsing"), DurableTarget("pattern", b"lapsing.*"))
LAPSES = (
    DurableOpen(b"default", b"late", 1, 1, _TARGETS),  # they have expired by the next entry
    DurableOpen(b"default", b"late", 2, 600_000, _TARGETS),
)
