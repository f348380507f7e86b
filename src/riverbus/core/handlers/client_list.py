"""Handles CLIENT LIST, KILL and UNBLOCK across all nodes, workers and edges, and CLIENT PAUSE across gateways.

The target client may be connected to any process, so each command runs as a cluster-wide job
(core/sessions/broadcast.py) in three layers. The handler asks every node, each node asks its gateways (its workers and
edges), and each process searches its own sessions.

KILL and UNBLOCK fail if the target client might be connected to a process that did not answer. A client never moves to
another process, so the process that assigned a client ID can tell for certain whether that client has disconnected.

A gateway's client may have two sessions: one at the gateway, and a proxy session at the node that runs its forwarded
commands. Only one of the two may represent the client. The proxy does so while it is pinned (it holds state such as an
open transaction), while it is blocked, or while it runs the CLIENT command itself. Otherwise the gateway's session
represents the client. The node tells its gateways which clients to omit.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from operator import attrgetter

import msgspec
from msgspec.structs import replace

from riverbus import limits
from riverbus.commands import ClientKill, ClientList, ClientPause, ClientUnblock, ClientUnpause
from riverbus.core.access.rules import bytes_of, one_line, text_of
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.delivery.awaiting import awaiting
from riverbus.core.delivery.reports import Given, as_given, ask_gateways, from_given, with_unheard
from riverbus.core.handlers.reads import by_inquiring
from riverbus.core.loop.steps import Steps, Task
from riverbus.core.model.counters import CLIENT_KILLED
from riverbus.core.model.membership import name_of
from riverbus.core.model.refusals import NO_SUCH_CLIENT, UNBLOCKED
from riverbus.core.ports.interfaces import NodeAddress
from riverbus.core.sessions.broadcast import GATEWAY_WAIT_S, BroadcastAnswers
from riverbus.core.sessions.registry import Registry
from riverbus.core.sessions.session import Session, client_line
from riverbus.messages import NULL_ARRAY, OK, ErrorReply, Reply, Verbatim

_LIST, _KILL, _UNBLOCK, _PAUSE = "client list", "client kill", "client unblock", "client pause"  # asked of gateways
_NODE_LIST, _NODE_KILL, _NODE_UNBLOCK = "node client list", "node client kill", "node client unblock"
_PAGE_BYTES = limits.MIB  # of the lines in one answer
_ADDRESS_BYTES = 1024  # no client has a longer address, so such a filter need not burden the links
_NODE_ITSELF = 0  # in place of a gateway's origin
_CLIENT_US = 20
_PAUSE_IN_CLUSTER = ErrorReply(
    "ERR CLIENT PAUSE is not supported in a cluster of several nodes: stop the writers, or revoke their permission to "
    "write with ACL SETUSER"
)


class _Listing(msgspec.Struct):
    command: ClientList
    asker: int
    spared: set[int] = set()
    after: int = 0  # the last id of the page before
    origin: int | None = None  # of the process whose next page is wanted; None: the first page of each
    sharers: int = 1  # so many processes share the size of a page


class _Lines(msgspec.Struct):
    lines: dict[int, bytes] = {}
    has_more: bool = False
    is_gone: bool = False  # the listing is for one id, and that client has left this process


_Pages = dict[int, _Lines]  # of one node, by origin


class _Killing(msgspec.Struct):
    command: ClientKill
    killer: int
    spared: set[int] = set()


class _Killed(msgspec.Struct):
    """What a node and its gateways have done for CLIENT KILL."""

    count: int
    lacks_user: bool
    may_be_behind: bool = False  # it may let the user log in again
    has_address: bool = False  # clients reach it under the address of LADDR


class _Unblocking(msgspec.Struct):
    command: ClientUnblock


class _Pausing(msgspec.Struct):
    command: ClientPause


def add_reports(registry: Registry) -> None:
    """Lets a gateway answer its home's questions for CLIENT LIST, KILL, UNBLOCK and PAUSE."""
    registry.reports.add(_LIST, partial(_report_lines, registry))
    registry.reports.add(_KILL, partial(_report_killed, registry))
    registry.reports.add(_UNBLOCK, lambda given: _unblock(registry, from_given(given, _Unblocking).command))
    registry.reports.add(_PAUSE, lambda given: _pause(registry, from_given(given, _Pausing).command))


