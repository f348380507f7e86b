"""The statements that relays and operators run on the outbox's tables. Each method may raise DatabaseError.

A statement that changes the rows of a batch does so only while that batch is the claimed one. So a relay that wakes
from a long freeze changes nothing, even if a restored database has given the same ids to other rows.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import cached_property
from typing import Any, NamedTuple

import msgspec

from riverbus.messages.pusher import ENCRYPTED
from riverbus.outbox.drivers import Connection, DatabaseError, server_timeout_s, text_of
from riverbus.outbox.events import INSERT, RESET_CHANNEL, RESET_EVENT, reset_data_for
from riverbus.outbox.positions import NO_STATE
from riverbus.outbox.row_security import find_hidden_rows
from riverbus.outbox.schema import SYNTAX

_IS_CLAIMED = "EXISTS (SELECT 1 FROM riverbus_outbox_state WHERE token = %s)"
_EVENT = "channel, event, data, socket_id"
# MySQL neither logs nor replicates an UPDATE that changes nothing, so a probe adds or removes a space before the JSON.
_RESPACED_PLAN = "IF(left(plan, 1) = ' ', ltrim(plan), concat(' ', plan))"
# PostgreSQL gets these settings with every statement, because a pooler would pass a session's settings on to others.
_POSTGRES_SETTINGS = (
    "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; "  # under SERIALIZABLE, polling makes the senders' commits fail
    "SET LOCAL statement_timeout = {timeout_ms}; "  # the server must not keep running an abandoned statement
    # The statistics usually describe an empty table, for which the planner would scan and sort the whole backlog.
    # A disabled plan that has no alternative gets a huge cost, which would start the JIT compiler.
    "SET LOCAL enable_seqscan = off; SET LOCAL enable_sort = off; SET LOCAL jit = off; "
)


class Plan(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a batch publishes. It is stored with the claim, so that any relay can finish the batch."""

    ids: tuple[int, ...] = ()  # in rising order
    newest_ms: int = 0  # a younger row is not of this batch: it has got its id again, as after a TRUNCATE
    is_reset: bool = False
    polled_ms: int = 0  # the database's time at which all of these rows were known to be committed

    def has_any(self, rows: list[Waiting]) -> bool:
        old_enough = {row.id for row in rows if row.created_ms <= self.newest_ms}
        return not old_enough.isdisjoint(self.ids)


class Batch(NamedTuple):
    """The row of `riverbus_outbox_state`: the last batch that a relay has claimed."""

    outbox: str
    number: int
    token: str  # random, since a restored database gives out the same numbers again
    plan: Plan


class Waiting(NamedTuple):
    id: int
    size: int
    created_ms: int
    age_ms: int


class Row(NamedTuple):
    id: int
    channel: str
    event: str
    data: str
    socket_id: str | None
    is_retry: bool


class RefusedRow(NamedTuple):
    id: int
    channel: str
    event: str
    reason: str


