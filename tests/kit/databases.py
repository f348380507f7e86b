"""Real databases on loopback: PostgreSQL, alone or behind PgBouncer, MariaDB, MySQL and SQLite.

    with database_server("postgresql") as server:
        url = server.new_database()
        with server.replica() as replica:
            server.switch_over_to(replica)
            new_url = with_port(url, replica.port)

A server has its own temporary directory, because as root it runs as `nobody`, who can't enter pytest's.
"""

import itertools
import os
import shutil
import signal
import subprocess
import tempfile
import time
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from urllib.parse import quote, urlsplit

import pytest

from riverbus.outbox import DatabaseError, schema_of
from riverbus.outbox.drivers import Connection
from tests.kit.deadlines import deadline
from tests.kit.launcher import die_with_parent
from tests.kit.ports import free_ports
from tests.kit.programs import need

USER = "shop"  # no superuser
PASSWORD = "s3cr@t/wörd"
DEADLINE_S = 60
MYSQLD = Path(__file__).parents[2] / ".venv-peers/mysql/bin/mysqld"  # from `make mysql`
BINARY_LOG = "--log-bin=binlog", "--relay-log=relay", "--log-bin-trust-function-creators"  # any user may add triggers
AS_NOBODY = {"user": "nobody"} if os.geteuid() == 0 else {}


def kinds(*names):
    """Returns these kinds of databases as a test's parameters. All but SQLite belong to the full tier.

    MySQL is a variation, because it is slow to set up and shares its dialect with MariaDB.
    """
    marks = {"sqlite": (), "mysql": pytest.mark.variation}
    return [pytest.param(name, marks=marks.get(name, pytest.mark.full)) for name in names]


def program(name):
    """Finds a server's program, also in the folders that Debian keeps out of a user's PATH."""
    folders = [os.environ["PATH"], "/usr/sbin", *map(str, sorted(Path("/usr/lib/postgresql").glob("*/bin")))]
    found = shutil.which(name, path=os.pathsep.join(folders)) or name
    need(found)
    return found


def execute(url, *statements):
    with closing(Connection(url)) as connection:
        for statement in statements:
            connection.execute(statement)


def with_port(url, port):
    """Returns the URL of the same database and user at another port."""
    parts = urlsplit(url)
    return parts._replace(netloc=f"{parts.netloc.rpartition(':')[0]}:{port}").geturl()


class Server:
    """`is_durable`: commits are synced, as benchmarks need. Without that they still survive a `crash`."""

    crash_signal = signal.SIGKILL
    run_as = AS_NOBODY

    def __init__(self, directory, is_durable):
        self.directory = directory
        self.is_durable = is_durable
        [self.port] = free_ports(1)
        self.process = None
        self._numbers = itertools.count(1)

    def new_database(self, has_outbox=True):
        """Makes a database, and returns its URL."""
        url = self._create(f"shop{next(self._numbers)}")
        if has_outbox:
            execute(url, *schema_of(self.dialect))
        return url

    def admin_url_of(self, url):
        """Returns a superuser's URL for the database of `url` on this server. It also works on a replica."""
        return urlsplit(self.admin_url)._replace(path=urlsplit(url).path).geturl()

    @contextmanager
    def replica(self):
        """Yields a read-only server that streams this server's changes.

        Afterwards this server accepts writes again, and lacks whatever was written to the promoted replica.
        """
        with _new_server(type(self), self.is_durable) as replica:
            replica._follow(self)
            try:
                yield replica
            finally:
                if self.process.poll() is None:
                    self._set_read_only(False)

    def switch_over_to(self, replica):
        """Promotes the replica without losing a commit. This server becomes read-only, and keeps its connections.

        On PostgreSQL, this waits until the transactions that are open have ended.
        """
        self._set_read_only(True)
        replica._take_over_from(self)

    def start(self):
        with self._log.open("ab") as output:
            self.process = subprocess.Popen(
                self._command(), stdout=output, stderr=output, cwd="/", preexec_fn=die_with_parent, **self.run_as
            )
        self._wait_for("SELECT 1")

    def crash(self):
        if self.process is not None:
            self.process.send_signal(self.crash_signal)
            self.process.wait(deadline(DEADLINE_S))

    @property
    def _log(self):
        return self.directory / f"{self.port}.log"

    def _value(self, *statement):
        with closing(Connection(self.admin_url_of(self.admin_url))) as connection:
            return connection.query(*statement)[0][0]

    def _wait_for(self, *condition):
        """Repeats a query until it returns a true value."""
        ends_at = time.monotonic() + deadline(DEADLINE_S)
        while True:
            with suppress(DatabaseError):
                if self._value(*condition):
                    return
            assert time.monotonic() < ends_at, f"{condition} is still false: {self._log.read_text()}"
            with suppress(subprocess.TimeoutExpired):
                raise AssertionError(f"it ended with code {self.process.wait(0.05)}: {self._log.read_text()}")

    def _url(self, name):
        return f"{self.dialect}://{USER}:{quote(PASSWORD, safe='')}@127.0.0.1:{self.port}/{name}"

    def _run(self, *command):
        done = subprocess.run(command, capture_output=True, text=True, cwd="/", check=False, **self.run_as)
        assert done.returncode == 0, done.stdout + done.stderr


