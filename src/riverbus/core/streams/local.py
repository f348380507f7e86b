"""Implements `StreamSource` on a node, by reading the local replicas after a read index."""

from __future__ import annotations

from functools import partial

from riverbus._native import NotYet
from riverbus.core.delivery.lease_calls import LeaseCall, OnNews
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.loop.cold_reads import (
    DROPPED,
    STUCK,
    DiskStuck,
    IsWanted,
    Unwanted,
    always_wanted,
    fetching,
    while_wanted,
)
from riverbus.core.loop.steps import Task
from riverbus.core.ports.queries import ReadStream
from riverbus.core.streams.ports import OnPage
from riverbus.messages import BusError
from riverbus.messages.http_streams import LeaseRequest, StreamPage

_READ_US = 30


class LocalSource:
    def __init__(self, registry: Delivery) -> None:
        self._registry = registry
        self._backend = registry.backend

    def read(self, query: ReadStream, is_live: bool, done: OnPage, is_wanted: IsWanted = always_wanted) -> None:
        """Waits for a read index, and then calls `done` with a page from this node's replica.

        Every applied change wakes its key's waiters, so a live reader needs nothing more.
        """
        shard = self._backend.shard_of(query.key)
        fetch = self._fetch(shard, query, done, is_wanted)
        self._backend.await_read_index((shard,), partial(self._on_read_index, fetch, done))

    def _on_read_index(self, fetch: Task[None], done: OnPage, error: BusError | None) -> None:
        if error is None:
            self._registry.spawn(fetch)  # thousands may share the read index
        else:
            done(error)

    def _fetch(self, shard: int, query: ReadStream, done: OnPage, is_wanted: IsWanted) -> Task[None]:
        reads = self._registry.reads
        outcome: StreamPage | BusError
        read = fetching(reads.volume, partial(self._backend.query, shard, query))
        try:
            outcome = yield from while_wanted(read, is_wanted)
        except Unwanted:
            outcome = DROPPED
        except DiskStuck:
            outcome = STUCK
        except OSError as error:
            outcome = BusError(reads.report(error).text.partition(" ")[2])
        done(outcome)
        yield _READ_US

    def peek(self, query: ReadStream) -> StreamPage | None:
        backend, volume = self._backend, self._registry.reads.volume
        before, volume.may_block = volume.may_block, False
        try:
            return backend.query(backend.shard_of(query.key), query)
        except NotYet, OSError:
            return None
        finally:
            volume.may_block = before

    def renew_lease(self, key: bytes, request: LeaseRequest, done: OnNews) -> None:
        LeaseCall(self._registry, key, request, done).start()
