"""Indexes a shard's open streams by the leases of their writers.

The index is not stored in snapshots. A key with a lease always stays in memory, so loading the keys rebuilds the index.
Only the leader's clock decides when a lease expires (core/cluster/expired_leases.py).
"""

from __future__ import annotations

import msgspec

from riverbus.core.state.keys.key import OF_XADD, StreamKey, WriterState


class Lease(msgspec.Struct, gc=False):
    """The streams that one client holds. Only `writers` is the same on all replicas."""

    duration_ms: int
    awaits_retry: bool  # its attempts have failed, so nobody renews it
    news_index: int  # no writer has lost its stream to somebody else after this entry
    writers: dict[bytes, bytes] = {}  # their ids, by the key's name
    silent_since: float | None = None  # the leader sets it, and each sign of life clears it


class LeaseIndex(dict[bytes, Lease]):
    def hold(self, name: bytes, writer: WriterState, index: int) -> None:
        """Enters a stream under its writer's lease, if it has one, and renews that."""
        terms = writer.terms
        if not terms.lease:
            return
        lease = self.get(terms.lease)
        if lease is None:
            lease = self[terms.lease] = Lease(terms.lease_ms, bool(writer.end), index)
        lease.duration_ms = max(lease.duration_ms, terms.lease_ms)
        lease.writers[name] = writer.producer.id
        lease.silent_since = None

    def renew(self, id_: bytes) -> None:
        """Notes a sign of life of a lease's client."""
        if (lease := self.get(id_)) is not None:
            lease.silent_since = None

    def release(self, name: bytes, writer: WriterState) -> None:
        """Takes a stream from its writer's lease. A lease ends with its last stream."""
        lease = self.get(writer.terms.lease)
        if lease is None:
            return
        lease.writers.pop(name, None)  # a draft has entered only some of its keys
        if not lease.writers:
            del self[writer.terms.lease]

    def count(self, id_: bytes) -> int:
        """Counts the streams of a lease."""
        return len(self[id_].writers) if id_ in self else 0

    def invariants(self, streams: list[StreamKey]) -> None:
        expected = set()
        for key in streams:
            if (writer := key.writer) is None:
                continue
            assert writer.has_lease != (key.http or OF_XADD).is_closed
            if writer.has_lease:
                assert not key.is_cataloged
                expected.add((writer.terms.lease, key.name, writer.producer.id))
        assert expected == {(id_, *held) for id_, lease in self.items() for held in lease.writers.items()}
