"""The facts of a healthy cluster of three nodes under load, to plant troubles in."""

from __future__ import annotations

import msgspec

from riverbus.console.facts import Facts, Held, Machine, RecentActivity
from riverbus.core.local.groups import GroupReport
from riverbus.core.model.rules import ChannelRule
from riverbus.core.sessions.clients import Busiest, BusyChannel, ClientReport, GapReport, Lateness

change = msgspec.structs.replace
DAY_S = 86_400.0
BUSY = RecentActivity(seconds=60, processors=0.9, loop=0.7, idle=0.3, stolen=0.01, flushes=300, flush_ms=3, lag_ms=20)
CLIENT = ClientReport("7", "redis", "worker", "default", "10.0.0.9:1", "", 0, 1, ["a"], 0, 0, 0, 0, None)
GROUP = GroupReport("jobs", "mail", 2, 5, 3, waits_s=2.0, silent_s=1.0, oldest_s=20.0, oldest_consumer="one")


def machine(node: str, **more: object) -> Machine:
    leads = {"1": 3, "2": 3, "3": 2}[node]
    whole = Machine(
        node=node,
        release="1.0",
        python="3.13",
        processors=2,
        minute=BUSY,
        memory_bytes=10**9,
        memory_bytes_max=4 * 10**9,
        files=300,
        files_max=1024,
        disk_free_bytes=10**10,
        certificates={"tls.cert": 300 * DAY_S},
        held=[Held(30, 60, "a.py:1 f")],
        behind_s={"1": 0.1},
        leads=leads,
        leads_least=leads,
        leads_most=leads,
    )
    return change(whole, **more)


LATE = change(CLIENT, late=Lateness("a", late_s=1.0, left_s=20.0, channels=1))
HEALTHY = Facts(
    machines={node: machine(node) for node in "123"},
    busiest={"1": Busiest(1000, 10**6, [BusyChannel("a", 900, 9 * 10**5)], [], [])},
    late={"2": [LATE]},
    groups=[GROUP],
    gaps=[GapReport(7200, "a", 400, "somebody", ChannelRule())],
)
