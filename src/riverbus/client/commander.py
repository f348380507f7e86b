"""Sends commands to a node that accepts them, over one pipelined connection. When the node fails, it takes another.

A read is tried again after any failure, until the deadline. So is a write that the bus recognises (`Retry.ONCE`). Any
other write is tried again only if it surely had no effect: it was never sent, or the reply was -CLUSTERDOWN or -BUSY.
If its connection ends before the reply, it raises OutcomeUnknown.

The deadline counts from the moment when the command was given, or from the last reply to an earlier command. So a long
burst may take longer than the deadline. A refused command is not sent again shortly before the deadline, because it
would then end as unknown instead of refused.
"""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum
from typing import Any, cast

from riverbus.client.connection import STOPPING, Connection, encode_command, reply_error
from riverbus.client.dialer import Dialer
from riverbus.client.items import Failover, Observer, notify_failover
from riverbus.client.values import ConnectionLost, Ended, Refused, Unreachable, reason_of
from riverbus.limits import CLIENT_BACKOFF_MAX_S, CLIENT_BACKOFF_MIN_S, CLIENT_INFLIGHT_BYTES_MAX, PUBLISH_KEYS_MS
from riverbus.messages import (
    BusError,
    DiskFull,
    NotAccepted,
    OutcomeUnknown,
    OutOfMemory,
    Overloaded,
    RateLimited,
    names_app,
)

CLOSED = "the bus is closed: use it inside its `with` block, or connect again"
ONCE_S_MAX = PUBLISH_KEYS_MS / 2 / 1000  # half of the time for which the bus remembers a publish
ANSWER_S = 1.0  # a node that has refused a write for lack of a majority refuses the next within this time

Sent = tuple[Connection, asyncio.Future[Any]]


class Retry(Enum):
    """When a command may be sent again."""

    IF_SAFE = 0  # only if it surely had no effect
    READ = 1  # after any failure
    ONCE = 2  # after any failure: the bus recognises it. At the deadline the outcome may be unknown


def randomized(pause_s: float) -> float:
    """Returns between half and all of a pause, so that clients that failed together do not retry together."""
    return pause_s * random.uniform(0.5, 1.0)


class Backoff:
    """Waits between two tries. They double up to a maximum, with a random part so that clients spread."""

    def __init__(self) -> None:
        self._next_s = CLIENT_BACKOFF_MIN_S

    async def wait(self) -> None:
        wait_s, self._next_s = self._next_s, min(self._next_s * 2, CLIENT_BACKOFF_MAX_S)
        await asyncio.sleep(randomized(wait_s))

    def reset(self) -> None:
        self._next_s = CLIENT_BACKOFF_MIN_S


def _may_be_done(error: Exception) -> bool:
    return isinstance(error, OutcomeUnknown) or (isinstance(error, ConnectionLost) and error.is_sent)


def _unknown(error: Exception) -> OutcomeUnknown:
    if isinstance(error, OutcomeUnknown):
        return error
    if isinstance(error, ConnectionLost):
        return OutcomeUnknown(f"the connection was lost before the reply: {error}")
    return OutcomeUnknown(f"an earlier try may have been carried out, and the last one was not: {reason_of(error)}")


@contextmanager
def _naming_rights(*names: bytes) -> Iterator[None]:
    """Adds a transaction's commands to its refusal, which does not say which command was refused."""
    try:
        yield
    except Refused as error:
        needed = b", ".join(dict.fromkeys(names)).decode()
        raise Refused(error.code, f"{error.reason} (it needs the rights to {needed})") from None


def _raise_first_error(replies: list[Any]) -> None:
    for reply in replies:
        if isinstance(reply, Exception):
            raise reply_error(reply)


def _rate_limit_in(reply: Any) -> RateLimited | None:
    """Returns the error with which an app's rate has refused the last messages of a run, or None."""
    error = reply_error(reply[-1]) if type(reply) is list and reply else None
    return error if isinstance(error, RateLimited) else None


async def _try_if_absent(connection: Connection, key: bytes, commands: Sequence[Sequence[bytes]]) -> list[Any] | None:
    """Returns the replies of a transaction, no replies if the key exists, or None if the key has changed meanwhile."""
    await connection.call(encode_command(b"WATCH", key))
    if await connection.call(encode_command(b"TYPE", key)) != b"none":
        return []
    for words in ((b"MULTI",), *commands):
        connection.mention(*words)
    return cast(list[Any] | None, await connection.call(encode_command(b"EXEC")))


