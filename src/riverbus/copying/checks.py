"""Checks that two servers can be the sides of a copy."""

from __future__ import annotations

from riverbus.client.values import Refused
from riverbus.copying.server import SLOTS, Server, Stopped

_WANTED = "must be a Redis or Valkey with all keys in one shard, or Riverbus"


async def check_sides(source: Server, target: Server) -> None:
    """Raises Stopped unless the sides are two servers, each with all of its keys."""
    await _check_mode(source)
    await check_target(target)
    if source.facts.get("master_link_status") == "down":
        raise Stopped(f"{source} must have current data, but is a replica that has lost its master")
    if await _are_same(source, target):
        raise Stopped(f"{source} and {target} must be different servers, but are the same")


async def check_target(target: Server) -> None:
    await _check_mode(target)
    if target.is_replica:
        raise Stopped(f"{target} must be a master, not a replica")


async def _check_mode(server: Server) -> None:
    if server.is_riverbus and server.is_replica:  # a node calls itself a replica while it cannot deliver
        raise Stopped(f"{server} has no quorum, or cannot serve for another reason: run riverbus doctor there")
    if server.mode == "cluster":
        await _check_one_shard(server)
    elif server.mode != "standalone":
        raise Stopped(f"{server} {_WANTED}, not a Redis {server.mode.title()}")


async def _check_one_shard(server: Server) -> None:
    ranges = await server.require(b"CLUSTER", b"SLOTS")
    masters = {tuple(master[:2]) for _, _, master, *_ in ranges}
    if len(masters) > 1:
        raise Stopped(f"{server} {_WANTED}, not a Redis Cluster of {len(masters)} shards")
    slots = sum(last - first + 1 for first, last, *_ in ranges)
    if slots != SLOTS:
        raise Stopped(f"{server} {_WANTED}, not a Redis Cluster that serves {slots:,} of {SLOTS:,} slots")
    [probe] = await server.ask([(b"EXISTS", server.client_name.encode())])
    if isinstance(probe, Refused) and probe.code == "MOVED":
        raise Stopped(f"{server} must be the master of its cluster, which is {probe.reason.split()[-1]}")


async def _are_same(source: Server, target: Server) -> bool:
    if source.is_riverbus and target.is_riverbus:  # each node lists the clients of all
        return any(client.get("name") == source.client_name for client in await target.clients() or [])
    return source.identity == target.identity
