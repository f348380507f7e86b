"""A running relay keeps publishing through the ordinary operations of a database, or reports why it cannot."""

import json
from contextlib import ExitStack, closing
from urllib.parse import quote, urlsplit

import pytest

from riverbus import limits, sync
from riverbus.outbox import Relay, primary, relay, schema_of
from riverbus.outbox.database import Database
from riverbus.outbox.drivers import Connection, text_of
from riverbus.outbox.events import INSERT, RESET_CHANNEL, row_of
from riverbus.outbox.schema import TABLES
from tests.cli.test_outbox import outbox
from tests.kit.databases import PASSWORD, USER, execute, kinds, with_port
from tests.kit.tcp_proxy import tcp_proxy
from tests.kit.waiting import until
from tests.outbox.test_relay import drain, events, published, send

SERVERS = "postgresql", "mariadb", "mysql"


def on(*names):
    return pytest.mark.parametrize("server", kinds(*names), indirect=True)


@pytest.fixture(autouse=True)
def short_pauses(monkeypatch):
    monkeypatch.setattr(relay, "_REPORT_S", 0.1)
    monkeypatch.setattr(relay, "_RETRY_S", 0.1)


@pytest.fixture
def bus():
    with sync.embedded() as bus:
        yield bus


@pytest.fixture
def reports(bus, monkeypatch):
    """What relays have told the bus, in order: "healthy", a problem, or "" for its withdrawal."""
    told, execute_command = [], bus.execute

    def note(*words, **options):
        reply = execute_command(*words, **options)
        if words[:2] == ("BUS.OUTBOX", "PUBLISH"):
            told.append("healthy")
        elif words[:2] == ("BUS.OUTBOX", "PROBLEM"):
            told.append(text_of(words[3]))
        return reply

    monkeypatch.setattr(bus, "execute", note)
    return told


async def only_problem(reports, cause):
    """Waits until the relay has named the cause three times in a row, without claiming to be healthy."""
    await until(lambda: sum(cause in each for each in reports[-3:]) == 3, lambda: f"{cause!r} in {reports[-3:]}")


@on(*SERVERS)
async def test_an_idle_relay_leaves_a_primary_that_has_become_read_only(server, url, bus, reports):
    with server.replica() as replica, tcp_proxy(server.port) as proxy, Relay(proxy.url(url), bus):
        await until(lambda: "healthy" in reports, "the relay has begun")
        server.switch_over_to(replica)
        await only_problem(reports, "read-only")
        execute(
            with_port(url, replica.port), "INSERT INTO riverbus_outbox (channel, event, data) VALUES ('a', 'e', '1')"
        )
        proxy.point_at(replica.port)
        await until(lambda: published(bus, "a") == [1], "the new primary's row is published")
        await until(lambda: "" in reports, "the problem is withdrawn")


@on("mariadb", "mysql")
def test_each_probe_commits_a_write_and_keeps_the_claimed_batch(server, url, sql, bus):
    def log_size():
        return sum(size for _, size, *_ in admin.query("SHOW BINARY LOGS"))

    with closing(Connection(server.admin_url)) as admin, closing(Database(url)) as database:
        send(sql, 1)
        drain(database, bus)
        batch = database.claimed_batch()
        for _ in range(3):
            before = log_size()
            database.probe()
            assert log_size() > before
            assert database.claimed_batch() == batch


@on("statement-pool")
async def test_the_relay_and_all_commands_work_with_statement_pooling(url, sql, bus):
    for id_ in (2, 1):
        sql.execute(f"INSERT INTO riverbus_outbox_refused VALUES ({id_}, 'orders', 'paid', '{id_}', NULL, 1, 'large')")
    assert "refused: 2" in outbox("status", url, code=1)
    assert [outbox("retry", url)[-3:] for _ in range(2)] == [" 2\n", " 0\n"]
    outbox("reset", url)
    assert "waiting: 3" in outbox("status", url, "--max-age=1h")
    with Relay(url, bus):
        await until(lambda: published(bus) == [1, 2], "the rows are published in their order")


@on("pgbouncer")
async def test_a_relay_that_reaches_a_pooler_before_the_promotion_works_afterward(server, url, bus, reports):
    with server.replica() as replica, Relay(with_port(url, replica.port), bus):
        await only_problem(reports, "read-only")
        server.switch_over_to(replica)
        await until(lambda: "healthy" in reports, "the relay has begun")


