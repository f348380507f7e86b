"""One side of a copy: pipelined commands that outlast a failover, and the server's clock and databases.

No two clocks need to agree. Times are read as durations, kept by this process' monotonic clock, and written by the
target's own clock.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import inf
from time import monotonic
from typing import Any, NamedTuple, cast

from hiredis import pack_command

from riverbus.client.address import Address
from riverbus.client.commander import Backoff
from riverbus.client.connection import Connection, reply_error
from riverbus.client.dialer import AnyNodeDialer, HandshakeFailed
from riverbus.client.values import ConnectionLost, Refused
from riverbus.limits import (
    COPY_BATCH_KEYS,
    COPY_READ_BYTES_MAX,
    COPY_RETRY_S,
    COPY_TOLERANCE_MS,
    DATABASES,
    FAILOVER_WAIT_S,
)
from riverbus.messages import BusError, DiskFull, NotAccepted, OutcomeUnknown, OutOfMemory, Overloaded
from riverbus.quoting import redis_word

Command = tuple[bytes, ...]
SOURCE, TARGET = "the source", "the target"
SLOTS = 16_384
NO_EVICTION = "noeviction"
_NAME_SHOWN_BYTES = 200
_TEMPORARY = (ConnectionError, ConnectionLost, NotAccepted, OutcomeUnknown, Overloaded)
_TIMINGS_MAX = 4  # tries to read times quickly enough
_encode = cast("Callable[[Command], bytes]", pack_command)  # its type stub allows only one word


class Stopped(Exception):
    """The copy can't go on. The text names the side and the reason."""


class Full(Stopped):
    """The server has rejected a write for lack of memory or disk space."""


class Interrupted(Exception):
    """A connection or a leader was lost, so any of the commands may have been executed."""


class TooLarge(Exception):
    """The replies to a `Bounded` pipeline have passed its limit, and were dropped."""


class Bounded(list[Command]):
    """A pipeline of reads with a limit on the size of its replies."""

    def __init__(self, commands: Iterable[Command], expected_bytes: int = 0) -> None:
        super().__init__(commands)
        self.bytes_max = COPY_READ_BYTES_MAX + expected_bytes


@dataclass(eq=False)
class _Awaited:
    """A pipeline that has been sent."""

    connection: Connection
    last_answer: asyncio.Future[Any]
    bytes_left: float


def now_ms() -> int:
    return int(monotonic() * 1000)


class Moment(NamedTuple):
    """A time of `now_ms`, as exact as a round trip allows."""

    earliest: int
    latest: int

    def plus(self, ms: int) -> Moment:
        return Moment(self.earliest + ms, self.latest + ms)

    def is_near(self, other: Moment) -> bool:
        return max(self.earliest - other.latest, other.earliest - self.latest) <= COPY_TOLERANCE_MS


