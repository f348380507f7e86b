"""Keeps a relay running: when it polls, reports, stands by and tries again. batches.py has its steps."""

from __future__ import annotations

import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import Self

from riverbus import limits, sync
from riverbus.client.address import parse_url
from riverbus.client.commander import randomized
from riverbus.client.values import Refused
from riverbus.messages import BusError, OutOfMemory, RateLimited
from riverbus.outbox.batches import Batches, Overtaken, default_name, logger
from riverbus.outbox.database import Database
from riverbus.outbox.drivers import DatabaseError
from riverbus.outbox.events import RESET_CHANNEL
from riverbus.outbox.primary import Primary

_BUSY_POLL_S = 0.005  # after a batch. The pause doubles with each poll that finds nothing
_IDLE_POLL_S = 0.05  # NOTIFY would be sooner, but makes the senders' commits take turns
_SLOW_POLL_PAUSES = 10  # dead rows make polls slow while an old transaction is open: they get a tenth of a core
_STAND_BY_S = 0.5
_RETRY_S = 1.0
_REPORT_S = 5.0
_WARN_AGAIN_S = 60.0
_BUS_DEADLINE_S = 5.0
_NO_APP = (
    "the relay must specify an app, because all apps of this bus have a prefix, so no browser would receive the "
    "events. Pass --app ID, or app= in Python: see `riverbus app list`"
)
_NAME = re.compile(rf"[A-Za-z0-9_.\-]{{1,{limits.SQL_OUTBOX_NAME_LENGTH_MAX}}}")


