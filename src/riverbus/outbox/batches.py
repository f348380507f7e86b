"""Moves the outbox's rows to the bus, batch by batch. Each step is one statement or command:

1. Claim: replace the state's row by the next number and the ids of the oldest rows, unless another relay was first.
2. Read those rows.
3. Publish them. Each shard keeps a receipt of the last batch, and takes only the one after it.
4. Delete them.

Steps 2 to 4 may be repeated by anyone, and a relay takes them for the claimed batch before it claims the next. So it
needs no lock or lease, and may die or freeze anywhere.

A claim commits before its batch is published. So if the bus refuses a batch that is still the claimed one, the bus or
the database has lost data. The relay then claims a reset: a batch above both, which makes all pages load again.

A page recognizes the rows that its state contains by their IDs. The relay therefore also claims a reset if the IDs have
restarted, as they do when logical replication copies the tables without their sequence.
"""

from __future__ import annotations

import logging
import secrets
import time
from collections import deque
from math import inf
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from riverbus import limits
from riverbus.messages.pusher import Event
from riverbus.outbox.database import Batch, Database, Plan, Row, Waiting
from riverbus.outbox.events import RESET_CHANNEL, RESET_EVENT

if TYPE_CHECKING:
    from riverbus.sync import Bus

logger = logging.getLogger("riverbus.outbox")

_RESET_ROW = Row(0, RESET_CHANNEL, RESET_EVENT, "{}", None, False)
_DISAGREEMENT = (
    "the outbox %r is at batch %d in its database, but the bus has a different batch %d, so all live views will "
    "reload. If neither side has lost data, another database uses this outbox name, or another relay publishes to a "
    "different bus or app"
)
_RESTARTED_IDS = "the IDs of the outbox %r have restarted: row %d is newer than row %d. All live views will reload"
# PostgreSQL reads the clock just after it assigns the ID, and the process may be descheduled in between.
_ID_TO_CLOCK_MS_MAX = 250
_encode = msgspec.json.Encoder().encode


class Overtaken(Exception):
    """Another relay has claimed a batch meanwhile."""


class _Receipt(NamedTuple):
    is_taken: bool
    number: int
    refusals: dict[int, str]  # by the id of the row


def default_name(database_name: str) -> str:
    """Returns the name of an outbox that has not been given one."""
    return database_name[: limits.SQL_OUTBOX_NAME_LENGTH_MAX] or "outbox"


