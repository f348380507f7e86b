"""Seeded bugs of taking access away."""

from __future__ import annotations

from unittest.mock import patch

from riverbus.core.pusher import grants
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.user_connections import TERMINATED, AccessHolders
from tests.sim.mutants import Mutant

_CALLS: dict[str, object] = {"nodes": 3, "shards": 1, "has_withdrawals": True, "has_upgrade": False}


def old_signature_admits():
    return patch.object(AccessHolders, "is_outdated", lambda *_: False)


def old_token_admits():
    return patch.object(grants, "is_removed", lambda *_: False)


def removal_is_a_ban():
    return patch.object(WebSession, "withdraw", lambda session, _: session.end_access(TERMINATED))


WITHDRAWAL_MUTANTS = {
    "old signature admits again": Mutant(old_signature_admits, ("A5",), _CALLS),
    "old token admits again": Mutant(old_token_admits, ("A5",), _CALLS),
    "removal is a ban": Mutant(removal_is_a_ban, ("A6",), _CALLS),
}
