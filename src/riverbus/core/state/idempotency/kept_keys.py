"""Keeps the idempotency key of each publish (BUS.PUBLISH with KEY) until the key's window has ended.

No key is forgotten early, because a retry would then be published twice. A full table refuses new keys instead
(`ShardTables.has_room_for_keys`). The table may hold millions of keys, so no operation may visit all of them:

- The index is spread over many dicts, because a dict that grows rehashes all of its items at once.
- The keys with the same window are in one queue, in the order in which they expire. A long window of one rule therefore
  does not keep the keys of other rules.
- A queue consists of chunks, to which keys are only appended. A snapshot copies the references to the chunks.

A key stays charged to the tenant that owned its channel when it was used, because a digest does not tell the channel.

All times are steady times (model/clock_steps.py).
"""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from collections.abc import Iterator

import msgspec

from riverbus.core.model.rules import UNLIMITED
from riverbus.core.model.tenants import OUTSIDE
from riverbus.core.state.idempotency.keys import PUBLISH_KEY_COST
from riverbus.messages import MessageId

CHUNK_KEYS = 512


class KeptKey(msgspec.Struct, gc=False, frozen=True, array_like=True):
    """The digest of a channel and a key, when they were used, the ID of their message, and its tenant."""

    digest: bytes
    time_ms: int
    ms: int
    seq: int
    app: str = OUTSIDE


class _Queue:
    """Keys, the oldest first. It is never empty."""

    __slots__ = ("chunks", "head")

    def __init__(self) -> None:
        self.chunks: deque[list[KeptKey]] = deque([[]])
        self.head = 0  # so many keys of the first chunk are forgotten

    def frozen(self) -> list[list[KeptKey]]:
        chunks = list(self.chunks)
        chunks[-1] = chunks[-1].copy()
        chunks[0] = chunks[0][self.head :]
        return chunks


class KeptKeys:
    def __init__(self) -> None:
        self.count = 0
        self.held = defaultdict[str, int](int)  # the number of keys of each tenant
        self.refused = 0  # new keys that did not fit; not replicated
        self._index: defaultdict[int, dict[bytes, KeptKey]] = defaultdict(dict)  # by the first byte of the digest
        self._queues: dict[int, _Queue] = {}  # by window

    @property
    def memory(self) -> int:
        return PUBLISH_KEY_COST * self.count

    def find(self, digest: bytes, time_ms: int, window_ms: int) -> MessageId | None:
        """Returns the ID that a key stands for, or None if the key was not used within `window_ms`."""
        key = self._index[digest[0]].get(digest)
        return None if key is None or key.time_ms + window_ms <= time_ms else MessageId(key.ms, key.seq)

    def add(self, key: KeptKey, window_ms: int) -> None:
        """Adds the newest key. If the key is being used again, its earlier use stays queued until that expires."""
        if (queue := self._queues.get(window_ms)) is None:
            queue = self._queues[window_ms] = _Queue()
        if len(queue.chunks[-1]) == CHUNK_KEYS:
            queue.chunks.append([])
        queue.chunks[-1].append(key)
        self.count += 1
        self.held[key.app] += 1
        index = self._index[key.digest[0]]
        if (known := index.get(key.digest)) is None or known.time_ms < key.time_ms:  # a snapshot has them by queue
            index[key.digest] = key

    def next_due_ms(self, window_ms_max: int) -> int:
        """Returns when the next key expires, or UNLIMITED. No key outlasts the longest window of the present rules."""
        due_ms = UNLIMITED
        for window_ms, queue in self._queues.items():
            due_ms = min(due_ms, queue.chunks[0][queue.head].time_ms + min(window_ms, window_ms_max))
        return due_ms

    def first_due(self, time_ms: int, window_ms_max: int) -> KeptKey | None:
        """Returns the key that `forget_due` would forget first, if any."""
        for window_ms, queue in sorted(self._queues.items()):
            if (key := queue.chunks[0][queue.head]).time_ms + min(window_ms, window_ms_max) <= time_ms:
                return key
        return None

    def forget_due(self, time_ms: int, window_ms_max: int, most: int) -> None:
        """Forgets up to `most` keys that have expired, in the same order on every replica."""
        for window_ms, queue in sorted(self._queues.items()):
            cut_ms = time_ms - min(window_ms, window_ms_max)
            while most and queue.chunks and (key := queue.chunks[0][queue.head]).time_ms <= cut_ms:
                most -= 1
                self.count -= 1
                self.held[key.app] -= 1
                if (index := self._index[key.digest[0]]).get(key.digest) is key:
                    del index[key.digest]
                queue.head += 1
                if queue.head == len(queue.chunks[0]):
                    queue.chunks.popleft()
                    queue.head = 0
            if not queue.chunks:
                del self._queues[window_ms]

    def frozen(self) -> list[tuple[int, list[KeptKey]]]:
        """Returns all keys in chunks, each with its window. Later changes of the table do not affect the result."""
        return [(window_ms, chunk) for window_ms, queue in sorted(self._queues.items()) for chunk in queue.frozen()]

    def _queued(self) -> Iterator[KeptKey]:
        return (key for _, chunk in self.frozen() for key in chunk)

    def invariants(self) -> None:
        queued = set(self._queued())
        assert self.count == len(queued)
        assert Counter(self.held) == Counter(key.app for key in queued)
        assert all(key in queued for index in self._index.values() for key in index.values())