@on("mariadb", "mysql")
async def test_an_administrator_who_could_write_to_a_read_only_server_leaves_it_too(server, url, bus, reports):
    with ExitStack() as cleanup:
        execute(server.admin_url, "SET GLOBAL read_only = 1")
        cleanup.callback(execute, server.admin_url, "SET GLOBAL read_only = 0")
        cleanup.enter_context(Relay(server.admin_url_of(url), bus))
        await only_problem(reports, "must be the primary")


@on("postgresql")
async def test_a_relay_follows_its_address_although_the_old_server_still_accepts_writes(server, bus, monkeypatch):
    monkeypatch.setattr(primary, "_RENEW_S", 0.1)
    urls = [server.new_database()]
    with Relay(lambda: urls[-1], bus):
        await until(lambda: published(bus, RESET_CHANNEL), "the relay has begun")
        urls.append(server.new_database())
        execute(urls[-1], "INSERT INTO riverbus_outbox (channel, event, data) VALUES ('a', 'e', '1')")
        await until(lambda: published(bus, "a") == [1], "the other database's row is published")


@on(*SERVERS)
async def test_a_relay_abandons_a_connection_that_forwards_nothing(server, url, sql, bus, caplog, monkeypatch):
    monkeypatch.setattr(limits, "SQL_OUTBOX_STATEMENT_S", 1)
    with tcp_proxy(server.port) as proxy, Relay(proxy.url(url), bus):
        await until(lambda: published(bus, RESET_CHANNEL), "the relay has begun")
        proxy.silence()
        send(sql, 1)
        await until(lambda: published(bus) == [1], "the row is published through a new connection")
    assert ("got no answer" if sql.dialect == "postgresql" else "timed out") in caplog.text


@on("postgresql")
async def test_the_server_cancels_a_statement_that_waits_for_a_lock(url, sql, bus, reports, monkeypatch):
    monkeypatch.setattr(limits, "SQL_OUTBOX_STATEMENT_S", 0.3)
    sql.execute("BEGIN; LOCK TABLE riverbus_outbox")
    with Relay(url, bus):
        await until(lambda: any("statement timeout" in each for each in reports), "the cause is reported")
    assert "healthy" not in reports
    await until(lambda: not sql.query("SELECT 1 FROM pg_locks WHERE NOT granted"), "no statement is left waiting")


@on("mariadb", "mysql")
async def test_mysql_cancels_a_statement_that_waits_for_a_lock(url, sql, bus, reports, monkeypatch):
    sql.execute("LOCK TABLES riverbus_outbox WRITE")
    monkeypatch.setattr(limits, "SQL_OUTBOX_STATEMENT_S", 2)
    with Relay(url, bus):
        await until(lambda: any("Lock wait timeout" in each for each in reports), "the server has given up")


@on("sqlite")
async def test_a_relay_reports_that_it_may_not_use_the_name_of_its_outbox(url, bus, reports):
    bus.execute("ACL", "SETUSER", "default", "resetchannels", f"&{RESET_CHANNEL}")
    with Relay(url, bus, name="shop"):
        await only_problem(reports, "and the channel 'shop'")


@on("postgresql", "mariadb")
async def test_a_relay_reports_a_missing_privilege_before_any_row_waits(server, url, bus, reports):
    if server.dialect == "mysql":
        execute(server.admin_url, f"REVOKE DELETE ON {urlsplit(url).path[1:]}.* FROM {USER}")
    else:
        execute(url, f"REVOKE DELETE ON riverbus_outbox FROM {USER}")
    with Relay(url, bus):
        await only_problem(reports, "denied")
    assert "healthy" not in reports


def secure(url, *policies):
    enable = "ALTER TABLE riverbus_outbox ADD tenant text, ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY"
    execute(url, enable, *[f"CREATE POLICY p{at} ON riverbus_outbox {each}" for at, each in enumerate(policies)])


OF_TENANT = "USING (tenant = current_setting('app.tenant', true))"


