"""The client's messages, gaps, errors and typed channels, and conversions between Python's values and bytes.

The errors of the bus (`NotAccepted`, `OutcomeUnknown`, ...) are in messages/__init__.py. Only `error_from_reply` knows
which error belongs to which code of a reply.

Process pools and task queues make an error again from its `args`, by `type(error)(*error.args)`. With JSON, as in
Celery, tuples come back as lists.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cache
from typing import Any, Generic, NamedTuple, TypeAlias, TypeForm, TypeVar, cast, overload

import msgspec

from riverbus.client.framework_json import is_lazy_text
from riverbus.client.stream_json import json_of
from riverbus.limits import CHANNEL_BYTES_MAX, IDEMPOTENCY_KEY_BYTES_MAX, MESSAGE_BYTES_MAX, PATTERN_BYTES_MAX
from riverbus.messages import (
    SEQ_MAX,
    BusError,
    DiskFull,
    MessageId,
    NotAccepted,
    OutcomeUnknown,
    OutOfMemory,
    Overloaded,
    RateLimited,
    names_app,
)
from riverbus.quoting import echoed, escape_record

Payload = TypeVar("Payload", default=bytes)
T = TypeVar("T")
Name: TypeAlias = str | bytes
Body: TypeAlias = str | bytes | bytearray | memoryview
Decode: TypeAlias = Callable[[bytes], Any]


class Message(NamedTuple, Generic[Payload]):
    """A message from a channel.

    - `id` is `None` if the message was delivered through a pattern, or if its channel has durability `none`.
    - `payload` is `bytes`, or the decoded value if you used a `Channel`.
    - `fields` contains the fields of an entry that was appended with XADD, in which case `payload` is empty. For a
      published message, `fields` is `None`. An entry whose only field is `message` counts as a published message,
      because Redis commands show both in the same form.
    - `tries` is greater than 1 if a consumer in the group received the message earlier and did not acknowledge it.
    """

    channel: str
    id: MessageId | None
    payload: Payload
    pattern: str | None = None
    fields: Mapping[bytes, bytes] | None = None
    tries: int = 1


class Gap(NamedTuple):
    """A report that a subscription has permanently missed messages of `channel`.

    The missed IDs are greater than `after`, up to and including `until`, and the subscription continues after `until`.
    If the bus has lost the message `after` itself, for example in a rollback, `until` is equal to `after` or less.

    Patterns and channels with durability `none` have no IDs, so their gaps contain only the pattern or the channel
    name. Such a gap means that the connection was lost and that messages may have been missed.
    """

    channel: str | None
    after: MessageId | None
    until: MessageId | None
    pattern: str | None = None

    def __str__(self) -> str:
        name = self.channel or self.pattern
        if self.until is None:
            return f"messages of {name} may have been missed: the connection was lost, and no history is kept"
        if leads_back(self):
            return f"messages of {name} may be lost: the bus does not know {self.after}, as after a rollback"
        return f"messages of {name} after {self.after} up to {self.until} are gone: its history no longer has them"


def leads_back(gap: Gap) -> bool:
    """True if the bus has lost the message after which the subscriber was to continue."""
    return gap.after is not None and gap.until is not None and gap.until <= gap.after


OnGap: TypeAlias = Callable[[Gap], Awaitable[None] | None]

logger = logging.getLogger("riverbus")
logger.addFilter(escape_record)


def log_gap(gap: Gap) -> None:
    """Log a gap as a warning. If you have not configured logging, Python prints the warning to standard error."""
    logger.warning("%s", gap)


class HistoryLost(Exception):
    """Raised when a subscription has missed messages, unless `on_gap` handles the gap. You can continue iterating."""

    def __init__(self, gap: Gap) -> None:
        self.gap = Gap(*gap)
        super().__init__(self.gap)


class Undecodable(Exception):
    """Raised when a `Channel` can't decode a payload.

    `__cause__` contains the decoder's exception. You can continue iterating with the next message.
    """

    def __init__(self, message: Message) -> None:
        self.message = Message(*message)
        super().__init__(self.message)

    def __str__(self) -> str:
        message = self.message
        return f"message {message.id} of {message.channel} can't be decoded: {message.payload!r:.100}"


class StreamStopped(Exception):
    """Raised by a writer whose stream was closed by someone else. The writer's block suppresses this exception."""


class StreamFailed(Exception):
    """Raised when a stream is incomplete, because its writer failed, was cancelled or abandoned it.

    A reader receives all stored messages before this exception is raised.
    """


class StreamTaken(Exception):
    """Raised when another attempt owns the stream.

    Either an earlier attempt exists and you did not pass `again`, or a later attempt has taken over.
    """


class StreamGone(Exception):
    """Raised when a stream does not exist, was replaced, or has lost messages that the reader has not yet read."""


