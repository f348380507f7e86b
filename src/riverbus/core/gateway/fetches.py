"""Reads that need the home.

They use the mechanism of reads from disk (core/loop/cold_reads.py): a miss raises `NotYet`. What a read has fetched
stays current only while the home feeds its channel. So each name has a lease, which keeps it watched for some seconds
after its last use.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

import msgspec

from riverbus import limits
from riverbus._native import NotYet, Volume
from riverbus.core.gateway.home import NO_HOME
from riverbus.core.loop.cold_reads import ColdReads, DiskStuck
from riverbus.messages import ErrorReply, NotAccepted

if TYPE_CHECKING:
    from riverbus.core.consensus.reach import Deadline
    from riverbus.core.gateway.home import HomeLink
    from riverbus.core.ports.interfaces import Clock
    from riverbus.messages.feed import Request


class Leases:
    """`is_needed` prolongs a lease that nobody has used. `on_end` forgets what is known of the name."""

    def __init__(
        self,
        space: str,
        home: HomeLink,
        clock: Clock,
        on_end: Callable[[bytes], object],
        is_needed: Callable[[bytes], bool] = lambda _: False,
    ) -> None:
        self._space = space
        self.home = home
        self._clock = clock
        self._on_end = on_end
        self._is_needed = is_needed
        self._until = OrderedDict[bytes, float]()  # the earliest first
        self.fetching = Counter[bytes]()

    def renew(self, name: bytes) -> None:
        if name not in self._until:
            self.home.hold([(self._space, name)])
        self._until[name] = self._clock.time() + limits.GATEWAY_LEASE_S
        self._until.move_to_end(name)

    def on_tick(self) -> None:
        now = self._clock.time()
        while self._until and self._until[name := next(iter(self._until))] <= now:
            if name in self.fetching or self._is_needed(name):
                self.renew(name)
            else:
                del self._until[name]
                self.home.release([(self._space, name)])
                self._on_end(name)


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
        if self.is_over:
            done()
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
    """What `ColdReads` needs of a native `Job`."""

    bytes_done = 0

    def __init__(self, reads: HomeReads, remote: Remote) -> None:
        self._reads, self.remote = reads, remote

    def finish(self) -> None:
        """The reader that has waited tries again right after this."""
        if self.remote.error:
            raise OSError(self.remote.error)
        self._reads.awaited = self.remote


class HomeReads(ColdReads):
    """A gateway that is cut off counts as a disk that is stuck."""

    fetches_max = limits.GATEWAY_FETCHES_MAX

    def __init__(self, deadline: Deadline) -> None:
        super().__init__(Volume.in_memory(0), _start)
        self._deadline = deadline
        self.awaited: Remote | None = None

    def take_awaited(self) -> Remote | None:
        """What the present reader has waited for. It is handed out once."""
        awaited, self.awaited = self.awaited, None
        return awaited

    def on_tick(self) -> None:
        if self._deadline.is_cut_off:
            super().on_tick()

    def miss(self, remote: Remote) -> Exception:
        """What a read has to raise."""
        return DiskStuck(NO_HOME) if self.volume.may_block else NotYet(_RemoteJob(self, remote))

    def report(self, error: OSError) -> ErrorReply:
        return ErrorReply(str(NotAccepted(NO_HOME) if isinstance(error, DiskStuck) else error))


def _start(job: Any, done: Callable[[], None]) -> None:
    job.remote.start(done)
