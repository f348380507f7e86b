"""Defines the receipt that a shard stores for each outbox: the last batch, and the last report from the relay."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from msgspec import msgpack

from riverbus.commands import OutboxHeader, RefusedRows
from riverbus.core.model.status import OutboxStatus
from riverbus.limits import RECEIPT_REASONS_MAX

REPORTS_SHARD = 0  # every shard gets each report, and this one's are shown


class Receipt(NamedTuple):
    header: OutboxHeader
    reported_ms: int  # the time of the entry that had the header
    packed_refusals: bytes  # packed, a row's id takes a fifth of the memory or less

    @property
    def refused(self) -> list[RefusedRows]:
        return msgpack.decode(self.packed_refusals, type=list[RefusedRows])

    def status_at(self, now_ms: int) -> OutboxStatus:
        header = self.header
        return OutboxStatus(header.batch, max(0, now_ms - self.reported_ms), header.oldest_ms, header.refused_count)


def pack_refusals(refused: Iterable[RefusedRows]) -> bytes:
    """Encodes refused rows, with each reason once. Of the reasons beyond the limit it keeps only the error's code."""
    by_reason: dict[str, list[int]] = {}
    for reason, row_ids in refused:
        has_room = reason in by_reason or len(by_reason) < RECEIPT_REASONS_MAX
        kept = reason if has_room else f"{reason.partition(' ')[0]} refused: see the earlier rows of its batch"
        by_reason.setdefault(kept, []).extend(row_ids)
    return msgpack.encode(list(by_reason.items()))
