"""Sends events in SQLAlchemy's transactions, and reads a page's state with its position.

See docs/use/live-pages.md.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, closing, contextmanager
from functools import partial
from typing import TYPE_CHECKING, Any

from sqlalchemy import Connection, Engine, column, inspect, table, text
from sqlalchemy.event import listen, remove
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.orm import Session, scoped_session

from riverbus.contrib.snapshots import REPEATABLE_READ, Savepoints, begin_snapshot, steady_position
from riverbus.outbox.events import NewRow, row_of
from riverbus.outbox.positions import Position, SnapshotError
from riverbus.outbox.schema import TABLES, dialect_of, schema_of

if TYPE_CHECKING:
    from sqlalchemy.ext.asyncio import AsyncConnection, AsyncSession, async_scoped_session

    Database = Session | scoped_session[Any] | Connection
    AsyncDatabase = AsyncSession | async_scoped_session[Any] | AsyncConnection

__all__ = ["create_tables", "drop_tables", "include_name", "send", "send_async", "snapshot", "snapshot_async"]

_INSERT = table("riverbus_outbox", *map(column, NewRow._fields)).insert()
_DRIVER_OPTIONS = frozenset({"isolation_level", "postgresql_readonly", "postgresql_deferrable"})
_HAS_BEGUN = (
    "snapshot must begin its own transaction, but one is open. Use a new session, or commit() or rollback() first. "
    "A test that runs in one transaction can set the execution option riverbus_test=True"
)


def send(db: Database, channel: str, event: str, data: Any, *, socket_id: str | None = None) -> None:
    """Add an event to the outbox in the current transaction of a session or connection.

    Call this function after making the change that the event reports. If `db` is a session, it is flushed first.

    Decimals, UUIDs and dates in `data` are converted to strings. If you pass `socket_id`, the browser with that socket
    ID does not receive the event.

    Raises `ValueError` or `TypeError` for an invalid event, and `InvalidRequestError` if no transaction is open.
    """
    db = _sync(db)
    row = row_of(channel, event, data, socket_id)
    if not db.in_transaction() or _is_autocommit(_connection_of(db)):
        raise InvalidRequestError(
            "send must be in the transaction of its change, but none is open. "
            "Call it between the change and commit(), or inside begin(), and without AUTOCOMMIT"
        )
    if isinstance(db, Session):
        db.flush()  # the changed rows must be locked before the event gets its id
    _connection_of(db).execute(_INSERT, row._asdict())


async def send_async(db: AsyncDatabase, channel: str, event: str, data: Any, *, socket_id: str | None = None) -> None:
    """Like `send`, for an async session or connection."""
    await _async(db).run_sync(send, channel, event, data, socket_id=socket_id)


@contextmanager
def snapshot(db: Database, channel: str) -> Iterator[Position]:
    """Open a consistent database snapshot, and yield the channel's position in that snapshot.

    All queries through `db` in the `with` block see the database as it was at that position. A session reloads the
    objects that it already contains. Objects that it loads for the first time are detached after the block, so that
    they keep the snapshot's values.

    Raises `SnapshotError` if a transaction is already open, if the connection uses AUTOCOMMIT, if the database is a
    replica, or if the session queries a different database. Also raises `SnapshotError` if a migration may have
    rewritten or replaced a table that the block reads.
    """
    db = _sync(db)
    bind = db.get_bind(clause=_INSERT) if isinstance(db, Session) else db
    has_begun = db.in_transaction() or (isinstance(bind, Connection) and bind.in_transaction())
    if has_begun and not bind.get_execution_options().get("riverbus_test"):
        raise SnapshotError(_HAS_BEGUN)
    with ExitStack() as stack:
        migrations = None
        if not has_begun:
            stack.enter_context(_session_transaction(db, bind) if isinstance(db, Session) else _isolated(db).begin())
            migrations = _begin(_connection_of(db))
        connection = _connection_of(db)
        savepoints = stack.enter_context(_watching_savepoints(connection))
        dialect = dialect_of(connection.dialect.name)
        query = partial(_query, connection)
        yield stack.enter_context(steady_position(query, channel, dialect, savepoints, migrations))


@asynccontextmanager
async def snapshot_async(db: AsyncDatabase, channel: str) -> AsyncIterator[Position]:
    """Like `snapshot`, for an async session or connection."""
    run_sync = _async(db).run_sync
    entered = ExitStack()
    async with AsyncExitStack() as stack:
        stack.push_async_exit(lambda *error: run_sync(lambda _: entered.__exit__(*error)))
        yield await run_sync(lambda sync_db: entered.enter_context(snapshot(sync_db, channel)))


def create_tables(bind: Engine | Connection) -> None:
    """Create the outbox tables if they don't exist. In an Alembic migration, pass `op.get_bind()`."""
    is_online = isinstance(bind, Engine | Connection)  # `alembic upgrade --sql` only prints
    if not (is_online and inspect(bind).has_table(TABLES[0])):
        _execute_all(bind, schema_of(bind.dialect.name))


def drop_tables(bind: Engine | Connection) -> None:
    """Drop the outbox tables, including any events that have not been published yet."""
    _execute_all(bind, [f"DROP TABLE IF EXISTS {name}" for name in TABLES])


def include_name(name: str | None, type_: str, parent_names: object) -> bool:
    """Hide the outbox tables from Alembic's autogenerate, which would otherwise drop them.

    Pass this function to `context.configure` as `include_name`.
    """
    return not (type_ == "table" and name in TABLES)


