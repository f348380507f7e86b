"""All checks for a server that speaks RESP, one after the other."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from riverbus.client.address import Address
from riverbus.conformance.redis.connection import connection, errors
from riverbus.conformance.redis.groups import groups
from riverbus.conformance.redis.keys import collections, events, keys, transactions
from riverbus.conformance.redis.kinds import alone, durability
from riverbus.conformance.redis.pubsub import pubsub, sharded
from riverbus.conformance.redis.server import Server, facts_of
from riverbus.conformance.redis.streams import streams
from riverbus.conformance.verdicts import Result

GROUPS = (
    connection,
    pubsub,
    sharded,
    streams,
    groups,
    keys,
    collections,
    transactions,
    events,
    errors,
    alone,
    durability,
)


def check_redis(address: Address, may_configure: bool, is_wanted: Callable[[str, str], bool]) -> Iterator[Result]:
    """`is_wanted(group, name)` chooses checks. Raises Unreachable."""
    facts = facts_of(address)
    for group in GROUPS:
        for check in group.checks:
            if is_wanted(group.name, check.name):
                yield check.run(Server(address, facts, may_configure))
