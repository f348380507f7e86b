"""A node's own membership: how it joins, how it follows changes of the members, and how it lets other nodes join.

A node either founds the cluster with the others that its configuration names (disk/identity.py), or sends join requests
to members until one is accepted (runtime/peers/joining.py). An empty disk does not say which is right: the cluster may
exist, and have replaced or removed this node. So a founder also sends join requests while it waits. A member sends one
if its address has changed, if it has no links, or if the others have finished an upgrade without it.

Once a second `poll` brings the links and the disk in line with the membership.
"""

from __future__ import annotations

import asyncio
import shutil
from collections.abc import Callable, Mapping
from importlib import metadata

import structlog

from riverbus._native import Log
from riverbus.core.engine import Engine
from riverbus.core.model.levels import Levels
from riverbus.core.model.membership import Membership, NodeFacts, Refusal, founded, node_of, to_bytes
from riverbus.messages import BusError
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.units import Address, parse_address
from riverbus.runtime.disk.identity import open_log
from riverbus.runtime.peers.joining import Joiner, Removed
from riverbus.runtime.peers.links import PeerLinks
from riverbus.wire.peers.frame_types import Hello, JoinRequest, Known, Waits
from riverbus.wire.peers.frame_types import Refusal as Code

log = structlog.get_logger("riverbus.members")

_ALONE_S = 3.0  # without any link a node sends join requests


