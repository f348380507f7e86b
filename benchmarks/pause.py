"""How long does the loop stand still at worst while 500,000 messages of 1 KiB go through a window of 200,000?

A real node (`riverbus serve`, its window configured, the garbage that Python makes of it included) takes them from one
publisher with 256 in flight by the real path: parse, propose, log and fsync, apply, retain, trim. Meanwhile another
connection sends a PING each millisecond, open loop: the longest answer counts from when its PING was due, so it bounds
the longest pause from above, with the turn before it and the scheduler's delays. To show what the machine does to
anybody, the node does the same work in a second run, and the PINGs go to a redis-server that has nothing else to do.
"""

from __future__ import annotations

from benchmarks.harness import BenchmarkError, Budget, Row, interleave
from benchmarks.load import generate
from benchmarks.peers import redis_server, riverbus_node

MESSAGES = 500_000
RETAINED = 200_000
SIZE = 1024
SECONDS_MAX = 240
_BYSTANDER = "An idle Redis beside the busy node"
CONFIG = """
[[channel]]
match = "*"
history = { count = %d, age = "1h", bytes = "1GiB" }
"""


def measure(budget: Budget) -> list[Row]:
    messages, retained = budget.scaled(MESSAGES), budget.scaled(RETAINED)

    def ours(ping_port: int = 0) -> dict[str, float]:
        with riverbus_node(CONFIG % retained) as node:
            port = node.leader
            outcome = generate(
                budget,
                publish_ports=[port],
                ping_ports=[ping_port or port],
                window=256,
                bytes=SIZE,
                messages=messages,
                warmup=0,
                seconds=SECONDS_MAX,
            ).must_be_complete()
        if outcome.acked < messages or outcome.ping_times is None:
            raise BenchmarkError(f"only {outcome.acked:,} of {messages:,} messages within {SECONDS_MAX} s")
        return {"pause": outcome.ping_times.max, "p999": outcome.ping_times.p999, "rate": outcome.acked_rate}

    def peer(_: str) -> dict[str, float]:
        with redis_server() as port:
            return ours(port)

    pairs = interleave(ours, peer, (_BYSTANDER,), budget)
    text = f"Longest wait for a PING while 1 node accepts {messages:,} messages of 1 KiB and retains {retained:,}"
    row = Row("pause", text, "ms", _BYSTANDER, "pause", "reference", judged="ours", is_more_better=False, floor=20)
    row.details = {"p99.9 of PING, ms": pairs.ours.get("p999"), "messages/s meanwhile": pairs.ours.get("rate")}
    return [pairs.fill(row)]
