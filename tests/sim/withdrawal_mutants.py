"""Seeded bugs of taking access away."""

from __future__ import annotations

from unittest.mock import patch

from riverbus.core.pusher import grants
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.unidentified import UnidentifiedSessions
from riverbus.core.pusher.user_connections import TERMINATED, AccessHolders
from tests.sim.mutants import Mutant

_CALLS: dict[str, object] = {"nodes": 3, "shards": 1, "has_withdrawals": True, "has_upgrade": False}


def old_signature_admits():
    return patch.object(AccessHolders, "is_outdated", lambda *_: False)


def old_token_admits():
    return patch.object(grants, "is_removed", lambda *_: False)


def unidentified_subscribers_stay():
    return patch.object(UnidentifiedSessions, "withdraw", lambda *_: None)


def old_token_without_user_admits():
    return patch.object(grants, "outdated_reason", lambda *_: None)


def identified_bystanders_reconnect():
    def identify(holders: AccessHolders, session: WebSession, user: str) -> bool:
        holders.unidentified.add(session)
        with patch.object(UnidentifiedSessions, "discard", lambda *_: None):
            return original(holders, session, user)

    original = AccessHolders.identify
    return patch.object(AccessHolders, "identify", identify)


def removal_is_a_ban():
    return patch.object(WebSession, "withdraw", lambda session, _: session.end_access(TERMINATED))


WITHDRAWAL_MUTANTS = {
    "old signature admits again": Mutant(old_signature_admits, ("A5",), _CALLS),
    "old token admits again": Mutant(old_token_admits, ("A5",), _CALLS),
    "unidentified subscribers stay": Mutant(unidentified_subscribers_stay, ("A5",), _CALLS),
    "old token without a user admits again": Mutant(old_token_without_user_admits, ("A5",), _CALLS),
    "identified bystanders reconnect": Mutant(identified_bystanders_reconnect, ("A6",), _CALLS),
    "removal is a ban": Mutant(removal_is_a_ban, ("A6",), _CALLS),
}
