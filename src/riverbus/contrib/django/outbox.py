"""Sends events in Django's transactions, and reads a page's state with its position. See docs/use/live-pages.md."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from datetime import datetime, time, timedelta
from functools import partial
from typing import Any

import msgspec
from django.core.serializers.json import DjangoJSONEncoder
from django.db import connections, transaction

from riverbus.client.stream_json import to_builtin
from riverbus.contrib.django.relays import start_relay
from riverbus.contrib.snapshots import Savepoints, begin_snapshot, steady_position
from riverbus.outbox.events import INSERT, row_of
from riverbus.outbox.positions import Position, SnapshotError
from riverbus.outbox.schema import dialect_of

__all__ = ["send", "snapshot", "start_relay", "waiting"]

_HAS_BEGUN = (
    "snapshot must begin its own transaction, but one is open. Call it outside atomic(), with autocommit on. "
    "Under ATOMIC_REQUESTS, decorate the view with @transaction.non_atomic_requests"
)


def send(channel: str, event: str, data: Any, *, socket_id: str | None = None, using: str = "default") -> None:
    """Add an event to the outbox in the current transaction. Call this after making the change that the event reports.

    Decimals, UUIDs and dates in `data` are converted to the same strings as in a `JsonResponse`. If you pass
    `socket_id`, the browser with that socket ID does not receive the event.

    Raises `ValueError` or `TypeError` for an invalid event, and `TransactionManagementError` if no transaction is open.
    """
    plain = msgspec.to_builtins(data, builtin_types=(datetime, time, timedelta), enc_hook=to_builtin)
    row = row_of(channel, event, json.loads(json.dumps(plain, cls=DjangoJSONEncoder)), socket_id)
    if transaction.get_autocommit(using):
        raise transaction.TransactionManagementError(
            f"send must be in the transaction of its change, but the database {using!r} has none open. "
            "Put both into one transaction.atomic(), and don't use on_commit()"
        )
    _query(using, INSERT, *row)


@contextmanager
def snapshot(channel: str, *, using: str = "default") -> Iterator[Position]:
    """Open a consistent database snapshot, and yield the channel's position in that snapshot.

    All queries in the `with` block see the database as it was at that position, so evaluate querysets inside the block.

    Raises `SnapshotError` if a transaction is already open (except for a `TestCase` transaction), or if the database is
    a replica. Also raises `SnapshotError` if the block queries a different database or makes no query, or if a
    migration may have rewritten or replaced a table that the block reads.
    """
    dialect = dialect_of(connections[using].vendor)
    savepoints = Savepoints()
    with (
        _snapshot_transaction(using) as migrations,
        steady_position(partial(_query, using), channel, dialect, savepoints, migrations) as position,
        _reading(using, savepoints),
    ):
        yield position


def waiting(channel: str, *, using: str = "default") -> list[tuple[str, Any]]:
    """Return the name and data of each of a channel's events that a relay has not yet published.

    In a test without a relay, the result contains every event that the test has sent to the channel.
    """
    rows = _query(using, "SELECT event, data FROM riverbus_outbox WHERE channel = %s ORDER BY id", channel)
    return [(event, json.loads(data)) for event, data in rows]


def _query(using: str, statement: str, *parameters: object) -> list[Any]:
    with connections[using].cursor() as cursor:
        cursor.execute(statement, parameters)
        return list(cursor.fetchall()) if cursor.description else []


def _query_without_hooks(connection: Any, statement: str) -> list[Any]:
    """Queries through the driver, so that no execute wrapper or custom backend can run a query of its own first."""
    with connection.wrap_database_errors, closing(connection.connection.cursor()) as cursor:
        cursor.execute(statement)
        return list(cursor.fetchall()) if cursor.description else []


@contextmanager
def _snapshot_transaction(using: str) -> Iterator[int | None]:
    """Runs the block in a snapshot. On SQLite, atomic() would take the write lock, and hold up all senders."""
    if not transaction.get_autocommit(using):
        if not _is_test_case(using):
            raise SnapshotError(_HAS_BEGUN)
        yield None
        return
    connection = connections[using]
    transaction.set_autocommit(True, using)  # runs a pending health check, which may replace the driver's connection
    with ExitStack() as stack:
        stack.callback(transaction.set_autocommit, True, using)
        if connection.vendor == "postgresql":
            stack.enter_context(_repeatable_read(connection))
        try:
            transaction.set_autocommit(False, using)
            yield begin_snapshot(partial(_query_without_hooks, connection), dialect_of(connection.vendor))
            transaction.commit(using)
        except BaseException:
            transaction.rollback(using)
            raise


@contextmanager
def _repeatable_read(connection: Any) -> Iterator[None]:
    """Makes psycopg put the isolation level in its BEGIN, because a backend may query as soon as autocommit is off."""
    from django.db.backends.postgresql.psycopg_any import IsolationLevel  # needs psycopg

    driver = connection.connection
    usual = driver.isolation_level
    with connection.wrap_database_errors:
        driver.autocommit = False  # otherwise psycopg2 would change the session's default, which PgBouncer shares
        driver.isolation_level = IsolationLevel.REPEATABLE_READ
    try:
        yield
    finally:
        if not driver.closed:
            driver.isolation_level = usual


def _is_test_case(using: str) -> bool:
    """Returns whether the open transaction is a TestCase's: the only atomic block that allows a durable one inside."""
    try:
        transaction.get_rollback(using)  # raises outside an atomic block
        with transaction.atomic(using, savepoint=False, durable=True):
            return True
    except transaction.TransactionManagementError, RuntimeError:
        return False


@contextmanager
def _reading(using: str, savepoints: Savepoints) -> Iterator[None]:
    """Checks that the block queries this database, and no other."""
    has_queried = False

    def check(execute: Callable[..., Any], sql: str, parameters: Any, is_many: bool, context: dict[str, Any]) -> Any:
        nonlocal has_queried
        alias = context["connection"].alias
        if alias != using:
            raise SnapshotError(
                f"a snapshot's block must query the database {using!r}, got a query for {alias!r}. "
                f"Add .using({using!r}) to it, or run it before the block if it is no part of the state"
            )
        has_queried = True
        savepoints.observe(sql)
        return execute(sql, parameters, is_many, context)

    with ExitStack() as wrappers:
        for connection in connections.all():
            wrappers.enter_context(connection.execute_wrapper(check))
        yield
    if not has_queried:
        raise SnapshotError("a snapshot's block must read the state, but ran no query. Querysets are lazy: use list()")
