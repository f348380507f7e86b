"""Snapshots on MySQL and MariaDB, which notice only the migrations that create or rebuild a table."""

import pytest
from sqlalchemy import create_engine, make_url, text
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

from riverbus.contrib import sqlalchemy as outbox
from riverbus.outbox import SnapshotError
from tests.contrib.test_sqlalchemy import options_for
from tests.kit.databases import database_server, execute, kinds

ROWS = [(1, 5), (2, 5), (3, 5)]
INSERT = "INSERT INTO orders VALUES (1, 5), (2, 5), (3, 5)"
COLUMNS = "(id integer PRIMARY KEY, total integer)"
FILL = "INSERT INTO shadow SELECT * FROM orders"
# After each of these, an older snapshot would read wrong rows through the view `shown`.
MIGRATIONS = {
    "rename": [FILL, "RENAME TABLE orders TO old, shadow TO orders"],
    "alter": [FILL, "DROP TABLE orders", "ALTER TABLE shadow RENAME TO orders"],
    "exchange": [FILL, "ALTER TABLE orders EXCHANGE PARTITION p0 WITH TABLE shadow"],
    "view": [FILL, "ALTER VIEW shown AS SELECT * FROM shadow"],
    "column": [
        "ALTER TABLE orders ADD new integer",
        "UPDATE orders SET new = total",
        "ALTER TABLE orders DROP total, RENAME COLUMN new TO total",
    ],
    "truncate": ["TRUNCATE orders", INSERT],
    "recreate": ["DROP TABLE orders", f"CREATE TABLE orders {COLUMNS}", INSERT],
}


@pytest.fixture(scope="module", params=kinds("mariadb", "mysql"))
def server(request):
    with database_server(request.param) as server:
        yield server


@pytest.fixture
def url(server):
    url = server.new_database()
    tables = f"CREATE TABLE orders {COLUMNS} PARTITION BY HASH (id)", f"CREATE TABLE shadow {COLUMNS}"
    execute(url, *tables, INSERT, "CREATE VIEW shown AS SELECT * FROM orders")
    return url


@pytest.fixture
def session(url):
    address = make_url(url).set(drivername="mysql+pymysql")
    engine = create_engine(address, **options_for("mysql", address))
    with Session(engine) as session:
        yield session
    engine.dispose()


def read(session):
    return session.execute(text("SELECT id, total FROM shown ORDER BY id")).all()


@pytest.mark.parametrize("case", MIGRATIONS)
def test_a_migration_fails_the_snapshot_and_the_next_one_has_all_rows(url, session, case):
    def read_after_migration():
        execute(url, *MIGRATIONS[case])
        read(session)

    failure = pytest.raises((SnapshotError, OperationalError), match=r"Load the state again|definition has changed")
    with failure, outbox.snapshot(session, "a"):
        read_after_migration()
    with outbox.snapshot(session, "a"):
        assert read(session) == ROWS


def test_the_error_replaces_that_of_a_block_which_misses_a_row(url, session):
    def first_order():
        execute(url, *MIGRATIONS["rename"])
        return read(session)[0]

    with pytest.raises(SnapshotError, match="Load the state again"), outbox.snapshot(session, "a"):
        first_order()


def test_writes_and_temporary_tables_are_not_reported(url, session):
    with outbox.snapshot(session, "a"):
        execute(url, "DELETE FROM orders", "CREATE TEMPORARY TABLE own (id integer)", "DROP TABLE own")
        assert read(session) == ROWS


def test_a_test_is_not_failed_by_the_migrations_of_a_parallel_test(url, session):
    with session.get_bind().connect().execution_options(riverbus_test=True) as db, db.begin(), outbox.snapshot(db, "a"):
        execute(url, "ALTER TABLE shadow ADD note text")
        assert read(db) == ROWS
