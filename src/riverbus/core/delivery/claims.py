"""The pops that this node's blocked clients have under way (core/handlers/pops.py).

No further waiter is woken for an element that one of them is about to take. And a read of their keys waits for them:
Redis serves blocked clients before the pusher's next command, which therefore finds the element gone.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable

import msgspec


class Claim(msgspec.Struct, eq=False):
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
        claim.has_ended = True
        if rest := self.elements.pop(claim.keys[0]) - claim.elements:
            self.elements[claim.keys[0]] = rest
        for key in claim.keys:
            if self.newest.get(key) is claim:
                del self.newest[key]
        while claim.on_end:
            claim.on_end.pop()()
