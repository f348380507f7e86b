"""Maps idempotency keys to the IDs of their messages, for XADD IDMP and for BUS.PUBLISH with KEY.

A key is remembered for a limited time, measured by the timestamps of log entries. After a key has been forgotten, it
can be used again for a new message.

A snapshot copies only references to these tables. To keep the snapshot consistent, a producer or a bucket of keys is
copied before its first change after the snapshot began.
"""

from __future__ import annotations

from hashlib import blake2b

import msgspec

from riverbus import limits
from riverbus.core.loop.steps import Task
from riverbus.core.model.levels import LASTING_PRODUCERS
from riverbus.core.state.idempotency.recency import RecencyMap
from riverbus.limits import IDMP_DURATION_S_DEFAULT, IDMP_SIZE_DEFAULT, PUBLISH_KEYS_MAX, PUBLISH_KEYS_MS
from riverbus.messages import MessageId

PRODUCER_COST = 300
USED_COST = 250  # memory of a key, its value and their slot in the dict
FORGET_STEPS = 1024  # silent producers that one append frees: all that a stream can have below LASTING_PRODUCERS
BUCKETS = 64
BUCKET_KEYS_MAX = PUBLISH_KEYS_MAX // BUCKETS
PUBLISH_KEY_COST = 250


class Used(msgspec.Struct, gc=False, frozen=True):
    """When an idempotency key was used, and the id of its message."""

    time_ms: int
    ms: int
    seq: int


class Producer(msgspec.Struct, gc=False):
    epoch: int
    used: dict[bytes, Used]  # the oldest first
    bytes: int = 0  # size of the keys

    @property
    def last_ms(self) -> int:
        return self.used[next(reversed(self.used))].time_ms


_NO_PRODUCERS: RecencyMap[Producer] = RecencyMap()  # most streams have none, and share this map, which stays empty


