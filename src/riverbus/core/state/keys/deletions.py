"""Remembers recently deleted keys, so that EXEC can tell whether a watched key was created and deleted after WATCH.

If a client watches a missing key, and another client sets and then deletes that key, the transaction must abort even
though the key is missing again. A deleted key therefore leaves behind a digest of its name and its version, which is
the index of the log entry that last wrote the key. The transaction aborts if that version is greater than the log index
of the WATCH.

To bound memory, each partition keeps only the highest versions, one per name. `forgotten` is the highest version that
the partition has discarded, and a WATCH from before that index must abort. Deleting keys that were last written before
a WATCH therefore never aborts the watch of a missing key, however many keys are deleted.

The set of remembered versions does not depend on the order of the deletions.
"""

from __future__ import annotations

from array import array
from bisect import bisect_right
from collections.abc import Sequence
from zlib import crc32

from xxhash import xxh3_64_digest

from riverbus import limits
from riverbus.core.model.slots import PARTITIONS

_DIGEST_BYTES = 8


class Deletions:
    """The last versions of recently deleted keys, for WATCH."""

    def __init__(self) -> None:
        self.forgotten = array("Q", bytes(8 * PARTITIONS))
        # By partition: rising versions, all above `forgotten`, and the digests in the same order.
        self._recent: dict[int, tuple[array[int], bytearray]] = {}

    def add(self, name: bytes, version: int) -> None:
        """Records the version of a deleted key. A full partition forgets its lowest version."""
        number = crc32(name) % PARTITIONS
        if version <= self.forgotten[number]:
            return
        if number not in self._recent:
            self._recent[number] = array("Q"), bytearray()
        versions, digests = self._recent[number]
        digest = xxh3_64_digest(name)
        if (at := _position(digests, digest)) is not None:
            version = max(version, versions.pop(at))
            del digests[at * _DIGEST_BYTES : (at + 1) * _DIGEST_BYTES]
        versions.insert(at := bisect_right(versions, version), version)
        digests[at * _DIGEST_BYTES : at * _DIGEST_BYTES] = digest
        if len(versions) > limits.DELETIONS_PER_PARTITION:
            self.forgotten[number] = versions[0]
            count = bisect_right(versions, versions[0])
            del versions[:count], digests[: count * _DIGEST_BYTES]

    def forget(self, number: int, index: int) -> None:
        """Notes that the entry at `index` may have deleted any key of this partition."""
        self.forgotten[number] = index
        self._recent.pop(number, None)

    def last_version(self, name: bytes) -> int:
        """Returns an upper bound on the versions of the deleted keys of this name."""
        number = crc32(name) % PARTITIONS
        if (recent := self._recent.get(number)) and (at := _position(recent[1], xxh3_64_digest(name))) is not None:
            return recent[0][at]
        return self.forgotten[number]

    def frozen(self) -> list[tuple[int, array[int], bytes]]:
        recent = sorted(self._recent.items())
        return [(number, versions[:], bytes(digests)) for number, (versions, digests) in recent if versions]

    def restore(self, number: int, versions: Sequence[int], digests: bytes) -> None:
        """Takes a partition's deletions from a snapshot, after `forgotten`. Raises ValueError."""
        if not 0 <= number < PARTITIONS or number in self._recent or len(digests) != _DIGEST_BYTES * len(versions):
            raise ValueError(f"the deletions of partition {number} do not add up")
        if not versions or versions[0] <= self.forgotten[number] or sorted(versions) != list(versions):
            raise ValueError(f"the deletions of partition {number} are not in order")
        self._recent[number] = array("Q", versions), bytearray(digests)


def _position(digests: bytearray, digest: bytes) -> int | None:
    at = digests.find(digest)
    while at > 0 and at % _DIGEST_BYTES:
        at = digests.find(digest, at + 1)
    return None if at < 0 else at // _DIGEST_BYTES
