"""Implements the `app connections` report, which finds an app's connections by socket ID, user, member or channel.

The search scans all sessions in steps. An index would be faster, but would cost memory on every connection for a query
that is rarely made.
"""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice

import msgspec
from msgspec.structs import replace

from riverbus.core.delivery.reports import Given, ask_gateways, limit_of
from riverbus.core.loop.steps import Task
from riverbus.core.pusher.session import WebSession
from riverbus.limits import DEBUG_CHANNELS_SHOWN_MAX

REPORT = "app connections"


class FoundConnection(msgspec.Struct):
    socket_id: str
    process: str  # a node names only its gateway here
    address: str
    transport: str
    age_s: float
    user: str | None
    channels: list[str]
    members: dict[str, str]  # by channel
    stream: str | None = None  # the one that it reads


class Connections(msgspec.Struct):
    count: int
    connections: list[FoundConnection]  # the newest first


def report(sessions: Mapping[str, WebSession], given: Given) -> Task[Connections]:
    """Finds an app's connections at this process and its gateways.

    `given` has `app`, and perhaps `match`, `channel` and `limit`. Raises ValueError.
    """
    limit, match, channel = limit_of(given), given.get("match", ""), given.get("channel", "")
    found = Connections(0, [])
    for session in reversed(list(sessions.values())):
        yield 2 + len(session.member_of) // 16
        if session.app.id == given.get("app") and not session.is_closed and _matches(session, match, channel):
            found.count += 1
            if len(found.connections) < limit:
                found.connections.append(_row(session))
                yield 10 + len(found.connections[-1].channels)
    for _, name, theirs in (yield from ask_gateways(REPORT, given, Connections)):
        found.count += theirs.count
        found.connections = newest(
            [*found.connections, *[replace(it, process=name) for it in theirs.connections]], limit
        )
        yield limit
    return found


def newest(connections: list[FoundConnection], limit: int) -> list[FoundConnection]:
    return sorted(connections, key=lambda each: each.age_s)[:limit]


def _matches(session: WebSession, match: str, channel: str) -> bool:
    if channel and session.app.prefix + channel.encode() not in session.subscribed["bus"]:
        return False
    return match in ("", session.socket_id, session.app_user) or match.encode() in session.member_of.values()


def _row(session: WebSession) -> FoundConnection:
    skipped, age_s = len(session.app.prefix), round(session.backend.time() - session.began_at, 1)
    members = ((channel[skipped:].decode(), member.decode()) for channel, member in session.member_of.items() if member)
    channels = [channel[skipped:].decode() for channel in islice(session.subscribed["bus"], DEBUG_CHANNELS_SHOWN_MAX)]
    shown = dict(islice(members, DEBUG_CHANNELS_SHOWN_MAX))
    user = session.app_user or None
    stream = session.stream or None
    return FoundConnection(
        session.socket_id, "", session.address, session.transport, age_s, user, channels, shown, stream
    )
