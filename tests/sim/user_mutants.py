"""Seeded bugs in the revocation of Redis users."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager
from unittest.mock import patch

from riverbus.core.model.counters import USER_REVOKED
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session
from tests.sim.gateway_mutants import QUIET
from tests.sim.mutants import Mutant

REVOKING = {**QUIET, "has_revoked_users": True, "publishes_per_s": 5.0, "gateway_fault_kinds": ()}


def revoked_subscriber_stays() -> AbstractContextManager[None]:
    return patch.object(Session, "_may_listen", lambda *_: True)


def connection_keeps_its_rights() -> AbstractContextManager[None]:
    """A connection keeps the restrictions with which it has logged in."""
    take_rights = Session._take_rights
    return patch.object(Session, "_take_rights", lambda session, rights: take_rights(session, session.rights or rights))


@contextmanager
def every_user_is_disconnected() -> Iterator[None]:
    """A change of one user ends the connections of the other stored users too."""
    renew_rights = Registry.renew_rights

    def disconnecting(registry: Registry, *arguments: object, **options: object) -> None:
        renew_rights(registry, *arguments, **options)
        for session in [each for each in registry.by_id.values() if each.user.endswith("bystander")]:
            session.disconnect(USER_REVOKED)

    with patch.object(Registry, "renew_rights", disconnecting):
        yield


USER_MUTANTS: dict[str, Mutant] = {
    "revoked subscriber stays": Mutant(revoked_subscriber_stays, ("A5",), REVOKING),
    "connection keeps its rights": Mutant(connection_keeps_its_rights, ("A5",), REVOKING),
    "every user is disconnected": Mutant(every_user_is_disconnected, ("A6",), REVOKING),
}
