"""Checks the ID from which a subscriber resumes, because the data may have been rolled back since it was issued.

A rollback, such as to a snapshot of the host, leaves no trace in the log. The only evidence is a client that resumes
from an ID which the history lacks. A node that lags also lacks such an ID, so callers check again after a read index.

A program may also pass a time, such as `1700000000000-0`, to mean "since then". That matches no message although
nothing was lost. A rollback restarts the node or makes its clock jump, so the node can vouch for any time since the
last of those events. An earlier time is indistinguishable from the ID of a lost message, and is treated as one.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from riverbus.commands import whole_ms
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.messages import MessageId, is_made_up, is_time

if TYPE_CHECKING:
    from riverbus.core.delivery.subscriber import Subscriber
    from riverbus.core.ports.interfaces import History


def is_missing(history: History, channel: bytes, id_: MessageId) -> bool:
    """True if the ID could be that of a message, and the history lacks it."""
    return not is_time(id_) and not is_made_up(id_) and history.is_unknown(channel, id_)


def may_be_lost(session: Subscriber, channel: bytes, id_: MessageId, is_issued: bool = False) -> Task[bool]:
    """True if the history cannot vouch for the ID. `is_issued` says that the ID is known not to be a made-up time."""
    history, volume = session.backend.history, session.registry.reads.volume
    if not (yield from fetching(volume, partial(is_missing, history, channel, id_), is_patient=True)):
        return False
    is_time_unknown = partial(history.is_unknown, channel, whole_ms(id_.ms))
    return is_issued or (yield from fetching(volume, is_time_unknown, is_patient=True))
