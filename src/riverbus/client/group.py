"""A group of consumers shares the messages of a channel: each goes to one of them, and to another if that one dies.

    async with bus.group("orders", "billers") as orders:
        async for order in orders:
            await bill(order.payload)
            await orders.ack(order)

A message stays a consumer's own until it is acknowledged, however long the work takes: the consumer says every few
seconds that it is alive. The messages of a dead consumer go to others after `lost_after` seconds. Those of a consumer
that has left go to them at once. So a message may be worked on twice, and none is forgotten.

`consume` is that loop with retries. See retries.py.
"""

from __future__ import annotations

import asyncio
import inspect
import secrets
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import compress
from typing import TYPE_CHECKING, Any, Self, cast

from riverbus.client.commander import Commander, Retry
from riverbus.client.connection import encode_command
from riverbus.client.dialer import program_name
from riverbus.client.history import Position, message_of
from riverbus.client.hub import QUIET_S
from riverbus.client.items import Item, Items
from riverbus.client.keepalive import Keepalive, in_parts
from riverbus.client.lifetime import Home
from riverbus.client.retries import DELAY_S, TRIES, Retries, RetryPolicy
from riverbus.client.values import (
    Channel,
    Gap,
    HistoryLost,
    Message,
    Name,
    Refused,
    Unreachable,
    id_from,
    id_from_bytes,
    logger,
    name_from_bytes,
    name_of,
)
from riverbus.messages import BusError, MessageId, OutcomeUnknown, Unavailable, is_made_up

if TYPE_CHECKING:
    from riverbus.client.bus import Bus

BLOCK_S = 1.0  # one question waits so long for messages: the connection counts as dead after a little more
LEAVE_S = 2.0  # the time for giving back unfinished messages, at the end
GIVEN_BACK_MAX = 1000  # the rest goes to others a little later
_STREAM_IS_APART = "this channel can have no group"  # begins the node's refusal

# Consumers that have died, and have nothing left. Done at once, so that one that comes back can't lose what it gets.
_SWEEP = """
for _, consumer in ipairs(redis.call('XINFO', 'CONSUMERS', KEYS[1], ARGV[1])) do
  local about = {}
  for at = 1, #consumer, 2 do about[consumer[at]] = consumer[at + 1] end
  if about.pending == 0 and about.idle > tonumber(ARGV[2]) then
    redis.call('XGROUP', 'DELCONSUMER', KEYS[1], ARGV[1], about.name)
  end
end
"""


async def create_group(bus: Bus, channel: Name, group: Name, since: bytes, *, of_stream: bool = False) -> bool:
    """Makes a group that gets the messages of a channel or of a separate stream, and returns False if it exists."""
    source = () if of_stream else ("MKSTREAM", "CHANNEL")
    try:
        await bus.execute("XGROUP", "CREATE", channel, group, since, *source, is_read=True)
    except Refused as error:
        if error.code != "BUSYGROUP":
            raise
        return False
    return True