class Batches:
    """One relay's run of consecutive batches. After any exception, a new one must begin with the claimed batch."""

    def __init__(self, database: Database, bus: Bus, prefix: str, name: str | None, rate: int = 0) -> None:
        """`rate` is the app's `events_per_second`. A batch is indivisible, so it must not have more rows than that."""
        self._rows_max = min(rate or limits.SQL_OUTBOX_BATCH_ROWS_MAX, limits.SQL_OUTBOX_BATCH_ROWS_MAX)
        self._database = database
        self._bus = bus
        self._prefix = prefix
        self._last = database.claimed_batch()
        self.name = name or self._last.outbox or default_name(database.name)
        self._has_finished_claimed = False
        self._refused_count = database.count_refused()
        self._ahead = deque[Waiting]()  # the oldest rows, as one snapshot had them
        self._polled_at = 0.0
        self.poll_s = inf  # the time of the quickest poll

    def finish_claimed(self) -> None:
        """Finishes the batch that any relay has claimed last. If it is finished, this only reports to the bus."""
        age_ms = sum([row.age_ms for row in self._database.oldest(1)])
        if self._last.number:
            self._finish(age_ms)
        if self._last.outbox != self.name:
            self._reset(age_ms)
        self._has_finished_claimed = True

    def relay_next(self) -> int:
        """Claims, publishes and deletes the oldest rows. Returns their number."""
        if not self._ahead:
            self._poll()
        rows = self._take_rows()
        if rows:
            ids, newest_ms = tuple([row.id for row in rows]), max([row.created_ms for row in rows])
            plan = Plan(ids, newest_ms, polled_ms=rows[-1].created_ms + rows[-1].age_ms)
            self._claim(self._last.number + 1, plan)
            self._finish(rows[0].age_ms + int(1000 * (time.monotonic() - self._polled_at)))
        return len(rows)

    @property
    def has_backlog(self) -> bool:
        return bool(self._ahead)

    def _poll(self) -> None:
        self._polled_at = time.monotonic()
        rows = self._database.oldest(limits.SQL_OUTBOX_POLL_ROWS_MAX)
        self.poll_s = min(self.poll_s, time.monotonic() - self._polled_at)
        if not rows:
            return
        if not self._has_finished_claimed:
            self.finish_claimed()
        elif self._last.plan.has_any(rows):  # a failover behind a pooler has lost the deletion, without an error
            self._finish(rows[0].age_ms)
        else:
            self._reset_if_ids_restarted(rows[0])
            self._ahead += rows

    def _reset_if_ids_restarted(self, first: Waiting) -> None:
        """A row may commit after a row with a higher ID, but it cannot have been created after that row's commit."""
        plan = self._last.plan
        if plan.polled_ms and first.id <= plan.ids[-1] and first.created_ms > plan.polled_ms + _ID_TO_CLOCK_MS_MAX:
            self._reset(first.age_ms)
            logger.warning(_RESTARTED_IDS, self.name, first.id, plan.ids[-1])

    def _reset(self, age_ms: int) -> None:
        self._claim(self._last.number + 1, Plan(is_reset=True))
        self._finish(age_ms)

    def _take_rows(self) -> list[Waiting]:
        rows: list[Waiting] = []
        size = 0
        while self._ahead and len(rows) < self._rows_max and size < limits.ENTRY_BYTES_TARGET:
            rows.append(self._ahead.popleft())
            size += rows[-1].size
        return rows

    def _claim(self, number: int, plan: Plan) -> None:
        batch = Batch(self.name, number, secrets.token_hex(8), plan)
        if not self._database.claim(batch, after=self._last):
            raise Overtaken
        self._last = batch

    def _finish(self, age_ms: int) -> None:
        """Publishes the claimed batch and deletes its rows, or else a reset if the bus disagrees."""
        while True:
            batch = self._last
            rows = [_RESET_ROW] if batch.plan.is_reset else self._database.rows_of(batch.plan)
            receipt = self._publish(batch, rows, age_ms)
            if receipt.is_taken:
                break
            self._claim(max(batch.number, receipt.number) + 1, Plan(is_reset=True))
            self._ahead.clear()  # the batch's rows still wait, and must go first
            logger.warning(_DISAGREEMENT, batch.outbox, batch.number, receipt.number)
        if receipt.refusals:
            self._set_aside([row for row in rows if row.id in receipt.refusals], receipt.refusals)
        if rows and batch.plan.ids:
            self._database.delete_rows(batch)

    def _publish(self, batch: Batch, rows: list[Row], age_ms: int) -> _Receipt:
        order = "RESET" if batch.plan.is_reset else "NEXT"
        words: list[str | bytes | int] = [self._prefix + batch.outbox, batch.number, batch.token, order]
        words += max(0, age_ms), self._refused_count
        for row in rows:
            words += row.id, self._prefix + row.channel, _payload_of(row, batch)
        is_taken, number, refusals = self._bus.execute("BUS.OUTBOX", "PUBLISH", *words, is_read=True)
        reasons = [reason.decode(errors="replace") for reason in refusals[1::2]]
        return _Receipt(bool(is_taken), number, dict(zip(map(int, refusals[::2]), reasons, strict=True)))

    def _set_aside(self, rows: list[Row], reasons: dict[int, str]) -> None:
        """Keeps and reports the rows that the bus has refused, and makes their pages load again."""
        stale_channels: dict[str, None] = {}
        for row in rows:
            reason = reasons[row.id]
            if row.event == RESET_EVENT:
                logger.error("the bus rejected a reset of the live views of %r: %r", row.channel, reason)
                if row.channel == RESET_CHANNEL:  # no other channel reaches the pages, so an operator must know
                    self._database.keep_refused_reset(reason)
                else:
                    self._database.send_indirect_reset(row.channel)
                continue
            self._database.keep_refused(self._last, row, reason)
            logger.error(
                "row %d for %r was rejected, and is kept in riverbus_outbox_refused: %r", row.id, row.channel, reason
            )
            stale_channels[row.channel] = None
        for channel in stale_channels:
            self._database.send_reset(channel)
        self._refused_count = self._database.count_refused()


def _payload_of(row: Row, batch: Batch) -> bytes:
    """Encodes a row as an event. A retried one names no row, since no position shows whether a page has it."""
    outbox_row = None if row.is_retry else f"{batch.number}:{row.id}:{batch.outbox}"
    return _encode(Event(row.event, msgspec.Raw(row.data), row.socket_id or None, outbox_row=outbox_row))