def add_jobs(registry: Registry) -> None:
    """Lets a node answer the other nodes' questions for CLIENT LIST, KILL and UNBLOCK."""
    registry.cluster_broadcast.add(_NODE_LIST, lambda given: _list_at_node(registry, from_given(given, _Listing)))
    registry.cluster_broadcast.add(_NODE_KILL, lambda given: _kill_at_node(registry, from_given(given, _Killing)))
    registry.cluster_broadcast.add(
        _NODE_UNBLOCK, lambda given: _unblock_at_node(registry, from_given(given, _Unblocking))
    )


def _representatives(registry: Registry, asker: int) -> tuple[list[Session], set[int]]:
    """Returns the sessions that CLIENT LIST and KILL cover at this node, and the ids of those that are proxies.

    A proxy runs commands for a gateway's client. It is included only if it has the client's state, blocks, or is
    `asker`. Otherwise the gateway reports that client.
    """
    own = [it for it in registry.by_id.values() if not it.is_proxy or it.is_pinned or it.is_waiting or it.id == asker]
    return own, {each.id for each in own if each.is_proxy}


def _is_own(registry: Registry, id_: int | None) -> bool:
    """True if the client is connected to this node itself."""
    return id_ in registry.by_id and not registry.by_id[id_].is_proxy


def _is_decided_here(registry: Registry, id_: int | None) -> bool:
    """True if no other process can have the client."""
    return id_ is not None and (_is_own(registry, id_) or registry.is_gone(id_))


def _settle(
    session: Session, id_: int, nodes: Collection[int], repeat: Callable[[list[int]], Task[int]]
) -> Task[int | None]:
    """Returns the count of a job that has missed some process, and done nothing to its client. None: it is unknown.

    `nodes` have answered. If one has the client now, its edge may have come there after the job. So `repeat` does the
    job again, here and at the given peers. Its 0 holds only if the client is at the same node before and after.
    """
    peers = [each for each in session.registry.cluster_broadcast.peer_nodes() if each in nodes]
    homes, is_gone = yield from _locate(session, id_, peers)
    if is_gone:
        return 0
    if not homes:
        return None
    peers = [each for each in peers if each in homes]
    if count := (yield from repeat(peers)):
        return count
    later_homes, is_gone = yield from _locate(session, id_, peers)
    return 0 if is_gone or later_homes == homes else None


def _locate(session: Session, id_: int, peers: Sequence[int]) -> Task[tuple[set[int], bool]]:
    """Returns the nodes that list a client, and whether it is known to have left."""
    listing = _Listing(ClientList((id_,), None), session.id)
    pages = yield from _ask_for_pages(session.registry, listing, _list_at_node(session.registry, listing), peers)
    return {node for node, _, page in pages if page.lines}, any(page.is_gone for _, _, page in pages)


def _incomplete(outcome: str, unreached: Mapping[str, str]) -> ErrorReply:
    names = ", ".join(f"node {one_line(name)} ({one_line(why)})" for name, why in sorted(unreached.items()))
    return ErrorReply(f"ERR {outcome}, but could not reach {names}")


def _type_of(session: Session) -> str:
    return "pubsub" if session.is_subscriber else "normal"


# --- CLIENT LIST ------------------------------------------------------------------------------------------------------


