"""Tries a group's failed messages again, and moves them to the dead letters when they have no tries left.

A failed message stays the consumer's own during its delay, and is then given back.
A dead letter is stored before its message is acknowledged. That needs no transaction, so they may be in two shards.
The count of tries is the bus's count of deliveries. So it outlasts the consumer, and includes a try that killed it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from hashlib import sha256
from itertools import chain
from math import inf
from traceback import format_exception_only
from typing import TYPE_CHECKING, Any

from riverbus.client.connection import encode_command
from riverbus.client.values import Message, Name, logger, name_from_bytes, name_of, name_to_bytes
from riverbus.limits import DEAD_LETTER_ERROR_LENGTH_MAX, GROUP_RETRIES_MAX, GROUP_RETRY_DELAY_S_MAX
from riverbus.messages import BusError

if TYPE_CHECKING:
    from riverbus.client.bus import Bus

_Settle = Callable[[Message], Coroutine[Any, Any, None]]

TRIES = 5
DELAY_S = 1.0
NO_OUTCOME = "the last try has left no outcome: its consumer died or left, or could not write to the bus"
_DOUBLINGS_MAX = 64  # a float would overflow at some point


@dataclass(frozen=True)
class RetryPolicy:
    """The options of `Group.consume`."""

    max_tries: int
    retry_delay: float
    dead_letters: bytes

    def __post_init__(self) -> None:
        if not isinstance(self.max_tries, int) or self.max_tries < 1:
            raise ValueError(f"max_tries must be an integer of 1 or more, got {self.max_tries!r}")
        if not isinstance(self.retry_delay, int | float) or not 0 <= self.retry_delay < inf:
            raise ValueError(f"retry_delay must be 0 or more seconds, got {self.retry_delay!r}")

    def delay_after(self, tries: int) -> float:
        """Returns the seconds to wait after so many tries."""
        doubled = self.retry_delay * 2.0 ** min(tries - 1, _DOUBLINGS_MAX)
        return max(self.retry_delay, min(doubled, GROUP_RETRY_DELAY_S_MAX))

    def dead_letter_command(self, group: bytes, message: Message, error: Exception | None) -> tuple[bytes, ...]:
        """Returns the XADD that stores a dead letter. Within the stream's window, a repetition adds nothing."""
        origin = b"channel", name_to_bytes(message.channel), b"group", group, b"id", str(message.id).encode()
        outcome = b"tries", b"%d" % min(message.tries, self.max_tries), b"error", _text_of(error)
        content = _content_of(message)
        digest = sha256(encode_command(*origin, *content)).digest()  # a new stream may use an id again
        return b"XADD", self.dead_letters, b"IDMP", b"dead-letters", digest, b"*", *origin, *outcome, *content


class Retries:
    """The failed messages of one consumer."""

    def __init__(
        self, bus: Bus, channel: bytes, group: bytes, prefetch: int, finish: _Settle, release: _Settle
    ) -> None:
        """`finish` acknowledges a message, and `release` gives it back to the group."""
        self._bus = bus
        self._channel = channel
        self._group = group
        self._prefetch = prefetch
        self.finish = finish
        self._release = release
        self._delays: set[asyncio.Task[None]] = set()
        self._delay_slots = asyncio.Semaphore(GROUP_RETRIES_MAX)
        self._is_stopped = False

    def stop(self) -> list[asyncio.Task[None]]:
        """Begins no more delays, and returns those that the caller must cancel."""
        self._is_stopped = True
        return list(self._delays)

    def policy_for(self, handler: object, max_tries: int, retry_delay: float, dead_letters: Name | None) -> RetryPolicy:
        """Checks the arguments of `consume`."""
        if not callable(handler):
            raise TypeError(f"handler must be a function, got {type(handler).__name__}")
        if self._prefetch != 1:
            raise ValueError(
                f"prefetch must be 1 for consume, got {self._prefetch}: a crash would count against a whole batch"
            )
        stream = name_of(b"%b:%b:dead" % (self._channel, self._group) if dead_letters is None else dead_letters)
        if stream == self._channel:
            raise ValueError(f"dead_letters must differ from the group's channel, got {dead_letters!r}")
        return RetryPolicy(max_tries, retry_delay, stream)

    async def on_failed(self, policy: RetryPolicy, message: Message, error: Exception | None) -> None:
        """Schedules the next try, or moves the message to the dead letters. Without an error, it had no try left."""
        what = f"message {message.id} of {message.channel}"
        delay_s = policy.delay_after(message.tries)
        if error is not None:
            logger.warning("%s failed on attempt %d of %d", what, message.tries, policy.max_tries, exc_info=error)
        if message.tries < policy.max_tries:
            await self._retry_later(message, delay_s)
            return
        stream = name_from_bytes(policy.dead_letters)
        try:
            await self._bus.execute(*policy.dead_letter_command(self._group, message, error), is_read=True)
        except BusError as refusal:
            logger.error("%s stays pending until it can be added to the dead letters in %s: %s", what, stream, refusal)
            await self._retry_later(message, max(delay_s, DELAY_S))
        else:
            logger.error("%s has no attempts left, and was moved to the dead letters in %s", what, stream)
            await self.finish(message)

    async def _retry_later(self, message: Message, delay_s: float) -> None:
        if self._delay_slots.locked():
            text = "a consumer of %s is paused: %d failed messages are already waiting for a retry"
            logger.warning(text, message.channel, len(self._delays))
        await self._delay_slots.acquire()
        if self._is_stopped:  # the group gives the message back
            self._delay_slots.release()
            return
        delay = asyncio.create_task(self._release_after(message, delay_s))
        self._delays.add(delay)
        delay.add_done_callback(self._on_delay_done)

    def _on_delay_done(self, delay: asyncio.Task[None]) -> None:
        self._delays.remove(delay)
        self._delay_slots.release()

    async def _release_after(self, message: Message, delay_s: float) -> None:
        await asyncio.sleep(delay_s)
        await self._release(message)


def _content_of(message: Message) -> list[bytes]:
    if message.fields is None:
        return [b"payload", message.payload]
    return list(chain.from_iterable((b"field:" + name, value) for name, value in message.fields.items()))


def _text_of(error: Exception | None) -> bytes:
    text = NO_OUTCOME if error is None else "".join(format_exception_only(error)).strip()
    return text[:DEAD_LETTER_ERROR_LENGTH_MAX].encode(errors="backslashreplace")