class Database:
    """The outbox in the database of a URL. Raises ValueError for a bad URL, and ImportError without its driver."""

    def __init__(self, url: str) -> None:
        self._connection = Connection(url)
        self._syntax = SYNTAX[self._connection.dialect]
        self._is_mysql = self._connection.dialect == "mysql"
        self._is_postgres = self._connection.dialect == "postgresql"
        timeout_ms = int(1000 * server_timeout_s())
        self._settings = _POSTGRES_SETTINGS.format(timeout_ms=timeout_ms) if self._is_postgres else ""
        self.name = self._connection.database_name

    def close(self) -> None:
        self._connection.close()

    def reopen_file(self) -> None:
        """Makes SQLite open its file again, because a restore may have replaced that."""
        if self._connection.dialect == "sqlite":
            self._connection.close()

    # --- for the relay ------------------------------------------------------------------------------------------------

    def probe(self) -> None:
        """Raises DatabaseError unless this connection can commit a write to the outbox on a primary."""
        change = f"plan = {_RESPACED_PLAN}" if self._is_mysql else "batch = batch"
        self._execute(f"UPDATE riverbus_outbox_state SET {change}")
        self._execute("DELETE FROM riverbus_outbox WHERE 1 = 0")
        if self._is_mysql and self._query("SELECT @@read_only")[0][0] not in (0, "OFF"):  # an administrator can write
            raise DatabaseError("the server must be the primary, got one with read_only")

    def hidden_rows(self) -> str | None:
        """Returns why this user may be unable to see some rows, which raises no error. None if it sees all rows."""
        return find_hidden_rows(self._query) if self._is_postgres else None

    def claimed_batch(self) -> Batch:
        rows = self._query("SELECT name, batch, token, plan FROM riverbus_outbox_state")
        if not rows:
            raise DatabaseError(self.hidden_rows() or NO_STATE)
        [(outbox, number, token, plan)] = rows
        return Batch(outbox, number, token, msgspec.json.decode(plan, type=Plan))

    def oldest(self, count: int) -> list[Waiting]:
        """Returns the first rows by id. It keeps no cursor, because ids commit out of order."""
        columns = f"id, {self._syntax.data_bytes}, created_ms, {self._syntax.now_ms} - created_ms"
        rows = self._query(f"SELECT {columns} FROM riverbus_outbox ORDER BY id LIMIT {count}")
        return list(map(Waiting._make, rows))

    def claim(self, batch: Batch, after: Batch) -> bool:
        """Makes a batch the claimed one. False if `after` no longer is."""
        statement = "UPDATE riverbus_outbox_state SET name = %s, batch = %s, token = %s, plan = %s WHERE token = %s"
        plan = msgspec.json.encode(batch.plan).decode()
        return self._execute(statement, batch.outbox, batch.number, batch.token, plan, after.token) == 1

    def rows_of(self, plan: Plan) -> list[Row]:
        """Returns a batch's rows in order, or none if they are published and deleted."""
        if not plan.ids:
            return []
        columns = f"id, {self._text_columns('channel', 'event', 'data')}, socket_id, is_retry"
        rows = sorted(self._query(f"SELECT {columns} {self._from_rows_of(plan)}"))
        return [
            Row(id_, text_of(channel), text_of(event), text_of(data), socket_id, is_retry)
            for id_, channel, event, data, socket_id, is_retry in rows
        ]

    def keep_refused(self, batch: Batch, row: Row, reason: str) -> None:
        """Copies a row to the table of refused ones, unless another relay has done that."""
        copy = f"SELECT id, {_EVENT}, created_ms, %s FROM riverbus_outbox WHERE id = %s AND {_IS_CLAIMED}"
        self._insert_refused(copy, reason, row.id, batch.token)

    def keep_refused_reset(self, reason: str) -> None:
        """Records that the bus has refused a reset of all pages. One such row is enough, so its key is constant."""
        self._insert_refused("VALUES (0, %s, %s, '{}', NULL, 0, %s)", RESET_CHANNEL, RESET_EVENT, reason)

    def _insert_refused(self, rows: str, *parameters: object) -> None:
        unless_there = "ON DUPLICATE KEY UPDATE reason = reason" if self._is_mysql else "ON CONFLICT DO NOTHING"
        columns = f"id, {_EVENT}, created_ms, reason"
        self._execute(f"INSERT INTO riverbus_outbox_refused ({columns}) {rows} {unless_there}", *parameters)

    def delete_rows(self, batch: Batch) -> None:
        delete = "DELETE riverbus_outbox" if self._is_mysql else "DELETE"
        self._execute(f"{delete} {self._from_rows_of(batch.plan)} AND {_IS_CLAIMED}", batch.token)

    def send_reset(self, channel: str = RESET_CHANNEL) -> None:
        """Sends the event that makes a channel's live pages load again. By default all pages get it."""
        if channel.startswith(ENCRYPTED):  # only the backend has the key
            self.send_indirect_reset(channel)
        else:
            self._execute(INSERT, channel, RESET_EVENT, "{}", None)

    def send_indirect_reset(self, channel: str) -> None:
        """Makes a channel's live pages load again, through the channel to which all live pages subscribe."""
        self._execute(INSERT, RESET_CHANNEL, RESET_EVENT, reset_data_for(channel), None)

    # --- for operators ------------------------------------------------------------------------------------------------

    def count_waiting(self) -> int:
        return int(self._query("SELECT count(*) FROM riverbus_outbox")[0][0])

    def count_refused(self) -> int:
        return int(self._query("SELECT count(*) FROM riverbus_outbox_refused")[0][0])

    def refused(self, count: int) -> list[RefusedRow]:
        """Returns the oldest rows that the bus has refused."""
        columns = f"id, {self._text_columns('channel', 'event')}, reason"
        rows = self._query(f"SELECT {columns} FROM riverbus_outbox_refused ORDER BY id LIMIT {count}")
        return [RefusedRow(id_, text_of(channel), text_of(event), reason) for id_, channel, event, reason in rows]

    def retry_refused(self) -> int:
        """Sends the refused rows again, behind all others, and returns their number."""
        keys = self._query("SELECT id, created_ms FROM riverbus_outbox_refused ORDER BY id")
        return sum(self._retry(*key) for key in keys)

    def _retry(self, id_: int, created_ms: int) -> bool:
        row = "FROM riverbus_outbox_refused WHERE id = %s AND created_ms = %s"
        insert = f"INSERT INTO riverbus_outbox ({_EVENT}, is_retry) SELECT {_EVENT}, true"
        if self._is_postgres:  # a pooler may refuse a transaction that spans several requests
            move = f"WITH moved AS (DELETE {row} RETURNING {_EVENT}) {insert} FROM moved"
            return self._execute(move, id_, created_ms) == 1
        self._execute("BEGIN")
        self._execute(f"{insert} {row}", id_, created_ms)
        is_ours = self._execute(f"DELETE {row}", id_, created_ms) == 1  # another operator may be retrying it too
        self._execute("COMMIT" if is_ours else "ROLLBACK")
        return is_ours

    def _query(self, statement: str, *parameters: object) -> Sequence[Any]:
        return self._connection.query(self._settings + statement, *parameters)

    def _execute(self, statement: str, *parameters: object) -> int:
        return self._connection.execute(self._settings + statement, *parameters)

    def _text_columns(self, *columns: str) -> str:
        return ", ".join(map(self._text_format.format, columns))

    @cached_property
    def _text_format(self) -> str:
        """Selects the text column `{}` as bytes if it may hold invalid UTF-8, on which the query would fail."""
        if self._is_mysql:
            return "CAST(CONVERT({} USING utf8mb4) AS BINARY)"
        accepts_any_bytes = self._is_postgres and self._query("SELECT getdatabaseencoding()")[0][0] == "SQL_ASCII"
        return "convert_to({}, 'SQL_ASCII')" if accepts_any_bytes else "{}"

    def _from_rows_of(self, plan: Plan) -> str:
        """Returns the FROM and WHERE clauses for a batch's rows."""
        ids = ",".join(map(str, plan.ids))
        is_old_enough = f"created_ms <= {plan.newest_ms}"
        if not self._is_mysql:
            # The range selects the index, and `+ 0` keeps the planner from using an index for the other conditions.
            id_range = f"BETWEEN {plan.ids[0]} AND {plan.ids[-1]}"
            has_holes = plan.ids[-1] - plan.ids[0] >= len(plan.ids)
            is_planned = f"id + 0 IN ({ids})" if has_holes else f"id + 0 {id_range}"
            is_in_range = f"id {id_range}"
            if self._is_postgres:  # only ORDER BY rules out a scan of the whole channel index, and DELETE has none
                is_in_range = f"ctid = ANY (ARRAY(SELECT ctid FROM riverbus_outbox WHERE {is_in_range} ORDER BY id))"
            return f"FROM riverbus_outbox WHERE {is_in_range} AND {is_planned} AND {is_old_enough}"
        # For IN, MySQL may scan the table. A DELETE would then wait for the rows of open transactions.
        planned = f"JSON_TABLE('[{ids}]', '$[*]' COLUMNS (planned_id bigint PATH '$')) planned"
        lookup = "STRAIGHT_JOIN riverbus_outbox FORCE INDEX (PRIMARY) ON id = planned_id"
        return f"FROM {planned} {lookup} WHERE {is_old_enough}"
