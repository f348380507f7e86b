"""Idempotency keys: each stands for the id of its message, for a while by the time of the entries.

A forgotten key may be used again. A producer or a bucket is copied before its first change after a snapshot began, so
that a snapshot copies only references.
"""

from __future__ import annotations

from hashlib import blake2b

import msgspec

from riverbus.limits import (
    IDMP_DURATION_S_DEFAULT,
    IDMP_PRODUCERS_MAX,
    IDMP_SIZE_DEFAULT,
    PUBLISH_KEYS_MAX,
    PUBLISH_KEYS_MS,
)
from riverbus.messages import MessageId

PRODUCER_COST = 300
USED_COST = 250  # memory of a key, its value and their slot in the dict
BUCKETS = 64
BUCKET_KEYS_MAX = PUBLISH_KEYS_MAX // BUCKETS
PUBLISH_KEY_COST = 250


class Used(msgspec.Struct, gc=False, frozen=True):
    time_ms: int
    ms: int
    seq: int


class Producer(msgspec.Struct, gc=False):
    epoch: int
    used: dict[bytes, Used]  # the oldest first
    bytes: int = 0  # size of the keys


class Producers(msgspec.Struct, gc=False):
    """The window of a stream (XADD IDMP, as in Redis 8.6).

    The newest `size` keys of a producer are known, each for `duration_s`. Producers are in the order of their last new
    key, so those that have been silent for long are found at once.
    """

    duration_s: int = IDMP_DURATION_S_DEFAULT
    size: int = IDMP_SIZE_DEFAULT
    added: int = 0  # keys that were ever added
    duplicates: int = 0  # duplicates that were ever found
    by_name: dict[bytes, Producer] = {}
    memory: int = 0

    @property
    def is_asked_for(self) -> bool:
        """Was the window ever used or configured? Only then XINFO shows the fields that came with Redis 8.6."""
        return bool(self.added) or (self.duration_s, self.size) != (IDMP_DURATION_S_DEFAULT, IDMP_SIZE_DEFAULT)

    def frozen(self) -> Producers:
        return Producers(self.duration_s, self.size, self.added, self.duplicates, dict(self.by_name), self.memory)

    def find(self, producer: bytes, key: bytes, time_ms: int) -> MessageId | None:
        """The id that a key stands for."""
        known = self.by_name.get(producer)
        used = None if known is None else known.used.get(key)
        if used is None or used.time_ms + self.duration_s * 1000 <= time_ms:
            return None
        return MessageId(used.ms, used.seq)

    def add(self, name: bytes, key: bytes, id_: MessageId, time_ms: int, epoch: int) -> None:
        """Adds a key, and forgets those that the window no longer holds."""
        if (known := self.by_name.pop(name, None)) is not None:
            self.by_name[name] = known if known.epoch == epoch else Producer(epoch, dict(known.used), known.bytes)
        producer = self.put(name, key, Used(time_ms, *id_), epoch)
        self.added += 1
        cut_ms = time_ms - self.duration_s * 1000
        while len(producer.used) > self.size or producer.used[next(iter(producer.used))].time_ms <= cut_ms:
            self._forget_key(producer, next(iter(producer.used)))
        while len(self.by_name) > IDMP_PRODUCERS_MAX or self._is_silent(next(iter(self.by_name)), cut_ms):
            self._forget_producer(next(iter(self.by_name)))

    def _is_silent(self, name: bytes, cut_ms: int) -> bool:
        used = self.by_name[name].used
        return used[next(reversed(used))].time_ms <= cut_ms

    def _forget_key(self, producer: Producer, key: bytes) -> None:
        if producer.used.pop(key, None) is not None:
            producer.bytes -= len(key)
            self.memory -= USED_COST + len(key)

    def _forget_producer(self, name: bytes) -> None:
        producer = self.by_name.pop(name)
        self.memory -= PRODUCER_COST + len(name) + USED_COST * len(producer.used) + producer.bytes

    def put(self, name: bytes, key: bytes, used: Used, epoch: int = 0) -> Producer:
        """Stores a key, and forgets nothing else. A snapshot has producers and keys in the order to put them in."""
        producer = self.by_name.get(name)
        if producer is None:
            producer = self.by_name[name] = Producer(epoch, {})
            self.memory += PRODUCER_COST + len(name)
        self._forget_key(producer, key)
        producer.used[key] = used
        producer.bytes += len(key)
        self.memory += USED_COST + len(key)
        return producer

    def configure(self, duration_s: int, size: int) -> None:
        """A change of the bounds forgets all keys, as in Redis."""
        if (duration_s, size) != (self.duration_s, self.size):
            self.duration_s, self.size = duration_s, size
            self.clear()

    def clear(self) -> None:
        self.by_name, self.memory = {}, 0

    def have_expired(self, time_ms: int) -> bool:
        """There are producers, but the window holds none of their keys."""
        return bool(self.by_name) and self._is_silent(next(reversed(self.by_name)), time_ms - self.duration_s * 1000)

    @property
    def tracked(self) -> int:
        return sum(len(producer.used) for producer in self.by_name.values())

    def invariants(self) -> None:
        memory = 0
        for name, producer in self.by_name.items():
            assert 0 < len(producer.used) <= self.size
            assert producer.bytes == sum(map(len, producer.used))
            memory += PRODUCER_COST + len(name) + USED_COST * len(producer.used) + producer.bytes
        assert memory == self.memory
        assert len(self.by_name) <= IDMP_PRODUCERS_MAX


