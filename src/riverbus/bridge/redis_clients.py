"""Asks Redis which of its clients still publish or subscribe there.

CLIENT LIST shows each client's last command only. So a publisher is remembered from look to look, until its connection
ends or it has published nothing for the whole quiet time.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from riverbus.client.connection import Connection, encode_command
from riverbus.client.nouns import Refused

PUBLISHING = frozenset({"publish", "spublish", "xadd"})
LISTENING = frozenset({"xread", "xreadgroup"})
BRIDGES = "riverbus-bridge:"  # the names of all bridges' connections begin with this


class Client(NamedTuple):
    """A connection to Redis that somebody still has to move."""

    address: str
    name: str


class StillAtRedis(NamedTuple):
    subscribers: list[Client]
    publishers: list[Client]
    others: int = 0  # clients that do something else, such as reading keys
    problem: str = ""  # why the clients are not known
    listened: int = 0  # if the clients are not known: at least so many channels and patterns have subscribers

    @property
    def is_nobody(self) -> bool:
        return not (self.subscribers or self.publishers or self.problem)


class RedisClients:
    def __init__(self, quiet_s: float) -> None:
        self._quiet_s = quiet_s
        self._published_at: dict[str, float] = {}  # by the client's id

    async def take(self, connection: Connection, patterns: tuple[bytes, ...], now: float) -> StillAtRedis:
        """`patterns` are the bridge's own subscriptions on this connection."""
        try:
            text = await connection.call(encode_command(b"CLIENT", b"LIST"))
        except Refused as error:
            listened = await _count_listened(connection, patterns)
            return StillAtRedis([], [], problem=f"CLIENT LIST is refused: {error}", listened=listened)
        subscribers, publishers = [], []
        others = 0
        published_at: dict[str, float] = {}
        for fields in _parse(text):
            if _is_of_servers(fields):
                continue
            id_, command = fields["id"], fields.get("cmd", "").partition("|")[0]
            client = Client(fields["addr"], fields.get("name", ""))
            is_listening = command in LISTENING or any(int(fields.get(kind, 0)) for kind in ("sub", "psub", "ssub"))
            last = now - int(fields["idle"]) if command in PUBLISHING else self._published_at.get(id_, float("-inf"))
            if is_listening:
                subscribers.append(client)
            if last > now - self._quiet_s:
                published_at[id_] = last
                publishers.append(client)
            elif not is_listening:
                others += 1
        self._published_at = published_at
        return StillAtRedis(subscribers, publishers, others)


async def bridges(connection: Connection) -> set[str]:
    """Names of the bridges that are connected, as far as the user may know them."""
    try:
        names = [fields.get("name", "") for fields in _parse(await connection.call(encode_command(b"CLIENT", b"LIST")))]
    except Refused:
        return set()
    return {name.removeprefix(BRIDGES) for name in names if name.startswith(BRIDGES)}


def _parse(text: bytes) -> Iterator[dict[str, str]]:
    """The fields of each client."""
    for line in text.decode(errors="replace").splitlines():
        yield dict(field.partition("=")[::2] for field in line.split(" "))


def _is_of_servers(fields: dict[str, str]) -> bool:
    """A bridge, a replica (flag S), a master (M), or a Sentinel."""
    name = fields.get("name", "")
    return name.startswith((BRIDGES, "sentinel-")) or not {"S", "M"}.isdisjoint(fields.get("flags", ""))


async def _count_listened(connection: Connection, patterns: tuple[bytes, ...]) -> int:
    """Subscribers on patterns are counted as different patterns. The bridge's own may hide one that is the same."""
    try:
        channels = await connection.call(encode_command(b"PUBSUB", b"CHANNELS"))
        count = await connection.call(encode_command(b"PUBSUB", b"NUMPAT"))
    except Refused:
        return 0
    return len(channels) + max(0, int(count) - len(patterns))