def client_list(session: Session, command: ClientList) -> Reply:
    """Handles CLIENT LIST. It leaves out the processes that don't answer."""
    listing = _Listing(command, session.id)
    own = _list_at_node(session.registry, listing, is_paged=False)

    def steps() -> Steps:
        lines = yield from _all_lines(session.registry, listing, own)
        ids = lines if command.ids is None else [id_ for id_ in command.ids if id_ in lines]
        return Verbatim(text_of(b"".join([lines[id_] for id_ in ids])))

    return by_inquiring(session, steps())


def _all_lines(registry: Registry, listing: _Listing, own: Task[_Pages]) -> Task[dict[int, bytes]]:
    """Returns the lines of the cluster's clients by id. `own` makes this node's first pages."""
    lines: dict[int, bytes] = {}
    size = 0
    pages = yield from _ask_for_pages(registry, listing, own, registry.cluster_broadcast.peer_nodes())
    while pages and size <= limits.OUTBOX_REPLIES_BYTES_MAX:  # a longer reply is refused
        node, origin, page = pages.pop(0)
        lines |= page.lines
        size += sum(map(len, page.lines.values()))
        if not page.has_more:
            continue
        rest = replace(listing, origin=origin, after=max(page.lines))
        if node == registry.backend.topology().node:
            pages[:0] = yield from _ask_for_pages(registry, rest, _list_at_node(registry, rest), ())
        else:
            pages[:0] = yield from _ask_for_pages(registry, rest, None, (node,))
    return lines


def _ask_for_pages(
    registry: Registry, listing: _Listing, own: Task[_Pages] | None, peers: Sequence[int]
) -> Task[list[tuple[int, int, _Lines]]]:
    """Returns the pages that the nodes answer with, each after its node and origin."""
    answers, _ = yield from registry.cluster_broadcast.run(_NODE_LIST, as_given(listing), _Pages, own, peers)
    return [(node, origin, page) for node, pages in answers.items() for origin, page in pages.items()]


def _list_at_node(registry: Registry, listing: _Listing, is_paged: bool = True) -> Task[_Pages]:
    """Returns a task that makes the pages of this node and its gateways.

    It covers the clients that the node has now, even if it runs later. Without `is_paged` these are all on one page.
    """
    own, spared = _representatives(registry, listing.asker)
    origins = [_NODE_ITSELF, *registry.gateways.linked] if listing.origin is None else [listing.origin]
    listing = replace(listing, spared=spared, sharers=len(origins))

    def task() -> Task[_Pages]:
        pages = {}
        if _NODE_ITSELF in origins:
            pages[_NODE_ITSELF] = yield from (_page(registry, own, listing) if is_paged else _lines(own, listing, None))
        answers = yield from ask_gateways(_LIST, as_given(listing), _Lines, origins, GATEWAY_WAIT_S)
        return pages | {origin: page for origin, _, page in answers}

    return task()


def _report_lines(registry: Registry, given: Given) -> Task[_Lines]:
    listing = from_given(given, _Listing)
    return _page(registry, [each for each in registry.by_id.values() if each.id not in listing.spared], listing)