class LocalMember:
    """Joins this node to its cluster, follows changes of the members, and answers other nodes' join requests.

    `fail` is called if the cluster will never take this node back.
    """

    def __init__(self, config: Config, links: PeerLinks, fail: Callable[[Removed], None]) -> None:
        self._config = config
        self._links = links
        self._identity = links.identity
        self._fail = fail
        self._loop = asyncio.get_running_loop()
        self._joiner: Joiner | None = None
        self._task: asyncio.Task[None] | None = None
        self._linked_at = self._loop.time()
        self._departing: set[int] | None = None
        self._is_behind = False  # another node has refused this one for its level

    # --- getting in ---------------------------------------------------------------------------------------------------

    async def take(self, durable_log: Log) -> Log:
        """Waits until the cluster is founded, or joins it, and returns the log to use from then on.

        A node that joins closes and deletes the given log. Raises Removed, OSError.
        """
        known = asyncio.ensure_future(self._links.wait_bootstrapped())
        joined: asyncio.Future[Membership] | None = None
        try:
            if not self._config.node.join:  # a founder needs no join request: the others dial it, or it dials them
                await asyncio.wait([known], timeout=_ALONE_S)
            if self._identity.is_bootstrapped:
                return durable_log
            joined = asyncio.ensure_future(self._request_to_join())
            await asyncio.wait([known, joined], return_when=asyncio.FIRST_COMPLETED)
            if self._identity.is_bootstrapped:
                return durable_log
            membership = joined.result()
            durable_log.close()  # it has what a founder begins with
            shutil.rmtree(self._identity.path / "log")
            assert self._joiner is not None
            self._links.join(membership, self._joiner.shards)
            return open_log(self._identity.path, self._identity, self._identity.shards)
        finally:
            known.cancel()
            if joined is not None:
                joined.cancel()
            self._joiner = None

    def on_refused(self, code: int) -> None:
        self._is_behind = self._is_behind or code == Code.VERSION

    @property
    def trouble(self) -> str | None:
        """Why the node is not let in. None while it may still found the cluster."""
        return None if self._joiner is None else self._joiner.trouble

    async def _request_to_join(self) -> Membership:
        request = JoinRequest(self.facts.address, self.facts.client_address, self.facts.release)
        founds = not self._identity.is_bootstrapped and not self._config.node.join
        learns_shards = not self._identity.is_bootstrapped and self._config.node.shards is None
        on_round = self._on_round if self._config.node.may_found else None
        self._joiner = Joiner(self._links, request, self._known_addresses, founds, learns_shards, on_round)
        return await self._joiner.run()

    def _on_round(self, answers: Mapping[Address, Hello | None]) -> None:
        """Founds the cluster if no other node has one. A member notes the nodes that have another.

        Silence is no answer: a node that is down or slow may hold the cluster whose data this node has lost.
        """
        identity = self._identity
        heard = {address: theirs for address, theirs in answers.items() if theirs is not None}
        foreign = [address for address, theirs in heard.items() if theirs.cluster_id not in ("", identity.cluster_id)]
        if identity.is_bootstrapped:
            self._links.of_other_clusters = foreign
            return
        have_all_answered = len(heard) == len(answers)
        is_lowest = all(identity.node_id <= theirs.node_id for theirs in heard.values())
        if have_all_answered and is_lowest and not foreign:
            self._links.maybe_found()

    @property
    def facts(self) -> NodeFacts:
        resp, sentinel = self._config.resp, self._config.sentinel
        return NodeFacts(
            str(self._address),
            str(resp.advertise or resp.listen),
            metadata.version("riverbus"),
            sentinel_address=str(sentinel.advertise or sentinel.listen) if sentinel.listen else "",
        )

    @property
    def _address(self) -> Address:
        """Where other nodes reach this one."""
        configured = self._config.peer.advertise or self._config.node.cluster.get(self._config.node.id)
        return configured if configured is not None and configured.port else self._links.address

    def _known_addresses(self) -> list[Address]:
        """The addresses of all that may be members."""
        config, membership = self._config, self._identity.membership
        others = [address for node, address in config.node.cluster.items() if node != config.node.id]
        listed = () if membership is None else membership.members
        found = [
            parse_address(member.address) for member in listed if member.address and member.peer != self._identity.peer
        ]
        return list(dict.fromkeys((*config.node.join, *others, *found)))

    # --- following the members ----------------------------------------------------------------------------------------

    @property
    def membership(self) -> Membership:
        """The membership that the node knows when its engine starts."""
        membership = self._identity.membership
        assert membership is not None, "a bug in Riverbus: a node of a founded cluster has no membership"
        if membership.version:
            return membership
        return founded(self._identity.incarnations, {node: str(each) for node, each in self._config.members.items()})

    def poll(self, engine: Engine) -> None:
        """Brings the links and the identity file up to date with the engine's membership.

        It also sends a join request if this node has moved, has lost all peers, or is a founder that nobody has joined.
        Call it once a second.
        """
        membership = engine.members.membership
        departing = self._must_stay(engine)
        is_news = membership is not self._identity.membership or self._identity.is_behind
        if membership.version and (is_news or departing != self._departing):
            self._departing = departing
            self._links.follow(membership, departing)
        if engine.membership.regrouping.has_all_shards and not engine.membership.regrouping.is_caught_up:
            self._record_caught_up(engine)
        engine.disk.identity_failure = self._identity.failure
        now = self._loop.time()
        if not engine.members.peers or any(map(self._links.is_up, engine.members.peers)):
            self._linked_at = now
        member = next((member for member in membership.members if member.peer == self._identity.peer), None)
        has_moved = member is not None and member.address not in ("", str(self._address))
        is_lost = has_moved or now - self._linked_at > _ALONE_S
        node = self._config.node
        expects_others = node.may_found and bool(node.join) and not engine.members.peers
        if self._task is None and (is_lost or expects_others or self._is_behind):
            self._task = self._loop.create_task(self._be_found(), name="joining")

    def _record_caught_up(self, engine: Engine) -> None:
        """Writes down that the node has all shards. Once that is on the disk, the node may vote."""
        self._identity.seat()
        if self._identity.is_caught_up:
            engine.membership.regrouping.is_caught_up = True
            log.info("this node has caught up on all shards", node=self._identity.node_id)

    @staticmethod
    def _must_stay(engine: Engine) -> set[int] | None:
        """Peers that were removed, and on whose votes a shard still counts. None if this node can't know."""
        regrouping = engine.membership.regrouping
        return regrouping.leaving if regrouping.is_caught_up else None

    async def _be_found(self) -> None:
        """Reports this node's address to the others. If it was removed, it learns that here."""
        try:
            self._links.follow(await self._request_to_join())
        except Removed as removed:
            self._fail(removed)
        finally:
            self._joiner = self._task = None
            self._links.of_other_clusters = []
            self._is_behind = False
            self._linked_at = self._loop.time()

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    # --- letting others in --------------------------------------------------------------------------------------------

    def on_join_request(
        self, engine: Engine, theirs: Hello, request: JoinRequest, answer: Callable[[Known | Waits], None]
    ) -> None:
        visitors = self._links.visitors
        is_news = False  # a member that was only cut off also asks, with its old address
        if theirs.is_bootstrapped:
            self._links.addresses.found_at(theirs.peer, parse_address(request.address))

        def enter(membership: Membership) -> Membership:
            nonlocal is_news
            member = membership.member_of(theirs.node_id)
            is_known = member is not None and (member.incarnation, member.address) == (
                theirs.incarnation,
                request.address,
            )
            is_news = is_news or not is_known
            if not theirs.is_bootstrapped:
                self._check_is_new(engine, membership, theirs)
            if self._admits(membership, theirs):
                membership = membership.invite(theirs.node_id)
            return membership.enter(
                theirs.node_id, theirs.incarnation, NodeFacts(*request, Levels(theirs.oldest, theirs.newest))
            )

        def changed(outcome: Membership | Refusal | BusError) -> None:
            if isinstance(outcome, Membership):
                if is_news:
                    log.info("admitted a node to the cluster", node=theirs.node_id, address=request.address)
                visitors.let_in(theirs.node_id)
                answer(Known(to_bytes(outcome)))
            else:
                visitors.refuse(theirs.node_id, request.address, str(outcome), engine.members.membership.version)
                answer(Waits(str(outcome)))

        engine.change_members(enter, changed)

    def _admits(self, membership: Membership, theirs: Hello) -> bool:
        """Whether a new node needs no invitation, because it knows the secret.

        A node that waits for a founding needs one: with a wrong address it may ask another cluster with the same
        secret.
        """
        founds = len(theirs.members) > 1
        is_unknown = all(node_of(member.peer) != theirs.node_id for member in membership.listed)
        return self._config.node.admit == "secret" and is_unknown and not founds

    def _check_is_new(self, engine: Engine, membership: Membership, theirs: Hello) -> None:
        """Refuses the join request of a node that votes already.

        Its directory is an old copy, which has forgotten how the node voted.
        """
        member = membership.member_of(theirs.node_id)
        if member is None or member.incarnation != theirs.incarnation:
            return
        if any(member.peer in half for shard in engine.shards for half in shard.replica.electorate.halves):
            raise Refusal(
                f"node {theirs.node_id} is already a voter, but has no record of that: its data directory is an old "
                f"copy. Start it with an empty directory, and run `riverbus member replace {theirs.node_id}`"
            )