class Relay:
    """Publishes each committed row of a database's outbox, once and in order.

    You can run any number of relays for the same database.

    - `database_url` is a URL, or a function that returns one. The relay calls the function for each new connection, so
      that the password can change.
    - `bus` is a URL, or a bus from `riverbus.sync`.
    - `app` is the ID of the app whose browsers receive the events. Omit it if the app has no prefix.
    - `name` renames the outbox, which is initially named after its database.

    Raises `ValueError` for an invalid argument, and `ImportError` if the database driver is not installed.
    """

    def __init__(
        self,
        database_url: str | Callable[[], str],
        bus: str | sync.Bus = "redis://127.0.0.1:6380",
        *,
        app: str | None = None,
        name: str | None = None,
    ) -> None:
        if name is not None and not _NAME.fullmatch(name):
            most = limits.SQL_OUTBOX_NAME_LENGTH_MAX
            raise ValueError(f"name must have 1 to {most} letters, digits or any of _-. got {name!r:.100}")
        if isinstance(bus, str):
            parse_url(bus)
        elif not isinstance(bus, sync.Bus):
            raise TypeError(f"bus must be a URL or come from riverbus.sync.connect(), got {type(bus).__name__}")
        self._primary = Primary(database_url)
        self._bus = bus
        self._app = app
        self._new_name = name
        # The outbox's name and its app's prefix, as they were last read. A problem is reported under these.
        self._name = name or default_name(self._primary.database_name)
        self._prefix = ""
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        self._problem: str | None = ""  # the last one that was logged. None while the relay works
        self._warned_at = 0.0
        self._reported_as: str | None = None  # the name under which the bus has been told of a problem

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(self, *_: object) -> None:
        self.stop()

    def start(self) -> Self:
        """Run the relay in a daemon thread, and return the relay.

        Your program can safely exit without calling `stop`.
        """
        if self._thread is None or not self._thread.is_alive():
            self._stopping.clear()
            self._thread = threading.Thread(target=self.run, name="riverbus outbox", daemon=True)
            self._thread.start()
        return self

    def stop(self) -> None:
        """Stop the relay after its current batch, and wait for the thread that `start` created."""
        self._stopping.set()
        if self._thread is not None:
            self._thread.join()

    def run(self) -> None:
        """Publish events until `stop` is called. Database and bus failures are logged and retried every second."""
        with ExitStack() as cleanup:
            cleanup.callback(self._primary.close)
            bus = self._bus
            if isinstance(bus, str):
                bus = sync.connect(bus, client_name="riverbus-outbox", deadline=_BUS_DEADLINE_S, wait=True)
                cleanup.callback(bus.close)
            cleanup.callback(self._withdraw_problem, bus)
            while not self._stopping.is_set():
                try:
                    self._take_turn(bus)
                except Exception as error:  # noqa: BLE001 - if the thread ended, all later events would wait
                    self._on_failure(bus, error)

    def _take_turn(self, bus: sync.Bus) -> None:
        """Probes the database, compares it with the bus, and relays until the next report is due."""
        self._prefix, rate = self._app_at(bus)
        database = self._primary.probed()
        batches = Batches(database, bus, self._prefix, self._new_name, rate)
        self._name = batches.name
        hidden_rows = database.hidden_rows()
        concern = hidden_rows or self._primary.renewal_problem
        if concern is not None:
            self._log_problem("the outbox's relay needs attention, because %s", concern)
            self._report_problem(bus, concern)
        try:
            if hidden_rows is None:  # this step also tells the bus that the outbox is healthy
                batches.finish_claimed()
            for _ in self._polls(batches, until=time.monotonic() + _REPORT_S):
                if concern is None and self._problem is not None:
                    self._problem = None
                    logger.info("the outbox's relay is running")
                    self._withdraw_problem(bus)
        except Overtaken:
            self._stand_by(database)

    def _polls(self, batches: Batches, until: float) -> Iterator[None]:
        """Relays the waiting rows, and yields after each step that has succeeded."""
        pause_s = _BUSY_POLL_S
        while time.monotonic() < until and not self._stopping.is_set():
            if batches.relay_next():
                pause_s = _BUSY_POLL_S
            else:
                for_slow_poll = min(_SLOW_POLL_PAUSES * batches.poll_s, _RETRY_S)
                pause_s = min(2 * pause_s, max(_IDLE_POLL_S, for_slow_poll))
            yield
            if not batches.has_backlog:
                self._stopping.wait(pause_s)

    def _stand_by(self, database: Database) -> None:
        """Waits for as long as another relay goes on claiming batches."""
        token = database.claimed_batch().token
        while not self._stopping.wait(_STAND_BY_S):
            before, token = token, database.claimed_batch().token
            if token == before:
                return

    def _app_at(self, bus: sync.Bus) -> tuple[str, int]:
        """Returns the app's prefix and rate. Raises Refused, so that no row is deleted for a wrong app."""
        named = () if self._app is None else (self._app,)
        found = bus.execute("BUS.APP", *named, is_read=True)
        if found is None:
            unknown = f"app must be the id of an app, got {self._app!r}: see `riverbus app list`"
            raise Refused("ERR", unknown if named else _NO_APP)
        return found[b"prefix"].decode(), found.get(b"events_per_second", 0)

    def _on_failure(self, bus: sync.Bus, error: Exception) -> None:
        is_expected = isinstance(error, BusError | DatabaseError)
        if isinstance(error, BusError):
            problem = f"the bus request failed: {error}"
            if isinstance(error, Refused) and error.code == "NOPERM":
                problem += f". The relay's user needs BUS.APP, @pubsub and the channel {self._prefix + self._name!r}"
        else:
            self._primary.close()
            problem = (
                f"the database request failed: {error}" if is_expected else f"the relay failed: {type(error).__name__}"
            )
        self._log_problem("outbox events are delayed because %s", problem, None if is_expected else error)
        is_bus_down = isinstance(error, BusError) and not isinstance(error, Refused | OutOfMemory | RateLimited)
        if not is_bus_down:
            self._report_problem(bus, problem)
        self._stopping.wait(randomized(_RETRY_S))

    def _log_problem(self, message: str, problem: str, error: Exception | None = None) -> None:
        now = time.monotonic()
        if problem != self._problem or now >= self._warned_at + _WARN_AGAIN_S:
            self._problem, self._warned_at = problem, now
            logger.warning(message, problem, exc_info=error)

    def _report_problem(self, bus: sync.Bus, problem: str) -> None:
        """Tells the bus, so that `riverbus doctor` can show the cause.

        The name is subject to the user's channel permissions, and the lack of that permission may be the problem.
        """
        shortened = problem.encode(errors="replace")[: limits.SQL_OUTBOX_PROBLEM_BYTES_MAX]
        for outbox in (self._prefix + self._name, self._prefix + RESET_CHANNEL):
            try:
                bus.execute("BUS.OUTBOX", "PROBLEM", outbox, shortened, is_read=True)
            except Refused:  # a node that runs 0.7 also refuses, because it lacks this command
                continue
            except BusError:
                return
            if outbox != self._reported_as:
                self._withdraw_problem(bus)
                self._reported_as = outbox
            return

    def _withdraw_problem(self, bus: sync.Bus) -> None:
        outbox, self._reported_as = self._reported_as, None
        if outbox is not None:
            with suppress(BusError):  # the problem also expires
                bus.execute("BUS.OUTBOX", "PROBLEM", outbox, "", is_read=True)
