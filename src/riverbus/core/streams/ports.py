"""The interfaces of core/streams/: the source from which readers fetch pages, and the client that receives them.

A live reader is registered in `Delivery.blocked` under its stream's key, from before its first `read` until the reader
ends. A source can therefore tell which keys have live readers, and wakes those readers by calling `BlockedReads.on_run`
or `on_events`.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable
from typing import Any, Protocol, TypeAlias

from riverbus.core.delivery.lease_calls import OnNews
from riverbus.core.loop.cold_reads import IsWanted, always_wanted
from riverbus.core.ports.interfaces import Output
from riverbus.core.ports.queries import ReadStream
from riverbus.core.pusher.ports import WebEncoder
from riverbus.core.pusher.session import WebSession
from riverbus.messages import BusError
from riverbus.messages.http_streams import LeaseRequest, StreamPage

OnPage: TypeAlias = Callable[[StreamPage | BusError], None]
Shared: TypeAlias = dict[Hashable, Any] | None  # a cache for the readers of one key that are woken together


class StreamSource(Protocol):
    """Where the readers of streams get their pages, and writers the news of their leases.

    A node has its replicas (local.py). A gateway has the tails that it follows, and its home.
    """

    def read(self, query: ReadStream, is_live: bool, done: OnPage, is_wanted: IsWanted = always_wanted) -> None:
        """Fetches a page that shows all that was acknowledged before this call. `done` is called once, perhaps at once.

        With `is_live`, the key's waiters must be woken after every change that this page does not show.
        After `Unavailable` the reader asks again, for up to `Backend.wait_s`. Any other error ends it.
        The query stays as it is until `done`, but no longer.
        Once `is_wanted` is false, no further work begins for this read, and `done` may get an error.
        """

    def peek(self, query: ReadStream) -> StreamPage | None:
        """Returns the page as this process knows it now, without a read index or any wait, for a reader that was woken.

        None if it can't say. The reader then calls `read`, as it does to confirm any status but "found".
        So the page may be older than one that `read` gave.
        """

    def renew_lease(self, key: bytes, request: LeaseRequest, done: OnNews) -> None:
        """Renews a lease in the key's shard, and waits for its news. `done` is called once."""


class EventEncoder(WebEncoder, Protocol):
    """Encodes the pages of a stream as events. wire/streams/pages.py has the one for server-sent events."""

    def page(self, page: StreamPage, cursor: int) -> bytes:
        """Encodes a data event if the page has entries, and then a control event."""


class ReadClient(Protocol):
    """The client of a GET or HEAD. It gets one call of `answer` or `fail`, or else of `open_events`."""

    def is_waiting(self) -> bool:
        """False once a page would be of no use, as after a timeout. The read then stops, and calls `fail`."""

    def answer(self, page: StreamPage, shared: Shared) -> None:
        """Responds with a page of any status.

        All readers that get the same `shared` and the same page may share its bytes.
        """

    def fail(self, error: Exception) -> None:
        """Responds with an error: a `BusError`, or a `BadRequest`."""

    def open_events(self, page: StreamPage) -> tuple[Output, EventEncoder] | None:
        """Begins an event stream, whose first page was found. None if the client has gone."""

    def on_session(self, session: WebSession) -> None:
        """Takes the session that was made after `open_events`.

        The output's owner calls its `on_blocked`, `on_writable` and `on_closed`.
        """
