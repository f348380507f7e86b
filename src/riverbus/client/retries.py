"""Says when a group tries a failed message again, and what it stores when it gives up.

The count of tries is the bus's count of deliveries. So it outlasts the consumer, and includes a try that killed it.
"""

from __future__ import annotations

from dataclasses import dataclass
from hashlib import sha256
from itertools import chain
from math import inf
from traceback import format_exception_only

from riverbus.client.connection import encode_command
from riverbus.client.values import Message, name_to_bytes
from riverbus.limits import DEAD_LETTER_ERROR_LENGTH_MAX, GROUP_RETRY_DELAY_S_MAX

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


def _content_of(message: Message) -> list[bytes]:
    if message.fields is None:
        return [b"payload", message.payload]
    return list(chain.from_iterable((b"field:" + name, value) for name, value in message.fields.items()))


def _text_of(error: Exception | None) -> bytes:
    text = NO_OUTCOME if error is None else "".join(format_exception_only(error)).strip()
    return text[:DEAD_LETTER_ERROR_LENGTH_MAX].encode(errors="backslashreplace")
