"""Tracks the pops that this node's blocked clients have in flight (core/handlers/pops.py).

A pop in flight *claims* the elements that it is about to take. A claim has two effects:

- No other blocked client is woken for a claimed element.
- A read of the key waits for the pop. Redis serves blocked clients before it runs the pushing client's next command,
  and Riverbus must match that. For example, if one client is blocked in BLPOP and another sends LPUSH and then LLEN,
  the LLEN finds the element already gone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

import msgspec

from riverbus.commands import Command
from riverbus.core.ports.interfaces import Clock
from riverbus.limits import POP_PRECEDENCE_S


class Claim(msgspec.Struct, eq=False):
    """A pop under way, and the number of elements that it is about to take."""

    keys: tuple[bytes, ...]  # the source, and the destination of a move
    elements: int
    on_end: list[Callable[[], None]] = []
    has_ended: bool = False


class Claims:
    def __init__(self) -> None:
        self.elements: Counter[bytes] = Counter()  # by source
        self.newest: dict[bytes, Claim] = {}  # by key: its older ones come first in the log

    def add(self, keys: tuple[bytes, ...], elements: int) -> Claim:
        claim = Claim(keys, elements)
        self.elements[keys[0]] += elements
        self.newest.update(dict.fromkeys(keys, claim))
        return claim

    def remove(self, claim: Claim) -> None:
        """Releases the elements reserved for a blocked client's pop, and resumes the reads that waited for the pop."""
        claim.has_ended = True
        if rest := self.elements.pop(claim.keys[0]) - claim.elements:
            self.elements[claim.keys[0]] = rest
        for key in claim.keys:
            if self.newest.get(key) is claim:
                del self.newest[key]
        while claim.on_end:
            claim.on_end.pop()()


@dataclass(eq=False)
class DeferredRead:
    """Waits a moment for the pops that were under way when it came, and for those that they feed by a move."""

    read: Command
    _keys: Iterable[bytes]
    _newest: Mapping[bytes, Claim]
    _clock: Clock
    _resume: Callable[[], None]

    def __post_init__(self) -> None:
        self._until = self._clock.time() + POP_PRECEDENCE_S
        self._clock.schedule(self._until, self._resume)
        self._await([self._newest[key] for key in self._keys if key in self._newest])

    def _await(self, claims: list[Claim]) -> None:
        self._claims = claims
        for claim in claims:
            claim.on_end.append(self._resume)

    def must_wait(self) -> bool:
        """True if pops ahead of the read are still under way, and its deadline has not passed."""
        if all(claim.has_ended for claim in self._claims):
            fed = [key for claim in self._claims for key in claim.keys[1:] if key in self._newest]
            self._await([self._newest[key] for key in fed if self._newest[key].keys[0] == key])
        return bool(self._claims) and self._clock.time() < self._until
