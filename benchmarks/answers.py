"""How many AI answers do three nodes carry, from our Python writer to live readers?

It also measures what waiting answers cost, and an answer to a distant bus. answer_loads.py has the loads.
"""

from __future__ import annotations

from collections.abc import Callable
from math import isqrt

import uvloop

from benchmarks import answer_loads as loads
from benchmarks.harness import Budget, Row, interleave
from benchmarks.peers import riverbus_nodes

P99_S_MAX = 0.3
WAITING = 10_000
_FIRST_COUNTS = {"write": 20, "append": 120}
_UNBATCHED = "Riverbus, if the writer waits for each token (`write`)"
_TRIALS_MAX = 8
_PRECISION = 1.1


def most_carried(is_carried: Callable[[int], bool], count: int, trials: int) -> int:
    """Doubles or halves the count and then bisects, to within a tenth. Returns the highest one that was carried."""
    carried = failed = 0
    for _ in range(trials):
        if is_carried(count):
            carried = count
        else:
            failed = count
        if not failed:
            count *= 2
        elif failed <= max(carried * _PRECISION, carried + 1):
            break
        else:
            count = max(isqrt(carried * failed), carried + 1) if carried else count // 2
    return carried


def _capacity(budget: Budget) -> Row:
    def sample(method: str) -> dict[str, float]:
        def is_carried(count: int) -> bool:
            p99_s = uvloop.run(loads.p99_seconds(nodes, method, count, 2 * budget.seconds))
            row.details[f"p99 delay in s of {count} answers with `{method}`"] = round(p99_s, 3)
            return p99_s < P99_S_MAX or budget.is_quick

        first, trials = (2, 1) if budget.is_quick else (_FIRST_COUNTS[method], _TRIALS_MAX)
        with riverbus_nodes() as nodes:
            uvloop.run(loads.p99_seconds(nodes, method, len(nodes), budget.warmup_seconds))
            return {"answers": most_carried(is_carried, first, trials)}

    text = (
        f"Most concurrent answers of {loads.TOKENS_PER_S} tokens/s on 3 nodes at which 99 % of tokens arrive within "
        f"{P99_S_MAX} s, if the writer batches tokens (`append`)"
    )
    row = Row("answers", text, "answers", _UNBATCHED, "capacity", "reference", aim=8)
    return interleave(lambda: sample("append"), lambda _: sample("write"), [_UNBATCHED], budget).fill(row, "answers")


def _cost(key: str, text: str, unit: str, floor: float, value: float) -> Row:
    return Row("answers", text, unit, key=key, judged="ours", is_more_better=False, floor=floor).take([value], [])


def measure(budget: Budget) -> list[Row]:
    capacity = _capacity(budget)
    with riverbus_nodes() as nodes:
        distant_s = uvloop.run(loads.distant_seconds(nodes[0], rate=200, seconds=2, round_trip_s=0.02))
        cores = uvloop.run(loads.waiting_cores(nodes, budget.scaled(WAITING), 4 * budget.seconds))
    waiting = f"CPU usage that {WAITING:,} open but idle answers add to the busiest node"
    distant = "Time to write an answer that lasts 2 s, at 200 tokens/s, to a cluster with a round trip of 20 ms"
    return [
        capacity,
        _cost("waiting", waiting, "% of a core", 5, 100 * cores),
        _cost("distant", distant, "ms", 2500, 1000 * distant_s),
    ]