class Group(Items[Item]):
    """A consumer in a consumer group, returned by `Bus.group`. Use it with `async with`.

    Several tasks can iterate over the same object, and each message is delivered to only one of the tasks.
    """

    def __init__(
        self,
        bus: Bus,
        reader: Commander,
        channel: Name | Channel[Any],
        name: Name,
        since: Position | None,
        lost_after: float,
        prefetch: int,
    ) -> None:
        """`reader` has a connection of its own, because a question that waits holds up those behind it."""
        if not lost_after > 0:
            raise ValueError(f"lost_after must be a number of seconds above 0, got {lost_after!r}")
        if prefetch < 1:
            raise ValueError(f"prefetch must be at least 1, got {prefetch!r}")
        self._channel, self._group = name_of(channel), name_of(name)
        decoders = {name_from_bytes(self._channel): channel.decode} if isinstance(channel, Channel) else {}
        super().__init__(None, decoders, bus.observer)
        self._bus = bus
        self._reader = reader
        self._since = b"$" if since is None else id_from(since).to_bytes()
        self._lost_ms = round(lost_after * 1000)
        self._consumer = f"{program_name()}:{secrets.token_hex(4)}".encode()
        block_ms = min(BLOCK_S, lost_after / 3) * 1000
        options = b"COUNT %d BLOCK %d CLAIM %d STREAMS" % (prefetch, max(1, round(block_ms)), self._lost_ms)
        words = (b"XREADGROUP", b"GROUP", self._group, self._consumer, *options.split(), self._channel, b">")
        self._question = encode_command(*words)
        self._buffer: deque[Message] = deque()
        self._late_s = lost_after * 2 / 3  # the time between two renewals, and the longest wait of a question
        self._keepalive = Keepalive(bus._dialer, self._channel, self._group, self._consumer, lost_after)
        self._held = self._keepalive.held
        self._working: list[MessageId] = []  # those that handlers of `consume` have, in any thread
        self._kept: set[MessageId] = set()  # those that the last `close` has left to their handlers
        self._retries = Retries(bus, self._channel, self._group, prefetch, self._finish, self._release)
        self._asking: asyncio.Task[None] | None = None
        self._keeping: asyncio.Task[None] | None = None
        self._leaving: asyncio.Task[None] | None = None
        self._home: Home | None = None
        self._is_closed = False

    def __repr__(self) -> str:
        state = "closed" if self._is_closed else f"{len(self._held)} not acknowledged"
        return f"<Group {name_from_bytes(self._group)} of {name_from_bytes(self._channel)}: {state}>"

    @property
    def is_closed(self) -> bool:
        return self._is_closed

    async def __aenter__(self) -> Self:
        """Makes the group, unless it is there. Raises the errors of `Bus.execute`."""
        try:
            await self._join()
        except BaseException:
            self._is_closed = True  # the bus then forgets it
            raise
        if self._is_closed:
            raise Unreachable("this consumer has left its group: call bus.group() again")
        self._home = Home()
        self._keeping = asyncio.create_task(self._keepalive.run(self._bus._commander), name="riverbus group")
        return self

    async def ack(self, *messages: Message[Any]) -> None:
        """Acknowledge messages, so that they are not delivered to any consumer in this group again.

        The messages remain in the channel's history for as long as its retention limits allow.
        """
        ids = [message.id for message in messages if message.id is not None]
        for some in in_parts(ids):
            await self._say("BUS.ACK", *[id_.to_bytes() for id_ in some])
            for id_ in some:
                self._held.pop(id_, None)

    async def consume(
        self,
        handler: Callable[[Item], object],
        *,
        max_tries: int = TRIES,
        retry_delay: float = DELAY_S,
        dead_letters: Name | None = None,
    ) -> None:
        """Call `handler` for each message, and acknowledge the message when the handler returns.

        This method runs until the group is closed. The handler may be async. A synchronous handler runs on the event
        loop, and its message is not redelivered to another consumer while the handler blocks the loop.

        If the handler raises an exception, the message is retried after `retry_delay` seconds, and the delay doubles
        with each attempt. Other messages are processed in the meantime.

        After `max_tries` attempts, including attempts that crashed their process, the message is moved to the stream
        `dead_letters`. The default name of that stream is `CHANNEL:GROUP:dead`.
        """
        policy = self._retries.policy_for(handler, max_tries, retry_delay, dead_letters)
        try:
            while True:
                try:
                    message = await self.take()
                except StopAsyncIteration:
                    return
                with self._working_on(message):
                    if not self._is_closed:
                        await self._try(handler, policy, message)
        finally:
            if self._is_closed:
                await self.close()  # again, for the message that it had left to the handler

    @contextmanager
    def _working_on(self, message: Message) -> Iterator[None]:
        """Keeps a later `close` from giving the message back. Check inside the block that none has come before."""
        id_ = cast(MessageId, message.id)
        self._working.append(id_)
        try:
            yield
        finally:
            self._working.remove(id_)

    async def _try(self, handler: Callable[[Item], object], policy: RetryPolicy, message: Message) -> None:
        if message.tries > policy.max_tries:
            await self._retries.on_failed(policy, message, None)
            return
        try:
            result = handler(self.read(message))
            if inspect.isawaitable(result):
                await result
        except Exception as error:  # noqa: BLE001 - it is logged, and the message is tried again
            await self._retries.on_failed(policy, message, error)
        else:
            await self._retries.finish(message)

    async def _release(self, message: Message) -> None:
        """Lets any consumer have a message again: at once, or after `lost_after` if the bus is out of reach."""
        id_ = cast(MessageId, message.id)
        self._held.pop(id_, None)
        with suppress(BusError):
            if await self._owns(message):
                await self._say("XNACK", "FAIL", "IDS", 1, id_.to_bytes())

    async def _finish(self, message: Message) -> None:
        """Acknowledges a message. In an outage it lets the message go instead, to come back after `lost_after`."""
        try:
            await self.ack(message)
        except Unavailable as error:
            self._held.pop(cast(MessageId, message.id), None)
            logger.warning(
                "message %s of %s may be redelivered, because its acknowledgement failed: %s",
                message.id,
                message.channel,
                error,
            )

    async def close(self) -> None:
        """Leave the group, and immediately release unacknowledged messages to other consumers.

        If a `consume` handler is running, its message is not released until the handler finishes. This method does not
        wait for the handler, and is idempotent.
        """
        self._is_closed = True
        if self._home is not None:
            await self._home.run(self._leave)

    async def _leave(self) -> None:
        working = set(self._working)
        if self._leaving is None or working != self._kept:
            self._kept = working
            self._leaving = asyncio.create_task(self._give_back(working, after=self._leaving))
        while not self._leaving.done():
            await asyncio.wait([self._leaving])

    async def _give_back(self, kept: set[MessageId], after: asyncio.Task[None] | None) -> None:
        """Stops reading, and gives all messages back to the group but the `kept` ones, which are still renewed."""
        if after is not None:
            await asyncio.wait([after])
        self._buffer.clear()
        for id_ in self._held.keys() - kept:
            del self._held[id_]
        ending = self._asking, None if kept else self._keeping, *self._retries.stop()
        tasks = [task for task in ending if task is not None]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks, timeout=LEAVE_S)  # on a loop that was stopped they never end
        self._reader.close()
        with suppress(BusError, TimeoutError):
            async with asyncio.timeout(LEAVE_S):
                pending = await self._say("XPENDING", "-", "+", GIVEN_BACK_MAX, self._consumer)
                if ids := [id_ for id_, *_ in pending if id_from_bytes(id_) not in kept]:
                    await self._say("XNACK", "FAIL", "IDS", len(ids), *ids)

    async def take(self) -> Message:
        while not self._buffer:
            if self._is_closed:
                raise StopAsyncIteration
            if self._keeping is None:
                raise RuntimeError("a group must be used inside `async with bus.group(...)`, or `with` for a sync bus")
            if self._keeping.get_loop() is not asyncio.get_running_loop():
                raise RuntimeError("this consumer belongs to another event loop: call bus.group() again")
            if self._asking is None:
                self._asking = asyncio.create_task(self._ask())
            asking = self._asking
            if not asking.done():  # else a caller with no time to wait would never get the result
                await asyncio.wait([asking])  # a caller that is cancelled here leaves the messages to the next one
            if self._asking is asking:
                self._asking = None
            if not asking.cancelled():
                asking.result()
        return self._buffer.popleft()

    async def _ask(self) -> None:
        late_at = self._keepalive.renewed_at + self._late_s
        self._keepalive.is_asking = True
        try:
            messages = await self._fetch()
            if messages and time.monotonic() > late_at:
                messages = await self._still_to_do(messages)
            for message in messages:
                self._held[cast(MessageId, message.id)] = None
                self._buffer.append(message)
        finally:
            self._keepalive.is_asking = False

    async def _fetch(self) -> list[Message]:
        try:
            found = await self._reader.run(self._question, Retry.READ)
        except OutcomeUnknown:  # any messages that it was given come back when they seem lost
            return []
        except Unavailable as error:
            logger.warning("no node serves the group %s: %s", name_from_bytes(self._group), error.reason)
            return []
        except Refused as error:
            if error.code != "NOGROUP":
                raise
            await self._join()  # somebody has deleted it
            return []
        channel = name_from_bytes(self._channel)
        entries = (found or {}).get(self._channel, ())
        return [message_of(channel, entry)._replace(tries=entry[3] + 1) for entry in entries]

    async def _still_to_do(self, messages: list[Message]) -> list[Message]:
        """Returns the messages that nobody else has finished or works on, of a reply that came after a lapse.

        A pause of the process also stops the keepalive, and so does a blocked loop at an embedded bus.
        """
        new = [message for message in messages if message.id not in self._held]
        owned = await asyncio.gather(*map(self._may_own, new))
        return list(compress(new, owned))

    async def _owns(self, message: Message) -> bool:
        id_ = str(message.id)
        return bool(await self._say("XPENDING", id_, id_, 1, self._consumer))

    async def _may_own(self, message: Message) -> bool:
        try:
            return await self._owns(message)
        except BusError:
            return True

    async def _join(self) -> None:
        try:
            is_new, gap_after = await create_group(self._bus, self._channel, self._group, self._since), self._gap_after
        except Refused as error:
            if not error.reason.startswith(_STREAM_IS_APART):
                raise
            is_new, gap_after = await self._create_at_stream(), self._stream_gap_after
        if is_new and self._since != b"$" and (gap := await gap_after(id_from(self._since))) is not None:
            raise HistoryLost(gap)
        with suppress(Refused):  # a node that runs no scripts, or a user that may not
            consumers = await self._say("XINFO CONSUMERS")
            if any(each[b"pending"] == 0 and each[b"idle"] > self._lost_ms for each in consumers):
                sweep = ("EVAL", _SWEEP, 1, self._channel, self._group, self._lost_ms)
                await self._bus.execute(*sweep, is_read=True)

    async def _create_at_stream(self) -> bool:
        """Makes the group at a stream that is separate from the channel of its name, unless both are in use."""
        if await self._bus.length(self._channel):
            name = name_from_bytes(self._channel)
            raise Refused(
                "ERR",
                f"{name} is both a stream and a channel with published messages, and a group can read only one of "
                "them: give them different names, or create the stream's group with XGROUP CREATE",
            ) from None
        return await create_group(self._bus, self._channel, self._group, self._since, of_stream=True)

    async def _stream_gap_after(self, since: MessageId) -> Gap | None:
        """As `_gap_after`, for a stream that is separate from its channel."""
        if is_made_up(since):
            return None
        try:
            await self._bus.execute("BUS.READ", self._channel, "AFTER", since.to_bytes(), is_read=True)
        except Refused as error:
            if error.code != "GONE":
                raise
            about = await self._bus.execute("XINFO", "STREAM", self._channel, is_read=True)
            first = about[b"first-entry"]
            until = id_from_bytes(first[0]).previous() if first else id_from_bytes(about[b"last-generated-id"])
            if since < until:
                return Gap(name_from_bytes(self._channel), since, until)
        return None

    async def _gap_after(self, since: MessageId) -> Gap | None:
        """Returns the gap between `since` and the first message of a new group, if messages are missing there."""
        if is_made_up(since) or await self._bus.history(self._channel, since, since):
            return None
        async with self._bus.subscribe(self._channel, since=since, on_gap="yield") as messages:
            with suppress(TimeoutError):  # nothing follows `since` yet
                async with asyncio.timeout(QUIET_S):
                    return first if isinstance(first := await messages.take(), Gap) else None
        return None

    async def _say(self, verb: str, *words: str | bytes | int) -> Any:
        """A command about the group, which may be repeated."""
        return await self._bus.execute(*verb.split(), self._channel, self._group, *words, is_read=True)
