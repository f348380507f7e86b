"""How fast are three nodes beside a peer whose acknowledgement promises as much?

Application loads run at the leader, against a Valkey primary with two replicas and `appendfsync always`. There each
request ends with WAITAOF in the same pipeline, so it counts once two of three disks have it. Durability `memory` runs
against JetStream R3 without fsync. "The same promise" in docs/benchmarks/README.md says what still differs.
"""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from benchmarks import application_loads as loads
from benchmarks.applications import MULTI, QUEUE, ROOMS, SCRIPTS, SET, TOKENS, Case, compare
from benchmarks.harness import Budget, Row
from benchmarks.peers import CHANNEL, NATS, VALKEY_SYNCED, riverbus_nodes

MEMORY_RULE = f'[[channel]]\nmatch = "{CHANNEL}.*"\ndurability = "memory"\n'


def with_waitaof(load: loads.Traffic) -> loads.Traffic:
    """Returns the load with requests that wait for the fsync of Valkey's primary and of one replica.

    WAITAOF asks the replicas once. They answer before their fsync, and unasked only once a second. With a WAIT before
    it, they are asked twice, and read the second question after the fsync.
    """
    return replace(load, commands=(*load.commands, "WAIT 1 0", "WAITAOF 1 1 0"), synced_replicas=1)


def _against_valkey(text: str, load: loads.Traffic, unit: str = "requests/s") -> Case:
    return Case(
        f"{text}, at the leader of 3 nodes",
        loads.at_leader(load),
        aim=1,
        peer=VALKEY_SYNCED,
        start=partial(riverbus_nodes, ""),
        peer_load=with_waitaof(load),
        unit=unit,
    )


CASES = {
    "set": _against_valkey(SET, loads.SET),
    "set-lone": _against_valkey("1 client sets expiring keys, one at a time", replace(loads.SET, writers=1)),
    "tokens": _against_valkey(TOKENS, loads.TOKENS, "messages/s"),
    "multi": _against_valkey(MULTI, loads.MULTI),
    "scripts": _against_valkey(SCRIPTS, loads.SCRIPTS, "messages/s"),
    "queue": _against_valkey(f"50 clients run {QUEUE}", loads.QUEUE),
    "rooms-memory": Case(
        f"{ROOMS}, on 3 nodes that acknowledge before syncing (durability `memory`)",
        loads.ROOMS,
        aim=1,
        peer=NATS,
        start=partial(riverbus_nodes, MEMORY_RULE),
    ),
}


def measure(budget: Budget) -> list[Row]:
    return [replace(compare(key, case, budget), benchmark="same_promise") for key, case in CASES.items()]
