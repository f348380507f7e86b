"""Finds the clients that still publish, subscribe or use keys at any of Redis' servers, and counts its keys.

CLIENT LIST shows each client's last command only. So a publisher is remembered from poll to poll, until its connection
ends or it has published nothing for the whole quiet time.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import NamedTuple

from riverbus.client.address import Address
from riverbus.client.connection import Connection, encode_command
from riverbus.client.dialer import SocketDialer
from riverbus.client.values import ConnectionLost, Refused
from riverbus.messages import BusError

ASKED_AT_ONCE = 16
BRIDGES = "riverbus-bridge:"  # the names of all bridges' connections begin with this
_REPLICA = re.compile(r"^slave\d+:ip=([^,]*),port=(\d+)", re.MULTILINE)
_CALLS = re.compile(r"^cmdstat_([^:]+):calls=(\d+)", re.MULTILINE)
_KEYS = re.compile(r"^db\d+:keys=(\d+)", re.MULTILINE)
_WRONG_ADDRESS = "a replica is not at the address that it announces: set replica-announce-ip and replica-announce-port"

Host = tuple[str, int]
Fields = dict[str, str]  # a line of CLIENT LIST
PUBLISHING = frozenset({"publish", "spublish", "xadd"})
LISTENING = frozenset({"xread", "xreadgroup"})
PROBLEMS_SHOWN_MAX = 3
# The commands of any Redis, whether or not Riverbus has them. Geo commands work on sorted sets.
_ON_COLLECTIONS = re.compile(
    r"h(?!ello|ost:|otkeys)[a-z]+|b?z[a-z]+|geo\w+|sort(_ro)?"
    r"|s(add|card|diff\w*|inter\w*|m?ismember|members|move|pop|randmember|rem|scan|union\w*)"
    r"|b?[lr](m?pop|pushx?|poplpush|move\w*)|l(index|insert|len|pos|range|rem|set|trim)"
)
# Strings, bitmaps, HyperLogLogs, changes to keys of any type, and modules. Monitors send TYPE, SCAN and TTL too.
_ON_OTHER_KEYS = re.compile(
    r"[mp]?[gs]et\w*|(in|de)cr\w*|append|strlen|substr|lcs|bit\w+|pf(add|count|merge)"
    r"|del\w*|unlink|exists|touch|p?expire(at)?|persist|rename(nx)?|copy|move|restore|(?!bus\.)\w+\.\w+"
)
_OPAQUE = ("eval", "fcall", "exec")


class NotKnown(Exception):
    """A server does not list its clients, or which other servers there are."""


_FAILURES = (NotKnown, ConnectionError, TimeoutError, ConnectionLost, BusError)


@dataclass
class Survey:
    """The clients and the counts of calls that one poll has found at Redis' servers.

    It is complete if there are no `problems`.
    """

    clients: dict[str, list[Fields]] = field(default_factory=dict)  # by server
    calls: dict[str, dict[str, int]] = field(default_factory=dict)  # by server that allows INFO, and command
    keys: int | None = None  # of all databases; None if INFO is refused
    problems: list[str] = field(default_factory=list)
    cost_s: float = 0.0  # of the slowest CLIENT LIST

    def each_client(self) -> list[tuple[str, Fields]]:
        """Returns each client once, with its server.

        Every node of a Riverbus lists the whole cluster's clients. Their server is then the address that they dialed.
        """
        found: dict[tuple[str, str, str], tuple[str, Fields]] = {}
        for server, clients in self.clients.items():
            for fields in clients:
                dialed = fields.get("laddr", server)
                identity = fields.get("id", ""), fields.get("addr", ""), dialed
                found[identity] = dialed if identity in found else server, fields
        return list(found.values())

    def on_failure(self, server: str, error: Exception) -> None:
        self.problems.append(f"{server}: {str(error).removeprefix(f'{server}: ')}")


class RedisServers:
    """Lists the clients of every server that gets Redis' messages.

    These are Redis itself, its replicas and theirs, or its cluster's nodes. The others are reached at the addresses
    that Redis gives, with the same credentials and TLS settings.
    """

    def __init__(self, address: Address) -> None:
        self._address = address
        self._is_cluster: bool | None = None
        self._replicas: set[Host] = set()  # a master stops listing one whose link is down, but it keeps its clients

    async def survey(self, first: Connection) -> Survey:
        found = Survey()
        listed: set[Host] = set()
        try:
            if self._is_cluster is None:
                self._is_cluster = await _is_cluster(first)
            listed.update(await self._ask(first, found))
            if self._is_cluster:
                listed.update(cluster_nodes(await _text(first, "CLUSTER NODES")))
        except _FAILURES as error:
            found.on_failure(first.node, error)
        asked: set[Host] = set()
        while hosts := sorted(listed - asked or self._replicas - asked)[:ASKED_AT_ONCE]:
            asked.update(hosts)
            listed.update(*await asyncio.gather(*(self._visit(host, host in listed, found) for host in hosts)))
        return found

    async def _visit(self, host: Host, is_listed: bool, found: Survey) -> set[Host]:
        """Asks another server. A former replica that has ended or was promoted is forgotten."""
        connection = None
        self._replicas.discard(host)
        try:
            if not all(host):
                raise NotKnown(
                    "a server has no address in Redis' list of its nodes: check CLUSTER NODES or INFO replication there"
                )
            connection = await SocketDialer(replace(self._address, hosts=(host,))).dial(lambda _: None)
            if not self._is_cluster:
                if (await connection.call(encode_command(b"HELLO")))[b"role"] == b"master":
                    raise NotKnown(_WRONG_ADDRESS)
                self._replicas.add(host)
            return await self._ask(connection, found)
        except _FAILURES as error:
            if is_listed or host in self._replicas:
                found.on_failure(f"{host[0]}:{host[1]}", error)
            return set()
        finally:
            if connection is not None:
                connection.close("its clients are listed")

    async def _ask(self, connection: Connection, found: Survey) -> set[Host]:
        """Adds a server's clients, calls and keys to `found`. Returns its replicas, unless CLUSTER NODES lists them."""
        begun_at = monotonic()
        clients = found.clients[connection.node] = await client_list(connection)
        found.cost_s = max(found.cost_s, monotonic() - begun_at)
        with suppress(NotKnown):
            counts = _CALLS.findall(await _text(connection, "INFO commandstats"))
            found.calls[connection.node] = {name: int(count) for name, count in counts}
            _count_keys(await _text(connection, "INFO"), found)
        links = sum("S" in client.get("flags", "") for client in clients)
        if self._is_cluster or not links:
            return set()
        replicas = {(host, int(port)) for host, port in _REPLICA.findall(await _text(connection, "INFO replication"))}
        if len(replicas) < links:
            raise NotKnown(_WRONG_ADDRESS)
        return replicas


