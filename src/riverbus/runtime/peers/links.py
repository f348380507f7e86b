"""Links to the other nodes: one authenticated connection to each, which carries the messages of all shards in order.

Of two nodes, the one with the lower id dials. Messages to a peer are written once a turn. Without a link they are
dropped. A lost link is made again after a short pause. A link that is silent for PEER_SILENCE_S is dropped.

Before the cluster is founded, links serve only to found it (identity.py has the rule). The handler gets `on_up` when
both ends know the cluster. `on_up` and `on_down` of a peer alternate, and `on_bootstrapped` comes once, before them.
"""

from __future__ import annotations

import asyncio
import os
import ssl
import time
from collections import defaultdict, deque
from collections.abc import Collection, Mapping
from functools import partial
from random import Random
from typing import Any

import structlog

from riverbus import limits
from riverbus.core.access.logins import host_of
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import Membership, fault_of, from_bytes, name_of, node_of, to_bytes
from riverbus.messages.peer import PeerMessage
from riverbus.runtime import outgoing
from riverbus.runtime.config.units import Address, cannot_listen, words_of
from riverbus.runtime.descriptors import Newcomers
from riverbus.runtime.disk.identity import Identity, IdentityError, cluster_id_of
from riverbus.runtime.disk.snapshots import SnapshotStore
from riverbus.runtime.listening import hosts_of
from riverbus.runtime.peers.connection import Owner, PeerConnection, spawn
from riverbus.runtime.peers.handshake import Handshake, Judge, hello_of, judge
from riverbus.runtime.peers.joining import JoinReceiver
from riverbus.runtime.peers.link import STRANGER, AddressBook, Link, PeerHandler, PeerProblemLog, RefusedPeers
from riverbus.runtime.peers.snapshot_transfer import SnapshotTransfers
from riverbus.runtime.security.tls import REFUSED, WENT_AWAY, Certificates, Gate
from riverbus.wire.peers.frame_types import CONTROL, Founded, Frame, Hello, Known, Ping, Pong, Refusal, Refused, Role
from riverbus.wire.peers.frames import encode_into

log = structlog.get_logger("riverbus.peers")

_MUTE = ": is peer.tls set on both nodes?"
_MUTE_SEALED = ": if it refuses this node's certificate, its log says why"
_MUTE_OLD = " (or it runs Riverbus 0.1.dev1, which is too old to answer: install this release on it)"
_REFUSALS = ("refused a node", "refused by a node")
_SILENCES, _SILENCES_S = 4, 60.0  # one hang or cut alone makes no link fall silent so often
_APPENDS_AT_ONCE = 6  # for a follower that is far behind


def _outbox_bytes_for(message_bytes: int) -> int:
    """Returns how much may wait for a peer. With less, one that catches up could lose its link again and again."""
    return min(limits.ASK_BACKLOG_BYTES_MAX + _APPENDS_AT_ONCE * message_bytes, limits.PEER_OUTBOX_BYTES_MAX)


