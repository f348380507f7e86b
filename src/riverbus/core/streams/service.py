"""The HTTP stream service of a node, worker or edge, which authorizes requests and starts reads and writes.

The runtime or the simulator parses a request (wire/streams/) and calls `authorize`. For a write, the caller then adds
the request to its own `Writes` batch (writing.py). For a read, it calls `read` or `follow`. Apps and their quotas are
managed by the Pusher service.
"""

from __future__ import annotations

import hmac
from functools import partial

from riverbus.commands.http_streams import StreamWrite
from riverbus.core.access.tokens import Grant
from riverbus.core.model.shares import Shares
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher import grants
from riverbus.core.pusher.service import PusherService
from riverbus.core.streams import search
from riverbus.core.streams.ports import ReadClient, StreamSource
from riverbus.core.streams.reading import EventReader, LiveReader, LongPoll, PageReader, StreamRead
from riverbus.messages import NotAccepted
from riverbus.messages.http_streams import StreamFacts
from riverbus.messages.pusher import App, BadRequest
from riverbus.messages.refusals import Cause, Reason

_CURSOR_EPOCH_MS, _CURSOR_MS = 1_728_432_000_000, 20_000  # Durable Streams, section 10.1


class MissingRight(BadRequest):
    """A valid token does not cover the stream."""

    def __init__(self, grant: Grant, right: str) -> None:
        super().__init__(Cause.TOKEN_LACKS_STREAM(right=right))
        self.grant = grant


class StreamService:
    def __init__(self, pusher: PusherService, source: StreamSource) -> None:
        self.pusher = pusher
        self.source = source
        self.live_readers = Shares()  # of users. `PusherService.crowd` bounds those of an app
        self._backend = pusher.registry.backend
        self._renewing: set[bytes] = set()
        pusher.registry.reports.add(search.REPORT, partial(search.report, pusher.registry.blocked))

    def authorize(
        self, app: App, name: str, writes: bool, bearer: bytes | None, in_url: str | None, is_stop: bool = False
    ) -> Grant | None:
        """Checks a request's right to read or write a stream, and returns its token's grant.

        That is None for the app's secret, or if the app needs none. Raises BadRequest, whether or not the stream
        exists. `bearer` is from the header Authorization, and goes before the token `in_url`.
        `is_stop`: the write only closes the stream.
        """
        if bearer is None and in_url is None:
            if app.is_local:
                return None
            raise BadRequest(Cause.CREDENTIAL_MISSING())
        given = (in_url or "").encode() if bearer is None else bearer
        for secret in app.secrets:
            if hmac.compare_digest(given, secret.encode()):
                if bearer is None:
                    raise BadRequest(Cause.SECRET_IN_URL())
                return None
        grant = self.pusher.tokens.check(app, given.decode("latin-1"), self._backend.wall_ms() / 1000, bearer is None)
        if isinstance(grant, Reason):
            raise BadRequest(grant if b"." in given else Cause.CREDENTIAL_UNKNOWN())
        if is_stop:
            if not grant.may_stop(name):
                raise MissingRight(grant, "stop and rights.write")
        elif not (grant.may_write(name) if writes else grant.may_read(name)):
            raise MissingRight(grant, "write" if writes else "read")
        channel = grants.private_channel_of(app, app.stream_prefix + name.encode(errors="surrogateescape"))
        if channel is not None:
            if not (grant.may_subscribe(channel) and grant.may_read_history(channel)):
                raise MissingRight(grant, "subscribe and rights.history")
            self.pusher.holders.on_token(grant, channel)
            if reason := grants.withdrawal_of(self._backend.view.revocations, grant, channel):
                raise BadRequest(reason)
        elif grant.claims.sub is not None:
            self.pusher.holders.apps_with_tokens.add(app.id)
        return grant

    def cursor_after(self, given: int) -> int:
        """Returns a cursor above the client's last one, so that no cache can answer its next request."""
        return max((self._backend.wall_ms() - _CURSOR_EPOCH_MS) // _CURSOR_MS, given + 1)

    # --- reads. All raise NotAccepted ---------------------------------------------------------------------------------

    def read(self, read: StreamRead, client: ReadClient, renews: bool = True) -> None:
        """Answers the client with one page, without waiting for new messages. HEAD renews no TTL."""
        self._count(read)
        PageReader(self, read, client, renews).fetch()

    def follow(self, read: StreamRead, client: ReadClient, as_events: bool) -> LiveReader:
        """Starts a long poll or an event stream.

        Call the reader's `hurry` if its client goes before it has a response. Raises NotAccepted if this process
        cannot deliver.
        """
        if self.pusher.registry.listeners.are_unwanted:
            raise NotAccepted(str(Cause.NO_MAJORITY()))
        self._count(read)
        reader = (EventReader if as_events else LongPoll)(self, read, client)
        reader.start()
        return reader

    def _count(self, read: StreamRead) -> None:
        """Counts a stream read in its app's traffic."""
        self.pusher.traffic[read.app.id].stream_reads += 1

    def renew(self, key: bytes, facts: StreamFacts) -> None:
        """Submits a renewal of the stream's TTL, if one is due.

        The read does not wait for this. If it fails, the next read tries again.
        """
        backend = self._backend
        if facts.ttl_s is None or key in self._renewing:
            return
        if facts.needs_renewal(backend.time_ms(shard := backend.shard_of(key))):
            self._renewing.add(key)
            submit_one(backend, shard, StreamWrite(key, "renew"), partial(self._on_renewed, key))

    def _on_renewed(self, key: bytes, _: object) -> None:
        self._renewing.remove(key)
