"""Join requests: how a node enters a running cluster, and how a node that has moved is found again.

    the node                     a member that it knows
    HELLO of role JOINER, PROOF   the proof shows that the node knows the cluster's secret
    JOINER addresses  --------->  adds them to the membership, if the node is invited
                     <---------  KNOWN membership, or WAITS reason: then the node tries the next member, and again later

`Joiner` is the node's side, and `JoinReceiver` the member's. core/cluster/changes.py carries out the change.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

import structlog

from riverbus import limits
from riverbus.core.model.membership import Membership, from_bytes
from riverbus.runtime.config.units import Address
from riverbus.runtime.peers.connection import Owner, PeerConnection
from riverbus.wire.peers.frame_types import Frame, Hello, JoinRequest, Known, Refusal, Waits

if TYPE_CHECKING:
    from riverbus.runtime.peers.link import PeerHandler
    from riverbus.runtime.peers.links import PeerLinks

log = structlog.get_logger("riverbus.members")


@dataclass(eq=False)
class JoinReceiver(Owner):
    """A member's end of a connection for a join request."""

    _handler: PeerHandler
    _theirs: Hello

    def on_frames(self, connection: PeerConnection, frames: list[Frame]) -> None:
        if len(frames) != 1 or not isinstance(frames[0], JoinRequest):
            connection.drop("it came to join, and sent no join request")
            return

        def answer(frame: Known | Waits) -> None:
            connection.send(frame)
            connection.close("its join request was answered")

        self._handler.on_join_request(self._theirs, frames[0], answer)


@dataclass(eq=False)
class _Visit(Owner):
    """The joining node's end of a connection for a join request."""

    _links: PeerLinks
    _address: Address
    _request: JoinRequest
    answer: Known | Waits | None = None

    def on_handshake(self, connection: PeerConnection) -> None:
        if (theirs := connection.handshake.theirs) is not None:
            self._links.addresses.found_at(theirs.peer, self._address)
        connection.send(self._request)

    def on_frames(self, connection: PeerConnection, frames: list[Frame]) -> None:
        if isinstance(frames[0], Known | Waits):
            self.answer = frames[0]
        connection.close("it has answered")


class Removed(Exception):
    """The node does not belong to its cluster any more, and never will again."""


class _Trouble(NamedTuple):
    """Why a join request failed. Of several, the one with the highest rank is the most informative."""

    rank: int
    text: str
    theirs: Hello | None = None  # of a node that has refused, and has proved that it knows the secret


_NOBODY, _NO_MEMBER, _REFUSAL, _ANSWER = range(4)  # the ranks: whom the node has met, or what a member has said


@dataclass(eq=False)
class Joiner:
    """Sends join requests to the members until one lets this node in.

    `trouble` says why nobody has let the node in yet, for /readyz.

    A node that `founds` the cluster unless there is one has no trouble while it meets no member.
    With `learns_shards`, `shards` becomes the number that a member has. It is stored only when the node is let in.
    `on_round` is called when all were asked in vain. It gets each one's HELLO, or None if that is missing or unproven.
    """

    _links: PeerLinks
    _request: JoinRequest
    _members: Callable[[], Sequence[Address]]
    founds: bool = False
    learns_shards: bool = False
    on_round: Callable[[Mapping[Address, Hello | None]], None] | None = None

    def __post_init__(self) -> None:
        self._is_member = self._links.identity.is_bootstrapped
        self._said: set[str] = set()
        self.shards = self._links.identity.shards
        self.trouble: str | None = None if self.founds else "no member has answered yet"

    async def run(self) -> Membership:
        """Asks the members in turn until one lets this node in, and returns the membership that has it.

        Raises Removed.
        """
        while True:
            troubles = {}
            for address in self._members():
                outcome = await self._visit(address, self.learns_shards)
                if isinstance(outcome, Membership):
                    return outcome
                troubles[address] = outcome
            if troubles:
                self._report(max(troubles.values(), key=lambda trouble: (trouble.rank, trouble.text)))
            if troubles and self.on_round is not None:
                self.on_round({address: trouble.theirs for address, trouble in troubles.items()})
            await asyncio.sleep(limits.JOIN_RETRY_S)

    def _report(self, worst: _Trouble) -> None:
        if self.founds and worst.rank < _REFUSAL:
            return
        self.trouble = worst.text
        is_cut_off = self._is_member and worst.rank < _REFUSAL  # the links have said so, and nobody keeps it out
        if worst.text not in self._said and not is_cut_off:
            self._said.add(worst.text)
            log.warning("this node was not admitted to the cluster", reason=worst.text)

    async def _visit(self, address: Address, may_learn: bool) -> Membership | _Trouble:
        visit = _Visit(self._links, address, self._request)
        try:
            connection = await self._links.request_to_join(address, visit, self.founds, self.shards)
        except OSError as error:
            return _Trouble(_NOBODY, f"cannot reach {address}: {self._links.reason_of(error)}")
        try:
            await asyncio.wait([connection.lost], timeout=limits.CHANGE_DEADLINE_S + limits.HANDSHAKE_DEADLINE_S)
        finally:  # also if the cluster was founded meanwhile: its founders must not ask to join
            connection.drop("it does not answer")
        if isinstance(visit.answer, Known):
            try:
                return from_bytes(visit.answer.table)
            except ValueError as error:
                return _Trouble(_REFUSAL, f"{address} answered with an invalid membership: {error}")
        verdict = connection.handshake.verdict
        if visit.answer is not None:
            return _Trouble(_ANSWER, f"{address} answers: {visit.answer.reason}")
        if verdict is None:
            return _Trouble(_NOBODY, f"{address} did not answer: {connection.reason}")
        if verdict.is_fatal:
            raise Removed(verdict.reason)
        if verdict.code == Refusal.SHARDS and verdict.is_proven and may_learn:
            theirs = connection.handshake.theirs
            if theirs is not None and 1 <= theirs.shards <= limits.SHARDS_MAX:
                self.shards = theirs.shards
                return await self._visit(address, may_learn=False)
        rank = _NO_MEMBER if verdict.code == Refusal.NOT_READY else _REFUSAL
        proven = connection.handshake.theirs if verdict.is_proven else None
        return _Trouble(rank, f"{address} {'is refused' if verdict.by_us else 'answers'}: {verdict.reason}", proven)