class Room:
    """Limits the bytes in flight. Callers that find no room wait in order of arrival."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._bytes = 0
        self._queue: deque[tuple[int, asyncio.Future[None]]] = deque()

    async def take(self, size: int) -> None:
        size = min(size, self._bytes_max)  # a command that is larger than the limit goes alone
        if not self._queue and self._bytes + size <= self._bytes_max:
            self._bytes += size
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._queue.append((size, future))
        try:
            await future
        except asyncio.CancelledError:
            if future.done() and not future.cancelled():  # it got its room just before it was cancelled
                self.give_back(size)
            raise

    def give_back(self, size: int) -> None:
        self._bytes -= min(size, self._bytes_max)
        while self._queue:
            wanted, future = self._queue[0]
            if not future.done():
                if self._bytes + wanted > self._bytes_max:
                    return
                self._bytes += wanted
                future.set_result(None)
            self._queue.popleft()


class Commander:
    def __init__(self, dialer: Dialer, deadline: float, observer: Observer | None = None) -> None:
        self._dialer = dialer
        self.deadline = deadline  # seconds
        self._observer = observer
        self._connection: Connection | None = None
        self._serving: Connection | None = None  # the last one with a successful reply
        self._dialing = asyncio.Lock()
        self._answered_at = 0.0  # the loop's time of the last successful reply
        self.room = Room(CLIENT_INFLIGHT_BYTES_MAX)
        self._retired: list[Connection] = []  # they get no new calls, but may still answer some
        self._last_failure = "no try has ended"
        self.is_closed = False

    async def connect(self) -> None:
        """Raises Unreachable after the deadline, and BusError if the node refuses the credentials."""
        try:
            async with asyncio.timeout(self.deadline):
                await self._connected()
        except TimeoutError:
            raise self._unreachable() from None

    async def run(self, command: bytes, retry: Retry) -> Any:
        """Like `send`, but it waits for room first."""
        started_at = asyncio.get_running_loop().time()
        size = len(command) + 64
        await self.room.take(size)
        try:
            return await self.send(command, retry, started_at)
        finally:
            self.room.give_back(size)

    async def transact(self, *commands: Sequence[bytes]) -> None:
        """Run a few short commands as one transaction, which must be safe to repeat. Raises the first error."""
        now = asyncio.get_running_loop().time()
        with _naming_rights(b"MULTI", b"EXEC", *(words[0] for words in commands)):
            replies = await self.send(encode_command(b"EXEC"), Retry.ONCE, now, queued=[(b"MULTI",), *commands])
        _raise_first_error(replies)

    async def transact_if_absent(self, key: bytes, *commands: Sequence[bytes]) -> None:
        """Like `transact`, but does nothing if the key exists. WATCH needs the connection for itself."""
        backoff = Backoff()
        try:
            async with asyncio.timeout(self.deadline):
                while True:
                    connection = await self._connected()
                    try:
                        with _naming_rights(b"WATCH", b"MULTI", b"EXEC", *(words[0] for words in commands)):
                            replies = await _try_if_absent(connection, key, commands)
                    except OutOfMemory, DiskFull:
                        raise
                    except (NotAccepted, OutcomeUnknown, ConnectionLost) as error:
                        self._leave(connection, error)
                    else:
                        if replies is not None:
                            return _raise_first_error(replies)
                    await backoff.wait()
        except TimeoutError:
            raise OutcomeUnknown(f"there was no answer within the deadline of {self.deadline:g} s") from None

    async def send(
        self,
        command: bytes,
        retry: Retry,
        started_at: float,
        sent: Sent | None = None,
        queued: Sequence[Sequence[bytes]] = (),
        rest_of: Callable[[list[Any]], bytes] | None = None,
    ) -> Any:
        """Send a command, again if necessary, until it is answered or the deadline has passed.

        The caller has taken the room. `sent` is the first try, if the caller has made it already. The `queued`
        commands go before each try.

        `rest_of` is given for a trigger, whose first try is not repeated if its app's rate refuses it. Later tries wait
        for the rate like any other command, because an outage makes them arrive together, and because the first try may
        have succeeded. If the rate admits only the first events of a later try, `rest_of` takes the reply and returns
        the command for the remaining events.
        """
        patience_s = min(self.deadline, ONCE_S_MAX) if retry is Retry.ONCE else self.deadline
        deadline_at = max(started_at, self._answered_at) + patience_s
        last_try_at = deadline_at - min(ANSWER_S, patience_s / 2)
        backoff = Backoff()
        failure: Exception | None = None
        may_be_done = False  # an earlier try may have had an effect
        answer: asyncio.Future[Any] | None = None
        try:
            async with asyncio.timeout_at(deadline_at):
                while True:
                    if sent is None:
                        connection = await self._connected()
                        is_refused = isinstance(failure, BusError) and not may_be_done
                        if is_refused and asyncio.get_running_loop().time() > last_try_at:
                            raise TimeoutError
                        for words in queued:
                            connection.mention(*words)
                        sent = connection, connection.call(command)
                    (connection, answer), sent = sent, None
                    try:
                        reply = await answer
                        self.on_answered(connection)
                        if rest_of is None or failure is None or (limit := _rate_limit_in(reply)) is None:
                            return reply
                        command, answer = rest_of(reply), None
                        raise limit
                    except Refused as error:
                        raise _unknown(error) if may_be_done and names_app(error) else error from None
                    except (OutOfMemory, DiskFull) as error:  # to wait for room would take too long
                        raise _unknown(error) if may_be_done else error from None
                    except (NotAccepted, OutcomeUnknown, ConnectionLost) as error:
                        if rest_of is not None and failure is None and isinstance(error, RateLimited):
                            raise
                        if retry is Retry.IF_SAFE and _may_be_done(error):
                            raise _unknown(error) from None
                        self._leave(connection, error)
                        may_be_done = may_be_done or (retry is Retry.ONCE and _may_be_done(error))
                        if failure is not None:  # after the first failure another node may accept it at once
                            await backoff.wait()
                        failure = error
        except TimeoutError:
            return self._at_deadline(retry, patience_s, answer, failure, may_be_done)
        except Unreachable as error:
            if may_be_done:
                raise _unknown(error) from None
            raise

    def _at_deadline(
        self,
        retry: Retry,
        patience_s: float,
        answer: asyncio.Future[Any] | None,
        failure: Exception | None,
        may_be_done: bool,
    ) -> Any:
        """Returns the last try's reply if it has just arrived. Otherwise, raises the error that sums up all tries."""
        if answer is not None and answer.cancelled():  # the timeout has cancelled it
            kind = Unreachable if retry is Retry.READ else OutcomeUnknown
            before = "" if failure is None else f"; the try before: {reason_of(failure)}"
            raise kind(f"there was no answer within the deadline of {patience_s:g} s{before}") from None
        if answer is not None:  # it may have come in the same turn as the deadline
            if (failure := cast(Exception | None, answer.exception())) is None:
                return answer.result()
            may_be_done = may_be_done or (retry is not Retry.READ and _may_be_done(failure))
        if may_be_done:
            raise _unknown(failure or self._unreachable()) from None
        if isinstance(failure, BusError):
            raise failure from None
        raise self._unreachable() from None

    def on_answered(self, connection: Connection) -> None:
        """A command has had a reply that is no error."""
        self._answered_at = connection.heard_at
        if connection is not self._serving and connection.is_usable:
            self._on_served(connection)

    @property
    def usable(self) -> Connection | None:
        connection = self._connection
        return connection if connection is not None and connection.is_usable else None

    def close(self) -> None:
        self.is_closed = True
        for connection in (self._connection, *self._retired):
            if connection is not None:
                connection.close("the bus was closed")

    def _leave(self, connection: Connection, error: Exception) -> None:
        """Use another node from now on. Calls in flight on this connection may still be answered."""
        self._last_failure = reason_of(error)
        if self._connection is connection and not isinstance(error, Overloaded):
            connection.retire(self._last_failure)
            self._replace(None)

    def _replace(self, connection: Connection | None) -> None:
        old, self._connection = self._connection, connection
        if old is not None:
            self._retired = [each for each in (*self._retired, old) if not each.closed.done()]

    def _on_served(self, connection: Connection) -> None:
        before, self._serving = self._serving, connection
        if before is not None and before.end_reason:  # otherwise an old one has answered its last calls
            failover = Failover("commands", before.node, connection.node, before.end_reason)
            notify_failover(self._observer, failover, is_planned=failover.reason == STOPPING)

    def _unreachable(self) -> Unreachable:
        return Unreachable(f"no node was reached: {self._last_failure}")

    async def _connected(self) -> Connection:
        """A connection to some node. It tries for ever, because its callers have a deadline."""
        async with self._dialing:
            backoff = Backoff()
            while True:
                connection = self.usable
                if self.is_closed:
                    if connection is not None:  # the bus was closed while the connection was being made
                        connection.close("the bus was closed")
                    raise Unreachable(CLOSED)
                if connection is not None:
                    return connection
                try:
                    self._replace(await self._dialer.dial())
                except Ended:
                    raise
                except (ConnectionError, NotAccepted) as error:
                    self._last_failure = reason_of(error)
                    await backoff.wait()
