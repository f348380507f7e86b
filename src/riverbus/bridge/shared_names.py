"""Finds names that are both a stream and a channel at Redis, and would be one log at Riverbus.

It samples the channels that the bridge hears. Without the right to TYPE, it knows only the streams that are mirrored.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Container
from contextlib import suppress
from fnmatch import fnmatchcase
from typing import Any

from riverbus.client.bus import Bus
from riverbus.client.connection import Connection, encode_command
from riverbus.messages import BusError

SAMPLED_MAX = 256  # channels between two checks
SHOWN_MAX = 5
RULES_S = 1.0  # a Riverbus that does not answer must not hold up the polls of Redis


class SharedNames:
    def __init__(self, bus: Bus) -> None:
        self.found: list[bytes] = []
        self._bus = bus
        self._heard: set[bytes] = set()
        self._rules: list[dict[bytes, Any]] = []

    def on_message(self, channel: bytes) -> None:
        if len(self._heard) < SAMPLED_MAX:
            self._heard.add(channel)

    async def check(self, redis: Connection, mirrored: Container[bytes]) -> None:
        heard, self._heard = list(self._heard), set()
        asked = (redis.call(encode_command(b"TYPE", name)) for name in heard)
        types = await asyncio.gather(*asked, return_exceptions=True)
        names = {name for name, type_ in zip(heard, types, strict=True) if type_ == b"stream" or name in mirrored}
        if names or self.found:
            with suppress(BusError, TimeoutError):
                async with asyncio.timeout(RULES_S):
                    self._rules = await self._bus.execute("BUS.RULE", "LIST", is_read=True)
            self.found = sorted(self._undecided(names.union(self.found)))[:SHOWN_MAX]

    def _undecided(self, names: set[bytes]) -> set[bytes]:
        """Those whose rule does not say `streams`."""
        found: set[bytes] = set()
        for rule in self._rules:
            pattern = re.sub(rb"\\([*?[\\])|\\", _escaped, rule[b"pattern"].replace(b"[^", b"[!"))
            matching = {name for name in names if fnmatchcase(name, pattern)}
            names = names - matching
            if b"streams" not in rule:
                found |= matching
        return found | names


def _escaped(escape: re.Match[bytes]) -> bytes:
    """fnmatch has brackets where Redis' patterns have a backslash."""
    return b"[%b]" % escape[1] if escape[1] else b""