def _execute_all(bind: Engine | Connection, statements: list[str]) -> None:
    with ExitStack() as stack:
        connection = stack.enter_context(bind.begin()) if isinstance(bind, Engine) else bind
        for statement in statements:
            connection.execute(text(statement))


def _sync(db: Database) -> Session | Connection:
    if isinstance(db, scoped_session):
        db = db()
    if not isinstance(db, Session | Connection):
        kind = type(db).__name__
        raise TypeError(
            f"db must be a Session or Connection, got {kind}. Async ones have send_async and snapshot_async"
        )
    return db


def _async(db: AsyncDatabase) -> AsyncSession | AsyncConnection:
    from sqlalchemy.ext import asyncio  # needs greenlet, which a sync program may lack

    if isinstance(db, asyncio.async_scoped_session):
        db = db()
    if not isinstance(db, asyncio.AsyncSession | asyncio.AsyncConnection):
        raise TypeError(f"db must be an AsyncSession or AsyncConnection, got {type(db).__name__}")
    return db


def _connection_of(db: Session | Connection) -> Connection:
    """Returns the connection for writes, also of a session that sends its reads elsewhere."""
    return db.connection(bind_arguments={"clause": _INSERT}) if isinstance(db, Session) else db


def _query(connection: Connection, statement: str, channel: str | None = None) -> list[Any]:
    result = connection.execute(text(statement.replace("%s", ":channel")), {"channel": channel})
    return list(result) if result.returns_rows else []


def _has_sqlite_begun(connection: Connection) -> bool:
    """Returns whether SQLite has got a BEGIN. Many programs turn the driver's off, and send their own."""
    driver: Any = connection.connection.driver_connection
    return connection.dialect.name == "sqlite" and driver.in_transaction


def _is_autocommit(connection: Connection) -> bool:
    dbapi: Any = connection.connection.dbapi_connection
    if connection.dialect.name == "sqlite" and getattr(dbapi, "autocommit", None) is True:
        return True
    return connection.dialect.detect_autocommit_setting(dbapi) and not _has_sqlite_begun(connection)


def _isolated(connection: Connection) -> Connection:
    """Sets the isolation level ahead of the begin hooks, because PostgreSQL refuses it once a hook has run a query.

    SQLAlchemy's `isolation_level` option would outlast the transaction, and would hide that AUTOCOMMIT is on.
    """
    if connection.dialect.name != "postgresql":
        return connection
    pooled = connection.connection
    try:
        with closing(pooled.cursor()) as cursor:
            cursor.execute(REPEATABLE_READ)
    except connection.dialect.loaded_dbapi.Error as error:
        if connection.dialect.is_disconnect(error, pooled, None):
            return connection  # at the next statement, SQLAlchemy raises its usual error and renews the pool
        pooled.rollback()
        raise SnapshotError(
            "snapshot must begin its own transaction, but the driver has one open. "
            "If a pool's connect or checkout hook runs a query, commit in that hook, or use a begin hook"
        ) from error
    return connection


def _begin(connection: Connection) -> int | None:
    if _is_autocommit(connection):
        raise SnapshotError("snapshot must have a transaction, got AUTOCOMMIT: use another isolation_level for it")
    if _has_sqlite_begun(connection):
        return None
    return begin_snapshot(partial(_query, connection), dialect_of(connection.dialect.name))


@contextmanager
def _watching_savepoints(connection: Connection) -> Iterator[Savepoints]:
    savepoints = Savepoints()

    def observe(connection: Connection, cursor: object, statement: str, *_: object) -> None:
        savepoints.observe(statement)

    listen(connection, "before_cursor_execute", observe)
    try:
        yield savepoints
    finally:
        remove(connection, "before_cursor_execute", observe)


@contextmanager
def _session_transaction(session: Session, bind: Engine | Connection) -> Iterator[None]:
    """Runs the block in a transaction of one connection. Its objects have no older values, and get no newer ones."""
    known = {inspect(each) for each in session}
    session.expire_all()
    with ExitStack() as stack:
        stack.callback(setattr, session, "expire_on_commit", session.expire_on_commit)
        session.expire_on_commit = False
        used: set[Connection] = set()
        check = partial(_check_connection, used)
        listen(session, "after_begin", check)
        stack.callback(remove, session, "after_begin", check)
        with session.begin() as transaction:
            if not (used or _configures_driver(session)):  # an after_transaction_create hook may have connected
                connection = stack.enter_context(bind.connect()) if isinstance(bind, Engine) else bind
                session.connection(bind_arguments={"bind": _isolated(connection)})
            yield
            if not transaction.is_active:
                raise SnapshotError("a snapshot's block must not commit or roll back: do that before the block")
    for each in list(session):
        if each in session and inspect(each) not in known:  # an expunge may cascade
            session.expunge(each)


def _configures_driver(session: Session) -> bool:
    """Returns whether the session has a setting that the driver accepts only before a transaction has begun."""
    options = getattr(session, "execution_options", {})  # from SQLAlchemy 2.1 on
    return session.twophase or not _DRIVER_OPTIONS.isdisjoint(options)


def _check_connection(used: set[Connection], session: Session, transaction: object, connection: Connection) -> None:
    used.add(connection)
    if len(used) > 1:
        raise SnapshotError("a snapshot's block must query one database, got a second: bind a session to the primary")
