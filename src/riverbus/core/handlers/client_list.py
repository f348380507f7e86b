"""CLIENT LIST, KILL and UNBLOCK, over the clients of a node and of all its gateways.

A gateway's client may have a proxy at the node. Only one of the two represents it: the proxy while it is pinned,
blocked or the one that asks, and otherwise the gateway's session. The node names those that gateways leave out.
"""

from __future__ import annotations

from functools import partial

import msgspec

from riverbus import limits
from riverbus.commands import ClientKill, ClientList, ClientUnblock
from riverbus.core.access.rules import bytes_of, one_line, text_of
from riverbus.core.delivery.reports import Given, as_given, ask_gateways, from_given
from riverbus.core.handlers.reads import by_inquiring
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.refusals import NO_SUCH_CLIENT, UNBLOCKED
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session, client_line
from riverbus.messages import NULL_ARRAY, OK, ErrorReply, Reply, Verbatim

_LIST, _KILL, _UNBLOCK = "client list", "client kill", "client unblock"
_PAGE_BYTES = limits.MIB  # of a gateway's lines in one answer
_WAIT_S = 2.0  # no other node waits for this one, and a busy worker's clients should not be missing
_CLIENT_US = 20


class _Listing(msgspec.Struct):
    command: ClientList
    asker: int
    spared: set[int]
    after: int = 0  # the last id of the page before


class _Lines(msgspec.Struct):
    lines: dict[int, bytes] = {}
    has_more: bool = False


class _Killing(msgspec.Struct):
    command: ClientKill
    killer: int
    spared: set[int]


class _Unblocking(msgspec.Struct):
    command: ClientUnblock


def add_reports(registry: Registry) -> None:
    """Lets a gateway answer its home's questions for CLIENT LIST, KILL and UNBLOCK."""
    registry.reports.add(_LIST, partial(_report_lines, registry))
    registry.reports.add(_KILL, partial(_report_killed, registry))
    registry.reports.add(_UNBLOCK, lambda given: _unblock(registry, from_given(given, _Unblocking).command))


def _representatives(asker: Session) -> tuple[list[Session], set[int]]:
    """Returns the sessions that CLIENT LIST and KILL cover at this node, and the ids of those that are proxies.

    A proxy runs commands for a gateway's client. It is included only if it has the client's state, blocks, or is
    `asker`. Otherwise the gateway reports that client.
    """
    sessions = asker.registry.by_id.values()
    own = [it for it in sessions if not it.is_proxy or it.is_pinned or it.is_waiting or it is asker]
    return own, {each.id for each in own if each.is_proxy}


def _type_of(session: Session) -> str:
    return "pubsub" if session.is_subscriber else "normal"


# --- CLIENT LIST ------------------------------------------------------------------------------------------------------


def client_list(session: Session, command: ClientList) -> Reply:
    """Handles CLIENT LIST, for the node and its gateways.

    It covers the clients that the node has now, even if the task runs later.
    """
    own, spared = _representatives(session)
    return by_inquiring(session, _listed(own, _Listing(command, session.id, spared)))


def _listed(own: list[Session], listing: _Listing) -> Steps:
    """Returns the reply to CLIENT LIST: the lines of these sessions, and those that the gateways report."""
    lines = (yield from _lines(own, listing, None)).lines
    size = sum(map(len, lines.values()))
    pages = yield from ask_gateways(_LIST, as_given(listing), _Lines, wait_s=_WAIT_S)
    while pages and size <= limits.OUTBOX_REPLIES_BYTES_MAX:  # a longer reply is refused
        origin, _, page = pages.pop(0)
        lines |= page.lines
        size += sum(map(len, page.lines.values()))
        if page.has_more:
            listing.after = max(page.lines)
            pages[:0] = yield from ask_gateways(_LIST, as_given(listing), _Lines, (origin,), _WAIT_S)
    ids = lines if listing.command.ids is None else [id_ for id_ in listing.command.ids if id_ in lines]
    return Verbatim(text_of(b"".join([lines[id_] for id_ in ids])))


def _report_lines(registry: Registry, given: Given) -> Task[_Lines]:
    listing = from_given(given, _Listing)
    ids = sorted(id_ for id_ in registry.by_id if id_ > listing.after and id_ not in listing.spared)
    return _lines([registry.by_id[id_] for id_ in ids], listing, _PAGE_BYTES)


