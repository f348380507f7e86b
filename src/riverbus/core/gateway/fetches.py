"""Fetches data that a gateway lacks from its upstream node (`home`).

The fetched data is presence members, whether a channel is a stream, and the pages that history.py requests. A gateway
waits for its upstream node with the same mechanism that a node uses to wait for its disk (core/loop/cold_reads.py). A
read that misses raises `NotYet`, and is retried when the data has arrived.

Fetched data stays current only while the upstream node sends the gateway the changes to that channel. Each name
therefore has a lease, which keeps the gateway subscribed to the name for several seconds after its last use.
"""

from __future__ import annotations

from collections import Counter, OrderedDict, defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any

import msgspec

from riverbus import limits
from riverbus._native import NotYet, Volume
from riverbus.commands import Command, PresenceMember, Publish, PublishOnce, PublishRun
from riverbus.core.consensus.reachability import Deadline
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.gateway.home import NO_HOME, HomeLink
from riverbus.core.loop.cold_reads import ColdReads, DiskStuck
from riverbus.core.loop.steps import Task
from riverbus.core.model.counters import HOME_LOST
from riverbus.core.model.presence import UNFETCHED, MemberChange, Present
from riverbus.core.ports.interfaces import Clock
from riverbus.core.pusher.service import PusherService
from riverbus.core.sessions.session import Session
from riverbus.messages import BusError, ErrorReply, NotAccepted
from riverbus.messages.feed import FindStreams, PresenceUpdated, ReadMembers, Request, Room

_AHEAD = 256  # pipelined publishes that one request is for
_LEASE_US = 5
_WAKE_US = 500  # a woken reader goes on at once: it may confirm a subscription, and fetch for the next


@dataclass(eq=False)
class Leases:
    """Keeps names watched at the home until some seconds after their last use."""

    _space: str
    home: HomeLink
    clock: Clock
    _on_end: Callable[[bytes], object]  # forgets what is known of the name
    _is_needed: Callable[[bytes], bool] = lambda _: False  # prolongs a lease that nobody has used

    def __post_init__(self) -> None:
        self._until = OrderedDict[bytes, float]()  # the earliest first
        self.fetching = Counter[bytes]()
        self._is_expiring = False

    def renew(self, name: bytes) -> None:
        if name not in self._until:
            self.home.hold([(self._space, name)])
        self._until[name] = self.clock.time() + limits.GATEWAY_LEASE_S
        self._until.move_to_end(name)

    def on_tick(self, spawn: Callable[[Task[None]], None]) -> None:
        now = self.clock.time()
        is_any_due = self._until and next(iter(self._until.values())) <= now
        if is_any_due and not self._is_expiring:
            self._is_expiring = True
            spawn(self._expire(now))

    def _expire(self, now: float) -> Task[None]:
        """Stops watching names at the home whose lease has run out, but renews the leases of those still in use."""
        for _ in range(min(len(self._until), limits.GATEWAY_LEASES_PER_TICK)):
            name = next(iter(self._until))
            if self._until[name] > now:
                break
            if name in self.fetching or self._is_needed(name):
                self.renew(name)
            else:
                del self._until[name]
                self.home.release([(self._space, name)])
                self._on_end(name)
            yield _LEASE_US
        self._is_expiring = False


class Remote:
    """One request about a name, which all readers that miss the same thing share. `take` makes its `value`."""

    def __init__(self, leases: Leases, name: bytes, request: Request, kind: Any, take: Callable[[Any], object]) -> None:
        self._leases, self._name, self._request, self._kind, self._take = leases, name, request, kind, take
        self._waiting: list[Callable[[], None]] | None = None  # None until it is sent
        self.is_over = False
        self.value: Any = None
        self.error = ""

    def is_for(self, request: Request) -> bool:
        return msgspec.structs.replace(request, number=self._request.number) == self._request

    def start(self, done: Callable[[], None] = lambda: None) -> None:
        """Sends this read to the home, only once, and calls `done` when it is answered or has failed."""
        if self.is_over:  # `done` starts the next queued reader, and thousands may have waited for this answer
            clock = self._leases.clock
            clock.schedule(clock.time(), done)
        elif self._waiting is not None:
            self._waiting.append(done)
        else:
            self._waiting = [done]
            self._leases.renew(self._name)
            self._leases.fetching[self._name] += 1
            self._leases.home.request(self._request, self._kind, self._on_value, self._end)

    def _on_value(self, value: Any) -> None:
        self.value = self._take(value)
        self._end("")

    def _end(self, error: str) -> None:
        fetching = self._leases.fetching
        fetching[self._name] -= 1
        if not fetching[self._name]:
            del fetching[self._name]
        self._leases.renew(self._name)
        waiting, self._waiting, self.is_over, self.error = self._waiting or [], [], True, error
        for done in waiting:
            done()