@on("postgresql")
@pytest.mark.parametrize(
    ("policies", "may_hide"),
    [
        ([], True),
        ([OF_TENANT], True),
        (["USING (channel NOT LIKE 'private-%%')"], True),
        (["USING (EXISTS (SELECT FROM pg_roles WHERE rolname = riverbus_outbox.tenant))"], True),
        (["FOR SELECT USING (true)"], True),
        (["TO admin USING (true)"], True),
        (["USING (true)", f"AS RESTRICTIVE {OF_TENANT}"], True),
        ([OF_TENANT, f"TO {USER} USING (true)"], False),
        (["FOR SELECT USING (true)", "FOR DELETE USING (true)"], False),
        ([f"USING (current_user = '{USER}' OR tenant = 'a')"], False),
    ],
)
def test_a_policy_may_hide_rows_unless_it_allows_any_row(server, url, policies, may_hide):
    secure(url, *policies)
    with closing(Database(url)) as database, closing(Database(server.admin_url_of(url))) as bypassing:
        assert (database.hidden_rows() is not None, bypassing.hidden_rows()) == (may_hide, None)


@on("postgresql")
async def test_a_relay_publishes_the_rows_that_it_sees_and_reports_that_others_may_be_hidden(server, url, bus, reports):
    secure(url, "USING (channel <> 'hidden')")
    with Relay(url, bus), closing(Connection(server.admin_url_of(url))) as sql:
        send(sql, 1, channel="hidden")
        send(sql, 2)
        await until(lambda: published(bus) == [2], "the visible row is published")
        await only_problem(reports, "row-level security")
        sql.execute(f"CREATE POLICY relay ON riverbus_outbox TO {USER} USING (true)")
        await until(lambda: published(bus, "hidden") == [1] and "" in reports, "the remedy works")