class Unreachable(NotAccepted):
    """No node could be reached, or no node accepted the command, before the deadline. The command had no effect."""


class Ended(Unreachable):
    """Waiting would not help: the embedded node has ended for good, or the URL is wrong."""


class Refused(BusError):
    """The server returned a permanent error, such as `NOAUTH`, `WRONGPASS` or `ERR`. A retry would fail too."""

    def __init__(self, code: str, text: str) -> None:
        super().__init__(code, text)
        self.code = code

    @property
    def reason(self) -> str:
        return str(self.args[1])


class TooLarge(Refused, ValueError):
    """A name, key or message is longer than any node accepts. The command was not sent."""


class PartlyPublished(OutcomeUnknown):
    """Raised by `publish_many` when some messages were or may have been published, and others were not.

    `results` contains the ID or the error for each message, in the order of the payloads.
    """

    def __init__(self, results: Sequence[MessageId | BusError]) -> None:
        super().__init__(results)
        self.results = results

    @property
    def reason(self) -> str:
        errors = [each for each in self.results if isinstance(each, BusError)]
        if not errors:  # it was JSON meanwhile, and has the results as text
            return super().reason
        return f"{len(errors)} of {len(self.results)} messages were not published, or may not be: {errors[0].reason}"


class ConnectionLost(Exception):
    """Used inside the client: a connection ended before the reply. If `is_sent`, the command may have been executed."""

    def __init__(self, reason: str, is_sent: bool) -> None:
        super().__init__(reason)
        self.is_sent = is_sent


ERRORS: dict[str, type[BusError]] = {
    kind.code: kind for kind in (NotAccepted, OutcomeUnknown, OutOfMemory, DiskFull, Overloaded)
}
ERRORS["LOADING"] = NotAccepted  # a Redis server answers so while it starts


def error_from_reply(text: str) -> BusError:
    """`CLUSTERDOWN no leader` -> NotAccepted("no leader")."""
    code, _, rest = text.partition(" ")
    kind = ERRORS.get(code)
    error = Refused(code, rest) if kind is None else kind(rest)
    return RateLimited(rest) if kind is Overloaded and names_app(error) else error


def reason_of(error: BaseException) -> str:
    """The error's text without its code, for a sentence of another error."""
    return error.reason if isinstance(error, BusError) else str(error)


# A `Channel` is a channel's name with the type of what is published there. The bus takes it in place of a name.
#
#     ORDERS = riverbus.Channel("orders", Order)  # a msgspec.Struct, dataclass, TypedDict, dict[str, int], A | B ...
#
#     await bus.publish(ORDERS, Order(7, 9.5))
#     async with bus.subscribe(ORDERS) as messages:
#         async for message in messages:
#             ship(message.payload.number)        # the type checker knows that it is an Order
#
# Payloads are JSON, unless the program gives functions of its own.
class Channel(Generic[T]):
    @overload
    def __init__(self: Channel[Any], name: Name) -> None: ...

    @overload
    def __init__(self, name: Name, kind: type[T]) -> None: ...

    @overload
    def __init__(self, name: Name, kind: TypeForm[T]) -> None: ...  # a union: older type checkers want an annotation

    @overload
    def __init__(self, name: Name, *, encode: Callable[[T], Body], decode: Callable[[bytes], T]) -> None: ...

    def __init__(
        self,
        name: Name,
        kind: Any = Any,
        *,
        encode: Callable[[T], Body] | None = None,
        decode: Callable[[bytes], T] | None = None,
    ) -> None:
        """Declare a channel whose payloads are JSON values of the type `kind`.

        `kind` can be any type that msgspec supports. Publishing a payload that does not match `kind` raises
        `TypeError`. To use a format other than JSON, pass both `encode` and `decode` instead of `kind`.

        Raises `TypeError` if msgspec does not support `kind`, if you pass only one of the two functions, or if you pass
        the functions together with `kind`.
        """
        if (encode is None) != (decode is None) or (encode is not None and kind is not Any):
            raise TypeError("a Channel must be given either a type, or both encode and decode")
        self.name = name
        json_encode, json_decode = (encode, decode) if encode is not None else _json(kind)
        self.encode = cast(Callable[[T], Body], json_encode)
        self.decode = cast(Callable[[bytes], T], json_decode)

    def __repr__(self) -> str:
        return f"Channel({self.name!r})"