class Server:
    """A connection that several tasks may share, as long as they work in one database."""

    def __init__(self, title: str, address: Address) -> None:
        self.title = title
        self.address = address
        self.client_name = f"riverbus-copy:{secrets.token_hex(4)}"
        self.database = 0
        self.facts: dict[str, str] = {}  # INFO, at the start
        self.has_field_deadlines = False
        silence_s = max(address.reply_timeout, 2 * FAILOVER_WAIT_S)
        self._dialer = AnyNodeDialer(replace(address, client_name=self.client_name, reply_timeout=silence_s))
        self._connection: Connection | None = None
        self._dialing = asyncio.Lock()
        self._awaited: deque[_Awaited] = deque()

    def __str__(self) -> str:
        return f"{self.title} ({self._dialer})"

    @property
    def is_riverbus(self) -> bool:
        return "riverbus_version" in self.facts

    @property
    def version(self) -> tuple[int, ...]:
        return tuple(map(int, re.findall(r"\d+", self.facts.get("redis_version", "6.0"))))

    @property
    def mode(self) -> str:
        if self.figure("cluster_enabled"):
            return "cluster"
        return self.facts.get("redis_mode") or self.facts.get("server_mode", "standalone")

    @property
    def is_replica(self) -> bool:
        return self.facts.get("role") == "slave"

    @property
    def eviction_policy(self) -> str:
        return self.facts.get("eviction_policy") or self.facts.get("maxmemory_policy", NO_EVICTION)

    @property
    def identity(self) -> str:
        """The id of its process, or its address where a hosted service shows none."""
        run_id = self.facts.get("run_id", "")
        return run_id if run_id.strip("0") else str(self._dialer)

    @property
    def is_connected(self) -> bool:
        return self._connection is not None and self._connection.is_usable

    def label(self, name: bytes) -> str:
        """Names a key of the selected database for people, as redis-cli takes it."""
        rest = "..." if len(name) > _NAME_SHOWN_BYTES else ""
        return f"db{self.database} {redis_word(name[:_NAME_SHOWN_BYTES])}{rest}"

    def figure(self, name: str) -> int:
        """Returns a number of INFO at the start, or 0 if it has none."""
        text = self.facts.get(name, "")
        return int(text) if text.isdecimal() else 0

    async def open(self) -> None:
        """Connects, and finds out what the server is. Raises Stopped."""
        try:
            await self._connected()
        except HandshakeFailed as error:
            raise Stopped(f"the handshake with {self} failed: {error}") from None
        except _TEMPORARY as error:
            raise Stopped(f"{self} is unreachable: {error}. Check the URL, and that the server is running") from None
        [probe] = await self.ask([(b"HPTTL", self.client_name.encode(), b"FIELDS", b"1", b"field")])
        self.has_field_deadlines = "unknown command" not in str(probe) and self.version >= (7, 2)

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close("the copy has ended")

    async def _connected(self) -> Connection:
        async with self._dialing:
            if self._connection is None or not self._connection.is_usable:
                try:
                    self._connection = await self._dial()
                except Refused as error:
                    raise Stopped(f"{self} refuses the copy: {error}") from None
            return self._connection

    async def _dial(self) -> Connection:
        """Connects to the present database.

        Another Redis process may have lost keys, and gives SCAN's cursors another meaning, so it stops the copy.
        """
        connection = await self._dialer.dial()
        try:
            facts = _fields(await connection.call(_encode((b"INFO",))))
            self.facts = self.facts or facts
            if not self.is_riverbus and facts.get("run_id") != self.facts.get("run_id"):
                raise Stopped(f"{self} has restarted or failed over: check its data, and run the command again")
            # NO-TOUCH preserves a cache's order of use, but makes each read at Riverbus about five times as costly.
            if not self.is_riverbus or self.eviction_policy != NO_EVICTION:
                connection.mention(b"CLIENT", b"NO-TOUCH", b"ON")
            if self.database:
                await connection.call(_encode((b"SELECT", b"%d" % self.database)))
        except BaseException:
            connection.close("the connection could not be set up")
            raise
        connection.on_data = partial(self._count_received, connection)
        return connection

    def _count_received(self, connection: Connection, size: int) -> None:
        """Charges bytes to the pipeline that is being answered. Only closing the connection stops a reply."""
        for awaited in self._awaited:
            if awaited.connection is connection and not awaited.last_answer.done():
                awaited.bytes_left -= size
                if awaited.bytes_left < 0:
                    connection.close("a reply is too large")
                return

    async def ask_once(self, commands: Sequence[Command]) -> list[Any]:
        """Returns each command's reply or its `Refused`. Raises Interrupted, TooLarge, and Stopped if it is full."""
        if not commands:
            return []
        try:
            connection = await self._connected()
        except _TEMPORARY as error:
            raise Interrupted(str(error)) from None
        answers = [connection.call(_encode(command)) for command in commands]
        awaited = _Awaited(connection, answers[-1], commands.bytes_max if isinstance(commands, Bounded) else inf)
        self._awaited.append(awaited)
        try:
            await asyncio.wait(answers[-1:])  # replies come in order, and `gather` costs a callback for each
        except asyncio.CancelledError:
            for answer in answers:
                answer.cancel()
            raise
        finally:
            self._awaited.remove(awaited)
        replies = [answer.exception() or answer.result() for answer in answers]
        if awaited.bytes_left < 0:
            raise TooLarge
        for failure in [reply for reply in replies if isinstance(reply, Exception)]:
            if _is_full(failure):
                raise Full(f"{self} is full: free some space, and run the command again ({failure})")
            if isinstance(failure, _TEMPORARY):
                connection.retire("another node may answer")
                raise Interrupted(str(failure))
        return replies

    async def ask(self, commands: Sequence[Command]) -> list[Any]:
        """Repeats `ask_once` until it is not interrupted. The commands must be idempotent."""
        backoff = Backoff()
        gives_up_at = monotonic() + COPY_RETRY_S
        while True:
            try:
                return await self.ask_once(commands)
            except Interrupted as error:
                if monotonic() > gives_up_at:
                    raise Stopped(
                        f"{self} has not answered for {COPY_RETRY_S:.0f} s: {error}. Try again when it is available"
                    ) from None
            await backoff.wait()

    async def call(self, *command: bytes) -> Any:
        """Returns the reply to one idempotent command. Raises Refused."""
        return checked(await self.ask([command]))[0]

    async def maybe(self, *command: bytes) -> Any:
        """Returns the reply to one idempotent command, or None if it is refused."""
        [reply] = await self.ask([command])
        return None if isinstance(reply, Exception) else reply

    async def require(self, *command: bytes) -> Any:
        """Calls a command without which there is no copy. Raises Stopped."""
        try:
            return await self.call(*command)
        except Refused as error:
            raise Stopped(f"{self} must allow {command[0].decode()}, but replied: {error}") from None

    async def timed(self, commands: Sequence[Command]) -> tuple[list[Any], Moment]:
        """Returns the replies to reads, and when they were executed. Slow ones, as in a failover, are repeated."""
        for _ in range(_TIMINGS_MAX):
            sent_ms = now_ms()
            replies = await self.ask(commands)
            if now_ms() - sent_ms < COPY_TOLERANCE_MS / 4:
                break
        return replies, Moment(sent_ms, now_ms())

    async def clock_offset(self) -> int:
        """Returns what to add to a time of `now_ms` to get the server's time."""
        [reply], read_at = await self.timed([(b"TIME",)])
        if isinstance(reply, Refused):
            raise Stopped(f"{self} must allow TIME, but replied: {reply}")
        seconds, microseconds = map(int, reply)
        return seconds * 1000 + microseconds // 1000 - read_at.earliest

    async def time_ms(self) -> int:
        seconds, microseconds = map(int, await self.require(b"TIME"))
        return seconds * 1000 + microseconds // 1000

    async def info(self, section: bytes) -> dict[str, str]:
        """Returns the fields of a section of INFO, or none if it is refused."""
        return _fields(await self.maybe(b"INFO", section) or b"")

    async def setting(self, name: str) -> str | None:
        """Returns a value of CONFIG GET, or None if the server does not show it."""
        found: dict[bytes, bytes] = await self.maybe(b"CONFIG", b"GET", name.encode()) or {}
        value = found.get(name.encode())
        return None if value is None else value.decode(errors="replace")

    async def clients(self) -> list[dict[str, str]] | None:
        """Returns the fields of each other client in CLIENT LIST, or None if that is refused."""
        listed = await self.maybe(b"CLIENT", b"LIST")
        if listed is None:
            return None
        lines = listed.decode(errors="replace").splitlines()
        clients = [dict(word.partition("=")[::2] for word in line.split()) for line in lines]
        return [client for client in clients if client.get("name") != self.client_name]

    async def unlink(self, names: Sequence[bytes]) -> None:
        """Deletes keys, which may be of different hash slots. Raises Stopped."""
        try:
            checked(await self.ask([(b"UNLINK", name) for name in names]))
        except Refused as error:
            raise Stopped(f"{self} must allow UNLINK, but replied: {error}") from None

    async def select(self, database: int) -> bool:
        """Changes the database. Returns False if the server has none of this number, or refuses it."""
        if database != self.database:
            try:
                await self.call(b"SELECT", b"%d" % database)
            except Refused:
                return False
            self.database = database
        return True

    async def sizes(self) -> dict[int, int]:
        """Counts the keys of each database that has any."""
        listed = await self.info(b"keyspace")
        counts = {name: re.match(r"keys=(\d+)", text) for name, text in listed.items()}
        sizes = {int(name.removeprefix("db")): int(count[1]) for name, count in counts.items() if count}
        for database in range(DATABASES):  # INFO may be stale, or a proxy's
            if await self.select(database):
                sizes[database] = await self.require(b"DBSIZE")
        return {database: size for database, size in sizes.items() if size}

    async def scan(self, pattern: bytes) -> AsyncIterator[list[bytes]]:
        """Yields the names of the database in batches. A name may come again in a later batch."""
        cursor = b"0"
        while True:
            cursor, found = await self.require(b"SCAN", cursor, b"MATCH", pattern, b"COUNT", b"%d" % COPY_BATCH_KEYS)
            if found:
                yield list(dict.fromkeys(found))
            if cursor == b"0":
                return


def checked(replies: list[Any]) -> list[Any]:
    """Returns the replies, or raises the first error among them."""
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply_error(reply)
    return replies


def _is_full(error: Exception) -> bool:
    is_aborted = isinstance(error, BusError) and error.code == "EXECABORT"
    return isinstance(error, OutOfMemory | DiskFull) or (is_aborted and "OOM " in str(error))


def _fields(info: bytes) -> dict[str, str]:
    lines = info.decode(errors="replace").splitlines()
    return dict(line.partition(":")[::2] for line in lines if ":" in line)