@on("postgresql")
@pytest.mark.parametrize("table", TABLES)
async def test_the_relay_and_the_status_name_a_table_without_any_policy(url, bus, reports, table):
    execute(url, f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    with Relay(url, bus):
        await only_problem(reports, f"may hide rows of {table} from")
    assert f"may hide rows of {table} from" in outbox("status", url, code=1)


def change_password(server, password):
    verb = "IDENTIFIED BY" if server.dialect == "mysql" else "PASSWORD"
    execute(server.admin_url, f"ALTER USER {USER} {verb} '{password}'")


@on(*SERVERS)
async def test_a_relay_keeps_its_connection_until_it_has_the_new_password(server, url, sql, bus, reports, monkeypatch):
    monkeypatch.setattr(primary, "_RENEW_S", 0.1)
    urls = [url]
    sql.query("SELECT 1")
    with Relay(lambda: urls[0], bus), ExitStack() as cleanup:
        await until(lambda: "healthy" in reports, "the relay has begun")
        change_password(server, "rotated")
        cleanup.callback(change_password, server, PASSWORD)
        urls.clear()
        await until(lambda: any("URL is unavailable: IndexError" in each for each in reports), "the cause is reported")
        send(sql, 1)
        await until(lambda: published(bus) == [1], "the old connection is still used")
        urls.append(url.replace(quote(PASSWORD, safe=""), "rotated"))
        await until(lambda: "" in reports, "the problem is withdrawn")
    assert not any(PASSWORD in each for each in reports)


@on("sqlite")
async def test_a_relay_starts_although_its_url_is_not_available_yet(url, bus, reports):
    urls = []
    with Relay(lambda: urls[0], bus):
        await only_problem(reports, "IndexError")
        urls.append(url)
        await until(lambda: "healthy" in reports, "the relay has begun")


@on("sqlite")
async def test_an_unexpected_error_is_reported_and_does_not_end_the_relay(url, sql, bus, reports, caplog):
    sql.execute("UPDATE riverbus_outbox_state SET plan = 'edited by hand'")
    send(sql, 1)
    with Relay(url, bus):
        await only_problem(reports, "DecodeError")
        sql.execute("UPDATE riverbus_outbox_state SET plan = '{}'")
        await until(lambda: published(bus) == [1], "the row is published")
    assert "Traceback" in caplog.text


SURROGATES = "\ud83d\ude00".encode(errors="surrogatepass").hex()
FROM_HEX = {
    "mysql": "CONVERT(x'{}' USING utf8mb4)",
    "postgresql": "convert_from('\\x{}', 'SQL_ASCII')",
    "sqlite": "CAST(x'{}' AS text)",
}


@on("sqlite", "postgresql", "mariadb")
@pytest.mark.parametrize(("stored", "expected"), [(SURROGATES, "😀"), (SURROGATES[:6], "\ufffd" * 3)])
def test_text_that_is_not_valid_utf8_holds_up_no_row(server, url, bus, stored, expected):
    if server.dialect == "postgresql":  # only this encoding accepts such text
        name = f"bytes_{stored}"
        execute(server.admin_url, f"CREATE DATABASE {name} OWNER {USER} ENCODING SQL_ASCII TEMPLATE template0")
        url = urlsplit(url)._replace(path=name).geturl()
        execute(url, *schema_of("postgresql"))
    with closing(Connection(url)) as sql, closing(Database(url)) as database:
        event, data = (FROM_HEX[sql.dialect].format(each) for each in (stored, f"22{stored}22"))
        sql.execute(f"INSERT INTO riverbus_outbox (channel, event, data) VALUES ('orders', {event}, {data})")
        send(sql, "é")
        drain(database, bus)
    assert [(each["event"], each["data"]) for each in events(bus)] == [(expected, expected), ("paid", "é")]


@on("postgresql", "pgbouncer")
def test_a_relay_makes_no_serializable_transaction_fail(server, url, bus):
    name = urlsplit(url).path[1:]
    execute(server.admin_url, f"ALTER DATABASE {name} SET default_transaction_isolation = serializable")
    with closing(Connection(url)) as first, closing(Connection(url)) as second, closing(Database(url)) as database:
        first.execute("SET default_transaction_isolation = serializable; CREATE TABLE stock AS SELECT 0 AS amount")
        for number in range(3):
            first.execute("BEGIN ISOLATION LEVEL SERIALIZABLE")
            first.query("SELECT amount FROM stock")
            second.execute("BEGIN ISOLATION LEVEL SERIALIZABLE; UPDATE stock SET amount = amount + 1; COMMIT")
            drain(database, bus)  # a serializable poll would have to precede the first and follow the second
            first.execute(INSERT, *row_of("orders", "paid", number))
            first.execute("COMMIT")
        drain(database, bus)
        assert second.query("SELECT current_setting('enable_sort'), current_setting('statement_timeout')") == [
            ("on", "0")
        ]
    assert published(bus) == [0, 1, 2]


@on("postgresql")
@pytest.mark.parametrize("used_rows", [0, 20_000])
def test_a_batch_reads_only_its_own_rows_although_the_statistics_show_an_empty_table(
    url, sql, bus, used_rows, monkeypatch
):
    monkeypatch.setattr(limits, "SQL_OUTBOX_POLL_ROWS_MAX", 5000)
    fill = "INSERT INTO riverbus_outbox (channel, event, data) SELECT 'a', 'e', '1' FROM generate_series(1, %s)"
    sql.execute("ALTER TABLE riverbus_outbox SET (autovacuum_enabled = off)")
    sql.execute(fill, used_rows)
    sql.execute("DELETE FROM riverbus_outbox")
    sql.execute("VACUUM ANALYZE riverbus_outbox")
    sql.execute(fill, 20_000)
    with closing(Database(url)) as database:
        plans = []
        explain = lambda statement, *values: plans.append(sql.query(explained(statement), *values)[0][0])  # noqa: E731
        for method in ("query", "execute"):
            run = getattr(database._connection, method)
            monkeypatch.setattr(database._connection, method, lambda *call, run=run: (explain(*call), run(*call))[1])
        drain(database, bus)
    scans = [
        step for [plan] in plans for step in steps_of(plan["Plan"]) if step.get("Relation Name") == "riverbus_outbox"
    ]
    assert {step["Node Type"] for step in scans} <= {"ModifyTable", "Index Scan", "Tid Scan"}
    assert "riverbus_outbox_channel" not in json.dumps(plans)
    assert '"Sort"' not in json.dumps(plans)
    assert sql.query("SELECT count(*) FROM riverbus_outbox") == [(0,)]


def explained(statements):
    settings, _, last = statements.rpartition("; ")
    return f"{settings}; EXPLAIN (FORMAT JSON) {last}"


def steps_of(plan):
    yield plan
    for child in plan.get("Plans", ()):
        yield from steps_of(child)
