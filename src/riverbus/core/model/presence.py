"""Defines the presence members and resume positions that the state machine and the Pusher protocol both use."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import islice
from typing import NamedTuple, Protocol, cast

import msgspec

Pair = tuple[bytes, bytes]  # channel and member
Mark = tuple[int, ...]  # by shard: the time up to which a client has all events


class Present(msgspec.Struct, frozen=True, gc=False):
    """A member that is present. `info` comes from the first origin; later origins do not change it."""

    info: bytes
    origins: tuple[int, ...]


UNFETCHED: Mapping[bytes, Present] = {}  # a gateway's answer about a channel whose members are still on their way


class _Ranked(Protocol):
    """A channel's members in the replicated table. A gateway has them in a dict."""

    def between(self, start: int, stop: int) -> list[tuple[bytes, Present]]: ...

    def frozen(self) -> Mapping[bytes, Present]: ...


def members_between(members: Mapping[bytes, Present], start: int, stop: int) -> list[tuple[bytes, Present]]:
    """Returns the members in a range of ranks, in the order in which they came."""
    if isinstance(members, dict):
        return list(islice(members.items(), start, stop))
    return cast("_Ranked", members).between(start, stop)


def frozen_members(members: Mapping[bytes, Present]) -> Mapping[bytes, Present]:
    """Returns a copy that can be read in steps."""
    return members.copy() if isinstance(members, dict) else cast("_Ranked", members).frozen()


class MemberChange(NamedTuple):
    channel: bytes
    member: bytes
    info: bytes
    has_come: bool
    hooks: tuple[str, ...] = ()  # the names of the hooks that the app wants for this change


class WebOffset(msgspec.Struct, frozen=True, array_like=True):
    """The position from which a web client resumes.

    `sockets` are the ids of its connections, the newest last. `digests` stand for the channels that it had, and are
    None if nobody knows those. `number` says in which order clients have connected, and `left_ms` since when one is
    away.
    """

    mark: Mark
    sockets: tuple[bytes, ...]
    digests: tuple[int, ...] | None
    number: int
    origin: int  # the boot id of the node that has it, or 0
    left_ms: int

    @property
    def admissions(self) -> bytes:
        """See `WebClientAdmitted`."""
        return b""

    def with_admissions(self, admissions: bytes) -> WebOffset:
        """Returns a copy with these admissions. Without any, it is encoded as at the levels that had none."""
        fields = self.mark, self.sockets, self.digests, self.number, self.origin, self.left_ms
        return AdmittedOffset(*fields, admissions) if admissions else WebOffset(*fields)


class AdmittedOffset(WebOffset, frozen=True):
    """An offset with admissions to private channels. Offsets of both kinds can be decoded as this type."""

    admissions: bytes = b""


def notified_count(members: Mapping[bytes, Present], member: bytes, origin: int) -> int:
    """Returns how many members are notified if this one joins at an origin, or leaves it."""
    present = members.get(member)
    return len(members) if present is None or present.origins == (origin,) else 0