class _RemoteJob:
    """A request to the home in the shape of a native `Job`, so that `ColdReads` can wait for it."""

    bytes_done = 0

    def __init__(self, reads: HomeReads, remote: Remote) -> None:
        self._reads, self.remote = reads, remote

    def finish(self) -> None:
        """Stores the home's answer for the waiting read, which is retried next. Raises OSError if the fetch failed."""
        if self.remote.error:
            raise OSError(self.remote.error)
        self._reads.awaited = self.remote


class HomeReads(ColdReads):
    """Lets reads wait for the home as they wait for the disk at a node.

    A gateway that is cut off counts as a disk that is stuck.
    """

    fetches_max = limits.GATEWAY_FETCHES_MAX

    def __init__(self, deadline: Deadline, registry: Callable[[], Delivery]) -> None:
        super().__init__(Volume.in_memory(0), self._start)
        self._deadline = deadline
        self._registry = registry  # a function, because the registry is made with these reads
        self.awaited: Remote | None = None

    def _start(self, job: Any, done: Callable[[], None]) -> None:
        job.remote.start(partial(self._on_answered, done))

    def _on_answered(self, done: Callable[[], None]) -> None:
        """Calls `done` to resume a read that the home has answered, or queues that if the turn's budget is spent.

        Until then its fetch counts against `fetches_max`.
        """
        registry = self._registry()
        queue = registry.queue
        if queue.left > 0:
            queue.spend(_WAKE_US)
            done()
        else:
            registry.spawn(_waking(done))

    def take_awaited(self) -> Remote | None:
        """Returns and forgets the answered request to the home that the read now being retried has waited for."""
        awaited, self.awaited = self.awaited, None
        return awaited

    def on_tick(self) -> None:
        if self._deadline.is_cut_off:
            super().on_tick()

    def miss(self, remote: Remote) -> Exception:
        """Returns the exception for a read that needs this request: NotYet, or DiskStuck if the read can't wait."""
        return DiskStuck(NO_HOME) if self.volume.may_block else NotYet(_RemoteJob(self, remote))

    def report(self, error: OSError) -> ErrorReply:
        return ErrorReply(str(NotAccepted(NO_HOME) if isinstance(error, DiskStuck) else error))


def _waking(done: Callable[[], None]) -> Task[None]:
    done()
    yield _WAKE_US


class _Copy(msgspec.Struct, gc=False):
    """A channel's members. Until it is complete it has the first ones, and further ones come only by a fetch."""

    shard: int
    skips: int  # of the shard's feed: after the next one this copy is void
    members: dict[bytes, Present] = {}
    is_complete: bool = False

    def come(self, origin: int, joining: PresenceMember) -> list[MemberChange]:
        """Adds a member's presence at `origin`. Returns the change to announce, if the member is new."""
        channel, member, info, _ = joining
        present = self.members.get(member)
        if present is None and self.is_complete:
            self.members[member] = Present(info, (origin,))
            return [MemberChange(channel, member, info, True)]
        if present is not None and origin not in present.origins:
            self.members[member] = Present(present.info, (*present.origins, origin))
        return []

    def leave(self, origin: int, channel: bytes, member: bytes) -> list[MemberChange]:
        """Removes a member's presence at `origin`. Returns the change to announce, if that was its last."""
        present = self.members.get(member)
        if present is None:
            return []
        if others := tuple([other for other in present.origins if other != origin]):
            self.members[member] = Present(present.info, others)
            return []
        del self.members[member]
        return [MemberChange(channel, member, present.info, False)] if self.is_complete else []


