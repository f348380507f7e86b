"""Copies a connection's state between a gateway's session and its proxy at the home."""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.core.access.rules import bytes_of, text_of
from riverbus.messages.feed import ClientState

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session


def state_of(session: Session) -> ClientState:
    return ClientState(
        bytes_of(session.user),
        session.is_authenticated,
        3 if session.protocol == 3 else 2,
        session.database,
        session.name,
        dict(session.library),
        sorted(session.flags),
        session.moving_endpoint,
        session.user_created,
    )


def adopt(session: Session, state: ClientState) -> None:
    """The connection ends if its user has been deleted meanwhile, even if there is a new one of that name."""
    session.use_protocol(state.protocol)
    session.is_authenticated = state.is_authenticated
    if (name := text_of(state.user)) != session.user or state.user_created != session.user_created:
        session.take_user(name)
    if state.user_created is not None:
        session.user_created = state.user_created
    session.database, session.name, session.library = state.database, state.name, dict(state.library)
    session.flags, session.moving_endpoint = set(state.flags), state.moving_endpoint
    if session.is_authenticated:
        session.renew_rights(is_forced=True)
    else:
        session.pipeline.update_plain()
