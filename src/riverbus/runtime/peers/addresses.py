"""The addresses of the other nodes. The configuration and the membership may name different ones.

Either may be out of date, so when one does not answer, the other is tried. A join request shows where a node is now.
"""

from __future__ import annotations

from collections.abc import Mapping

from riverbus.core.model.membership import Member, node_of
from riverbus.runtime.config.units import Address, parse_address
from riverbus.runtime.disk.identity import Identity


class AddressBook:
    """`configured` has addresses by node. The membership has those of all others, by peer."""

    def __init__(self, identity: Identity, configured: Mapping[int, Address]) -> None:
        self.configured = dict(configured)
        self._identity = identity
        self._present = dict(configured)  # by peer
        self.follow_membership()

    def get(self, peer: int) -> Address | None:
        return self._present.get(peer)

    def follow_membership(self) -> None:
        """Prefers the configured address, because it is this machine's own view of the network.

        An address at which a member was found is kept, as long as the configuration or the membership names it.
        """
        for member in self._members:
            known = [
                each for each in (self.configured.get(node_of(member.peer)), _advertised(member)) if each is not None
            ]
            if known and self._present.get(member.peer) not in known:
                self._present[member.peer] = known[0]

    def found_at(self, peer: int, address: Address) -> None:
        """A join request has shown the member's address. The membership follows later, because that needs a leader."""
        if peer in self._identity.others:
            self._present[peer] = address

    def turn(self, peer: int, tried: Address | None) -> None:
        """Switches to the peer's other address, because nobody, or another node, was at the one that was tried."""
        if self._present.get(peer) != tried:  # it was found elsewhere meanwhile
            return
        advertised = next((_advertised(member) for member in self._members if member.peer == peer), None)
        configured = self.configured.get(node_of(peer))
        if (other := (advertised if tried == configured else configured) or advertised) is not None:
            self._present[peer] = other

    @property
    def _members(self) -> tuple[Member, ...]:
        return () if self._identity.membership is None else self._identity.membership.members


def _advertised(member: Member) -> Address | None:
    return parse_address(member.address) if member.address else None
