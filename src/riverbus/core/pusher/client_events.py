"""Client events: a web client sends them to the others in a channel, without a backend. They are in no history.

If a webhook wants them, they are delivered only after their hook is in the log (sightings.py).
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

import msgspec

from riverbus import limits
from riverbus.commands import Hook, Publish
from riverbus.core.model.counters import CLIENT_EVENTS_FAST, EVENT_LARGE
from riverbus.core.model.levels import AT_HOME
from riverbus.core.model.rules import NONE
from riverbus.core.ports.writes import Result, submit_one
from riverbus.core.pusher.hooks import wants
from riverbus.core.pusher.tally import spend
from riverbus.messages import BusError, Kind, NotAccepted
from riverbus.messages.pusher import ClientEvent, Event, Failure

if TYPE_CHECKING:
    from riverbus.core.pusher.members import Presence
    from riverbus.core.pusher.session import WebSession
    from riverbus.core.pusher.sightings import Sightings

_REFUSED = 4301


def pass_on(sightings: Sightings, presence: Presence, session: WebSession, said: ClientEvent) -> None:
    if (reason := _refusal(session, said)) is not None:
        _refuse(session, said, reason)
        return
    channel = session.app.prefix + said.channel.encode()
    member = session.member_of.get(channel)  # the client's user, if this is a presence channel
    user_id: int | str | None = member.decode() if member else None
    if member and session.backend.view.level >= AT_HOME:  # nodes of the release before read only text
        user_id = presence.signed_id(channel, member)
    payload = msgspec.json.encode(Event(said.event, said.data, session.socket_id, user_id))
    done = partial(_count, session, session.backend.time())
    if not wants(session.app, "client_event", channel):
        submit_one(session.backend, None, Publish(channel, Kind.PUBLISH, [payload]), done, ack=NONE)
        return
    text = bytes(said.data).decode(errors="replace")
    data = msgspec.Raw(text.encode()) if text.startswith('"') else text  # a webhook gets text, as clients do
    about: dict[str, object] = {"event": said.event, "data": data, "socket_id": session.socket_id}
    if member:
        about["user_id"] = member.decode()

    def on_logged(is_known: bool) -> None:
        if is_known:
            submit_one(session.backend, None, Publish(channel, Kind.PUBLISH, [payload]), done, ack=NONE)
        else:
            done(NotAccepted("the log did not take its hook"))
            _refuse(session, said, f"the log did not take {said.event} in time: nobody has it")

    if not sightings.add(Hook("client_event", channel, msgspec.json.encode(about)), on_logged):
        session.counters.drop(CLIENT_EVENTS_FAST, session.label)
        _refuse(session, said, "clients of this node send more client events than webhooks can take")


def _count(session: WebSession, began: float, result: Result) -> None:
    session.counters.count_publishes(1, session.backend.time() - began, isinstance(result, BusError))


def _refuse(session: WebSession, said: ClientEvent, reason: str) -> None:
    session.fail(Failure(_REFUSED, reason, channel=said.channel))


def _refusal(session: WebSession, said: ClientEvent) -> str | None:
    name = said.channel
    if not session.app.has_client_events:
        return "this app has no client events"
    if not name.startswith(("private-", "presence-")) or name.startswith("private-encrypted-"):
        return "client events are for private and presence channels, and not for encrypted ones"
    channel = session.app.prefix + name.encode()
    if channel not in session.subscribed["bus"] and (channel not in session.joining or name.startswith("presence-")):
        return f"this client is not subscribed to {name}"
    if len(said.event) > limits.WEB_EVENT_LENGTH_MAX:
        return f"an event's name has at most {limits.WEB_EVENT_LENGTH_MAX} characters"
    app = session.app
    if len(said.data) > app.data_max:
        session.counters.drop(EVENT_LARGE, session.label)
        return f"an event's data has at most {app.data_max} bytes"
    if (second := spend(session.second, app.client_events_per_second, session.backend.time())) is None:
        session.counters.drop(CLIENT_EVENTS_FAST, session.label)
        return f"a client may send {app.client_events_per_second} client events a second"
    session.second = second
    return None
