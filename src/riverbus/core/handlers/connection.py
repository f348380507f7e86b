"""Handles commands about the connection and the node: HELLO, AUTH, PING, RESET, CLIENT, INFO and TIME."""

from __future__ import annotations

from riverbus import commands
from riverbus.commands import name_of
from riverbus.core.handlers import info as introspection
from riverbus.core.handlers.reads import after_reports
from riverbus.core.handlers.users import log_in
from riverbus.core.local.state import next_time_us
from riverbus.core.loop.steps import NOTHING
from riverbus.core.model import refusals
from riverbus.core.model.counters import PROTOCOL_ERROR
from riverbus.core.model.eviction import NO_TOUCH
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session, client_line
from riverbus.limits import HELLO_SUBSCRIPTIONS_MAX
from riverbus.messages import OK, Reply, Status, Verbatim

PONG = Status("PONG")


def answered(session: Session, command: commands.Answered) -> Reply:
    if command.command == "watch" and session.pipeline.execution is None:  # the parser has refused it for its size
        session.is_watch_refused = True
    return command.reply


def described(_: Session, command: commands.Described) -> Reply:
    return command.make(*command.arguments)


def malformed(session: Session, command: commands.Malformed) -> Reply:
    session.close_when_answered(PROTOCOL_ERROR)
    return command.reply


def hello(session: Session, command: commands.Hello) -> Reply:
    """Handles HELLO: logs in, sets the name, and switches the protocol (https://redis.io/commands/hello)."""
    if command.password is not None:
        return log_in(session, command.user, command.password, b"HELLO", lambda: _greet(session, command))
    return _greet(session, command)


def _greet(session: Session, command: commands.Hello) -> Reply:
    """Sets the name and the protocol that HELLO asks for, and returns the server's properties, or a refusal."""
    if not session.is_authenticated:
        return refusals.HELLO_NO_AUTH
    is_change = command.version not in (None, session.protocol)
    if is_change and sum(map(len, session.subscribed.values())) > HELLO_SUBSCRIPTIONS_MAX:
        return refusals.HELLO_MANY_SUBSCRIPTIONS
    if command.name is not None and (refusal := session.registry.durable.rename(session, command.name)) is not None:
        return refusal
    if command.version is not None:
        session.use_protocol(command.version)
    return {
        b"server": b"redis",
        b"version": introspection.REDIS_VERSION.encode(),
        b"proto": session.protocol,
        b"id": session.id,
        b"mode": b"sentinel" if session.registry.is_sentinel else b"standalone",
        b"role": b"master",
        b"modules": [],
    }


def auth(session: Session, command: commands.Auth) -> Reply:
    if command.user is None and session.registry.users.is_passwordless():
        return refusals.AUTH_WITHOUT_USERS
    return log_in(session, command.user, command.password, b"AUTH", lambda: OK)


def ping(session: Session, command: commands.Ping) -> Reply:
    if session.protocol == 2 and session.is_subscriber:
        return [b"pong", command.text or b""]
    return PONG if command.text is None else command.text


def select(session: Session, command: commands.Select) -> Reply:
    session.database = command.number
    session.pipeline.update_ordinary()
    return OK


def quit_(session: Session, _: commands.Quit) -> Reply:
    if session.durable is not None:  # a message that comes now would reach the client with the reply, and again later
        session.unsubscribe_all()
    session.close_when_answered(None)
    return OK


def reset(session: Session, command: commands.Reset) -> Reply:
    if not session.unsubscribe_all():
        session.pipeline.go_on_with([command])
        return NOTHING
    if session.durable is not None:
        session.durable.give_back()
    session.forget_client()
    return Status("RESET")


def time(session: Session, _: commands.Time) -> Reply:
    return time_reply(session.registry)


def time_reply(registry: Registry) -> Reply:
    seconds, micros = divmod(next_time_us(registry), 1_000_000)
    return [b"%d" % seconds, b"%d" % micros]


def info(session: Session, command: commands.Info) -> Reply:
    registry, database = session.registry, session.database
    return after_reports(session, lambda: Verbatim(introspection.info_text(registry, command.sections, database)))


# --- CLIENT -----------------------------------------------------------------------------------------------------------


def set_name(session: Session, command: commands.ClientSetName) -> Reply:
    return session.registry.durable.rename(session, command.name) or OK


def get_name(session: Session, _: commands.ClientGetName) -> Reply:
    return session.name or None


def set_info(session: Session, command: commands.ClientSetInfo) -> Reply:
    session.library[command.attribute] = command.value
    return OK


def client_id(session: Session, _: commands.ClientId) -> Reply:
    return session.id


def client_info(session: Session, command: commands.ClientInfo) -> Reply:
    return Verbatim(client_line(session, name_of(command)) + "\n")


def client_reply(session: Session, command: commands.ClientReply) -> Reply:
    """Handles CLIENT REPLY, which turns the connection's replies on or off.

    ON answers; OFF and SKIP don't, and SKIP doesn't end OFF.
    """
    if command.mode == "on" or session.pipeline.reply_mode != "off":
        session.pipeline.reply_mode = command.mode
        session.pipeline.update_ordinary()
    return OK if command.mode == "on" else NOTHING


def client_flag(
    session: Session, command: commands.ClientNoEvict | commands.ClientNoTouch | commands.ReadOnly
) -> Reply:
    """Sets or clears a flag of the connection, which CLIENT LIST shows.

    Only NO-TOUCH changes what commands do: no client is evicted, and every node takes writes.
    """
    flag = {commands.ClientNoEvict: "e", commands.ClientNoTouch: NO_TOUCH, commands.ReadOnly: "r"}[type(command)]
    if command.on:
        session.flags.add(flag)
    else:
        session.flags.discard(flag)
    session.pipeline.update_direct()
    return OK


def tracking(session: Session, command: commands.ClientTracking) -> Reply:
    session.track(command.mode if command.on else None)
    return OK


def caching(session: Session, command: commands.ClientCaching) -> Reply:
    tracking = session.tracking
    if tracking is None:
        return refusals.NO_TRACKING
    if command.on is None:
        return refusals.SYNTAX_ERROR
    if tracking.mode != ("optin" if command.on else "optout"):
        return refusals.NO_OPTIN if command.on else refusals.NO_OPTOUT
    tracking.is_asked = True
    return OK


def tracking_info(session: Session, _: commands.ClientTrackingInfo) -> Reply:
    tracking = session.tracking
    if tracking is None:
        return {b"flags": frozenset((b"off",)), b"redirect": -1, b"prefixes": []}
    asked = {"optin": b"caching-yes", "optout": b"caching-no"}[tracking.mode] if tracking.is_asked else b""
    flags = frozenset(flag for flag in (b"on", tracking.mode.encode(), asked) if flag)
    return {b"flags": flags, b"redirect": 0, b"prefixes": []}


def maint_notifications(session: Session, command: commands.ClientMaintNotifications) -> Reply:
    """Notes whether the client wants the push MOVING before the node closes connections.

    See https://redis.io/docs/latest/develop/clients/sch/.
    """
    session.moving_endpoint = command.endpoint
    return OK