class Postgres(Server):
    dialect = "postgresql"
    crash_signal = signal.SIGQUIT  # ends its children too, without a checkpoint

    @property
    def admin_url(self):
        return f"postgresql://admin@127.0.0.1:{self.port}/postgres"

    def admin_url_of(self, url):
        return urlsplit(super().admin_url_of(url))._replace(query="target_session_attrs=any").geturl()

    def set_up(self):
        data = self.directory / "data"
        self._run(program("initdb"), "--no-sync", "--no-locale", "--encoding=UTF8", "--username=admin", data)
        rules = "all admin 127.0.0.1/32 trust", "replication admin 127.0.0.1/32 trust", "all all 127.0.0.1/32 password"
        (data / "pg_hba.conf").write_text("".join(f"host {rule}\n" for rule in rules))
        self.start()
        execute(self.admin_url, f"CREATE USER {USER} CREATEDB PASSWORD '{PASSWORD}'")

    def _command(self):
        address = "-h", "127.0.0.1", "-p", str(self.port), "-k", ""
        return [program("postgres"), "-D", self.directory / "data", *address, f"--fsync={self.is_durable}"]

    def _create(self, name):
        execute(self.admin_url, f"CREATE DATABASE {name} OWNER {USER}")
        return self._url(name)

    def _follow(self, primary):
        source = "--host=127.0.0.1", f"--port={primary.port}", "--username=admin"
        options = "--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--no-manifest"
        self._run(program("pg_basebackup"), *source, *options, f"--pgdata={self.directory}/data")
        self.start()

    def _set_read_only(self, is_read_only):
        setting = f"ALTER SYSTEM SET default_transaction_read_only = {is_read_only}"
        execute(self.admin_url_of(self.admin_url), setting, "SELECT pg_reload_conf()")
        self._wait_for("SELECT current_setting('transaction_read_only')::boolean = %s", is_read_only)

    def _take_over_from(self, primary):
        may_still_write = "SELECT FROM pg_stat_activity WHERE backend_type = 'client backend' AND xact_start < %s"
        primary._wait_for(f"SELECT NOT EXISTS ({may_still_write})", primary._value("SELECT now()"))
        end = primary._value("SELECT pg_current_wal_flush_lsn()")
        self._wait_for("SELECT pg_last_wal_replay_lsn() >= %s::pg_lsn", end)
        assert self._value("SELECT pg_promote()"), self._log.read_text()


class PgBouncer(Postgres):
    """Pools by transaction. A `crash` ends it and its PostgreSQL. A replica has a PgBouncer of its own.

    A pool remembers the parameters of its first server connection. So if a user connects to a database before the
    promotion, libpq still takes that pool for a replica afterwards, unless `target_session_attrs` is `any`.
    """

    crash_signal = signal.SIGKILL
    pool_mode = "transaction"

    def __init__(self, directory, is_durable):
        super().__init__(directory, is_durable)
        self._behind = Postgres(directory, is_durable)

    def set_up(self):
        self._behind.set_up()
        self._set_up_pool()

    def _follow(self, primary):
        self._behind._follow(primary._behind)
        self._set_up_pool()

    def _set_up_pool(self):
        users = self.directory / "users.txt"
        users.write_text(f'"admin" ""\n"{USER}" "{PASSWORD}"\n')
        (self.directory / "pgbouncer.ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={self._behind.port}\n"
            f"[pgbouncer]\nlisten_addr = 127.0.0.1\nlisten_port = {self.port}\nunix_socket_dir =\n"
            f"pool_mode = {self.pool_mode}\nserver_round_robin = 1\nauth_type = trust\nauth_file = {users}\n"
        )
        super().start()

    def start(self):
        self._behind.start()
        super().start()

    def crash(self):
        super().crash()
        self._behind.crash()

    def _command(self):
        return [program("pgbouncer"), self.directory / "pgbouncer.ini"]


class StatementPool(PgBouncer):
    """Pools by statement, so it refuses a transaction that spans several requests."""

    pool_mode = "statement"


