"""Makes room for a web client at a full node, by disconnecting a client of the app that has the most connections.

A connection needs a file descriptor, so no app can go beyond the limit, as it briefly may with memory. Instead, a new
client *displaces* the newest client of the largest app, if that app would still have at least as many connections as
the newcomer's app. An app below its equal share is therefore always admitted, and never displaced. For example, if app
A has all 100 connections, app B can take up to 50 of them.

The displaced client receives code 4100, after which a Pusher client backs off and reconnects. With workers, the counts
are those of the whole node, and the client may be at another worker (shared_limits.py).
"""

from __future__ import annotations

from itertools import islice
from typing import TYPE_CHECKING

from riverbus.core.model.counters import WEB_FULL
from riverbus.core.pusher.shared_limits import DISPLACED
from riverbus.messages.pusher import App, BadRequest, failure_of
from riverbus.messages.refusals import Cause

if TYPE_CHECKING:
    from riverbus.core.pusher.service import PusherService


def larger_app(pusher: PusherService, app: App, must_be_here: bool = False) -> App | None:
    """Returns the app that has to make room for a client of `app`, or None if that client must be refused.

    With `must_be_here`, only a connection of this process helps.
    """
    own = pusher.connections_of(app.id)
    if 2 * own >= pusher.connection_count:  # the usual refusal, for which the other apps need not be counted
        return None
    ids = [it for it, traffic in pusher.traffic.items() if traffic.connected] if must_be_here else pusher.by_id
    largest = max(ids, key=pusher.connections_of, default=app.id)
    return pusher.by_id.get(largest) if pusher.connections_of(largest) > own + 1 else None


def displace(pusher: PusherService, app: App) -> None:
    """Ends one connection of an app: in this process if it has any, and otherwise at another worker."""
    if pusher.traffic[app.id].connected:
        displace_here(pusher, app.id, 1)
    else:
        pusher.tally.note(DISPLACED, app.id, 1)


def displace_here(pusher: PusherService, app_id: str, count: int, _now: float = 0) -> None:
    """Ends an app's newest connections in this process. They stop counting at once."""
    if (app := pusher.by_id.get(app_id)) is None:
        return
    reason = Cause.NODE_NEARLY_FULL()
    staying = (it for it in reversed(pusher.sessions_of(app)) if not it.is_closing and not it.is_cut_off)
    sessions = list(islice(staying, count))
    for session in sessions:
        session.send_away(failure_of(reason))
        session.close_without_backlog()
    polls = (it for it in reversed(pusher.holders.readers) if it.is_connection_of(app_id))
    for reader in list(islice(polls, count - len(sessions))):
        reader.send_away(WEB_FULL, BadRequest(reason))
