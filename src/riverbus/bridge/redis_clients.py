"""Finds the clients that still publish or subscribe at any of Redis' servers.

CLIENT LIST shows each client's last command only. So a publisher is remembered from poll to poll, until its connection
ends or it has published nothing for the whole quiet time.
"""

from __future__ import annotations

from typing import NamedTuple

from riverbus.bridge.collections import CollectionUse
from riverbus.bridge.redis_servers import BRIDGES, NotKnown, Survey, client_list, is_of_servers
from riverbus.client.connection import Connection, encode_command
from riverbus.client.values import ConnectionLost
from riverbus.messages import BusError

PUBLISHING = frozenset({"publish", "spublish", "xadd"})
LISTENING = frozenset({"xread", "xreadgroup"})
PROBLEMS_SHOWN_MAX = 3


class Client(NamedTuple):
    """A connection to Redis that somebody still has to move."""

    address: str
    name: str
    server: str


class StillAtRedis(NamedTuple):
    subscribers: list[Client]
    publishers: list[Client]
    others: int = 0  # clients that do something else, such as reading keys
    problem: str = ""  # why not all clients are known
    listened: int = 0  # if the clients are not known: at least so many channels and patterns have subscribers
    collection_commands: tuple[str, ...] = ()  # in use on hashes, sets, sorted sets or lists
    has_call_counts: bool = True  # False: a server refuses INFO, so some use may be missed

    @property
    def is_nobody(self) -> bool:
        return not (self.subscribers or self.publishers or self.problem or self.collection_commands)


class RedisClients:
    def __init__(self, quiet_s: float) -> None:
        self._quiet_s = quiet_s
        self._published_at: dict[tuple[str, str], float] = {}  # by server and client id
        self._collections = CollectionUse(quiet_s)

    def take(self, survey: Survey, now: float) -> StillAtRedis:
        subscribers, publishers = [], []
        others = 0
        published_at = {id_: at for id_, at in self._published_at.items() if id_[0] not in survey.clients}
        for server, fields in ((server, each) for server, clients in survey.clients.items() for each in clients):
            if is_of_servers(fields):
                continue
            id_, command = (server, fields["id"]), fields.get("cmd", "").partition("|")[0]
            client = Client(fields["addr"], fields.get("name", ""), server)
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
        problem = "; ".join(sorted(survey.problems)[:PROBLEMS_SHOWN_MAX])
        in_use = tuple(self._collections.take(survey, now))
        found = StillAtRedis(subscribers, publishers, others, problem, collection_commands=in_use)
        return found._replace(has_call_counts=survey.calls.keys() >= survey.clients.keys())


async def bridges(connection: Connection) -> set[str]:
    """Names of the bridges that are connected, as far as the user may know them."""
    try:
        names = [fields.get("name", "") for fields in await client_list(connection)]
    except NotKnown:
        return set()
    return {name.removeprefix(BRIDGES) for name in names if name.startswith(BRIDGES)}


async def count_listened(connection: Connection, patterns: tuple[bytes, ...]) -> int:
    """Subscribers on patterns are counted as different patterns. The bridge's own may hide one that is the same."""
    try:
        channels = await connection.call(encode_command(b"PUBSUB", b"CHANNELS"))
        count = await connection.call(encode_command(b"PUBSUB", b"NUMPAT"))
    except (ConnectionLost, BusError):
        return 0
    return len(channels) + max(0, int(count) - len(patterns))
