"""Typed channels. The type checker reads this file, too: `assert_type`, and errors that must be there to be ignored."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any, assert_type

import msgspec
import pytest

import riverbus
from riverbus import Channel, Gap, Message, Undecodable, sync
from tests.kit.deadlines import within


class Order(msgspec.Struct):
    number: int
    price: float


@dataclass
class Point:
    x: int


ORDERS = Channel("orders", Order)
POINTS = Channel(b"points", Point)
EITHER = Channel("either", Order | None)
ANYTHING = Channel("anything")
NUMBERS: Channel[int] = Channel("numbers", encode=str, decode=int)


@asynccontextmanager
async def opened() -> AsyncIterator[riverbus.Bus]:
    async with within(20), riverbus.embedded() as bus:
        yield bus


async def test_what_is_published_arrives_as_the_same_type() -> None:
    async with opened() as bus:
        first = await bus.publish(ORDERS, Order(7, 9.5))
        await bus.publish_many(ORDERS, [Order(8, 1.0)])
        async with bus.subscribe(ORDERS, since="0-0") as messages:
            message = await anext(messages)
            assert_type(message.payload, Order)
            assert message == Message("orders", first, Order(7, 9.5))
        history = await bus.history(ORDERS, reverse=True)
        assert_type(history, list[Message[Order]])
        assert [each.payload.number for each in history] == [8, 7]
        assert (await bus.history("orders", limit=1))[0].payload == b'{"number":7,"price":9.5}'
        async with bus.hub().subscribe(ORDERS, since="0-0", on_gap="yield") as items:
            item = await anext(items)
            assert_type(item, Message[Order] | Gap)
            assert item == message


async def test_payloads_of_several_channels_and_codecs() -> None:
    async with opened() as bus:
        await bus.publish(POINTS, Point(3))
        await bus.publish(EITHER, None)
        await bus.publish(ANYTHING, {"a": [1, None]})
        await bus.publish(NUMBERS, 12)
        assert (await bus.history(POINTS))[0].payload == Point(3)
        either = (await bus.history(EITHER))[0].payload
        assert_type(either, Order | None)
        assert either is None
        assert (await bus.history(ANYTHING))[0].payload == {"a": [1, None]}
        assert (await bus.history(NUMBERS))[0].payload == 12
        async with bus.subscribe(POINTS, NUMBERS, "plain", since="0-0") as mixed:
            assert_type(mixed, riverbus.Subscription[Any])
            found = [await anext(mixed) for _ in range(2)]
            assert {each.channel: each.payload for each in found} == {"points": Point(3), "numbers": 12}
        async with bus.subscribe("plain") as messages:
            assert_type(await anext_or_none(messages), Message | None)
            await messages.add(NUMBERS, since="0-0")
            number: Any = await anext(messages)
            assert number.payload == 12
            await messages.remove(NUMBERS)
            assert list(messages.positions) == ["plain"]


async def anext_or_none(messages: riverbus.Subscription[Message]) -> Message | None:
    """Nothing has been published to it."""
    return await anext(messages) if messages.is_closed else None


async def test_a_payload_that_is_no_order_is_reported_in_its_place() -> None:
    async with opened() as bus:
        for payload in ('{"number":1,"price":1}', "no JSON", '{"number":"two"}', '{"number":3,"price":1}'):
            await bus.publish("orders", payload)
        async with bus.subscribe(ORDERS, since="0-0") as messages:
            assert (await anext(messages)).payload.number == 1
            for wrong in (b"no JSON", b'{"number":"two"}'):
                with pytest.raises(Undecodable, match="of orders can't be decoded") as caught:
                    await anext(messages)
                assert caught.value.message.payload == wrong
                assert isinstance(caught.value.__cause__, msgspec.DecodeError)
            assert (await anext(messages)).payload.number == 3
        with pytest.raises(Undecodable):
            await bus.history(ORDERS)


async def test_a_payload_of_another_type_is_an_error_for_the_type_checker() -> None:
    async with opened() as bus:
        with pytest.raises(TypeError, match="Expected `object`, got `str`"):
            await bus.publish(ORDERS, "text")
        await bus.publish("orders", Order(1, 1.0).price.hex())
        with pytest.raises(TypeError, match="encode must return str or bytes, got Order"):
            await bus.publish(Channel("orders", encode=lambda order: order, decode=bytes), Order(1, 1.0))


@pytest.mark.parametrize(
    ("kind", "right", "wrong", "place"),
    [
        (Order, Order(7, 9.5), Order("seven", 9.5), "$.number"),
        (Order, Order(7, 9.5), Order(7, float("nan")), "$.price"),
        (Point, Point(1), Point(None), "$.x"),
        (dict[str, list[Point]], {"a": []}, {"a": [Point(1), Point(1.5)]}, "[1].x"),
        (Order | None, None, Point(1), "`number`"),
    ],
)
async def test_the_publisher_of_a_wrong_field_gets_the_error(kind, right, wrong, place) -> None:
    channel = Channel("c", kind)
    async with opened() as bus:
        with pytest.raises(TypeError, match=re.escape(place)):
            await bus.publish(channel, wrong)
        with pytest.raises(TypeError, match=re.escape(place)):
            await bus.publish_many(channel, [right, wrong])
        await bus.publish(channel, right)
        assert [message.payload for message in await bus.history(channel)] == [right]


def test_the_sync_publisher_of_a_wrong_field_gets_the_error() -> None:
    with sync.embedded() as bus:
        with pytest.raises(TypeError, match="Expected `int`, got `str`"):
            bus.publish(ORDERS, Order("seven", 9.5))
        with pytest.raises(TypeError, match="Expected `int`, got `str`"):
            bus.publish_many(ORDERS, [Order(7, 9.5), Order("seven", 9.5)])
        assert bus.length(ORDERS) == 0


def test_a_channel_has_a_type_or_two_functions() -> None:
    for options in ({"encode": str}, {"decode": int}, {"kind": Order, "encode": str, "decode": int}):
        with pytest.raises(TypeError, match="a type, or both encode and decode"):
            Channel("c", **options)
    assert repr(ORDERS) == "Channel('orders')"


def test_a_class_that_msgspec_can_not_read_is_refused_at_once() -> None:
    class Model:
        """As those of pydantic."""

    kinds: tuple[Any, ...] = (Model, dict[str, list[Model]], Model | None)
    for kind in kinds:
        with pytest.raises(TypeError, match="msgspec does not know Model: give the channel encode= and decode="):
            Channel("c", kind)
    Channel("c", dict[str, object])