def _page(registry: Registry, sessions: list[Session], listing: _Listing) -> Task[_Lines]:
    rest = sorted([each for each in sessions if each.id > listing.after], key=attrgetter("id"))
    page = yield from _lines(rest, listing, _PAGE_BYTES // listing.sharers)
    ids = listing.command.ids or ()
    page.is_gone = len(ids) == 1 and registry.is_gone(ids[0])
    return page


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
    """Handles CLIENT KILL. If it may have missed a client, it fails, after it has closed all that it could reach."""
    if any(len(address or b"") > _ADDRESS_BYTES for address in (command.address, command.local_address)):
        return _kill_reply(command, 0)
    if len(command.user or b"") > limits.ACL_NAME_BYTES_MAX:
        return _no_such_user(command)
    killing = _Killing(command, session.id)
    own = _kill_at_node(session.registry, killing)
    return by_inquiring(session, _kill_everywhere(session, killing, own), is_alone=True)


def _kill_everywhere(session: Session, killing: _Killing, own: Task[_Killed]) -> Steps:
    registry, command = session.registry, killing.command
    is_decided_here = _is_decided_here(registry, command.id)
    peers = () if is_decided_here and command.user is None else None  # a user is unknown only if all nodes lack it
    gathered = yield from registry.cluster_broadcast.run(_NODE_KILL, as_given(killing), _Killed, own, peers)
    answers, unreached = gathered
    for node, answer in answers.items():
        if answer.may_be_behind:
            unreached[name_of(node)] = "it may lack the latest changes of users"
    if not unreached and all(each.lacks_user for each in answers.values()):
        return _no_such_user(command)

    count = sum(each.count for each in answers.values())
    if not session.is_closed and _is_meant(session, killing):
        session.close_when_answered(CLIENT_KILLED)
        count += 1
    if command.local_address is not None:
        unreached = _unreached_at(registry, command.local_address, gathered)
    means_one = command.id is not None or command.address is not None
    if not unreached or is_decided_here or (means_one and count > 0):
        return _kill_reply(command, count)
    if command.id is not None:
        settled = yield from _settle(session, command.id, answers, partial(_kill_again, registry, killing))
        if settled is not None:
            return settled
    return _incomplete(f"closed {count} of the connections", unreached)


def _kill_again(registry: Registry, killing: _Killing, peers: Sequence[int]) -> Task[int]:
    own = _kill_at_node(registry, killing)
    answers, _ = yield from registry.cluster_broadcast.run(_NODE_KILL, as_given(killing), _Killed, own, peers)
    return sum(each.count for each in answers.values())


def _unreached_at(registry: Registry, local_address: bytes, gathered: BroadcastAnswers[_Killed]) -> dict[str, str]:
    """Returns the unreached processes that may listen at an address: those of its node, or all if that is unknown."""
    address = text_of(local_address)
    owners = {name_of(node) for node, answer in gathered.answers.items() if answer.count or answer.has_address}
    owners |= {name_of(it.node) for it in registry.backend.topology().nodes if it == NodeAddress.of(it.node, address)}
    if not owners:
        return gathered.unreached
    return {name: why for name, why in gathered.unreached.items() if name.partition("/")[0] in owners}


def _kill_reply(command: ClientKill, count: int) -> Reply:
    if command.old_form:
        return OK if count else NO_SUCH_CLIENT
    return count


def _no_such_user(command: ClientKill) -> ErrorReply:
    return ErrorReply(f"ERR No such user '{one_line(text_of(command.user or b''))}'")


def _kill_at_node(registry: Registry, killing: _Killing) -> Task[_Killed]:
    """Returns a task that closes the matching clients of this node and its gateways, except for the killer."""
    if killing.command.user is not None and registry.cluster_broadcast.peer_nodes():
        return _kill_when_current(registry, killing)
    return _kill_present(registry, killing)


def _kill_when_current(registry: Registry, killing: _Killing) -> Task[_Killed]:
    """Kills after a read index. A node that has not applied `ACL SETUSER off` yet would let the clients in again."""
    error = yield from awaiting(registry, partial(registry.backend.await_strict_read_index, (USERS_SHARD,)))
    killed = yield from _kill_present(registry, killing)
    return replace(killed, may_be_behind=error is not None)


def _kill_present(registry: Registry, killing: _Killing) -> Task[_Killed]:
    """Returns a task that kills among the clients that the node has now, even if it runs later."""
    own, spared = _representatives(registry, killing.killer)
    meant = [each for each in own if each.id != killing.killer and _is_meant(each, killing)]
    user = killing.command.user
    lacks_user = user is not None and registry.users.get(text_of(user)) is None
    address = killing.command.local_address
    has_address = address is not None and any(each.local_address.encode() == address for each in own)

    def task() -> Task[_Killed]:
        count = yield from _kill(meant)
        answers = yield from ask_gateways(_KILL, as_given(replace(killing, spared=spared)), int, wait_s=GATEWAY_WAIT_S)
        return _Killed(count + sum(more for _, _, more in answers), lacks_user, has_address=has_address)

    return task()


def _report_killed(registry: Registry, given: Given) -> Task[int]:
    killing = from_given(given, _Killing)
    return _kill([it for it in registry.by_id.values() if it.id not in killing.spared and _is_meant(it, killing)])


def _kill(meant: list[Session]) -> Task[int]:
    count = 0
    for each in meant:
        if not each.is_closed:
            each.disconnect(CLIENT_KILLED)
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
    """Ends another connection's wait, as its timeout would or with an error. Answers 1 if it was blocked."""
    if _unblock(session.registry, command):
        return 1
    if _is_decided_here(session.registry, command.id):
        return 0
    return by_inquiring(session, _unblock_everywhere(session, _Unblocking(command)), is_alone=True)


def _unblock_everywhere(session: Session, unblocking: _Unblocking) -> Steps:
    registry, id_ = session.registry, unblocking.command.id
    own = _unblock_at_node(registry, unblocking)
    answers, unreached = yield from registry.cluster_broadcast.run(_NODE_UNBLOCK, as_given(unblocking), int, own)
    if any(answers.values()):
        return 1
    if not unreached:
        return 0
    settled = yield from _settle(session, id_, answers, partial(_unblock_again, registry, unblocking))
    return _incomplete("found no such client", unreached) if settled is None else settled


def _unblock_again(registry: Registry, unblocking: _Unblocking, peers: Sequence[int]) -> Task[int]:
    own = _unblock_at_node(registry, unblocking)
    answers, _ = yield from registry.cluster_broadcast.run(_NODE_UNBLOCK, as_given(unblocking), int, own, peers)
    return int(any(answers.values()))


def _unblock_at_node(registry: Registry, unblocking: _Unblocking) -> Task[int]:
    """Unblocks a client of this node or its gateways.

    A gateway's client blocks there, or in its proxy, which has the same id. It may move to the proxy meanwhile.
    """
    if _unblock(registry, unblocking.command):
        return 1
    answers = yield from ask_gateways(_UNBLOCK, as_given(unblocking), int, wait_s=GATEWAY_WAIT_S)
    return sum(count for _, _, count in answers) or _unblock(registry, unblocking.command)


def _unblock(registry: Registry, command: ClientUnblock) -> int:
    blocked = registry.by_id.get(command.id)
    if blocked is None or blocked.blocked_read is None:
        return 0
    blocked.blocked_read.unblock(UNBLOCKED if command.with_error else NULL_ARRAY)
    return 1


# --- CLIENT PAUSE -----------------------------------------------------------------------------------------------------


def client_pause(session: Session, command: ClientPause) -> Reply:
    """Pauses a single node, and answers once its gateways have paused too. Later gateways learn it from their feed.

    A pause promises that the data stays unchanged. A cluster refuses the command, because a node that is unreachable or
    restarts would break that promise.
    """
    registry = session.registry
    if not registry.is_only_node():
        return _PAUSE_IN_CLUSTER
    _pause(registry, command)

    def steps() -> Steps:
        asking = ask_gateways(_PAUSE, as_given(_Pausing(command)), object, wait_s=GATEWAY_WAIT_S)
        _, unheard = yield from with_unheard(asking)
        node = name_of(registry.backend.topology().node)
        unreached = {f"{node}/{gateway}": why for gateway, why in unheard.items()}
        return _incomplete("paused this node", unreached) if unreached else OK

    return by_inquiring(session, steps()) if registry.gateways.linked else OK


def client_unpause(session: Session, _: ClientUnpause) -> Reply:
    session.registry.pause.end()
    return OK


def _pause(registry: Registry, command: ClientPause) -> None:
    registry.pause.begin(command.ms / 1000, command.writes_only)
