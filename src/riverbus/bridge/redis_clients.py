"""Finds the clients that still publish or subscribe at any of Redis' servers.

CLIENT LIST shows each client's last command only. So a publisher is remembered from poll to poll, until its connection
ends or it has published nothing for the whole quiet time.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from riverbus.bridge.redis_servers import BRIDGES, Fields, NotKnown, Survey, client_list, is_of_servers
from riverbus.client.connection import Connection, encode_command
from riverbus.client.values import ConnectionLost
from riverbus.messages import BusError

PUBLISHING = frozenset({"publish", "spublish", "xadd"})
LISTENING = frozenset({"xread", "xreadgroup"})
PROBLEMS_SHOWN_MAX = 3
# The commands of any Redis, whether or not Riverbus has them. Geo commands work on sorted sets.
_ON_COLLECTIONS = re.compile(
    r"h(?!ello|ost:|otkeys)[a-z]+|b?z[a-z]+|geo\w+|sort(_ro)?"
    r"|s(add|card|diff\w*|inter\w*|m?ismember|members|move|pop|randmember|rem|scan|union\w*)"
    r"|b?[lr](m?pop|pushx?|poplpush|move\w*)|l(index|insert|len|pos|range|rem|set|trim)"
)
_OPAQUE = ("eval", "fcall", "exec")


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


class CollectionUse:
    """Finds out whether hashes, sets, sorted sets or lists are in use at Redis. The bridge does not move them.

    INFO commandstats counts the calls of all databases, also those of scripts and of connections that have ended. A
    client that is blocked makes no calls, but CLIENT LIST shows it. Calls before the first poll may be recent, so they
    count too.

    Where INFO is refused, each client's last command has to do. A script or a transaction then counts as use.
    """

    def __init__(self, quiet_s: float) -> None:
        self._quiet_s = quiet_s
        self._calls: dict[str, dict[str, int]] = {}  # by server and command
        self._used_at: dict[str, float] = {}

    def take(self, survey: Survey, now: float) -> list[str]:
        """The commands on these types that were used within the quiet time."""
        used: set[str] = set()
        for server, calls in survey.calls.items():
            used.update(name for name, _ in calls.items() ^ self._calls.get(server, {}).items())
        self._calls |= survey.calls
        for clients in survey.clients.values():
            used.update(client.get("cmd", "") for client in clients if "b" in client.get("flags", ""))
        self._used_at |= dict.fromkeys(filter(_ON_COLLECTIONS.fullmatch, used), now)
        for server in survey.clients.keys() - survey.calls.keys():
            self._take_last_commands(survey.clients[server], now)
        return sorted(name.upper() for name, at in self._used_at.items() if now - at <= self._quiet_s)

    def _take_last_commands(self, clients: list[Fields], now: float) -> None:
        for client in clients:
            name = client.get("cmd", "")
            if (_ON_COLLECTIONS.fullmatch(name) or name.startswith(_OPAQUE)) and not is_of_servers(client):
                at = now - int(client["idle"])
                self._used_at[name] = max(at, self._used_at.get(name, at))