class Bucket(msgspec.Struct, gc=False):
    epoch: int
    used: dict[bytes, Used]  # by digest, the oldest first


class PublishKeys:
    """The keys of publishes (BUS.PUBLISH channel message KEY key). Each is known for the window of the channel's rule.

    There may be about `PUBLISH_KEYS_MAX`; then the oldest are forgotten. Keys are spread over buckets by their digest,
    and each bucket forgets its own oldest keys. Only a cryptographic digest of channel and key is stored: it is small,
    and no client can make a key that hides another one.
    """

    def __init__(self) -> None:
        self.buckets = [Bucket(0, {}) for _ in range(BUCKETS)]
        self.count = 0

    @property
    def memory(self) -> int:
        return PUBLISH_KEY_COST * self.count

    @staticmethod
    def digest(channel: bytes, key: bytes) -> bytes:
        return blake2b(b"%d:%b%b" % (len(channel), channel, key), digest_size=16).digest()

    def find(self, digest: bytes, time_ms: int, window_ms: int = PUBLISH_KEYS_MS) -> MessageId | None:
        used = self.buckets[digest[0] % BUCKETS].used.get(digest)
        if used is None or used.time_ms + window_ms <= time_ms:
            return None
        return MessageId(used.ms, used.seq)

    def add(self, digest: bytes, id_: MessageId, time_ms: int, epoch: int, window_ms_max: int = PUBLISH_KEYS_MS) -> int:
        """Returns the growth of `memory`."""
        number = digest[0] % BUCKETS
        bucket = self.buckets[number]
        if bucket.epoch != epoch:
            bucket = self.buckets[number] = Bucket(epoch, dict(bucket.used))
        used, cut_ms = bucket.used, time_ms - window_ms_max
        before = len(used)
        used.pop(digest, None)
        used[digest] = Used(time_ms, *id_)
        while (count := len(used)) > BUCKET_KEYS_MAX or used[next(iter(used))].time_ms <= cut_ms:
            del used[next(iter(used))]
        self.count += count - before
        return PUBLISH_KEY_COST * (count - before)

    def frozen(self) -> list[dict[bytes, Used]]:
        return [bucket.used for bucket in self.buckets]

    def restore(self, digest: bytes, used: Used) -> None:
        self.buckets[digest[0] % BUCKETS].used[digest] = used
        self.count += 1

    def invariants(self) -> None:
        assert self.count == sum(len(bucket.used) for bucket in self.buckets)
        for number, bucket in enumerate(self.buckets):
            assert len(bucket.used) <= BUCKET_KEYS_MAX
            assert all(digest[0] % BUCKETS == number for digest in bucket.used)
