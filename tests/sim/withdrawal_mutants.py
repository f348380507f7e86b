"""Seeded bugs of taking access away."""

from __future__ import annotations

from unittest.mock import patch

from riverbus.core.access.revocations import Revocations
from riverbus.core.access.tokens import Grant
from riverbus.core.pusher import grants
from riverbus.core.pusher.session import WebSession
from riverbus.core.pusher.unidentified import UnidentifiedSessions
from riverbus.core.pusher.user_connections import TERMINATED, AccessHolders
from riverbus.messages.pusher import App
from riverbus.messages.revocations import EVERYTHING
from tests.sim.mutants import Mutant

_CALLS: dict[str, object] = {"nodes": 3, "shards": 1, "has_withdrawals": True, "has_upgrade": False}


def old_signature_admits():
    return patch.object(AccessHolders, "is_outdated", lambda *_: False)


def old_token_admits():
    return patch.object(grants, "is_removed", lambda *_: False)


def unidentified_subscribers_stay():
    return patch.object(UnidentifiedSessions, "remove_from", lambda *_: None)


def old_token_without_user_admits():
    return patch.object(grants, "outdated_reason", lambda *_: None)


def identified_bystanders_reconnect():
    def identify(holders: AccessHolders, session: WebSession, user: str) -> bool:
        holders.unidentified.add(session)
        with patch.object(UnidentifiedSessions, "discard", lambda *_: None):
            return original(holders, session, user)

    original = AccessHolders.identify
    return patch.object(AccessHolders, "identify", identify)


def ban_reaches_the_unidentified():
    def withdraw(holders: AccessHolders, app: App, user: str, scope: str, stamp: float) -> None:
        original(holders, app, user, scope, stamp)
        if scope == EVERYTHING:
            for session in list(holders.unidentified._sessions[app.id]):
                holders.unidentified.turn_away(session, scope)

    original = AccessHolders.withdraw
    return patch.object(AccessHolders, "withdraw", withdraw)


def ban_outdates_tokens_without_a_user():
    def predates_removal(grant: Grant, table: Revocations, name: str) -> bool:
        return original(grant, table, name) or original(grant, table, EVERYTHING)

    original = Grant.predates_removal
    return patch.object(Grant, "predates_removal", predates_removal)


def removal_is_a_ban():
    return patch.object(WebSession, "withdraw", lambda session, _: session.end_access(TERMINATED))


WITHDRAWAL_MUTANTS = {
    "old signature admits again": Mutant(old_signature_admits, ("A5",), _CALLS),
    "old token admits again": Mutant(old_token_admits, ("A5",), _CALLS),
    "unidentified subscribers stay": Mutant(unidentified_subscribers_stay, ("A5",), _CALLS),
    "old token without a user admits again": Mutant(old_token_without_user_admits, ("A5",), _CALLS),
    "identified bystanders reconnect": Mutant(identified_bystanders_reconnect, ("A6",), _CALLS),
    "ban reaches the unidentified": Mutant(ban_reaches_the_unidentified, ("A6",), _CALLS),
    "ban outdates tokens without a user": Mutant(ban_outdates_tokens_without_a_user, ("A6",), _CALLS),
    "removal is a ban": Mutant(removal_is_a_ban, ("A6",), _CALLS),
}