@cache
def _json(kind: Any) -> tuple[Callable[[Any], bytes], Decode]:
    decode = msgspec.json.Decoder(kind).decode
    unknown: list[type] = []

    def note(custom: type) -> dict[str, str]:
        if custom is not object:
            unknown.append(custom)
        return {"type": "object"}

    # A decoder accepts any class, and fails at the first message. Only the schema names those that msgspec can't read.
    with suppress(Exception):  # some types that can be read have no schema
        msgspec.json.schema(kind, schema_hook=note)
    if unknown:
        raise TypeError(f"msgspec does not know {unknown[0].__name__}: give the channel encode= and decode= instead")

    def encode(payload: Any) -> bytes:
        body = json_of(payload)
        try:
            decode(body)  # msgspec checks types only when it decodes
        except msgspec.DecodeError as error:
            raise TypeError(f"a payload must have the type of its channel: {error}") from None
        return body

    return json_of if kind is Any else encode, decode


def decoded(message: Message, decode: Decode) -> Message[Any]:
    """Raises Undecodable."""
    try:
        payload = decode(message.payload)
    except Exception as error:
        raise Undecodable(message) from error
    return cast("Message[Any]", message)._replace(payload=payload)


def id_from_bytes(data: bytes) -> MessageId:
    """b"12-3" or b"12" -> MessageId. Raises ValueError, also for numbers beyond 64 bits."""
    ms, dash, seq = data.partition(b"-")
    if ms.isdigit() and (seq.isdigit() or not dash):
        found = int(ms), int(seq or 0)
        if found[0] | found[1] <= SEQ_MAX:
            return tuple.__new__(MessageId, found)  # in half the time of a call of the class
    raise ValueError(f"a message id must look like 1766500000000-0, got {echoed(name_from_bytes(data))}")


def id_from(value: MessageId | str | bytes) -> MessageId:
    """The id that a program gives as a position. Raises ValueError or TypeError."""
    if isinstance(value, MessageId):
        return value
    if not isinstance(value, str | bytes):
        raise TypeError(f"a position must be a MessageId, str or bytes, got {type(value).__name__}")
    return id_from_bytes(value.encode() if isinstance(value, str) else value)


def name_to_bytes(name: Name) -> bytes:
    """Raises TypeError. It is checked here because a later error would hit other messages of the same turn too."""
    if isinstance(name, str):
        return name.encode("utf-8", "surrogateescape")
    if not isinstance(name, bytes):
        raise TypeError(f"a name, key or command argument must be str or bytes, got {type(name).__name__}")
    return name


def name_of(channel: Name | Channel[Any]) -> bytes:
    """The channel's name as it is sent. Raises TypeError and TooLarge."""
    name = channel.name if isinstance(channel, Channel) else channel
    return limited("channel name", name_to_bytes(name), CHANNEL_BYTES_MAX)


def body_of(channel: Name | Channel[Any], payload: Any) -> bytes:
    """Encodes a payload: text and bytes as they are, and all else as JSON. Copies what the program could change.

    Raises TypeError and TooLarge, and what the channel's `encode` raises.
    """
    if isinstance(channel, Channel):
        payload = channel.encode(payload)
    if isinstance(payload, str):
        payload = payload.encode()
    elif isinstance(payload, bytearray | memoryview):
        payload = bytes(payload)
    elif not isinstance(payload, bytes):
        if isinstance(channel, Channel):
            raise TypeError(f"a Channel's encode must return str or bytes, got {type(payload).__name__}")
        payload = str(payload).encode() if is_lazy_text(payload) else json_of(payload)
    return limited("message", payload, MESSAGE_BYTES_MAX)


def bodies_of(channel: Name | Channel[Any], payloads: Iterable[Any]) -> list[bytes]:
    """Encodes the payloads of `publish_many`. Raises TypeError for a single one, which would be sent in pieces."""
    is_text = isinstance(payloads, str | bytes | bytearray | memoryview) or is_lazy_text(payloads)
    is_record = hasattr(payloads, "model_dump") and not hasattr(payloads, "root")  # a RootModel may be a list
    if is_text or is_record:
        raise TypeError(f"payloads must be a list of payloads, got {type(payloads).__name__}: use publish for one")
    return [body_of(channel, each) for each in payloads]


def key_to_bytes(key: Name) -> bytes:
    """Raises TypeError, TooLarge, and ValueError for an empty key."""
    if not key:
        raise ValueError(f"key must be None or have at least one byte, got {key!r}")
    return limited("key", name_to_bytes(key), IDEMPOTENCY_KEY_BYTES_MAX)


def pattern_to_bytes(pattern: Name) -> bytes:
    """Raises TypeError and TooLarge."""
    return limited("pattern", name_to_bytes(pattern), PATTERN_BYTES_MAX)


def limited(what: str, data: bytes, size_max: int) -> bytes:
    if len(data) > size_max:
        raise TooLarge("ERR", f"{what} of {len(data)} bytes, the limit is {size_max}")
    return data


def name_from_bytes(name: bytes) -> str:
    """The reverse of `name_to_bytes`, also for names that are not UTF-8."""
    return name.decode("utf-8", "surrogateescape")
