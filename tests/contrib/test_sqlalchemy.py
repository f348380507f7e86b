"""The outbox through SQLAlchemy, on real databases."""

import json
from contextlib import nullcontext
from datetime import date
from decimal import Decimal
from io import StringIO
from uuid import UUID

import pytest
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from alembic.operations import Operations
from sqlalchemy import Insert, String, create_engine, event, inspect, make_url, select, text, update
from sqlalchemy.exc import InvalidRequestError
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column, scoped_session, sessionmaker

from riverbus.contrib import sqlalchemy as outbox
from riverbus.outbox import SnapshotError
from tests.docs.guides import block
from tests.kit.databases import database_server, execute, kinds

DRIVERS = {"postgresql": "postgresql+psycopg", "mysql": "mysql+pymysql", "sqlite": "sqlite"}
ASYNC_DRIVERS = {"postgresql": "postgresql+asyncpg", "mysql": "mysql+aiomysql", "sqlite": "sqlite+aiosqlite"}


class Base(DeclarativeBase):
    pass


class Stock(Base):
    __tablename__ = "stock"
    id: Mapped[int] = mapped_column(primary_key=True)
    count: Mapped[int]


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    status: Mapped[str] = mapped_column(String(20))


COUNT = select(Stock.count)
ADD = update(Stock).values(count=Stock.count + 1)


@pytest.fixture(scope="module", params=kinds("sqlite", "postgresql", "pgbouncer", "mariadb", "mysql"))
def kind(request):
    return request.param


@pytest.fixture(scope="module")
def server(kind):
    with database_server(kind) as server:
        yield server


def options_for(kind, url):
    if kind in ("mariadb", "mysql"):
        return {
            "isolation_level": "READ COMMITTED",
            "connect_args": {"password": url.password.encode().decode("latin1")},
        }
    return {"connect_args": {"prepare_threshold": None}} if kind == "pgbouncer" else {}


@pytest.fixture
def engine(server, kind):
    url = make_url(server.new_database(has_outbox=False)).set(drivername=DRIVERS[server.dialect])
    engine = create_engine(url, **options_for(kind, url))
    Base.metadata.create_all(engine)
    outbox.create_tables(engine)
    with Session(engine) as session, session.begin():
        session.add(Stock(id=1, count=0))
    yield engine
    engine.dispose()


def add(engine):
    with engine.begin() as connection:
        connection.execute(ADD)
        outbox.send(connection, "stock", "added", 1)


def sent(engine):
    with engine.connect() as connection:
        return list(map(json.loads, connection.scalars(text("SELECT data FROM riverbus_outbox ORDER BY id"))))


def test_the_guide(engine):
    with Session(engine) as session, session.begin():
        session.add(Order(id=1, status="new"))
    names = {"engine": engine, "Session": Session, "Order": Order, "select": select}
    exec(block("live-pages", "create_tables"), names)  # noqa: S102 - our own guide
    assert names["state"] == sent(engine) == [{"id": 1, "status": "paid"}]
    assert names["position"]["pending"] == [1]


def test_an_event_follows_its_change_and_shares_its_fate(engine):
    statements = []
    event.listen(engine, "before_cursor_execute", lambda *call: statements.append(call[2].split()[0]))
    session = scoped_session(sessionmaker(engine, autoflush=False))
    for end in (session.rollback, session.commit):
        session.get(Stock, 1).count = 5
        outbox.send(session, "stock", "set", [Decimal("1.50"), UUID(int=1), date(2030, 1, 2), "%s :a 🙂"])
        end()
    assert statements == ["SELECT", "UPDATE", "INSERT"] * 2
    assert sent(engine) == [["1.50", str(UUID(int=1)), "2030-01-02", "%s :a 🙂"]]


@pytest.mark.parametrize("opened", [Session, lambda engine: engine.connect()], ids=["session", "connection"])
def test_a_snapshot_is_true_or_refused(engine, opened):
    with opened(engine) as db:
        for count in range(3):
            with outbox.snapshot(db, "stock") as position:
                add(engine)
                assert db.scalar(COUNT) == len(position["pending"]) == count
        with pytest.raises(SnapshotError, match="must not send"), outbox.snapshot(db, "stock"):
            outbox.send(db, "stock", "added", 1)
        with pytest.raises(InvalidRequestError, match="none is open"):
            outbox.send(db, "stock", "added", 1)
        assert db.scalar(COUNT) == 3
        add(engine)
        assert db.scalar(COUNT) == 4, "the isolation level is the usual one again"
        with pytest.raises(SnapshotError, match="rollback"), outbox.snapshot(db, "stock"):
            pass
    with opened(engine.execution_options(isolation_level="AUTOCOMMIT")) as db:
        with pytest.raises(SnapshotError, match="AUTOCOMMIT"), outbox.snapshot(db, "stock"):
            pass
        with pytest.raises(InvalidRequestError, match="AUTOCOMMIT"), db.begin():
            outbox.send(db, "stock", "added", 1)
    assert sent(engine) == [1] * 4


