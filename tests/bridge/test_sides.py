"""What the bridge gives the client at once is one command: of two, the first may be sent again behind the second."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from riverbus.bridge.sides import RiverbusSide
from riverbus.bridge.verdict import Direction
from riverbus.limits import PUBLISH_RUN_BYTES_MAX, PUBLISH_RUN_MESSAGES_MAX
from riverbus.messages import ID_MIN, MessageId
from tests.kit.waiting import until


@pytest.mark.parametrize(("size", "count"), [(1, 3000), (100, 3000), (PUBLISH_RUN_BYTES_MAX + 1, 3)])
async def test_a_channel_has_one_command_under_way(size: int, count: int) -> None:
    runs: list[list[bytes]] = []

    async def publish_many(channel: bytes, payloads: list[bytes]) -> list[MessageId]:
        runs.append(payloads)
        return [ID_MIN] * len(payloads)

    payloads = [b"%*d" % (size, number) for number in range(count)]
    bus: Any = SimpleNamespace(publish_many=publish_many)
    nobody: Any = None
    side = RiverbusSide(nobody, (b"*",), Direction(), nobody, bus)
    for payload in payloads:
        side.send(side.direction.echoes.expect(b"news", payload, 0.0))
    side.activate()
    await until(lambda: sum(map(len, runs)) == count, "all are published")
    assert [payload for run in runs for payload in run] == payloads
    assert all(len(run) <= PUBLISH_RUN_MESSAGES_MAX for run in runs)
    assert all(len(run) == 1 or sum(map(len, run)) <= PUBLISH_RUN_BYTES_MAX for run in runs)
