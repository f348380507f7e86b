"""`riverbus outbox` on SQLite and a real node. tests/outbox has the relay's faults on all databases."""

import json
import signal
import sqlite3
import sys
from contextlib import closing

import pytest
import redis
from typer.testing import CliRunner

from riverbus.cli.main import app
from riverbus.runtime.config.config import settings_in, unknown_variables
from tests.kit.processes import free_listeners, node, read_line, riverbus, serving, started, stop

VARIABLE = "RIVERBUS_OUTBOX_DATABASE_URL"
PASSWORD = "hunter2"
SEND = "INSERT INTO riverbus_outbox (channel, event, data) VALUES ('orders', 'paid', '7')"


def outbox(*words, code=0, env=None):
    done = CliRunner().invoke(app, ["outbox", *map(str, words)], catch_exceptions=False, env=env)
    assert done.exit_code == code, done.output
    return done.output


def execute(url, script):
    with closing(sqlite3.connect(url.removeprefix("sqlite:///"))) as connection:
        connection.executescript(script)


def log_until(process, words):
    log = ""
    while words not in log:
        log += read_line(process).decode()
    return log


@pytest.fixture
def database(tmp_path):
    url = f"sqlite:///{tmp_path}/shop.db"
    execute(url, outbox("schema", "sqlite"))
    return url


@pytest.fixture
def config(tmp_path):
    file = tmp_path / "riverbus.toml"
    file.write_text(f'[resp]\npassword = "of-the-bus"\n[[app]]\nid = "7"\nkey = "key"\nsecret = "{"s" * 32}"\n')
    return f"--config={file}"


def test_status_fails_once_a_row_is_stuck(database):
    execute(database, SEND)
    assert "waiting: 1, the oldest for" in outbox("status", database, "--max-age", "1h")
    execute(database, "UPDATE riverbus_outbox SET created_ms = created_ms - 60000")
    assert "rows are stuck" in outbox("status", database, code=1)
    assert json.loads(outbox("status", "--json", database, "--max-age=1h"))["oldest_ms"] >= 60000


def test_status_fails_until_a_refused_row_is_retried(database):
    execute(
        database, "INSERT INTO riverbus_outbox_refused VALUES (5, 'orders', 'paid', '7', NULL, 1, 'ERR \x1b large')"
    )
    shown = outbox("status", database, code=1)
    assert "row 5, paid on orders: ERR" in shown
    assert "\x1b" not in shown
    assert outbox("retry", database).endswith(": 1\n")
    outbox("reset", database)
    found = json.loads(outbox("status", database, "--json"))
    assert (found["waiting"], found["refused"]) == (2, 0)


def test_the_url_may_be_in_a_file_or_in_variables_that_a_node_leaves_alone(database, tmp_path):
    file = tmp_path / "url"
    file.write_text(f"{database}\n")
    assert "waiting: 0" in outbox("status", "--database-file", file)
    for environ in ({VARIABLE: database}, {f"{VARIABLE}_FILE": str(file)}):
        assert "waiting: 0" in outbox("status", env=environ)
        assert settings_in(environ) == unknown_variables(environ) == []
    assert VARIABLE in outbox(code=2)


@pytest.mark.parametrize(("driver", "extra"), [("psycopg", "postgres"), ("pymysql", "mysql")])
def test_a_missing_driver_names_its_extra(monkeypatch, driver, extra):
    monkeypatch.setitem(sys.modules, driver, None)
    assert f"[{extra}]" in outbox(f"{extra}://127.0.0.1/shop", code=2)


MISPLACED = """
stauts URL; URL URL; status URL URL; schema URL; schema sqlite URL; forget URL; forget shop URL; URL --name URL;
URL --app URL; URL --url URL; --database-file URL; --database=URL; -URL; URL --password-file=URL; status --max-age URL
"""


@pytest.mark.parametrize("line", [line.strip() for line in MISPLACED.split(";")])
def test_a_misplaced_url_is_not_shown(line):
    words = line.replace("URL", f"postgresql://ann:{PASSWORD}@127.0.0.1/shop").split()
    assert PASSWORD not in outbox(*words, code=2)


@pytest.mark.parametrize("scheme", ["postgresql://", "mysql://", "sqlite://", "oracle://", "postgresql:/", ""])
@pytest.mark.parametrize("character", "@/?#[ ")
def test_a_malformed_url_is_not_shown(scheme, character):
    words = f"{scheme}ann:{PASSWORD}{character}{PASSWORD}@127.0.0.1/shop".split()
    assert PASSWORD not in outbox("status", *words, code=2)


def test_a_url_in_the_variable_of_its_file_is_not_shown():
    assert PASSWORD not in outbox(code=2, env={f"{VARIABLE}_FILE": f"mysql://ann:{PASSWORD}@127.0.0.1/shop"})


@pytest.mark.full
def test_a_database_that_is_away_is_waited_for_and_its_password_is_not_shown(tmp_path):
    with node(tmp_path) as (url, _):
        for scheme in ("postgresql", "mysql"):
            away = f"{scheme}://ann:{PASSWORD}@127.0.0.1:{free_listeners()['resp']}/shop"
            assert PASSWORD not in outbox("status", away, code=1)
            with started("outbox", away, "--url", url) as relay:
                log = log_until(relay, "the database request failed")
                assert stop(relay, signal.SIGINT) == 0
                assert PASSWORD not in log + relay.stdout.read().decode()
                assert "--app" not in log


@pytest.mark.full
def test_a_relay_waits_for_the_bus_publishes_and_ends_at_sigterm(tmp_path, database, config):
    ports = free_listeners()
    url = f"redis://:of-the-bus@127.0.0.1:{ports['resp']}"
    words = "outbox", "--url", url, "--app", "7", database
    execute(database, SEND)
    with started(*words) as relay, started(*words) as impatient:
        assert "of-the-bus" not in log_until(impatient, "because of a bus error")
        assert stop(impatient) == 0
        assert b"Traceback" not in impatient.stdout.read()
        with serving(tmp_path / "data", config, ports=ports), redis.Redis.from_url(url) as client:
            log_until(relay, "is running")
            assert client.execute_command("BUS.LEN", "7:orders") == 1
            assert stop(relay) == 0
            assert relay.stdout.read() == b""
            assert "It has 7:shop" in outbox("forget", "shop", "--url", url, code=1)
            outbox("forget", "shop", "--app", "7", "--url", url)
            assert client.execute_command("BUS.OUTBOX", "LIST") == []


@pytest.mark.full
def test_a_wrong_login_and_a_wrong_or_forgotten_app_are_reported(tmp_path, database, config):
    with node(tmp_path / "data", config) as (url, _):
        words = "outbox", database, "--url", url
        assert b"NOAUTH" in riverbus(*words, code=1).stderr
        assert b"WRONGPASS" in riverbus(*words, "--password=wrong", code=1).stderr
        assert b"there is no app 8" in riverbus(*words, "--password=of-the-bus", "--app=8", code=1).stderr
        with started(*words, "--password=of-the-bus") as relay:
            assert b"Pass --app ID" in read_line(relay)
        assert b"no relay has run yet" in riverbus("outbox", "status", database).stdout


@pytest.mark.full
def test_a_relay_reads_the_file_with_its_url_again(tmp_path, database):
    file = tmp_path / "url"
    file.write_text(f"sqlite:///{tmp_path}/missing.db\n")
    with node(tmp_path / "data") as (url, _), started("outbox", "--url", url, "--database-file", str(file)) as relay:
        log_until(relay, "the database request failed")
        file.write_text(f"{database}\n")
        assert "is running" in log_until(relay, "is running")
