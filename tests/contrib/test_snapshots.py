"""Snapshots on PostgreSQL, which isolates a transaction neither from migrations nor from what hooks do first."""

from contextlib import closing

import pytest
from sqlalchemy import create_engine, event, make_url, text
from sqlalchemy.exc import OperationalError
from sqlalchemy.orm import Session

from riverbus.contrib import sqlalchemy as outbox
from riverbus.outbox import DatabaseError, SnapshotError
from riverbus.outbox.drivers import Connection
from tests.kit.databases import database_server, execute

pytestmark = pytest.mark.full

SCHEMA = """
CREATE TABLE orders (id integer PRIMARY KEY, total integer);
CREATE TABLE shadow (LIKE orders);
CREATE TABLE parts (LIKE orders) PARTITION BY LIST (id);
CREATE TABLE part1 PARTITION OF parts FOR VALUES IN (1);
CREATE TABLE rest PARTITION OF parts DEFAULT;
INSERT INTO orders VALUES (1, 5);
INSERT INTO parts VALUES (1, 5);
CREATE VIEW ids AS SELECT id FROM orders;
CREATE MATERIALIZED VIEW stored AS SELECT id FROM orders;
CREATE FUNCTION total() RETURNS integer LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT total FROM orders); END';
CREATE SCHEMA blue CREATE TABLE items (id integer);
CREATE SCHEMA green CREATE TABLE items (id integer);
INSERT INTO blue.items VALUES (1)"""
WIDEN = "ALTER TABLE orders ALTER total TYPE bigint"
SWAP = "INSERT INTO {0} SELECT * FROM orders; ALTER TABLE orders RENAME TO old; ALTER TABLE {0} RENAME TO orders"
MOVE_TO_REST = "INSERT INTO parts VALUES (1, 5)"
# Each has a migration, and a query whose result in an older snapshot would be wrong.
HARMFUL = {
    "type": (WIDEN, "TABLE orders"),
    "view": (WIDEN, "TABLE ids"),
    "function": (WIDEN, "SELECT total()"),
    "truncate": ("TRUNCATE orders; INSERT INTO orders VALUES (1, 5)", "TABLE orders"),
    "new table": ("CREATE TABLE new (LIKE orders); " + SWAP.format("new"), "TABLE orders"),
    "older table": (SWAP.format("shadow"), "TABLE orders"),
    "schema": (
        "INSERT INTO green.items VALUES (1); DROP SCHEMA blue CASCADE; ALTER SCHEMA green RENAME TO blue",
        "TABLE blue.items",
    ),
    "column": (
        "ALTER TABLE orders ADD new bigint; UPDATE orders SET new = total; "
        "ALTER TABLE orders DROP total; ALTER TABLE orders RENAME new TO total",
        "SELECT total FROM orders",
    ),
    "partitions": ("ALTER TABLE parts ALTER total TYPE bigint", "TABLE parts"),
    "dropped partition": (f"DROP TABLE part1; {MOVE_TO_REST}", "TABLE parts"),
    "detached partition": (f"ALTER TABLE parts DETACH PARTITION part1; {MOVE_TO_REST}", "TABLE parts"),
    "materialized view": ("INSERT INTO orders VALUES (2, 5); REFRESH MATERIALIZED VIEW stored", "TABLE stored"),
}
HARMLESS = {
    "another table": "TRUNCATE shadow; DROP TABLE parts; CREATE TABLE new ()",
    "indexes": "REINDEX TABLE orders; CREATE INDEX ON orders (total)",
    "an added column": "ALTER TABLE orders ADD note text DEFAULT ''",
    "statistics and privileges": "ANALYZE orders; GRANT SELECT ON orders TO PUBLIC",
    "a recreated view": "DROP VIEW ids; CREATE VIEW ids AS SELECT id FROM orders",
    "a failed migration": f"BEGIN; {WIDEN}; ALTER TABLE orders RENAME TO old; ROLLBACK",
}


@pytest.fixture(scope="module")
def server():
    with database_server("postgresql") as server:
        yield server


@pytest.fixture
def url(server):
    url = server.new_database()
    execute(url, SCHEMA)
    return url


@pytest.fixture
def session(url):
    engine = create_engine(make_url(url).set(drivername="postgresql+psycopg"))
    with Session(engine) as session:
        yield session
    engine.dispose()


@pytest.mark.parametrize("statement", ["SELECT 1", "ROLLBACK TO reading"], ids=["locked", "savepoint"])
@pytest.mark.parametrize("case", HARMFUL)
def test_a_migration_of_what_the_block_reads_is_reported(url, session, case, statement):
    migration, query = HARMFUL[case]
    before = session.execute(text(query)).all()
    session.rollback()

    def read_after_migration():
        execute(url, migration)
        session.execute(text("SAVEPOINT reading"))
        seen.extend(session.execute(text(query)))
        session.execute(text(statement))

    seen = []
    with pytest.raises(SnapshotError, match="Load the state again"), outbox.snapshot(session, "a"):
        read_after_migration()
    assert seen != before
    with outbox.snapshot(session, "a"):
        assert session.execute(text(query)).all()[:1] == before


