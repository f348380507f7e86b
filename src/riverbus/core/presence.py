"""The values of presence that the replicated state and the edge share."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgspec

Pair = tuple[bytes, bytes]  # channel and member


class Present(msgspec.Struct, frozen=True, gc=False):
    """A member that is present. `info` comes from the first origin; later origins do not change it."""

    info: bytes
    origins: tuple[int, ...]


class MemberChange(NamedTuple):
    channel: bytes
    member: bytes
    info: bytes
    has_come: bool
    hooks: tuple[str, ...] = ()  # the names of the hooks that the app wants for this change


def notified_count(members: Mapping[bytes, Present], member: bytes, origin: int) -> int:
    """How many members are notified if this one joins at an origin, or leaves it."""
    present = members.get(member)
    return len(members) if present is None or present.origins == (origin,) else 0