class Rooms:
    """A gateway's copy of the presence members of the channels that its web clients use. The feed updates it.

    A reader that can wait gets `NotYet` for a channel that is not here. Any other gets `UNFETCHED`, and the copy is
    fetched meanwhile, a large one in parts. After the feed has skipped entries, each copy is fetched again on demand.
    """

    def __init__(self, pusher: PusherService, home: HomeLink, reads: HomeReads) -> None:
        self._pusher = pusher
        self._backend = pusher.registry.backend
        self._reads = reads
        self.known: dict[bytes, _Copy] = {}
        self._skips = defaultdict[int, int](int)  # by shard
        self._remotes: dict[bytes, Remote] = {}
        self.leases = Leases("members", home, self._backend, self._forget, self._is_needed)
        self._full_until: dict[int, float] = {}  # by shard

    def is_full(self, shard: int) -> bool:
        """True if the feed has just said that the shard takes no more presence members.

        It reports no room that others make, so only a write finds that.
        """
        return shard in self._full_until and self._backend.time() < self._full_until[shard]

    def members(self, channel: bytes) -> Mapping[bytes, Present]:
        self.leases.renew(channel)
        copy = self._valid_copy(channel)
        if copy is not None and copy.is_complete:
            return copy.members
        if (remote := self._remotes.get(channel)) is None or remote.is_over:
            remote = self._fetch(channel, 0)
        if not self._reads.volume.may_block:
            raise self._reads.miss(remote)
        return UNFETCHED

    def _valid_copy(self, channel: bytes) -> _Copy | None:
        copy = self.known.get(channel)
        return copy if copy is not None and copy.skips == self._skips[copy.shard] else None

    def _fetch(self, channel: bytes, start: int) -> Remote:
        request = ReadMembers(0, channel, start, limits.PRESENCE_READ_MAX)
        remote = self._remotes[channel] = Remote(self.leases, channel, request, Room, partial(self._on_part, request))
        remote.start()
        return remote

    def _on_part(self, request: ReadMembers, part: Room) -> None:
        """Adds fetched members to the copy. Parts overlap, as members that leave meanwhile shift the others' ranks."""
        channel = request.channel
        if (copy := self._valid_copy(channel)) is None:
            shard = self._backend.shard_of(channel)
            copy = self.known[channel] = _Copy(shard, self._skips[shard])
        leaves_no_gap = request.start <= len(copy.members)
        if leaves_no_gap:
            copy.members.update({member: Present(info, origins) for member, info, origins in part})
            copy.is_complete = len(part) < request.count
        if copy.is_complete:
            del self._remotes[channel]
            self._pusher.presence.on_fetched(channel)
        else:
            self._fetch(channel, max(0, len(copy.members) - request.count // 4))

    def on_attended(self, attended: PresenceUpdated) -> None:
        """Applies joins and leaves from the feed to the copies, and announces them to web clients."""
        if attended.is_full:
            self._full_until[attended.shard] = self._backend.time() + limits.PRESENCE_RETRY_S / 2
        else:
            self._full_until.pop(attended.shard, None)
        origin, come, gone = attended.command
        changes: list[MemberChange] = []
        for channel, member in gone:
            if (copy := self._valid_copy(channel)) is not None:
                changes += copy.leave(origin, channel, member)
        for joining in come:
            if (copy := self._valid_copy(joining.channel)) is not None:
                changes += copy.come(origin, joining)
        self._pusher.on_write(attended.command, changes)

    def on_skipped(self, shard: int) -> None:
        self._skips[shard] += 1

    def _is_needed(self, channel: bytes) -> bool:
        return self._pusher.presence.has_members_in(channel) or self._pusher.users.is_watched(channel)

    def _forget(self, channel: bytes) -> None:
        self.known.pop(channel, None)
        self._remotes.pop(channel, None)


class KnownStreams:
    """Knows which channels are streams, because a publish to a stream needs the right to write that key.

    Only users who lack that right make the gateway ask. An answer is believed for at most twice GATEWAY_STREAMS_S. It
    is the sessions' `WritePrefetch`: a command waits in its pipeline until the answer is there.
    """

    def __init__(self, home: HomeLink) -> None:
        self._home = home
        self._young: dict[bytes, bool] = {}
        self._old: dict[bytes, bool] = {}
        self._age_at = 0.0

    def is_stream(self, channel: bytes, of_xadd: bool) -> bool:
        """True if the channel is a stream. An unknown one counts as a stream, which takes more rights."""
        return self._young.get(channel, self._old.get(channel, True))

    def on_tick(self, now: float) -> None:
        if now >= self._age_at:
            self._old, self._young, self._age_at = self._young, {}, now + limits.GATEWAY_STREAMS_S

    def lacks_for_rights(self, session: Session, command: Command) -> bool:
        """True if the right to this publish depends on whether its channel is a stream, and that is not known."""
        if (rights := session.rights) is None or not isinstance(command, Publish | PublishOnce | PublishRun):
            return False
        is_known = command.channel in self._young or command.channel in self._old
        return not is_known and rights.depends_on_state(command) and rights.denial(command) is not None

    def for_command(self, session: Session, command: Command, behind: Sequence[Command], at: int) -> Task[None] | None:
        if not session.is_authenticated or not self.lacks_for_rights(session, command):
            return None
        return self._find(session, command, [command, *islice(behind, at, at + _AHEAD)])

    def _find(self, session: Session, command: Command, commands: list[Command]) -> Task[None]:
        """Asks the home which channels of `commands` are streams, until that is known for `command`."""
        while self.lacks_for_rights(session, command):
            channels = list({each[0]: None for each in commands if self.lacks_for_rights(session, each)})
            answers: list[list[bool]] = []

            def done(found: list[bool], channels: list[bytes] = channels, answers: list[list[bool]] = answers) -> None:
                self._young.update(zip(channels, found, strict=False))
                answers.append(found)
                session.want_turn()

            self._home.request(FindStreams(0, channels), list[bool], done, lambda _: session.disconnect(HOME_LOST))
            while not answers:
                yield 1

    def then(
        self, uses: list[tuple[bytes, Any]], done: Callable[[], object], refused: Callable[[BusError], object]
    ) -> None:
        """Calls `done` at once, because a gateway runs no command that reads keys."""
        done()