@pytest.mark.parametrize("case", HARMLESS)
def test_other_changes_are_not_reported(url, session, case):
    with outbox.snapshot(session, "a"):
        execute(url, HARMLESS[case])
        assert session.scalars(text("SELECT id FROM ids JOIN orders USING (id) WHERE total = 5")).all() == [1]


def cancel_a_detachment(url):
    """Leaves the only partition that has a row pending, in a new table `months`."""
    execute(
        url,
        "CREATE TABLE months (id integer) PARTITION BY LIST (id); "
        "CREATE TABLE january PARTITION OF months FOR VALUES IN (1); INSERT INTO months VALUES (1)",
    )
    is_pending = "SELECT inhdetachpending FROM pg_inherits WHERE inhrelid = 'january'::regclass"
    with closing(Connection(url)) as reader:
        reader.execute("BEGIN; TABLE months")
        with pytest.raises(DatabaseError, match="lock timeout"):
            execute(url, "SET lock_timeout = 50", "ALTER TABLE months DETACH PARTITION january CONCURRENTLY")
        assert reader.query(is_pending) == [(True,)]


@pytest.mark.parametrize("statement", ["SELECT 1", "SAVEPOINT s; ROLLBACK TO s"], ids=["locked", "savepoint"])
def test_a_partition_whose_detachment_is_pending_is_reported_only_to_older_snapshots(url, session, statement):
    with pytest.raises(SnapshotError, match="Load the state again"), outbox.snapshot(session, "a"):  # noqa: PT012
        cancel_a_detachment(url)
        session.execute(text("TABLE months"))
    for table, rows in (("months", []), ("january", [1])):
        with outbox.snapshot(session, "a"):
            session.execute(text(statement))
            assert session.scalars(text(f"TABLE {table}")).all() == rows


def test_temporary_tables_and_catalogs_are_not_reported(url, session):
    own = "CREATE TEMP TABLE own (id serial); TRUNCATE own; TABLE own; CREATE TEMP TABLE gone (); DROP TABLE gone"
    for ending in ("DROP TABLE own", "SAVEPOINT s; ROLLBACK TO s"):
        with outbox.snapshot(session, "a"):
            session.execute(text(f"{own}; {ending}"))
            assert session.scalar(text("SELECT count(*) FROM pg_class, pg_database")) > 0


@pytest.mark.parametrize("table", ["riverbus_outbox", "riverbus_outbox_state"])
def test_a_rewrite_of_the_outbox_is_reported(url, session, table):
    def rewrite(connection, cursor, statement, *_):
        if "s.batch" in statement and not rewrites:
            rewrites.append(execute(url, f"ALTER TABLE {table} ADD noise float DEFAULT random()"))

    rewrites = []
    event.listen(session.get_bind(), "before_cursor_execute", rewrite)
    with pytest.raises(SnapshotError, match=f"change to '{table}'"), outbox.snapshot(session, "a"):
        pass


def test_a_block_that_ends_the_transaction_is_refused(session):
    with pytest.raises(SnapshotError, match="commit"), outbox.snapshot(session, "a"):
        session.commit()  # releases the locks that the check needs


def test_a_hook_may_query_before_each_statement(session):
    set_tenant = "SELECT set_config('shop.tenant', '7', true)"
    event.listen(session.get_bind(), "before_cursor_execute", lambda _, cursor, *rest: cursor.execute(set_tenant))
    with outbox.snapshot(session, "a"):
        assert session.scalar(text("SHOW transaction_isolation")) == "repeatable read"


def test_a_pool_hook_that_leaves_a_transaction_open_is_explained(session):
    event.listen(session.get_bind(), "checkout", lambda driver, *_: driver.execute("SELECT 1"))
    with pytest.raises(SnapshotError, match="checkout hook"), outbox.snapshot(session, "a"):
        pass
    assert session.scalar(text("SELECT 1")) == 1


def test_a_lost_connection_raises_the_usual_error(url, session):
    pid = session.scalar(text("SELECT pg_backend_pid()"))
    session.rollback()
    execute(url, f"SELECT pg_terminate_backend({pid}, 30000)")
    with pytest.raises(OperationalError) as raised, outbox.snapshot(session, "a"):
        pass
    assert raised.value.connection_invalidated
    with outbox.snapshot(session, "a") as position:
        assert position["pending"] == []
