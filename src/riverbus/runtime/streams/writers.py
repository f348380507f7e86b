"""Answers the requests of a stream's writer (wire/streams/writers.py) with JSON, and holds those that renew a lease."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from math import inf

import msgspec

from riverbus import limits
from riverbus.commands import WRITER_OUTCOMES, StreamTake, StreamWritten
from riverbus.core.model.shares import Shares, room_of
from riverbus.core.streams.user_quotas import User, may_wait
from riverbus.core.streams.writing import Change
from riverbus.messages import BusError, NotAccepted
from riverbus.messages.http_streams import LeaseNews, LeaseRequest
from riverbus.runtime.http_server import connection_of
from riverbus.runtime.pusher.dispatch import Exchange
from riverbus.runtime.pusher.responses import Response
from riverbus.runtime.streams import responses
from riverbus.runtime.turn import Core


def response_of(command: Change, written: StreamWritten, shard: int) -> Response:
    """Returns the response to a take or an append. Each outcome has status 200: a Stop is no refusal."""
    outcome = WRITER_OUTCOMES.get(written.verdict)
    if outcome is None:
        return responses.refusal(written.verdict)
    fields: dict[str, object] = {"outcome": outcome, "id": str(written.tail)}
    if isinstance(command, StreamTake):
        fields |= {"attempt": written.epoch, "messages": written.seq, "shard": shard}
        fields["ttl"] = written.ttl_ms or command.terms.ttl_ms
    return _json(fields)


class Renewals:
    """The requests that wait for news of their leases.

    None is refused, which could abandon a writer. Beyond its app's share or its user's quota, it is answered at once.
    """

    def __init__(self, core: Core) -> None:
        self._core = core
        self._waiting: dict[Exchange, User | None] = {}
        self._of_apps = Shares()
        self._of_users = Shares()

    def begin(
        self, exchange: Exchange, key: bytes, request: LeaseRequest, user: User | None, is_draining: bool
    ) -> None:
        use = self._of_apps.held_by(exchange.app.id), len(self._waiting), limits.LEASE_WAITS_MAX
        apps = self._core.pusher.app_count
        has_room = room_of(*use, apps) > 0 and (user is None or may_wait(self._of_users.held_by(user), *use, apps))
        if is_draining or not has_room:
            request = request._replace(wait_ms=0)
        self._waiting[exchange] = user
        self._of_apps.add(exchange.app.id, 1)
        self._of_users.add(user, 1)
        exchange.request.set_deadline(inf)  # the call has its own
        connection_of(exchange.request).hold(lambda: None)  # it ends soon, whether or not its client stays
        self._core.streams.source.renew_lease(key, request, partial(self._answer, exchange))

    def end_all(self) -> None:
        """Sends the clients elsewhere, for a drain."""
        for exchange in list(self._waiting):
            self._answer(exchange, NotAccepted("this process stops; retry is safe"))

    def _answer(self, exchange: Exchange, news: LeaseNews | BusError) -> None:
        if exchange not in self._waiting:
            return
        self._of_apps.add(exchange.app.id, -1)
        self._of_users.add(self._waiting.pop(exchange), -1)
        connection_of(exchange.request).release()
        if isinstance(news, BusError):
            exchange.respond(responses.failure(news))
        else:
            exchange.respond(_json({"index": news.position, "writers": list(map(bytes.decode, news.writers))}))


def _json(fields: Mapping[str, object]) -> Response:
    return responses.StreamResponse(200, msgspec.json.encode(fields), "application/json")