class Producers(msgspec.Struct, gc=False):
    """The idempotency keys of a stream, by producer (XADD IDMP, as in Redis 8.6).

    The newest `size` keys of a producer are known, each for `duration_s`. Producers are in the order of their last new
    key, so those that have been silent for long are found at once. No producer is forgotten to make room for another:
    the caller asks `has_room_for` first.
    """

    duration_s: int = IDMP_DURATION_S_DEFAULT
    size: int = IDMP_SIZE_DEFAULT
    added: int = 0  # keys that were ever added
    duplicates: int = 0  # duplicates that were ever found
    by_name: RecencyMap[Producer] = _NO_PRODUCERS
    memory: int = 0
    tracked: int = 0  # the keys of all producers

    @property
    def is_asked_for(self) -> bool:
        """True if the idempotency window was ever used or configured.

        Only then XINFO shows the fields that came with Redis 8.6.
        """
        return bool(self.added) or (self.duration_s, self.size) != (IDMP_DURATION_S_DEFAULT, IDMP_SIZE_DEFAULT)

    def frozen(self) -> Producers:
        by_name = self.by_name.frozen() if self.tracked else _NO_PRODUCERS
        return Producers(self.duration_s, self.size, self.added, self.duplicates, by_name, self.memory, self.tracked)

    def find(self, producer: bytes, key: bytes, time_ms: int) -> MessageId | None:
        """Returns the id that a producer's idempotency key stands for, or None outside the window."""
        known = self.by_name.get(producer)
        used = None if known is None else known.used.get(key)
        if used is None or used.time_ms + self.duration_s * 1000 <= time_ms:
            return None
        return MessageId(used.ms, used.seq)

    def has_room_for(self, name: bytes, time_ms: int) -> bool:
        """True if the stream knows this producer, or can add it without forgetting one within the window."""
        if len(self.by_name) < limits.IDMP_PRODUCERS_MAX or self.by_name.get(name) is not None:
            return True
        _, oldest = self.by_name.oldest()
        return oldest.last_ms <= time_ms - self.duration_s * 1000

    def add(self, name: bytes, key: bytes, id_: MessageId, time_ms: int, epoch: int, level: int) -> None:
        """Adds a key, and forgets those that the window no longer holds."""
        producer = self.put(name, key, Used(time_ms, *id_), epoch)
        self.added += 1
        cut_ms = time_ms - self.duration_s * 1000
        while len(producer.used) > self.size or producer.used[next(iter(producer.used))].time_ms <= cut_ms:
            self._forget_key(producer, next(iter(producer.used)))
        for _ in range(FORGET_STEPS):
            oldest_name, oldest = self.by_name.oldest()
            is_pushed_out = level < LASTING_PRODUCERS and len(self.by_name) > limits.OLD_IDMP_PRODUCERS_MAX
            if oldest.last_ms > cut_ms and not is_pushed_out:
                break
            self._forget_producer(oldest_name)

    def _forget_key(self, producer: Producer, key: bytes) -> None:
        if producer.used.pop(key, None) is not None:
            producer.bytes -= len(key)
            self.memory -= USED_COST + len(key)
            self.tracked -= 1

    def _forget_producer(self, name: bytes) -> None:
        producer = self.by_name.pop(name)
        self.memory -= PRODUCER_COST + len(name) + USED_COST * len(producer.used) + producer.bytes
        self.tracked -= len(producer.used)

    def put(self, name: bytes, key: bytes, used: Used, epoch: int = 0) -> Producer:
        """Stores a key, and forgets nothing else. A snapshot has producers and keys in the order to put them in."""
        if self.by_name is _NO_PRODUCERS:
            self.by_name = RecencyMap()
        producer = self.by_name.get(name)
        if producer is None:
            producer = Producer(epoch, {})
            self.memory += PRODUCER_COST + len(name)
        elif producer.epoch != epoch:
            producer = Producer(epoch, dict(producer.used), producer.bytes)
        self.by_name.put(name, producer)
        self._forget_key(producer, key)
        producer.used[key] = used
        producer.bytes += len(key)
        self.memory += USED_COST + len(key)
        self.tracked += 1
        return producer

    def move_times(self, ms: int) -> Task[None]:
        """Adds `ms` to the times at which the keys were used."""
        for name, producer in self.by_name.frozen().items() if ms else ():
            used = {key: Used(each.time_ms + ms, each.ms, each.seq) for key, each in producer.used.items()}
            self.by_name.put(name, Producer(producer.epoch, used, producer.bytes))
            yield len(used)

    def configure(self, duration_s: int, size: int) -> None:
        """Sets the duration and the size of the window. A change of the bounds forgets all keys, as in Redis."""
        if (duration_s, size) != (self.duration_s, self.size):
            self.duration_s, self.size = duration_s, size
            self.clear()

    def clear(self) -> None:
        self.by_name = _NO_PRODUCERS
        self.memory = self.tracked = 0

    def have_expired(self, time_ms: int) -> bool:
        """True if there are producers, but all their keys are older than the window."""
        if not self.tracked:
            return False
        _, newest = self.by_name.newest()
        return newest.last_ms <= time_ms - self.duration_s * 1000

    def invariants(self) -> None:
        memory = 0
        for name, producer in self.by_name.items():
            assert 0 < len(producer.used) <= self.size
            assert producer.bytes == sum(map(len, producer.used))
            memory += PRODUCER_COST + len(name) + USED_COST * len(producer.used) + producer.bytes
        assert memory == self.memory
        assert self.tracked == sum(len(producer.used) for _, producer in self.by_name.items())
        assert len(self.by_name) <= limits.IDMP_PRODUCERS_MAX


class Bucket(msgspec.Struct, gc=False):
    epoch: int
    used: dict[bytes, Used]  # by digest, the oldest first


class PublishKeys:
    """The keys of publishes below format version KEPT_KEYS. From that version on, new keys are in kept_keys.py.

    There may be about `PUBLISH_KEYS_MAX`; then the oldest are forgotten, and a node warns (core/storage/retention.py).
    Keys are spread over buckets by their digest, and each bucket forgets its own oldest keys. Only a cryptographic
    digest of channel and key is stored: it is small, and no client can make a key that hides another one.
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
        """Remembers the id of a keyed publish, and forgets its bucket's aged or surplus keys.

        Returns the growth of `memory`.
        """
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

    def drop_expired(self, cut_ms: int) -> None:
        """Empties the buckets that have no key newer than `cut_ms`."""
        for number, bucket in enumerate(self.buckets):
            if bucket.used and next(reversed(bucket.used.values())).time_ms <= cut_ms:
                self.count -= len(bucket.used)
                self.buckets[number] = Bucket(0, {})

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
