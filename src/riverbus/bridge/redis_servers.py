"""Lists the clients of every server that gets Redis' messages: itself, its replicas and theirs, or its cluster's nodes.

The others are reached at the addresses that Redis gives, with the same credentials and TLS settings.
"""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from dataclasses import dataclass, field, replace
from time import monotonic

from riverbus.client.address import Address
from riverbus.client.connection import Connection, encode_command
from riverbus.client.dialer import SocketDialer
from riverbus.client.values import ConnectionLost, Refused
from riverbus.messages import BusError

ASKED_AT_ONCE = 16
BRIDGES = "riverbus-bridge:"  # the names of all bridges' connections begin with this
_REPLICA = re.compile(r"^slave\d+:ip=([^,]*),port=(\d+)", re.MULTILINE)
_CALLS = re.compile(r"^cmdstat_([^:]+):calls=(\d+)", re.MULTILINE)
_WRONG_ADDRESS = "a replica is not at the address that it announces: set replica-announce-ip and replica-announce-port"

Host = tuple[str, int]
Fields = dict[str, str]  # a line of CLIENT LIST


class NotKnown(Exception):
    """A server does not list its clients, or which other servers there are."""


_FAILURES = (NotKnown, ConnectionError, TimeoutError, ConnectionLost, BusError)


@dataclass
class Survey:
    """It is complete if there are no `problems`."""

    clients: dict[str, list[Fields]] = field(default_factory=dict)  # by server
    calls: dict[str, dict[str, int]] = field(default_factory=dict)  # by server that allows INFO, and command
    problems: list[str] = field(default_factory=list)
    cost_s: float = 0.0  # of the slowest CLIENT LIST

    def on_failure(self, server: str, error: Exception) -> None:
        self.problems.append(f"{server}: {str(error).removeprefix(f'{server}: ')}")


class RedisServers:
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
                raise NotKnown("a server has no address")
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
        """Adds a server's clients and calls to `found`. Returns its replicas, unless CLUSTER NODES lists them."""
        begun_at = monotonic()
        clients = found.clients[connection.node] = await client_list(connection)
        found.cost_s = max(found.cost_s, monotonic() - begun_at)
        with suppress(NotKnown):
            counts = _CALLS.findall(await _text(connection, "INFO commandstats"))
            found.calls[connection.node] = {name: int(count) for name, count in counts}
        links = sum("S" in client.get("flags", "") for client in clients)
        if self._is_cluster or not links:
            return set()
        replicas = {(host, int(port)) for host, port in _REPLICA.findall(await _text(connection, "INFO replication"))}
        if len(replicas) < links:
            raise NotKnown(_WRONG_ADDRESS)
        return replicas


async def client_list(connection: Connection) -> list[Fields]:
    """Raises NotKnown if the user may not ask."""
    lines = (await _text(connection, "CLIENT LIST")).splitlines()
    return [dict(word.partition("=")[::2] for word in line.split(" ")) for line in lines]


def is_of_servers(fields: Fields) -> bool:
    """A bridge, a replica (flag S), a master (M), or a Sentinel."""
    name = fields.get("name", "")
    return name.startswith((BRIDGES, "sentinel-")) or not {"S", "M"}.isdisjoint(fields.get("flags", ""))


def cluster_nodes(text: str) -> list[Host]:
    """The other nodes in a reply to CLUSTER NODES, whose lines begin `id ip:port@port[,hostname] flags`."""
    hosts = []
    for line in text.splitlines():
        fields = re.match(r"\S+ ([^\s@]*):(\d+)(?:@\d+)?,?([^\s,]*)\S* (\S+)", line)
        if fields is None:
            raise NotKnown(f"CLUSTER NODES has an unknown form: {line!r}")
        ip, port, hostname, flags = fields.groups()
        if "myself" not in flags:
            hosts.append((hostname or ip, int(port)))
    return hosts


async def is_redis_cluster(connection: Connection) -> bool:
    return bool((await connection.call(encode_command(b"HELLO")))[b"mode"] == b"cluster")


async def _is_cluster(connection: Connection) -> bool:
    """Riverbus calls itself standalone. It shows by knowing the arity of its own command, which takes no permission."""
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