def _lines(sessions: list[Session], listing: _Listing, most_bytes: int | None) -> Task[_Lines]:
    """Returns the CLIENT LIST lines of the sessions that match, until they exceed `most_bytes`."""
    ids, type_ = listing.command
    found = _Lines()
    size = 0
    if ids is not None:
        wanted = set(ids)
        sessions = [each for each in sessions if each.id in wanted]
    for each in sessions:
        if each.is_closed or type_ not in (None, _type_of(each)):
            continue
        if most_bytes is not None and size > most_bytes:
            found.has_more = True
            break
        found.lines[each.id] = line = _line(each, listing)
        size += len(line)
        yield _CLIENT_US
    return found


def _line(session: Session, listing: _Listing) -> bytes:
    return bytes_of(client_line(session, "client|list" if session.id == listing.asker else session.last_command) + "\n")


# --- CLIENT KILL ------------------------------------------------------------------------------------------------------


def client_kill(session: Session, command: ClientKill) -> Reply:
    """Handles CLIENT KILL, for the node and its gateways.

    It covers the clients that the node has now, even if the task runs later.
    """
    if command.user is not None and session.registry.users.get(text_of(command.user)) is None:
        return ErrorReply(f"ERR No such user '{one_line(text_of(command.user))}'")
    own, spared = _representatives(session)
    killing = _Killing(command, session.id, spared)
    meant = [each for each in own if _is_meant(each, killing)]
    return by_inquiring(session, _killed(session, meant, killing), is_alone=True)


def _killed(session: Session, meant: list[Session], killing: _Killing) -> Steps:
    count = yield from _kill([each for each in meant if each is not session])
    count += sum(more for _, _, more in (yield from ask_gateways(_KILL, as_given(killing), int, wait_s=_WAIT_S)))
    if session in meant and not session.is_closed:
        session.close_when_answered()
        count += 1
    if killing.command.old_form:
        return OK if count else NO_SUCH_CLIENT
    return count


def _report_killed(registry: Registry, given: Given) -> Task[int]:
    killing = from_given(given, _Killing)
    return _kill([it for it in registry.by_id.values() if it.id not in killing.spared and _is_meant(it, killing)])


def _kill(meant: list[Session]) -> Task[int]:
    count = 0
    for each in meant:
        if not each.is_closed:
            each.disconnect(None)
            count += 1
            yield _CLIENT_US
    return count


def _is_meant(session: Session, killing: _Killing) -> bool:
    """True if the session matches all filters of a CLIENT KILL."""
    command = killing.command
    if session.id == killing.killer and command.skip_me and not command.old_form:
        return False
    return (
        (command.address is None or session.address.encode() == command.address)
        and (command.local_address is None or session.local_address.encode() == command.local_address)
        and (command.id is None or session.id == command.id)
        and (command.user is None or bytes_of(session.user) == command.user)
        and (command.type is None or _type_of(session) == command.type)
        and (command.min_age_s is None or session.backend.time() - session.opened_at >= command.min_age_s)
    )


# --- CLIENT UNBLOCK ---------------------------------------------------------------------------------------------------


def client_unblock(session: Session, command: ClientUnblock) -> Reply:
    """Ends another connection's wait, as its timeout would or with an error. Answers 1 if it was blocked.

    A gateway's client blocks there, or in its proxy, which has the same id.
    """

    def steps() -> Steps:
        answers = yield from ask_gateways(_UNBLOCK, as_given(_Unblocking(command)), int, wait_s=_WAIT_S)
        return sum(count for _, _, count in answers) or _unblock(session.registry, command)

    count = _unblock(session.registry, command)
    return count if count or command.id < limits.GATEWAY_CLIENT_IDS else by_inquiring(session, steps(), is_alone=True)


def _unblock(registry: Registry, command: ClientUnblock) -> int:
    blocked = registry.by_id.get(command.id)
    if blocked is None or blocked.blocked_read is None:
        return 0
    blocked.blocked_read.unblock(UNBLOCKED if command.with_error else NULL_ARRAY)
    return 1
