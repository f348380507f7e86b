"""The queue of one consumer, without a bus."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock

import pytest

from riverbus import MessageId
from riverbus.contrib.channels_queue import ConsumerQueue


async def test_a_take_that_is_cancelled_forgets_no_loss() -> None:
    queue, bus = ConsumerQueue(1, lambda _, payload: payload), AsyncMock()
    for source in ("kept", "one", "two"):
        queue.offer(source, MessageId(1, 0), b"body")
    assert await queue.take(bus, 0) == (b"body", [])
    bus.history.side_effect = [[], asyncio.CancelledError, []]  # both histories have dropped their message
    with pytest.raises(asyncio.CancelledError):
        await queue.take(bus, 0)
    _, losses = await queue.take(bus, 0)
    assert [loss.source for loss in losses] == ["one", "two"]
