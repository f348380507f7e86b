"""Keeps a relay connected to the database server that is currently the primary.

A failover or a new password does not always close existing connections. The relay therefore probes its connection with
a write before each status report. The relay also replaces the connection periodically, so that it reaches whichever
server a DNS name or a load balancer currently points to.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack, closing

from riverbus.outbox.database import Database
from riverbus.outbox.drivers import DatabaseError

_RENEW_S = 30.0


class Primary:
    """The database at a URL. If `url` is a function, it is called for each new connection.

    Raises ValueError for an invalid URL, and ImportError without its driver. Any other failure of the function may be
    temporary, so it is not raised here.
    """

    def __init__(self, url: str | Callable[[], str]) -> None:
        self._fetch_url = url if callable(url) else lambda: url
        self._url: str | None = None  # the last valid one
        self._database: Database | None = None
        self._renew_at = 0.0
        self.renewal_problem: str | None = None  # why the working connection could not be replaced
        self.database_name = ""
        error = self._refresh_url()
        if isinstance(error, ValueError | ImportError | TypeError):
            raise error

    def probed(self) -> Database:
        """Returns a database that has just accepted a write. After a DatabaseError from any source, call `close`."""
        if self._database is None:
            return self._renew()
        if time.monotonic() >= self._renew_at:
            try:
                return self._renew()
            except DatabaseError as error:
                self.renewal_problem = f"it cannot replace its connection to the database: {error}"
        self._database.reopen_file()
        self._database.probe()
        return self._database

    def close(self) -> None:
        database, self._database = self._database, None
        if database is not None:
            database.close()

    def _renew(self) -> Database:
        """Replaces the connection, but only by one that works. If no new URL is available, the last one is tried."""
        self._renew_at = time.monotonic() + _RENEW_S
        url_error = self._refresh_url()
        no_url = f"its current URL is unavailable: {type(url_error).__name__}: {url_error}"
        if self._url is None:
            raise DatabaseError(no_url)
        with ExitStack() as on_failure:
            database = on_failure.enter_context(closing(Database(self._url)))
            try:
                database.probe()
            except DatabaseError as error:
                raise DatabaseError(f"{error}; {no_url}" if url_error else str(error)) from None
            on_failure.pop_all()
        self.close()
        self._database, self.renewal_problem = database, None
        return database

    def _refresh_url(self) -> Exception | None:
        """Fetches and checks the URL. Returns the error if that fails."""
        try:
            url = self._fetch_url()
            self._url, self.database_name = url, Database(url).name
        except Exception as error:  # noqa: BLE001 - the application's function may fail in any way
            return error
        return None
