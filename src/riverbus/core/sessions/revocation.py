"""Judges the commands that a connection has under way again, when its user's rights have changed.

A command is admitted when it starts, but may wait for a read index, the disk, or data. It would then show what was
written after the change. So a read is refused after all, and so is a command that blocks. A write that is submitted
keeps its result: it may have taken effect.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from riverbus.commands import BusSubscribe, Order, Subscribe, without_database
from riverbus.core.counters import USER_REVOKED

if TYPE_CHECKING:
    from riverbus.core.sessions.session import Session


def judge_unanswered(session: Session) -> None:
    if (rights := session.rights) is None:
        return
    for pending, command, is_alone in session.pipeline.unanswered():
        is_subscribing = isinstance(command, Subscribe | BusSubscribe)
        if not (is_subscribing or pending.order is Order.READ or (is_alone and pending.order is Order.WRITE)):
            continue
        if (denial := rights.denial(without_database(command))) is None:
            continue
        if is_subscribing:
            session.disconnect(None if session.is_closing else USER_REVOKED)
            return
        session.on_denied(denial, "toplevel")
        pending.refusal = denial.reply(session.user)
        if is_alone and session.blocked_read is not None:
            session.blocked_read.unblock(pending.refusal)
