"""Records recently rejected requests of Pusher clients and backends, for `riverbus explain` and each app's debug log.

Rejections are recorded even when nobody is watching the debug log, because a developer usually investigates only
afterward. Each app has its own queue, so a flood of rejections in one app does not push out the records of another. If
the queues together grow too long, records are discarded first from the app that has been quiet longest.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterator

import msgspec

from riverbus.core.access.logins import host_of
from riverbus.limits import APP_REFUSALS_MAX, WEB_REFUSALS_MAX

NO_APP = ""  # the app of a client whose key or id is unknown


class WebRefusal(msgspec.Struct, eq=False, gc=False):
    """One refusal of a web client or a backend, or several equal ones in a row.

    `what` is: connection, subscription, signin, presence, token, client_event, message, request, stream or ban.
    """

    app: str  # its id
    what: str
    code: int  # Pusher's, or an HTTP status
    error_code: str  # of messages/refusals.py
    reason: str
    address: str
    prefix: bytes = b""  # of the app's channels
    channel: str = ""  # without the prefix
    session: int = 0  # its id, if the client has one
    socket_id: str = ""
    user: str = ""
    member: str = ""
    origin: str = ""
    request: str = ""  # method and path
    stream: str = ""  # without the prefix
    # These are of the last of `count` equal refusals in a row.
    count: int = 1
    number: int = 0
    moment: int = 0
    at_ms: int = 0

    @property
    def channels(self) -> list[str]:
        """Returns the channels that the refusal may be about. An event stream may name several, with commas."""
        return [self.channel, *self.channel.split(",")] if self.request else [self.channel]

    def keeps_out_of(self, channel: bytes) -> bool:
        """True if this refusal kept its client from subscribing to `channel`, which includes the app's prefix."""
        is_wanted = self.channel != "" and self.app != NO_APP and self.what in ("connection", "subscription")
        return is_wanted and any(self.prefix + name.encode() == channel for name in self.channels)


class WebRefusals:
    def __init__(self) -> None:
        self.number = 0  # of the newest refusal
        self._queues = OrderedDict[str, deque[WebRefusal]]()  # by app, the longest quiet one first
        self._size = 0

    def __iter__(self) -> Iterator[WebRefusal]:
        return (refusal for queue in self._queues.values() for refusal in queue)

    def add(self, refusal: WebRefusal) -> None:
        """Records a refusal, or merges it with its app's last one if they are alike. A full queue drops its oldest."""
        queue = self._queues.setdefault(refusal.app, deque())
        self._queues.move_to_end(refusal.app)
        self.number = refusal.number = self.number + 1
        if queue and _gist(queue[-1]) == _gist(refusal):
            refusal.count += queue[-1].count
            queue[-1] = refusal
            return
        queue.append(refusal)
        self._size += 1
        if len(queue) > APP_REFUSALS_MAX:
            self._forget(refusal.app)
        elif self._size > WEB_REFUSALS_MAX:
            self._forget(next(iter(self._queues)))

    def _forget(self, app: str) -> None:
        self._queues[app].popleft()
        self._size -= 1
        if not self._queues[app]:
            del self._queues[app]

    def of_app(self, app: str, after: int) -> list[WebRefusal]:
        """Returns the refusals of this app and of no app that are newer than the number `after`, the oldest first."""
        found = [each for name in (app, NO_APP) for each in self._queues.get(name, ()) if each.number > after]
        return sorted(found, key=lambda each: each.number)


def _gist(it: WebRefusal) -> tuple[object, ...]:
    """Returns the fields by which a repeated refusal is recognised. A retry has another port, so that is left out."""
    return it.what, it.reason, it.channel, it.socket_id, it.user, it.origin, it.request, host_of(it.address)
