"""Where this node reaches the others: the configuration and the roster may name different addresses.

Either may be out of date, so the one that does not answer gives way to the other. A knock shows where a node is now.
"""

from __future__ import annotations

from collections.abc import Mapping

from riverbus.core.model.membership import Member, node_of
from riverbus.runtime.config.units import Address, parse_address
from riverbus.runtime.disk.identity import Identity


class AddressBook:
    """`configured` has addresses by node. The roster has those of all others, by peer."""

    def __init__(self, identity: Identity, configured: Mapping[int, Address]) -> None:
        self.configured = dict(configured)
        self._identity = identity
        self._present = dict(configured)  # by peer
        self.follow_membership()

    def get(self, peer: int) -> Address | None:
        return self._present.get(peer)

    def follow_membership(self) -> None:
        """The configuration may know an address better: it is this machine's own view.

        Where a member was found counts for more, as long as the configuration or the roster names that address.
        """
        for member in self._members:
            known = [each for each in (self.configured.get(node_of(member.peer)), _told(member)) if each is not None]
            if known and self._present.get(member.peer) not in known:
                self._present[member.peer] = known[0]

    def found_at(self, peer: int, address: Address) -> None:
        """This member is there, as a knock has shown. The roster learns it later: that needs a leader."""
        if peer in self._identity.others:
            self._present[peer] = address

    def turn(self, peer: int, tried: Address | None) -> None:
        """Nobody, or another node, was at the address that was tried."""
        if self._present.get(peer) != tried:  # it was found elsewhere meanwhile
            return
        told = next((_told(member) for member in self._members if member.peer == peer), None)
        configured = self.configured.get(node_of(peer))
        if (other := (told if tried == configured else configured) or told) is not None:
            self._present[peer] = other

    @property
    def _members(self) -> tuple[Member, ...]:
        return () if self._identity.membership is None else self._identity.membership.members


def _told(member: Member) -> Address | None:
    return parse_address(member.address) if member.address else None
