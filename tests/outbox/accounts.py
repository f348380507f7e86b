"""A small backend: writers that change accounts, and a route that pages load.

A balance is a hash of its changes. So one that is lost, repeated or out of order leaves a page wrong for good.
"""

import json
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from random import Random

from riverbus.contrib.snapshots import begin_snapshot, steady_position
from riverbus.outbox import DatabaseError
from riverbus.outbox.drivers import Connection
from riverbus.outbox.events import INSERT, row_of
from riverbus.outbox.positions import SnapshotError
from tests.kit.databases import execute

ACCOUNTS = "ann", "bob", "eve"
WRITERS = 8
WRITES_MAX = 5000  # of each
CHANGE = "UPDATE accounts SET balance = mod(balance * 31 + %s, 1000003), version = version + 1 WHERE name = %s"
MIGRATION = {  # each rewrites the table, as Django does for the same change
    "postgresql": ["ALTER TABLE accounts ALTER COLUMN balance TYPE bigint"],
    "mysql": ["ALTER TABLE accounts MODIFY balance bigint"],
    "sqlite": [
        "BEGIN IMMEDIATE",
        "CREATE TABLE new_accounts (name varchar(9) PRIMARY KEY, balance bigint, version integer)",
        "INSERT INTO new_accounts SELECT * FROM accounts",
        "DROP TABLE accounts",
        "ALTER TABLE new_accounts RENAME TO accounts",
        "COMMIT",
    ],
}


class Site:
    def __init__(self, url):
        self.url = url
        self._dice = [Random(seed) for seed in range(WRITERS)]
        self._loads_may_continue = threading.Event()
        self._loads_may_continue.set()
        self._begun_loads = []
        self.query("CREATE TABLE accounts (name varchar(9) PRIMARY KEY, balance integer, version integer)")
        for name in ACCOUNTS:
            self.query("INSERT INTO accounts VALUES (%s, 0, 0)", name)

    def query(self, *statement):
        with closing(Connection(self.url)) as sql:
            return sql.query(*statement)

    def load(self, account):
        with closing(Connection(self.url)) as sql:
            if sql.dialect == "postgresql":
                sql.execute("BEGIN")  # as its driver would without autocommit
            begin_snapshot(sql.query, sql.dialect)
            with steady_position(sql.query, account, sql.dialect) as position:
                self._begun_loads.append(account)
                self._loads_may_continue.wait()
                rows = sql.query("SELECT balance, version FROM accounts WHERE name = %s", account)
            sql.execute("COMMIT")
        [(balance, version)] = rows or [(0, 0)]  # a table that looks empty causes a wrong page, as a list would
        return {"state": {"balance": balance, "version": version}, "position": position}

    @contextmanager
    def holding_loads(self):
        """Pauses loads between their position and their state. Yields a list that grows with each paused load."""
        self._loads_may_continue.clear()
        self._begun_loads = []
        try:
            yield self._begun_loads
        finally:
            self._loads_may_continue.set()

    def migrate(self):
        execute(self.url, *MIGRATION[Connection(self.url).dialect])

    @contextmanager
    def writing(self):
        stopping = threading.Event()
        with ThreadPoolExecutor(WRITERS) as pool:
            writers = [pool.submit(self._write, dice, stopping) for dice in self._dice]
            try:
                yield
            finally:
                stopping.set()
        for writer in writers:
            writer.result()

    def _write(self, dice, stopping):
        with closing(Connection(self.url)) as sql:
            for _ in range(WRITES_MAX):
                if stopping.wait(dice.uniform(0, 0.15)):
                    return
                account, amount = dice.choice(ACCOUNTS), dice.randint(1, 999)
                with suppress(DatabaseError):  # the server is down
                    sql.execute("BEGIN")
                    sql.execute(CHANGE, amount, account)
                    [(version,)] = sql.query("SELECT version FROM accounts WHERE name = %s", account)
                    sql.execute(INSERT, *row_of(account, "changed", {"amount": amount, "version": version}))
                    if dice.random() < 0.05:  # so that ids commit out of order
                        stopping.wait(0.05)
                    sql.execute("ROLLBACK" if dice.random() < 0.1 else "COMMIT")

    @contextmanager
    def serving(self):
        """Serves `/ACCOUNT`, and yields its URL."""
        site = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self):
                with suppress(DatabaseError, SnapshotError, ConnectionError):  # the page's request fails
                    body = json.dumps(site.load(self.path[1:])).encode()
                    self.send_response_only(200)
                    self.end_headers()
                    self.wfile.write(body)

        with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server, ThreadPoolExecutor(1) as pool:
            server.daemon_threads = False
            pool.submit(server.serve_forever, 0.05)
            try:
                yield f"http://127.0.0.1:{server.server_port}"
            finally:
                server.shutdown()