def _count_keys(info: str, found: Survey) -> None:
    """Adds a server's keys. Only the masters of a Redis Cluster have others than the first server."""
    lines = info.splitlines()
    if found.keys is None or ("cluster_enabled:1" in lines and "role:master" in lines):
        found.keys = (found.keys or 0) + sum(map(int, _KEYS.findall(info)))


async def client_list(connection: Connection) -> list[Fields]:
    """Returns the fields of each client in CLIENT LIST. Raises NotKnown if the user may not ask."""
    lines = (await _text(connection, "CLIENT LIST")).splitlines()
    return [dict(word.partition("=")[::2] for word in line.split(" ")) for line in lines]


def is_of_servers(fields: Fields) -> bool:
    """True if a line of CLIENT LIST is a bridge, a replica (flag S), a master (M), or a Sentinel."""
    name = fields.get("name", "")
    return name.startswith((BRIDGES, "sentinel-")) or not {"S", "M"}.isdisjoint(fields.get("flags", ""))


def cluster_nodes(text: str) -> list[Host]:
    """The other nodes in a reply to CLUSTER NODES, whose lines begin `id ip:port@port[,hostname] flags`."""
    hosts = []
    for line in text.splitlines():
        fields = re.match(r"\S+ ([^\s@]*):(\d+)(?:@\d+)?,?([^\s,]*)\S* (\S+)", line)
        if fields is None:
            raise NotKnown(
                f"CLUSTER NODES has an unknown form: {line!r}. Check each node's clients yourself, with CLIENT LIST"
            )
        ip, port, hostname, flags = fields.groups()
        if "myself" not in flags:
            hosts.append((hostname or ip, int(port)))
    return hosts


async def is_redis_cluster(connection: Connection) -> bool:
    return bool((await connection.call(encode_command(b"HELLO")))[b"mode"] == b"cluster")


async def _is_cluster(connection: Connection) -> bool:
    """True if the server is a node of a Redis Cluster, or of Riverbus.

    Riverbus calls itself standalone. It shows by knowing the arity of its own command, which takes no permission.
    """
    try:
        await connection.call(encode_command(b"BUS.PUBLISHRUN"))
    except Refused as error:
        if "wrong number of arguments" in str(error):
            return True
    return await is_redis_cluster(connection)


async def _text(connection: Connection, command: str) -> str:
    try:
        reply: bytes = await connection.call(encode_command(*command.encode().split()))
    except Refused as error:
        raise NotKnown(f"{command} is refused: {error}") from None
    return reply.decode(errors="replace")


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
    key_commands: tuple[str, ...] = ()  # in use on any keys but streams
    keys: int | None = None  # that are not mirrored; None if they can't be counted

    @property
    def is_nobody(self) -> bool:
        return not (self.subscribers or self.publishers or self.problem or self.key_commands)


