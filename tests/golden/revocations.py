"""Revoked tokens in `story.py`. Stored sets were made of this: never change it."""

from __future__ import annotations

from riverbus.commands import RevokeTokens, WithdrawAccess

_NOW_S = 1_800_000_000
REVOCATIONS = (
    RevokeTokens("1", "ann", _NOW_S),
    RevokeTokens("shop", "ann", _NOW_S + 1),
    RevokeTokens("1", "ann", _NOW_S + 2),
    RevokeTokens("shop", "ann", _NOW_S),  # from a node whose clock is behind
)
REVOKED = [("shop", "ann", _NOW_S + 1), ("1", "ann", _NOW_S + 2)]
WITHDRAWALS = (  # from level 12 on
    WithdrawAccess("1", "ann", _NOW_S + 1, "private-team"),
    WithdrawAccess("1", "ann", _NOW_S, "*"),
    WithdrawAccess("1", "ann", _NOW_S, "private-team"),  # only its stamp rises
)
WITHDRAWN = [("1", "ann", _NOW_S, "*"), ("1", "ann", _NOW_S + 1, "private-team")]
