"""Starts the durable offset of a subscriber that will move, while its old process still reads from Redis.

Riverbus remembers a `durable:` name (docs/use/durable-subscriptions.md). So the name can subscribe now, for a moment.
The subscriber that comes under that name later gets everything since.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import NamedTuple

from riverbus.bridge.lock import Lock
from riverbus.client.address import Address
from riverbus.client.connection import encode_command
from riverbus.client.dialer import AnyNodeDialer
from riverbus.client.values import Unreachable


class Mover(NamedTuple):
    name: str
    target: str  # a channel, or a pattern

    @property
    def is_pattern(self) -> bool:
        return any(letter in self.target for letter in "*?[")


def parse_mover(text: str) -> Mover:
    """`durable:billing=orders.*`. Raises ValueError."""
    name, equals, target = text.partition("=")
    if not (equals and target and re.fullmatch(r"durable:[!-~]{1,128}", name)):  # as Redis' names: no spaces
        raise ValueError(f"{text!r} is not durable:NAME=CHANNEL or durable:NAME=PATTERN")
    return Mover(name, target)


async def prepare(riverbus: Address, bridge: str, movers: list[Mover]) -> None:
    """Raises Unreachable if no bridge is at work: then the subscriber would miss what is published at Redis."""
    lock = Lock(AnyNodeDialer(riverbus), bridge, "")
    try:
        if not await lock.is_held(bridge):
            raise Unreachable("no bridge is at work: start one first, and leave it running")
    finally:
        lock.close()
    for mover in movers:
        connection = await AnyNodeDialer(replace(riverbus, client_name=mover.name)).dial()
        try:
            command = b"PSUBSCRIBE" if mover.is_pattern else b"SUBSCRIBE"
            await connection.call(encode_command(command, mover.target.encode("utf-8", "surrogateescape")))
        finally:
            connection.close("the name is prepared")
