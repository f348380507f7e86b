"""How fast are three nodes beside a peer whose acknowledgement promises as much?

Application loads run at the leader, against a Valkey primary with two replicas and `appendfsync always`. There each
request ends with WAITAOF in the same pipeline, so it counts once two of three disks have it. Durability `memory` runs
against JetStream R3 without fsync. "The same promise" in docs/benchmarks/README.md says what still differs.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from benchmarks import application_loads as loads
from benchmarks.applications import Case, compare
from benchmarks.harness import Budget, Row
from benchmarks.peers import CHANNEL, NATS, VALKEY_SYNCED, riverbus_nodes

MEMORY_RULE = f'[[channel]]\nmatch = "{CHANNEL}.*"\ndurability = "memory"\n'


def with_waitaof(load: loads.Traffic) -> loads.Traffic:
    """Returns the load with requests that wait for the fsync of Valkey's primary and of one replica.

    WAITAOF asks the replicas once. They answer before their fsync, and unasked only once a second. With a WAIT before
    it, they are asked twice, and read the second question after the fsync.
    """
    return replace(load, commands=(*load.commands, "WAIT 1 0", "WAITAOF 1 1 0"), synced_replicas=1)


def _against_valkey(text: str, load: loads.Traffic) -> Case:
    return Case(
        f"3 nodes, at the leader: {text}",
        loads.at_leader(load),
        aim=1,
        peer=VALKEY_SYNCED,
        start=partial(riverbus_nodes, ""),
        peer_load=with_waitaof(load),
    )


CASES = {
    "set": _against_valkey("SET EX, 50 clients", loads.SET),
    "set-lone": _against_valkey("SET EX, 1 client", replace(loads.SET, writers=1)),
    "tokens": _against_valkey("XADD and EXPIRE to blocked readers", loads.TOKENS),
    "multi": _against_valkey("MULTI of four writes", loads.MULTI),
    "scripts": _against_valkey("a script of XADD, EXPIRE and PUBLISH", loads.SCRIPTS),
    "queue": _against_valkey("a queue's script of 10 calls", loads.QUEUE),
    "rooms-memory": Case(
        "3 nodes, rooms of durability memory", loads.ROOMS, aim=1, peer=NATS, start=partial(riverbus_nodes, MEMORY_RULE)
    ),
}


def measure(budget: Budget) -> list[Row]:
    return [replace(compare(case, budget), benchmark="same_promise") for case in CASES.values()]
