"""Connects to a database by its URL, through psycopg, PyMySQL or sqlite3.

Each statement commits by itself, and none is prepared. So a frozen relay holds no lock on a server, and PgBouncer works
in any mode. Every statement has a deadline. No error has the URL or its password.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import closing, nullcontext, suppress
from importlib import import_module
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult, parse_qsl, unquote, urlsplit

from riverbus import limits
from riverbus.outbox.schema import Dialect, dialect_of
from riverbus.outbox.watchdog import Watchdog

_CONNECT_S = 10
_MODULES: dict[Dialect, str] = {"postgresql": "psycopg", "mysql": "pymysql", "sqlite": "sqlite3"}
_EXTRAS: dict[Dialect, str] = {"postgresql": "postgres", "mysql": "mysql"}
_POSTGRES_DEFAULTS = {
    "application_name": "riverbus outbox",
    "client_encoding": "utf8",
    "connect_timeout": _CONNECT_S,
    "target_session_attrs": "read-write",  # selects the primary among several hosts or addresses
}
_MYSQL_OPTIONS = "charset", "ssl_ca", "ssl_cert", "ssl_key", "unix_socket"
_SCHEME = re.compile(r"([A-Za-z][A-Za-z0-9+_]*)://")
_SURROGATE_PAIR = re.compile(rb"\xed[\xa0-\xaf][\x80-\xbf]\xed[\xb0-\xbf][\x80-\xbf]")
_MALFORMED = (
    "the database's URL must look like postgresql://user:password@host:5432/name, mysql://... or sqlite:///file. "
    "Any of @ / ? # % [ ] in a password must be percent-encoded"
)


class DatabaseError(Exception):
    """The database is unreachable or has rejected a statement."""


class Connection:
    """A connection that opens at its first statement, and again after any error. Use it in one thread at a time."""

    def __init__(self, url: str) -> None:
        """Checks the URL and imports its driver. Raises ValueError and ImportError."""
        scheme = _SCHEME.match(url)
        if scheme is None:
            raise ValueError(_MALFORMED)
        self.dialect = dialect_of(scheme[1])
        self._driver = _import_driver(self.dialect)
        parts = _split(self.dialect, url[scheme.end() :].strip())
        if self.dialect == "postgresql":
            self._options = _postgres_options(self._driver, parts)
        else:
            self._options = _mysql_options(parts) if self.dialect == "mysql" else _sqlite_options(parts)
        self.database_name = Path(unquote(parts.path)).stem
        self._open: Any = None
        self._watchdog: Watchdog | None = None

    def query(self, statement: str, *parameters: object) -> Sequence[Any]:
        """Returns the rows of a SELECT, whose parameters are written `%s`. Raises DatabaseError.

        On PostgreSQL, `statement` may consist of several statements. They form one transaction, and the result is that
        of the last statement.
        """
        rows, _ = self._run(statement, parameters)
        return rows

    def execute(self, statement: str, *parameters: object) -> int:
        """Runs any other statement, and returns the number of rows that it has changed. Raises DatabaseError."""
        _, count = self._run(statement, parameters)
        return count

    def close(self) -> None:
        watchdog, self._watchdog = self._watchdog, None
        if watchdog is not None:
            watchdog.close()
        connection, self._open = self._open, None
        if connection is not None:
            with suppress(self._driver.Error):  # PyMySQL's is closed already if it has lost its server
                connection.close()

    def _run(self, statement: str, parameters: Sequence[object]) -> tuple[Sequence[Any], int]:
        if self.dialect == "sqlite":
            statement = statement.replace("%s", "?")
        try:
            if self._open is None:
                self._connect()
            return self._result_of(statement, parameters)
        except (self._driver.Error, OSError) as error:
            self.close()
            raise DatabaseError(self._without_password(str(error))) from None

    def _result_of(self, statement: str, parameters: Sequence[object] = ()) -> tuple[Sequence[Any], int]:
        deadline = self._watchdog.deadline(limits.SQL_OUTBOX_STATEMENT_S) if self._watchdog else nullcontext()
        with deadline, closing(self._open.cursor()) as cursor:
            cursor.execute(statement, parameters)
            while self.dialect == "postgresql" and cursor.nextset():
                pass
            return cursor.fetchall() if cursor.description else (), cursor.rowcount

    def _connect(self) -> None:
        if self.dialect == "postgresql":
            self._connect_to_postgres()
            return
        self._open = self._driver.connect(**self._options)
        if self.dialect == "sqlite":  # it stores any bytes as text, and one such row must not stop the others
            self._open.text_factory = text_of
        else:  # MySQL keeps waiting for a table's lock even after its client has disconnected
            self._result_of(f"SET SESSION lock_wait_timeout = {max(1, int(server_timeout_s()))}")

    def _connect_to_postgres(self) -> None:
        """Connects to a server that accepts writes, unless the URL asks for another kind.

        libpq decides this by the parameters that the server announces. PgBouncer keeps announcing those of a standby
        after that standby has been promoted, so a refusal is checked with a query.
        """

        def connect(**changes: str) -> None:
            self._open = self._driver.connect(**self._options | changes)
            self._watchdog = Watchdog(self._open.fileno())  # unlike PyMySQL, psycopg has no timeout for a statement

        try:
            connect()
        except self._driver.OperationalError as refusal:
            has_timed_out = isinstance(refusal, self._driver.errors.ConnectionTimeout)
            if has_timed_out or self._options["target_session_attrs"] != "read-write":
                raise
            connect(target_session_attrs="any")
            if self._result_of("SHOW transaction_read_only")[0][0][0] != "off":
                raise

    def _without_password(self, text: str) -> str:
        password = self._options.get("password")
        if isinstance(password, bytes):
            password = password.decode()
        masked = re.sub(rf"(?<!\w){re.escape(password)}(?!\w)", "***", text) if password else text
        return " ".join(masked.split())


def server_timeout_s() -> float:
    """Returns when the server should cancel a statement: just before the deadline, so that its error still arrives."""
    return 0.9 * limits.SQL_OUTBOX_STATEMENT_S


def text_of(stored: bytes | str) -> str:
    """Decodes text that a database has stored without fully validating it.

    A character that is encoded as two surrogates, as some Java drivers write an emoji, becomes that character. Any
    other invalid sequence becomes U+FFFD.
    """
    if isinstance(stored, str):
        return stored
    try:
        return stored.decode()
    except UnicodeDecodeError:
        return _SURROGATE_PAIR.sub(_joined, stored).decode(errors="replace")


def _joined(pair: re.Match[bytes]) -> bytes:
    return pair[0].decode(errors="surrogatepass").encode("utf-16", "surrogatepass").decode("utf-16").encode()


def _import_driver(dialect: Dialect) -> Any:
    try:
        return import_module(_MODULES[dialect])
    except ImportError as error:
        if dialect not in _EXTRAS:
            raise
        raise ImportError(f"for {dialect}, Riverbus must be installed with its extra [{_EXTRAS[dialect]}]") from error


def _split(dialect: Dialect, address: str) -> SplitResult:
    """Splits a URL. It refuses one in which a part of the password could be taken for a host or a database."""
    try:
        parts = urlsplit(f"{dialect}://{address}")
    except ValueError:
        raise ValueError(_MALFORMED) from None
    has_stray_at = parts.netloc.count("@") > 1 or "@" in parts.path + parts.query + parts.fragment
    if has_stray_at and dialect != "sqlite":
        raise ValueError(_MALFORMED)
    return parts


def _postgres_options(psycopg: Any, parts: SplitResult) -> dict[str, Any]:
    try:
        given = psycopg.conninfo.conninfo_to_dict(f"postgresql://{parts.netloc}{parts.path}?{parts.query}")
    except psycopg.Error, UnicodeError:  # the text quotes the URL
        raise ValueError(f"{_MALFORMED}, and its parameters must be those of libpq") from None
    # A ClientCursor can send several statements with parameters in one request.
    fixed = {"autocommit": True, "prepare_threshold": None, "cursor_factory": psycopg.ClientCursor}
    return {**_POSTGRES_DEFAULTS, **given, **fixed}


def _mysql_options(parts: SplitResult) -> dict[str, Any]:
    given = dict(parse_qsl(parts.query))
    if unknown := sorted(given.keys() - set(_MYSQL_OPTIONS)):
        raise ValueError(f"the URL's parameters must be among {', '.join(_MYSQL_OPTIONS)}, got {unknown[0][:40]!r}")
    try:
        port = parts.port
    except ValueError:
        raise ValueError(_MALFORMED) from None
    return {
        **given,
        "host": parts.hostname,
        "port": port or 3306,
        "user": unquote(parts.username or ""),
        "password": unquote(parts.password or "").encode(),  # PyMySQL would encode a text as Latin-1
        "database": unquote(parts.path.removeprefix("/")),
        "ssl_verify_cert": "ssl_ca" in given,
        "ssl_verify_identity": "ssl_ca" in given,
        "charset": "utf8mb4",
        "autocommit": True,
        "connect_timeout": _CONNECT_S,
        "read_timeout": limits.SQL_OUTBOX_STATEMENT_S,
        "write_timeout": limits.SQL_OUTBOX_STATEMENT_S,
        "init_command": "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",  # no gap lock holds up a sender
    }


def _sqlite_options(parts: SplitResult) -> dict[str, Any]:
    path = unquote(parts.path.removeprefix("/"))
    if parts.netloc or path in ("", ":memory:"):
        raise ValueError("an SQLite URL must name a file, as sqlite:///relative/path or sqlite:////absolute/path")
    return {
        "database": f"{Path(path).absolute().as_uri()}?mode=rw",  # a mistyped path must not make a new file
        "uri": True,
        "isolation_level": None,
        "check_same_thread": False,
    }
