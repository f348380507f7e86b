"""Reads a position and a page's state from one snapshot of a database, for Django and SQLAlchemy.

A PostgreSQL snapshot isolates rows, but not the schema. If a migration rewrites or replaces a table after the snapshot
has begun, the snapshot reads the new table, in which no row is old enough to be visible. To detect this, the snapshot
ends by comparing the catalog tables, which it sees as they were, with the catalog functions, which report the present.

MySQL and MariaDB refuse to read a table that is newer than the snapshot, but not an older table that has been filled
and swapped in. They show an ordinary user neither a table's identity nor a transaction's locks, so the snapshot checks
that the server has run no statement that could swap a table.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from riverbus.messages.pusher import is_target
from riverbus.outbox.positions import SELECT_POSITION, Position, SnapshotError, position_of
from riverbus.outbox.schema import Dialect

Query = Callable[..., Sequence[Sequence[Any]]]  # runs a statement, whose parameters are `%s`, and returns its rows

REPEATABLE_READ = "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ"  # for one transaction, so it suits PgBouncer

# A transaction holds a lock on every table that it has read, even through a view or a function.
_LOCKED_TABLES = "SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation'"
_ALL_TABLES = "SELECT oid FROM pg_class"
# Finds a table that is new, or whose storage, parent, name or column names have changed. The partitions are added
# because a query does not lock a partition that is gone. A catalog row whose `xmax` is 0 has never been replaced.
# `pg_partition_root` treats a partition whose detachment is pending as detached. `to_jsonb` reads that flag, because
# its column does not exist before PostgreSQL 14.
_SELECT_CHANGED = """\
WITH used (id) AS ({tables})
SELECT id::regclass::text
FROM (SELECT id FROM used UNION ALL SELECT inhrelid FROM pg_inherits JOIN used ON inhparent = id) ids
WHERE coalesce((
  SELECT relkind IN ('r', 'p', 'm') AND relpersistence <> 't' AND (
    nullif(relfilenode, 0) <> coalesce(pg_relation_filenode(id), 0)
    OR coalesce(pg_partition_root(id) <> id, false) <> (relispartition AND NOT EXISTS (
      SELECT FROM pg_inherits i WHERE inhrelid = id AND to_jsonb(i) ->> 'inhdetachpending' = 'true'
    ))
    OR EXISTS (
      SELECT FROM pg_attribute a, pg_namespace n
      WHERE attrelid = id AND attnum > 0 AND n.oid = relnamespace AND NOT (c.xmax = 0 AND a.xmax = 0 AND n.xmax = 0)
        AND (pg_identify_object_as_address(c.tableoid, id, attnum)).object_names
          IS DISTINCT FROM ARRAY[nspname, relname, attname]::text[] AND NOT attisdropped
    )
  ) IS TRUE FROM pg_class c WHERE c.oid = id
), (pg_identify_object('pg_class'::regclass, id, 0)).type IN ('table', 'materialized view'))
LIMIT 1"""
_SHOW_MIGRATIONS = (
    "SHOW GLOBAL STATUS WHERE variable_name IN ('Com_alter_table', 'Com_rename_table', 'Com_create_view')"
)
_ROLLBACK = re.compile(r"\bROLLBACK\b", re.IGNORECASE)


class Savepoints:
    """Records whether a block has rolled back to a savepoint, which releases the locks that show what it has read."""

    has_rolled_back = False

    def observe(self, statement: object) -> None:
        if _ROLLBACK.search(str(statement)):
            self.has_rolled_back = True


def changed_table_query(*, in_all_tables: bool = False) -> str:
    """Returns PostgreSQL's query for a table that a migration has changed. The recipes have a copy of it."""
    return _SELECT_CHANGED.format(tables=_ALL_TABLES if in_all_tables else _LOCKED_TABLES)


def begin_snapshot(query: Query, dialect: Dialect) -> int | None:
    """Begins a transaction whose reads all see one instant. Autocommit must be off. Raises SnapshotError.

    On MySQL, returns the number of migrations that the server has run, for `steady_position`.
    """
    migrations = None
    if dialect == "sqlite":
        query("BEGIN DEFERRED")  # the driver begins none for a SELECT
        return None
    if dialect == "mysql":
        migrations = _count_migrations(query)
        query("COMMIT")  # an application's hook may have read a table; the variables that it has set remain
        query(REPEATABLE_READ)
        query("START TRANSACTION")
        [flags] = query("SELECT @@read_only, @@innodb_read_only")
    else:
        query(REPEATABLE_READ)
        [flags] = query("SELECT pg_is_in_recovery()")
    is_replica = any(flag not in (0, "OFF") for flag in flags)
    if is_replica:
        raise SnapshotError("a snapshot must read from the primary database, got a read-only replica, which may lag")
    return migrations


def _count_migrations(query: Query) -> int:
    return sum(int(count) for _, count in query(_SHOW_MIGRATIONS))


@contextmanager
def steady_position(
    query: Query, channel: str, dialect: Dialect, savepoints: Savepoints | None = None, migrations: int | None = None
) -> Iterator[Position]:
    """Yields a channel's position, and checks that it describes what the block has read. Raises SnapshotError."""
    if not is_target(channel):
        raise ValueError(f"channel must be named as browsers name it, without the app's prefix, got {channel!r:.250}")
    with _unchanged_tables(query, dialect, savepoints or Savepoints(), migrations):
        rows = query(SELECT_POSITION, channel)
        yield position_of(rows)
    if set(query(SELECT_POSITION, channel)) != set(rows):
        raise SnapshotError("a snapshot's block must not send or commit: do that before the block")


@contextmanager
def _unchanged_tables(query: Query, dialect: Dialect, savepoints: Savepoints, migrations: int | None) -> Iterator[None]:
    """Checks that no migration has changed the block's tables. SQLite needs no check."""

    def find_change() -> str | None:
        if dialect == "postgresql":
            changed = query(changed_table_query(in_all_tables=savepoints.has_rolled_back))
            return f"a change to {changed[0][0]!r}" if changed else None
        has_migrated = migrations is not None and migrations != _count_migrations(query)
        return "a table or view on the server that was altered or renamed" if has_migrated else None

    change = None
    try:
        yield
    except Exception:  # for example, a 404 because a table looked empty
        with suppress(Exception):  # the transaction may have failed, and the block's error then says why
            change = find_change()
        raise
    else:
        change = find_change()
    finally:
        if change:
            raise SnapshotError(
                "a snapshot's tables must not be rewritten, truncated or replaced while it runs, "
                f"got {change}. Load the state again"
            )