class RedisClients:
    def __init__(self, quiet_s: float) -> None:
        self._quiet_s = quiet_s
        self._published_at: dict[tuple[str, str], float] = {}  # by server and client id
        self.key_use = KeyUse(quiet_s)

    def take(self, survey: Survey, now: float) -> StillAtRedis:
        subscribers, publishers = [], []
        others = 0
        published_at = {
            id_: at
            for id_, at in self._published_at.items()
            if id_[0] not in survey.clients and at > now - self._quiet_s
        }
        for server, fields in survey.each_client():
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
        in_use = tuple(self.key_use.take(survey, now))
        return StillAtRedis(
            subscribers,
            publishers,
            others,
            problem,
            collection_commands=tuple(name for name in in_use if _may_use_collections(name.lower())),
            has_call_counts=survey.calls.keys() >= survey.clients.keys(),
            key_commands=in_use,
            keys=survey.keys,
        )


async def bridges(connection: Connection) -> set[str]:
    """Names of the bridges that are connected, as far as the user may know them."""
    try:
        names = [fields.get("name", "") for fields in await client_list(connection)]
    except NotKnown:
        return set()
    return {name.removeprefix(BRIDGES) for name in names if name.startswith(BRIDGES)}


async def count_listened(connection: Connection, patterns: tuple[bytes, ...]) -> int:
    """Counts the channels and patterns with subscribers, without the bridge's patterns.

    Returns 0 on an error. Redis counts only distinct patterns, so one of the bridge's may hide the same one of a
    client.
    """
    try:
        channels = await connection.call(encode_command(b"PUBSUB", b"CHANNELS"))
        count = await connection.call(encode_command(b"PUBSUB", b"NUMPAT"))
    except ConnectionLost, BusError:
        return 0
    return len(channels) + max(0, int(count) - len(patterns))


def _may_use_collections(command: str) -> bool:
    return bool(_ON_COLLECTIONS.fullmatch(command)) or command.startswith(_OPAQUE)


def _uses_keys(command: str) -> bool:
    return bool(_ON_COLLECTIONS.fullmatch(command) or _ON_OTHER_KEYS.fullmatch(command))


class KeyUse:
    """Finds out whether keys other than streams are in use at Redis. The bridge does not move them.

    INFO commandstats counts the calls of all databases, also those of scripts and of connections that have ended. A
    client that is blocked makes no calls, but CLIENT LIST shows it. Calls before the first poll may be recent, so they
    count too.

    Where INFO is refused, each client's last command has to do. A script or a transaction then counts as use.
    """

    def __init__(self, quiet_s: float) -> None:
        self._quiet_s = quiet_s
        self._calls: dict[str, dict[str, int]] = {}  # by server and command
        self._used_at: dict[str, float] = {}
        self._own_calls: list[tuple[str, str]] = []  # server and command

    def on_own_call(self, server: str, command: str) -> None:
        """Notes a call of the bridge itself, which is no use."""
        self._own_calls.append((server, command))

    def _discount_own_calls(self, survey: Survey) -> None:
        """Takes each own call as known once a survey has counted it. One that was under way may not have."""
        for server, command in list(self._own_calls):
            known = self._calls.setdefault(server, {})
            if survey.calls.get(server, {}).get(command, 0) > known.get(command, 0):
                known[command] = known.get(command, 0) + 1
                self._own_calls.remove((server, command))

    def take(self, survey: Survey, now: float) -> list[str]:
        """The commands on such keys that were used within the quiet time."""
        self._discount_own_calls(survey)
        used: set[str] = set()
        for server, calls in survey.calls.items():
            used.update(name for name, _ in calls.items() ^ self._calls.get(server, {}).items())
        self._calls |= survey.calls
        for clients in survey.clients.values():
            used.update(client.get("cmd", "") for client in clients if "b" in client.get("flags", ""))
        self._used_at |= dict.fromkeys(filter(_uses_keys, used), now)
        for server in survey.clients.keys() - survey.calls.keys():
            self._take_last_commands(survey.clients[server], now)
        return sorted(name.upper() for name, at in self._used_at.items() if now - at <= self._quiet_s)

    def _take_last_commands(self, clients: list[Fields], now: float) -> None:
        for client in clients:
            name = client.get("cmd", "")
            if (_uses_keys(name) or name.startswith(_OPAQUE)) and not is_of_servers(client):
                at = now - int(client["idle"])
                self._used_at[name] = max(at, self._used_at.get(name, at))
