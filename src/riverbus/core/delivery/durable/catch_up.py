"""Extends `CatchUp` for subscribers with a durable name.

Every delivery must be tracked, so a `DurableCatchUp` remains in the subscriber's delivery path even when the subscriber
is not behind. It reports each delivery, with its message IDs, to the `DurableConnection`.

`DurableCatchUp` also lets a resumed pattern subscription read the messages that it missed. `PatternScan` searches a
shard for matching channels that have new messages. It scans one part of the shard at a time, and no faster than the
client reads. Live messages for a part that has not been scanned yet are not delivered directly, because the scan will
find them in the history. No message is therefore lost or duplicated in the handover from the scan to live delivery.

If the durable name's cursor has expired, the subscriber receives a gap notification before its first message.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING
from zlib import crc32

from riverbus.commands import DurableOffset, DurableTarget
from riverbus.core.delivery.catch_up import CatchUp, Pieces
from riverbus.core.journal.journal import Key
from riverbus.core.loop.cold_reads import fetching
from riverbus.core.loop.steps import Task
from riverbus.core.model.glob import Glob
from riverbus.core.model.slots import PARTITIONS, Position
from riverbus.core.ports.interfaces import ReadResult
from riverbus.core.ports.queries import ChangedChannels, Changes
from riverbus.limits import DURABLE_SCAN_CHANNELS, DURABLE_SCAN_CURSORS
from riverbus.messages import MessageId

if TYPE_CHECKING:
    from riverbus.core.delivery.durable.connection import DurableConnection
    from riverbus.core.delivery.subscriber import Subscriber

_PARTS_PER_PASS = 16


@dataclass(eq=False, slots=True)
class PatternScan:
    """The scan of one shard for one pattern. The channels before `position` are done."""

    shard: int
    glob: Glob
    pattern: bytes
    whole: MessageId
    exact: dict[bytes, MessageId]
    position: Position = (0, b"")

    def is_before(self, channel: bytes) -> bool:
        """True if the scan has yet to reach the channel."""
        return (crc32(channel) % PARTITIONS, channel) >= self.position

    def after(self, channel: bytes) -> MessageId:
        """Returns the id after which the subscriber reads on in this channel."""
        return max(self.exact.get(channel, self.whole), self.whole)


class DurableCatchUp(CatchUp):
    __slots__ = ("__weakref__", "_durable", "_gaps", "_scans")

    def __init__(self, session: Subscriber, durable: DurableConnection) -> None:
        super().__init__(session)
        self._durable = durable
        self._scans: dict[tuple[bytes, int], PatternScan] = {}
        self._gaps: list[tuple[DurableTarget, int, MessageId, MessageId]] = []  # see `owe_gap`

    # --- as CatchUp -------------------------------------------------------------------------------------------------

    @property
    def is_empty(self) -> bool:
        """Always False, so that each delivery to a durable subscriber passes through here, even when it has no lag."""
        return False

    @property
    def has_work(self) -> bool:
        return bool(self._cursors or self._scans)

    def on_hit(self, key: Key, first: MessageId, last: MessageId, pieces: Pieces) -> bool:
        if self._scans and self._is_left_to_scan(key):
            return False
        is_delivered = super().on_hit(key, first, last, pieces)
        if is_delivered:
            self._durable.on_delivered(key, first, last)
        return is_delivered

    def offset_in(self, key: Key) -> MessageId | None:
        if self._scans and self._is_left_to_scan(key):
            assert key[2] is not None
            return self._scans[key[2], self._session.backend.shard_of(key[1])].after(key[1])
        return super().offset_in(key)

    def fall_behind(self, key: Key, after: MessageId) -> None:
        if not (self._scans and self._is_left_to_scan(key)):
            super().fall_behind(key, after)

    def forget(self, space: str, names: set[bytes]) -> None:
        if space == "pattern":
            for key in [key for key in self._scans if key[0] in names]:
                del self._scans[key]
        self._gaps = [gap for gap in self._gaps if gap[0].space != space or gap[0].name not in names]
        super().forget(space, names)

    def clear(self) -> None:
        super().clear()
        self._scans.clear()
        self._gaps.clear()

    def _round(self) -> Task[None]:
        budget, backend = DURABLE_SCAN_CHANNELS, self._session.backend
        while self._scans and budget > 0 and len(self._cursors) < DURABLE_SCAN_CURSORS:
            scan = next(iter(self._scans.values()))
            query = ChangedChannels(scan.position, scan.whole, scan.pattern, DURABLE_SCAN_CHANNELS // _PARTS_PER_PASS)
            changes = yield from fetching(
                self._session.registry.reads.volume, partial(backend.query, scan.shard, query), is_patient=True
            )
            if self._scans.get((scan.pattern, scan.shard)) is scan:
                self._step(scan, changes)
            budget -= changes.scanned
        yield from super()._round()

    def _serve_one(self, key: Key, result: ReadResult) -> int:
        self._write_owed_gaps()
        return super()._serve_one(key, result)

    def _on_served(self, key: Key, after: MessageId, result: ReadResult) -> None:
        if result.runs or result.gap_until is not None:
            first = after if result.gap_until is not None else result.runs[0][1]
            self._durable.on_delivered(key, first, result.cursor)

    def _write_gap(self, key: Key, after: MessageId, until: MessageId) -> None:
        marker = self._durable.names.marker
        if not marker or key[0] == "bus":
            super()._write_gap(key, after, until)
            return
        space, channel, pattern = key
        text = b"%b %b %b" % (marker, after.to_bytes(), until.to_bytes())
        self._session.deliver(self._session.encoder.deliver(space, channel, pattern, until, [text]))

    # --- cursors that have lapsed -------------------------------------------------------------------------------------

    def owe_gap(self, target: DurableTarget, shard: int, after: MessageId, until: MessageId) -> None:
        """Notes a gap, which is written after the subscription's confirmation and before its first message."""
        self._gaps.append((target, shard, after, until))

    def _write_owed_gaps(self) -> None:
        for (space, name), shard, after, until in self._gaps:
            key = (space, name, name if space == "pattern" else None)
            self._write_gap(key, after, until)
            self._durable.on_delivered(key, after, until, shard)
        self._gaps.clear()

    # --- patterns that come back --------------------------------------------------------------------------------------

    def scan(self, pattern: bytes, shard: int, offset: DurableOffset) -> None:
        """Starts a scan that resumes all matching channels of the shard from this offset."""
        self._scans[pattern, shard] = PatternScan(shard, Glob(pattern), pattern, offset.id, dict(offset.exact))

    def is_scanning(self, pattern: bytes, shard: int) -> bool:
        return (pattern, shard) in self._scans

    def _is_left_to_scan(self, key: Key) -> bool:
        space, channel, pattern = key
        if space != "pattern" or pattern is None:
            return False
        scan = self._scans.get((pattern, self._session.backend.shard_of(channel)))
        return scan is not None and scan.is_before(channel)

    def _step(self, scan: PatternScan, changes: Changes) -> None:
        """Starts a catch-up for each channel in `changes` that matches a resumed pattern and has unread messages.

        `changes` is one part of the shard's registry, and has each of its channels once: as a channel or a tombstone.
        From here on the part's live messages are not left to the scan.
        """
        self._write_owed_gaps()
        scan.position = changes.end
        for name, last_id in changes.last_ids:
            after = scan.after(name)
            if last_id > after and scan.glob.matches(name):
                self.fall_behind(("pattern", name, scan.pattern), after)
        if scan.position[0] == PARTITIONS:
            del self._scans[scan.pattern, scan.shard]
            if changes.forgotten_until > scan.whole:
                self.report_forgotten(scan.pattern, scan.shard, scan.whole, changes.forgotten_until)

    def report_forgotten(self, pattern: bytes, shard: int, after: MessageId, until: MessageId) -> None:
        if not self.is_scanning(pattern, shard):  # else it is reported at the end of the scan
            super().report_forgotten(pattern, shard, after, until)
            self._durable.on_delivered(("pattern", pattern, pattern), after, after, shard)
