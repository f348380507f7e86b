"""A gateway's copy of the presence members of the channels that its web clients use. The feed updates it.

A reader that can wait gets `NotYet` for a channel that is not here. Any other sees no members, and the copy is fetched
meanwhile. `Presence` compares again when it comes, as it does whenever the log differs from what it has believed.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import TYPE_CHECKING

from riverbus.commands import PresenceMember, PresenceUpdate
from riverbus.core.gateway.fetches import HomeReads, Leases, Remote
from riverbus.core.model.presence import MemberChange, Present
from riverbus.core.state.presence import FrozenRoom, PresenceState
from riverbus.messages.feed import PresenceUpdated, ReadMembers, Room

if TYPE_CHECKING:
    from riverbus.core.gateway.home import HomeLink
    from riverbus.core.pusher.service import PusherService


class Rooms:
    def __init__(self, pusher: PusherService, home: HomeLink, reads: HomeReads, origin: int) -> None:
        self._pusher = pusher
        self._reads = reads
        self._origin = origin
        self.known: dict[bytes, PresenceState] = {}  # each has one channel
        self._remotes: dict[bytes, Remote] = {}
        self.leases = Leases("members", home, pusher.registry.backend, self._forget, self._is_needed)
        self.full_shards: set[int] = set()

    def members(self, channel: bytes) -> Mapping[bytes, Present]:
        self.leases.renew(channel)
        if (known := self.known.get(channel)) is not None:
            return known.members(channel)
        if (remote := self._remotes.get(channel)) is None or remote.is_over:
            take = partial(self._on_room, channel)
            remote = self._remotes[channel] = Remote(self.leases, channel, ReadMembers(0, channel), Room, take)
            remote.start()
        if not self._reads.volume.may_block:
            raise self._reads.miss(remote)
        return {}

    def _on_room(self, channel: bytes, room: Room) -> None:
        self._remotes.pop(channel, None)
        self._put(channel, room)
        self._compare_own(channel)

    def _put(self, channel: bytes, room: Room) -> None:
        known = self.known[channel] = PresenceState()
        known.restore([FrozenRoom(channel, room)] if room else [])

    def _compare_own(self, channel: bytes) -> None:
        if held := self.known[channel].origins.get(self._origin):
            self._pusher.on_write(PresenceUpdate(self._origin, tuple([PresenceMember(*pair) for pair in held])), [])

    def on_attended(self, attended: PresenceUpdated) -> None:
        (self.full_shards.add if attended.is_full else self.full_shards.discard)(attended.shard)
        origin, come, gone = attended.command
        steps = [(pair[0], PresenceUpdate(origin, gone=(pair,))) for pair in gone]
        steps += [(member.channel, PresenceUpdate(origin, (member,))) for member in come]
        changes: list[MemberChange] = []
        for channel, step in steps:
            if (known := self.known.get(channel)) is not None:
                changes += known.change(step, 0)
        self._pusher.on_write(attended.command, changes)

    def on_skipped(self, rooms: Mapping[bytes, Room]) -> None:
        for channel in rooms:
            if channel in self.known:
                self._put(channel, rooms[channel])
                self._compare_own(channel)

    def _is_needed(self, channel: bytes) -> bool:
        known = self.known.get(channel)
        return (known is not None and self._origin in known.origins) or self._pusher.users.is_watched(channel)

    def _forget(self, channel: bytes) -> None:
        self.known.pop(channel, None)
        self._remotes.pop(channel, None)