def test_objects_have_the_values_of_the_snapshot(engine):
    with Session(engine, expire_on_commit=False) as session:
        stale = session.get(Stock, 1)
        session.commit()
        add(engine)
        with outbox.snapshot(session, "stock"):
            assert session.get(Stock, 1).count == 1
        assert stale in session
    with Session(engine) as session:
        with outbox.snapshot(session, "stock"):
            stock = session.get(Stock, 1)
        add(engine)
        session.commit()
        assert stock.count == 1
        assert session.expire_on_commit


def test_a_session_that_reads_elsewhere_is_refused(engine):
    replica = engine.execution_options()

    class Routing(Session):
        def get_bind(self, mapper=None, clause=None):
            return engine if isinstance(clause, Insert) else replica

    with Routing() as session:
        with pytest.raises(SnapshotError, match="primary"), outbox.snapshot(session, "stock"):
            session.scalar(COUNT)
        assert session.scalar(COUNT) == 0


def test_a_test_in_one_transaction_needs_the_option(engine):
    with engine.connect() as connection, connection.begin(), Session(connection) as session:
        outbox.send(connection, "stock", "added", 1)
        with pytest.raises(SnapshotError, match="riverbus_test"), outbox.snapshot(session, "stock"):
            pass
        connection.execution_options(riverbus_test=True)
        with outbox.snapshot(session, "stock") as position:
            assert position == {"outbox": "", "batch": 0, "pending": [1]}


def async_engine_like(engine, kind):
    url = engine.url if kind == "pgbouncer" else engine.url.set(drivername=ASYNC_DRIVERS[engine.name])
    return create_async_engine(url, **options_for(kind, url))


async def test_async_sessions_and_connections(engine, kind):
    async_engine = async_engine_like(engine, kind)
    for count, opened in ((1, AsyncSession(async_engine)), (3, async_engine.connect())):
        async with opened as db:
            await db.execute(ADD)
            with pytest.raises(TypeError, match="send_async"):
                outbox.send(db, "stock", "added", 1)
            await outbox.send_async(db, "stock", "added", 1)
            await db.commit()
            with pytest.raises(KeyError):
                async with outbox.snapshot_async(db, "stock"):
                    raise KeyError
            async with outbox.snapshot_async(db, "stock") as position:
                add(engine)
                assert await db.scalar(COUNT) == len(position["pending"]) == count
    async with async_engine.execution_options(isolation_level="AUTOCOMMIT").begin() as db:
        with pytest.raises(InvalidRequestError, match="AUTOCOMMIT"):
            await outbox.send_async(db, "stock", "added", 1)
    await async_engine.dispose()


def rewrite_stock(engine):
    statements = {
        "postgresql": ["TRUNCATE stock", "INSERT INTO stock VALUES (1, 0)"],
        "mysql": ["ALTER TABLE stock FORCE"],
        "sqlite": ["CREATE TABLE new AS SELECT * FROM stock", "DROP TABLE stock", "ALTER TABLE new RENAME TO stock"],
    }
    with engine.begin() as connection:
        for statement in statements[engine.name]:
            connection.exec_driver_sql(statement)


def refusal_of_a_rewrite(engine):
    if engine.name == "sqlite":
        return nullcontext()  # its snapshot includes the schema
    return pytest.raises(SnapshotError, match=r"change to 'stock'|altered or renamed")


def read_stock(db):
    assert db.scalar(COUNT) == 0


def read_stock_in_a_savepoint(db):
    with db.begin_nested() as savepoint:
        count = db.scalar(COUNT)
        savepoint.rollback()
    assert count == 0


@pytest.mark.parametrize("read", [read_stock, read_stock_in_a_savepoint])
async def test_a_rewritten_table_never_looks_empty(engine, kind, read):
    async_engine = async_engine_like(engine, kind)
    for opened in (Session(engine), engine.connect()):
        with opened as db:
            with refusal_of_a_rewrite(engine), outbox.snapshot(db, "stock"):
                rewrite_stock(engine)
                read(db)
            with outbox.snapshot(db, "stock"):
                read(db)
    for opened in (AsyncSession(async_engine), async_engine.connect()):
        async with opened as db:
            with refusal_of_a_rewrite(engine):
                async with outbox.snapshot_async(db, "stock"):
                    rewrite_stock(engine)
                    await db.run_sync(read)
    await async_engine.dispose()


