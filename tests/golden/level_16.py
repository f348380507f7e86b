"""The entries and frames that level 16 adds to `story.py`.

After a change, delete `level-16/` and run `python -m tests.golden.record level-16`. Once this level is released, never
change them: its stored set was made of them.
"""

from __future__ import annotations

from riverbus.commands import (
    Hook,
    HooksProgress,
    LevelSet,
    QueueHooks,
    RevokeTokens,
    StepClock,
    StreamTake,
    StreamWrite,
    WithdrawAccess,
    WriterTerms,
)
from tests.golden import table_shares, tenants, waiters

BACK_S = 7200
AHEAD_S = 1_700_000_000 + 3 * BACK_S
NEXT_HOOK = 87
PROGRESS = {7: True, 2**64 - 1: False}
OUTAGES = {2**64 - 1: 60_000}
FRAMES_OF_16 = waiters.FRAMES
ENTRIES_OF_16 = (
    LevelSet(16),
    RevokeTokens("16", "zoe", AHEAD_S),
    StepClock(2, -1000 * BACK_S),  # it moves all rows that are in the future
    WithdrawAccess("16", "zoe", AHEAD_S, "private-team"),
    StreamWrite(b"kept expiry", "create", ttl_s=30 * 86400),
    StreamTake(b"kept expiry", b"w1", WriterTerms(b"lease of 16"), is_default_ttl=True),
    QueueHooks((Hook("channel_occupied", b"16:room"),) * 3),
    HooksProgress((NEXT_HOOK,), ((NEXT_HOOK + 1, PROGRESS), (NEXT_HOOK + 9, PROGRESS)), OUTAGES),
    *tenants.TENANTS,
    *table_shares.ENTRIES,
)
