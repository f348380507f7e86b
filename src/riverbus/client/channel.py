"""A `Channel` is a channel's name with the type of what is published there. The bus takes it in place of a name.

    ORDERS = riverbus.Channel("orders", Order)   # a msgspec.Struct, a dataclass, a TypedDict, dict[str, int], A | B ...

    await bus.publish(ORDERS, Order(7, 9.5))
    async with bus.subscribe(ORDERS) as messages:
        async for message in messages:
            ship(message.payload.number)         # the type checker knows that it is an Order

Payloads are JSON, unless the program gives functions of its own.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import cache
from typing import TYPE_CHECKING, Any, Generic, TypeAlias, TypeVar, cast, overload

from riverbus.client.values import Body, Message, Name, Undecodable, channel_to_bytes, payload_to_bytes

if TYPE_CHECKING:
    from typing_extensions import TypeForm

T = TypeVar("T")

Decode: TypeAlias = Callable[[bytes], Any]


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
        """`kind` is a type that msgspec knows. A payload of another type can't be decoded.

        With `encode` and `decode` payloads are something else than JSON. Raises TypeError for a kind that msgspec does
        not know, or if only one of the two functions is given.
        """
        if (encode is None) != (decode is None) or (encode is not None and kind is not Any):
            raise TypeError("a channel has a type, or both encode and decode")
        self.name = name
        json_encode, json_decode = (encode, decode) if encode is not None else _json(kind)
        self.encode = cast(Callable[[T], Body], json_encode)
        self.decode = cast(Callable[[bytes], T], json_decode)

    def __repr__(self) -> str:
        return f"Channel({self.name!r})"


@cache
def _json(kind: Any) -> tuple[Callable[[Any], bytes], Decode]:
    import msgspec  # only programs that use it load it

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
    return msgspec.json.encode, decode


def name_of(channel: Name | Channel[Any]) -> bytes:
    """The channel's name as it is sent. Raises TypeError and TooLarge."""
    return channel_to_bytes(channel.name if isinstance(channel, Channel) else channel)


def body_of(channel: Name | Channel[Any], payload: Any) -> bytes:
    """The payload as it is sent. Raises TypeError and TooLarge, and what the channel's `encode` raises."""
    return payload_to_bytes(channel.encode(payload) if isinstance(channel, Channel) else payload)


def decoded(message: Message, decode: Decode) -> Message[Any]:
    """Raises Undecodable."""
    try:
        payload = decode(message.payload)
    except Exception as error:
        raise Undecodable(message) from error
    return cast("Message[Any]", message)._replace(payload=payload)