SET_TENANT = {
    "postgresql": "SELECT set_config('shop.tenant', '7', true)",
    "mysql": "SELECT @tenant := '7' FROM stock",
    "sqlite": "CREATE TEMP TABLE IF NOT EXISTS tenant AS SELECT '7' FROM stock",
}
TENANT = {
    "postgresql": "SELECT current_setting('shop.tenant')",
    "mysql": "SELECT @tenant",
    "sqlite": "SELECT * FROM tenant",
}


def check_snapshots_with_hook(db, hook, writer):
    def set_tenant(connection):
        connection.exec_driver_sql(SET_TENANT[writer.name])

    if hook == "begin":
        event.listen(db.get_bind() if isinstance(db, Session) else db, "begin", set_tenant)
    else:
        event.listen(db, "after_begin", lambda session, transaction, connection: set_tenant(connection))
    for _ in range(2):
        with outbox.snapshot(db, "stock") as position:
            add(writer)
            assert db.scalar(COUNT) == len(position["pending"])
            assert db.scalar(text(TENANT[writer.name])) == "7"
        before = db.scalar(COUNT)
        add(writer)
        assert db.scalar(COUNT) == before + 1, "the isolation level is the usual one again"
        db.rollback()


@pytest.mark.parametrize(("is_session", "hook"), [(True, "begin"), (True, "after_begin"), (False, "begin")])
async def test_a_hook_may_query_when_a_transaction_begins(engine, kind, is_session, hook):
    hooked = engine.execution_options()
    with Session(hooked) if is_session else hooked.connect() as db:
        check_snapshots_with_hook(db, hook, engine)
    async_engine = async_engine_like(engine, kind)
    async with AsyncSession(async_engine) if is_session else async_engine.connect() as db:
        await db.run_sync(check_snapshots_with_hook, hook, engine)
    await async_engine.dispose()


def test_a_serializable_engine_gets_a_snapshot_that_disturbs_no_writer(engine):
    serializable = engine.execution_options(isolation_level="SERIALIZABLE")
    with Session(serializable) as session, outbox.snapshot(session, "stock"):
        assert session.scalar(COUNT) == 0
        add(serializable)  # on MySQL, a serializable reader would block this
        if engine.name == "postgresql":
            assert session.scalar(text("SHOW transaction_isolation")) == "repeatable read"


def test_a_session_may_connect_by_itself_or_have_its_own_isolation_level(engine):
    eager = Session(engine)
    event.listen(eager, "after_transaction_create", lambda session, transaction: session.connection())
    for session in (eager, Session(engine, execution_options={"isolation_level": "SERIALIZABLE"})):
        with session, outbox.snapshot(session, "stock") as position:
            assert engine.pool.checkedout() == 1
            add(engine)
            assert session.scalar(COUNT) == len(position["pending"])


def test_alembic_creates_the_tables_and_leaves_them(engine):
    with engine.begin() as connection:
        context = MigrationContext.configure(connection, opts={"include_name": outbox.include_name})
        outbox.drop_tables(Operations(context).get_bind())
        assert sorted(inspect(connection).get_table_names()) == ["orders", "stock"]
        for _ in range(2):
            outbox.create_tables(Operations(context).get_bind())
        assert compare_metadata(context, Base.metadata) == []
    add(engine)
    script = StringIO()
    offline = MigrationContext.configure(url=engine.url, opts={"as_sql": True, "output_buffer": script})
    outbox.create_tables(Operations(offline).get_bind())
    assert script.getvalue().count("CREATE TABLE") == 3


def test_sqlite_with_a_begin_of_the_programs_own(tmp_path):
    engine = create_engine(f"sqlite:///{tmp_path}/shop", connect_args={"isolation_level": None})
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN"))
    Base.metadata.create_all(engine)
    outbox.create_tables(engine)
    add(engine)
    with Session(engine) as session, outbox.snapshot(session, "stock") as position:
        assert position["pending"] == [1]
    engine.dispose()


@pytest.mark.parametrize("product", kinds("postgresql", "mariadb"))
def test_a_replica_is_refused(product, monkeypatch):
    with database_server(product) as server:
        url = make_url(server.new_database()).set(drivername=DRIVERS[server.dialect])
        if product == "mariadb":
            execute(server.admin_url, "SET GLOBAL read_only = 1")
        else:
            server.crash()
            (server.directory / "data/standby.signal").touch()
            monkeypatch.setattr(type(server), "admin_url", f"{server.admin_url}?target_session_attrs=any")
            server.start()
        engine = create_engine(url, **options_for(product, url))
        with Session(engine) as session, pytest.raises(SnapshotError, match="replica"), outbox.snapshot(session, "a"):
            pass
        engine.dispose()
