"""Applies a revocation of tokens. The table is core/access/revocations.py.

It is bounded, and is not charged to the shard's memory: a revocation must work when that is full.
"""

from __future__ import annotations

from riverbus import commands
from riverbus.core.state.keys.keyspace import Keyspace
from riverbus.limits import REVOCATIONS_MAX
from riverbus.messages import ErrorReply, Reply

_FULL = ErrorReply(f"ERR the tokens of {REVOCATIONS_MAX} users were revoked within a day: change the app's secret")


def revoke_tokens(space: Keyspace, command: commands.RevokeTokens) -> Reply:
    table = space.revocations
    table.expire(min(space.time_ms // 1000, command.until_s))  # one clock that is ahead drops no row
    if not table.has_room(command.app_id, command.user):
        return _FULL
    table.merge([command])
    return 1