class PeerLinks(Owner):
    """Implements `Links` of core/ports/interfaces.py. After `start`, `address` has the port that the system chose."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        identity: Identity,
        secret: bytes,
        listen: Address,
        peers: Mapping[int, Address],
        handler: PeerHandler,
        random: Random,
        *,
        certificates: Certificates | None = None,
        snapshots: SnapshotStore | None = None,
        request_bytes: int = limits.REQUEST_BYTES_MAX,
    ) -> None:
        self._message_bytes = request_bytes  # the largest to expect. The log may have larger ones, from larger nodes
        self._outbox_bytes_max = _outbox_bytes_for(request_bytes)
        self.identity = identity
        self.address = listen
        self.bulk: SnapshotTransfers | None = None
        self._loop = loop
        self._secret = secret
        self.addresses = AddressBook(identity, peers)
        self._handler = handler
        self._random = random
        self._certificates = certificates
        self._gate = None if certificates is None else Gate(certificates, self._on_tls_failure)
        self._process = os.urandom(8).hex()
        self._server: asyncio.Server | None = None
        self._connections: dict[PeerConnection, None] = {}
        self._links: dict[int, Link] = {}
        self._by_connection: dict[PeerConnection, Link] = {}  # the same links
        # When each peer fell silent.
        self._silences: defaultdict[int, deque[float]] = defaultdict(lambda: deque(maxlen=_SILENCES))
        self.dirty: list[Link] = []
        self._is_flush_due = False
        self._is_closed = False
        self._is_hopeless = False
        self._dialing: dict[int, asyncio.Task[None]] = {}  # by peer
        self._beat_timer: asyncio.TimerHandle | None = None
        self._beat_due = 0.0
        self._bootstrapped = asyncio.Event()
        self._waiting_for: list[int] = []
        self._troubles = PeerProblemLog(loop.time)
        self.of_other_clusters: list[Address] = []  # as the last join requests have shown
        self.visitors = RefusedPeers(loop.time)
        self._departing: Collection[int] | None = None
        if snapshots is not None:
            self.bulk = SnapshotTransfers(loop, snapshots, self.connect)
            snapshots.fetcher = self.bulk.fetch

    # --- core.ports.Links ---------------------------------------------------------------------------------------------

    def send(self, peer: int, message: PeerMessage) -> None:
        link = self._links.get(peer)
        if link is None or not link.takes_messages:
            return
        if not link.outbox:
            self.dirty.append(link)
            if not self._is_flush_due:
                self._is_flush_due = True
                self._loop.call_soon(self._on_flush_due)
        size = encode_into(link.outbox, message)
        link.outbox_bytes += size
        if size > self._message_bytes:
            self._message_bytes, self._outbox_bytes_max = size, _outbox_bytes_for(size)
        most = self._outbox_bytes_max
        if link.outbox_bytes + link.unsent_bytes > most and link.backlog_bytes > most:
            link.takes_messages = False  # stop sending now; `on_down` follows once the connection has closed
            link.connection.drop(f"node {name_of(peer)} is not reading from its link: {most} bytes are queued")

    def is_up(self, peer: int) -> bool:
        link = self._links.get(peer)
        return link is not None and link.takes_messages

    def backlog_bytes(self, peer: int) -> int:
        link = self._links.get(peer)
        return 0 if link is None else link.backlog_bytes

    def flush(self) -> None:
        """Writes the buffered messages to the peers.

        This happens automatically at the end of each turn. Call it sooner if the peers should not wait that long.
        """
        if dirty := self.dirty:
            self.dirty = []
            for link in dirty:
                link.flush()

    # --- start and end ------------------------------------------------------------------------------------------------

    async def start(self, founds: bool = True) -> None:
        """Listen, dial, and found the cluster, if it is not to be joined. Raises OSError for a bad address."""
        accept = self._accept if self._gate is None else self._accept_sealed
        try:
            self._server = await self._loop.create_server(accept, hosts_of(self.address), self.address.port)
        except OSError as error:
            raise cannot_listen(self.address, error) from error
        self.address = Address(*self._server.sockets[0].getsockname()[:2])
        self._beat_due = self._loop.time() + limits.PEER_PING_S
        self._beat_timer = self._loop.call_at(self._beat_due, self._beat)
        if self.identity.is_bootstrapped:
            self._announce()
        elif founds:
            self.maybe_found()
        self._dial_all()

    def _dial_all(self) -> None:
        for peer in [peer for peer in self._dialing if peer < self.identity.peer]:  # it has joined with a higher id
            self._dialing.pop(peer).cancel()
        for peer in self.identity.others:
            if peer > self.identity.peer and peer not in self._dialing:
                self._dialing[peer] = spawn(self._loop, self._keep_dialing(peer), f"link to node {name_of(peer)}")

    def follow(self, membership: Membership, departing: Collection[int] | None = None) -> None:
        """Stores a membership, dials its new members, and closes the links to those that are gone.

        Those that are `departing` belong to a shard's group still, and keep their links. None: this is not known yet.
        """
        self.identity.adopt(membership)
        self._departing = departing
        self.addresses.follow_membership()
        if departing is not None:
            others = {*self.identity.others, *departing}
            for peer in [peer for peer in self._dialing if peer not in others]:
                self._dialing.pop(peer).cancel()
            for link in [link for link in self._links.values() if link.peer not in others]:
                link.connection.close("the peer is no longer a member of the cluster")
        self._dial_all()

    def join(self, membership: Membership, shards: int) -> None:
        """Stores the membership by which a member has let this node in, and dials the peers.

        Raises OSError, IdentityError.
        """
        self.identity.join(membership, shards)
        self.addresses.follow_membership()
        log.info("joined the cluster", cluster=self.identity.cluster_id, node=name_of(self.identity.peer))
        self._announce()
        self._dial_all()

    async def wait_bootstrapped(self) -> None:
        await self._bootstrapped.wait()

    def awaited(self) -> list[str]:
        """Before the cluster is founded: the nodes for which this one waits, and the last problem with each."""
        found = []
        for peer in self._waiting_for:
            trouble = self._troubles.last(peer) or self._troubles.last(STRANGER)
            found.append(f"the cluster is not founded: waiting for node {peer}" + (f" ({trouble})" if trouble else ""))
        return found

    def trouble_with(self, peer: int) -> str:
        """Why there is no link to the peer, as far as this node knows."""
        return "" if peer in self._links else self._troubles.last(peer)

    def troubles(self) -> list[str]:
        """Why some nodes have no link, as far as this node knows."""
        missing = [peer for peer in self.identity.others if peer not in self._links]
        found = {peer: self._troubles.last(peer) for peer in missing}
        if missing and (stranger := self._troubles.last(STRANGER)):
            found[STRANGER] = stranger
        return [
            f"node {name_of(peer)}: {text}" if peer else f"a connection: {text}" for peer, text in found.items() if text
        ]

    def refused_certificates(self) -> list[str]:
        """The certificates that this node refuses, and why: of members that it dials, and of hosts that dial it."""
        dialed = [(f"node {name_of(peer)}", self.trouble_with(peer)) for peer in self.identity.others]
        came = [(each.host, each.reason) for each in self.visitors.present()]
        return [f"{who}: {text.partition(REFUSED)[2]}" for who, text in (*dialed, *came) if REFUSED in text]

    def refused_members(self) -> list[str]:
        """The members without a link that this node refuses, or that refuse it, and why."""
        missing = {node_of(peer): peer for peer in self.identity.others if peer not in self._links}
        said = {node: self.trouble_with(peer).partition(": ") for node, peer in missing.items()}
        found = {node: reason for node, (event, _, reason) in said.items() if event in _REFUSALS}
        found |= {each.node: each.reason for each in self.visitors.present() if each.node in missing}
        return [f"node {name_of(missing[node])}: {reason}" for node, reason in found.items()]

    def close(self) -> None:
        """Write what was sent, and end all links. The handler is not notified. Idempotent."""
        if self._is_closed:
            return
        self.flush()
        self._is_closed = True
        for task in self._dialing.values():
            task.cancel()
        if self._beat_timer is not None:
            self._beat_timer.cancel()
        if self.bulk is not None:
            self.bulk.close()
        if self._server is not None:
            self._server.close()
        if self._gate is not None:
            self._gate.close()
        for connection in list(self._connections):
            connection.close("this node is stopping")

    async def wait_closed(self) -> None:
        await asyncio.gather(*self._dialing.values(), return_exceptions=True)
        if self.bulk is not None:
            await self.bulk.wait_closed()
        if lost := [connection.lost for connection in self._connections]:  # with a limit: a callback may have failed
            await asyncio.wait(lost, timeout=limits.HANDSHAKE_DEADLINE_S)

    # --- connections --------------------------------------------------------------------------------------------------

    def _accept(self) -> PeerConnection:
        strangers: Newcomers[PeerConnection] = Newcomers()
        for each in self._connections:
            if not each.handshake.is_over and not each.handshake.dials and not each.reason:
                strangers.enter(each, host_of(each.address))
        if len(strangers) >= limits.HANDSHAKES_MAX:
            strangers.give_up().drop("too many connections have not authenticated yet")
        handshake = self._handshake(Role.LINK, 0, False, partial(self._judge, None))
        connection = PeerConnection(self._loop, handshake, self, self._connections)
        if self._is_closed:
            connection.drop("this node is stopping")
        return connection

    def _accept_sealed(self) -> asyncio.Protocol:
        assert self._gate is not None
        return self._gate.behind(self._accept())

    def _on_tls_failure(self, address: str, reason: str) -> None:
        """Logs a failed TLS handshake, and lists its host as refused unless it just went away.

        The node that dialed learns only that its connection was closed.
        """
        if self._is_closed:
            return
        self._troubles.say(STRANGER, "no handshake", reason, address=address)
        if not reason.startswith(WENT_AWAY):
            self.visitors.refuse(0, address, reason)

    async def connect(self, peer: int, role: Role, owner: Owner) -> PeerConnection:
        """Dial a peer. The owner is notified when the handshake is done. Raises OSError.

        If the peer isn't there, the next try goes to its other address.
        """
        if (address := self.addresses.get(peer)) is None:
            raise OSError(f"the address of node {name_of(peer)} is not known: check that `riverbus member list` has it")
        handshake = self._handshake(role, node_of(peer), True, partial(self._judge, peer))
        connection = PeerConnection(self._loop, handshake, owner, self._connections)

        def on_lost(_: object) -> None:
            refusal = handshake.verdict  # perhaps another node is there now, even one of another cluster
            if not handshake.is_over or (refusal is not None and refusal.code != Refusal.BUSY):
                self.addresses.turn(peer, address)

        connection.lost.add_done_callback(on_lost)
        try:
            return await self._dial(address, connection)
        except OSError:
            self.addresses.turn(peer, address)
            raise

    async def request_to_join(self, address: Address, owner: Owner, founds: bool, shards: int) -> PeerConnection:
        """Dial whoever is there, to be let in. Raises OSError."""
        handshake = self._handshake(Role.JOINER, 0, True, lambda _: None)
        members = self.identity.members if founds else (self.identity.node_id,)
        handshake.mine = handshake.mine._replace(members=members, shards=shards)
        return await self._dial(address, PeerConnection(self._loop, handshake, owner, self._connections))

    async def _dial(self, address: Address, connection: PeerConnection) -> PeerConnection:
        try:
            async with asyncio.timeout(limits.PEER_CONNECT_S):
                tls = None if self._certificates is None else self._certificates.dialing
                await outgoing.connect(connection, *address, tls)
        except BaseException:
            connection.drop("given up")
            raise
        return connection

    def reason_of(self, error: OSError) -> str:
        """Why a node can't be dialed, in terms of the configuration."""
        if isinstance(error, ssl.SSLCertVerificationError):
            return f"{REFUSED}{error.verify_message}"
        reason = str(error) if isinstance(error, ssl.SSLError) else words_of(error)
        if isinstance(error, ssl.SSLError) or (
            self._certificates is not None and isinstance(error, ConnectionResetError)
        ):
            return f"the TLS handshake failed: is peer.tls set on both nodes? ({reason})"
        if isinstance(error, TimeoutError) and not reason:  # the timeout of `_dial`
            return f"no answer for {limits.PEER_CONNECT_S:g} s"
        return reason or type(error).__name__

    def _handshake(self, role: Role, to: int, dials: bool, judge: Judge) -> Handshake:
        return Handshake(hello_of(self.identity, role, to, self._process, os.urandom(32)), self._secret, dials, judge)

    def _judge(self, expected: int | None, theirs: Hello) -> Refused | None:
        refused = judge(self.identity, theirs, expected, self._departing)
        if refused is not None or theirs.role == Role.JOINER:
            return refused
        if theirs.role == Role.BULK:
            has_room = expected is not None or (self.bulk is not None and self.bulk.has_room)
            return None if has_room else Refused(Refusal.BUSY, "too many snapshots are being sent")
        if expected is None and theirs.peer > self.identity.peer:
            return Refused(
                Refusal.WRONG_NODE,
                "the node with the lower id must open the link, but the node with the higher id opened it",
            )
        link = self._links.get(theirs.peer)
        if link is not None and link.process != theirs.process and link.connection.is_open:
            return Refused(
                Refusal.DUPLICATE,
                f"node id {theirs.node_id} is used twice: another process is linked under it. Stop one of them",
            )
        return None

    async def _keep_dialing(self, peer: int) -> None:
        pause = limits.PEER_RECONNECT_MIN_S
        while not self._is_hopeless:
            began, address = self._loop.time(), self.addresses.get(peer)
            try:
                connection = await self.connect(peer, Role.LINK, self)
            except OSError as error:
                event = "cannot reach node" + ("" if address is None else f" at {address}")
                self._troubles.say(peer, event, self.reason_of(error))
            else:
                await asyncio.wait([connection.lost])
            pause = limits.PEER_RECONNECT_MIN_S if self._loop.time() - began > limits.PEER_RECONNECT_MAX_S else pause
            await asyncio.sleep(pause * (0.5 + self._random.random() / 2))
            pause = min(2 * pause, limits.PEER_RECONNECT_MAX_S)

    # --- called by connections (Owner) --------------------------------------------------------------------------------

    def on_handshake(self, connection: PeerConnection) -> None:
        theirs = connection.handshake.theirs
        assert theirs is not None
        if theirs.role == Role.BULK:
            assert self.bulk is not None
            self.bulk.serve(connection)
            return
        if theirs.role == Role.JOINER:
            connection.owner = JoinReceiver(self._handler, theirs)
            return
        old = self._links.get(theirs.peer)
        if old is not None:
            self._leave(old, "replaced by a newer connection")
        link = self._links[theirs.peer] = self._by_connection[connection] = Link(connection, theirs)
        self._troubles.forget(link.peer)
        self.visitors.let_in(node_of(link.peer))
        log.info("linked to node", peer=link.peer, address=connection.address)
        if self.identity.membership is not None and theirs.membership < self.identity.membership.version:
            connection.send(Known(to_bytes(self.identity.membership)))
        if self.identity.is_bootstrapped and not connection.handshake.mine.is_bootstrapped:
            connection.send(self._founded())
        if self.identity.is_bootstrapped:
            self._maybe_up(link)
        elif link.has_record:
            if not theirs.membership:  # otherwise its first frame says which level is in force
                self._adopt(link, link.founding)
        else:
            self.maybe_found()

    def on_frames(self, connection: PeerConnection, frames: list[Frame]) -> None:
        link = self._by_connection.get(connection)
        if link is None:
            return
        messages: list[Any] = frames
        if not CONTROL.isdisjoint(map(type, frames)):
            messages = [frame for frame in frames if type(frame) not in CONTROL]
            for frame in frames:
                if type(frame) in CONTROL:
                    self._on_control(link, frame)
        if messages and link.is_up:
            self._handler.on_messages(link.peer, messages)
        elif messages and connection.is_open:
            connection.drop("it sent messages before it was bootstrapped")

    def on_large_frame(self, connection: PeerConnection) -> None:
        link = self._by_connection.get(connection)
        if link is not None and link.is_up:
            self._handler.on_large_frame(link.peer)

    def on_lost(self, connection: PeerConnection) -> None:
        handshake = connection.handshake
        if handshake.verdict is not None:
            self._on_refusal(connection)
        elif not handshake.is_over and not self._is_closed:
            hint = ""
            if handshake.dials and not connection.bytes_in:  # a node with TLS closes without an answer
                hint = _MUTE if self._certificates is None else _MUTE_SEALED
                membership = self.identity.membership
                if membership is not None and not membership.is_served:
                    hint += _MUTE_OLD
            self._troubles.say(handshake.other, "no handshake", connection.reason + hint, address=connection.address)
            if connection.bytes_in and not handshake.dials:  # a mere check of the port says nothing
                self.visitors.refuse(0, connection.address, connection.reason)
        if (link := self._by_connection.get(connection)) is not None:
            self._leave(link, connection.reason)

    # --- links --------------------------------------------------------------------------------------------------------

    def _maybe_up(self, link: Link) -> None:
        if link.has_record and self.identity.is_bootstrapped and not link.is_up and link.connection.is_open:
            link.is_up = link.takes_messages = True
            self._handler.on_up(link.peer)

    def _leave(self, link: Link, reason: str) -> None:
        del self._links[link.peer], self._by_connection[link.connection]
        was_up = link.is_up
        link.is_up = link.takes_messages = False
        link.connection.drop(reason)
        if self._is_closed:
            return
        log.warning("lost the link to node", peer=link.peer, reason=reason)
        if was_up:
            self._handler.on_down(link.peer)
        self._log_waiting()

    def _on_control(self, link: Link, frame: Frame) -> None:
        if isinstance(frame, Ping):
            link.connection.send(Pong(frame.time_us))
        elif isinstance(frame, Known):
            try:
                membership = from_bytes(frame.table)
            except ValueError as error:
                link.connection.drop(f"it sent an invalid membership: {error}")
                return
            if (fault := fault_of(membership)) is not None:
                link.connection.drop(fault)
                return
            link.level = membership.level  # known before `Founded` comes
            if link.has_record and not self.identity.is_bootstrapped:
                self._adopt(link, link.founding)
            if self.identity.is_bootstrapped:
                self._handler.on_membership(membership)
        elif isinstance(frame, Founded):
            link.has_record = True
            if not self.identity.is_bootstrapped:
                self._adopt(link, frame)
            elif frame.cluster_id != self.identity.cluster_id:
                link.connection.drop(f"node {link.peer} founded another cluster")
            else:
                self._maybe_up(link)

    def _beat(self) -> None:
        """Once a second, ping every link, and drop the silent ones."""
        now = self._loop.time()
        was_stalled = now > self._beat_due + limits.PEER_PING_S  # this node was slow: unread messages may be waiting
        self._beat_due = now + limits.PEER_PING_S
        self._beat_timer = self._loop.call_at(self._beat_due, self._beat)
        for link in list(self._links.values()):
            if now - link.connection.heard_at > limits.PEER_SILENCE_S and not was_stalled:
                self._silences[link.peer].append(now)
                self._leave(link, f"silent for {limits.PEER_SILENCE_S:g} s")
            else:
                link.connection.send(Ping(time.monotonic_ns() // 1000))
                link.unsent_bytes = link.connection.backlog_bytes()

    def falling_silent(self) -> list[int]:
        """The peers whose links were made and fell silent again and again in the last minute."""
        since = self._loop.time() - _SILENCES_S
        return [peer for peer, times in self._silences.items() if len(times) == _SILENCES and times[0] > since]

    def _on_flush_due(self) -> None:
        self._is_flush_due = False
        self.flush()

    # --- founding (the rule is in identity.py) ------------------------------------------------------------------------

    def maybe_found(self) -> None:
        identity = self.identity
        joined = [link for link in self._links.values() if link.connection.is_open and not link.has_record]
        if identity.node_id != identity.founder or len(joined) < len(identity.others):
            self._log_waiting()
            return
        incarnations = {link.peer: link.incarnation for link in joined}
        level = min([LEVEL, *(link.newest_level for link in joined)])
        identity.bootstrap({**incarnations, identity.node_id: identity.incarnation}, level)
        log.info("founded the cluster", cluster=identity.cluster_id, nodes=identity.members)
        self._announce()

    def _adopt(self, link: Link, founded: Founded) -> None:
        known = dict(founded.known)
        try:
            if cluster_id_of(known) != founded.cluster_id:
                raise IdentityError(
                    "its cluster id does not match its founders: check that node's data directory for damage"
                )
            self.identity.bootstrap(known, link.level)  # the full membership comes later
        except IdentityError as error:
            self._leave(link, f"the cluster of node {link.peer} is not this node's: {error}")
            return
        log.info("joined the cluster", cluster=founded.cluster_id, nodes=self.identity.members, known_from=link.peer)
        self._announce()

    def _announce(self) -> None:
        """This node's directory knows the cluster now. Notifies the handler, and the peers that have a link."""
        self._handler.on_bootstrapped()
        self._bootstrapped.set()
        for link in list(self._links.values()):
            if not link.connection.handshake.mine.is_bootstrapped:
                if self.identity.membership is not None and self.identity.membership.version:
                    link.connection.send(Known(to_bytes(self.identity.membership)))
                link.connection.send(self._founded())
            self._maybe_up(link)

    def _founded(self) -> Founded:
        return Founded(self.identity.cluster_id, tuple(self.identity.incarnations.items()))

    def _log_waiting(self) -> None:
        if self.identity.is_bootstrapped:
            return
        missing = [peer for peer in self.identity.others if peer not in self._links]
        missing = missing or [self.identity.founder]
        if missing != self._waiting_for:
            self._waiting_for = missing
            nodes = f"node{'s' * (len(missing) > 1)} {', '.join(map(str, missing))}"
            log.info(f"waiting for {nodes} to bootstrap", nodes=missing)

    # --- refusals -----------------------------------------------------------------------------------------------------

    def _on_refusal(self, connection: PeerConnection) -> None:
        handshake = connection.handshake
        verdict = handshake.verdict
        assert verdict is not None
        if verdict.code == Refusal.NOT_READY:  # it will come again, and nobody has to do anything
            return
        if self._is_closed or self._is_hopeless:
            return
        if verdict.by_us and not handshake.dials and (handshake.theirs is None or handshake.theirs.role != Role.BULK):
            node = 0 if handshake.theirs is None else handshake.theirs.node_id
            self.visitors.refuse(node, connection.address, verdict.reason)
        event = _REFUSALS[not verdict.by_us]
        is_news = self._troubles.say(
            handshake.other, event, verdict.reason, code=verdict.code.name, address=connection.address
        )
        if verdict.by_us:
            return
        self._is_hopeless = verdict.is_fatal
        if verdict.is_fatal or is_news:
            self._handler.on_refused(verdict.code, verdict.reason, verdict.is_fatal)