class MariaDb(Server):
    dialect = "mysql"

    @property
    def admin_url(self):
        return f"mysql://root@127.0.0.1:{self.port}/mysql"

    @property
    def _options(self):
        flushes = f"--innodb-flush-log-at-trx-commit={1 if self.is_durable else 2}"
        return "--no-defaults", f"--datadir={self.directory}/data", flushes, *self._own_options

    @property
    def _own_options(self):
        """The binary log is off by default, and the benchmarks measure the default."""
        return "--innodb-log-file-size=16M", *(() if self.is_durable else BINARY_LOG)

    def set_up(self):
        accounts = "--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve"
        self._run(program("mariadb-install-db"), *self._options, *accounts)
        self.start()
        execute(self.admin_url, f"CREATE USER {USER} IDENTIFIED BY '{PASSWORD}'")

    def _command(self):
        address = "--bind-address=127.0.0.1", f"--port={self.port}", f"--socket={self.directory}/socket"
        return [self._program(), *self._options, *address, f"--server-id={self.port}"]

    def _program(self):
        return program("mariadbd")

    def _create(self, name):
        execute(self.admin_url, f"CREATE DATABASE {name}", f"GRANT ALL ON {name}.* TO {USER}")
        return self._url(name)

    def _follow(self, primary):
        """Starts from a copy of the paused primary's files, which is much quicker than a new installation."""
        primary.process.send_signal(signal.SIGSTOP)
        try:
            os.waitpid(primary.process.pid, os.WUNTRACED)
            self._run("cp", "-R", primary.directory / "data", self.directory)
        finally:
            primary.process.send_signal(signal.SIGCONT)
        (self.directory / "data/auto.cnf").unlink(missing_ok=True)  # MySQL's identity
        self.start()
        self._set_read_only(True)
        execute(self.admin_url, *self._choose_source(primary.port), "START REPLICA")

    def _choose_source(self, port):
        source = f"MASTER_HOST = '127.0.0.1', MASTER_PORT = {port}, MASTER_USER = 'root', MASTER_CONNECT_RETRY = 1"
        return (
            "SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos",
            f"CHANGE MASTER TO {source}, MASTER_USE_GTID = slave_pos",
        )

    def _set_read_only(self, is_read_only):
        execute(self.admin_url, f"SET GLOBAL read_only = {is_read_only}")

    def _take_over_from(self, primary):
        self._catch_up_with(primary)
        execute(self.admin_url, "STOP REPLICA", "RESET REPLICA ALL")
        self._set_read_only(False)

    def _catch_up_with(self, primary):
        self._wait_for("SELECT MASTER_GTID_WAIT(%s, 1) = 0", primary._value("SELECT @@gtid_binlog_pos"))


class MySql(MariaDb):
    run_as = {}  # `nobody` may be unable to reach a program inside the repository

    @property
    def _own_options(self):
        small = "--innodb-redo-log-capacity=16M", "--performance-schema=OFF"
        replication = *BINARY_LOG, "--gtid-mode=ON", "--enforce-gtid-consistency=ON"
        syncs = () if self.is_durable else ("--sync-binlog=0", "--innodb-flush-method=nosync")
        return *small, *replication, *syncs, "--mysqlx=OFF", *(["--user=root"] if AS_NOBODY else [])

    def set_up(self):
        self._run(self._program(), *self._options, "--initialize-insecure")
        self.start()
        execute(self.admin_url, f"CREATE USER {USER} IDENTIFIED BY '{PASSWORD}'")

    def _program(self):
        need(MYSQLD, optional=True)
        return MYSQLD

    def _choose_source(self, port):
        source = f"SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {port}, SOURCE_USER = 'root', SOURCE_CONNECT_RETRY = 1"
        return [f"CHANGE REPLICATION SOURCE TO {source}, SOURCE_AUTO_POSITION = 1"]

    def _catch_up_with(self, primary):
        self._wait_for("SELECT GTID_SUBSET(%s, @@gtid_executed)", primary._value("SELECT @@gtid_executed"))


class Sqlite(Server):
    dialect = "sqlite"

    def set_up(self):
        """Does nothing, because there is no server."""

    start = set_up

    def admin_url_of(self, url):
        return url

    def _create(self, name):
        path = self.directory / f"{name}.sqlite3"
        path.touch()
        execute(f"sqlite:///{path}", "PRAGMA journal_mode = WAL")
        return f"sqlite:///{path}"


SERVERS = {
    "postgresql": Postgres,
    "pgbouncer": PgBouncer,
    "statement-pool": StatementPool,
    "mariadb": MariaDb,
    "mysql": MySql,
    "sqlite": Sqlite,
}


@contextmanager
def database_server(kind, is_durable=False):
    with _new_server(SERVERS[kind], is_durable) as server:
        server.set_up()
        yield server


@contextmanager
def _new_server(server_class, is_durable):
    with tempfile.TemporaryDirectory(prefix="riverbus-db-") as directory:
        if server_class.run_as:
            shutil.chown(directory, **server_class.run_as)
        server = server_class(Path(directory), is_durable)
        try:
            yield server
        finally:
            server.crash()
