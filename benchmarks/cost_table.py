"""The README's table of what durability costs: a few fixed loads, and the worst results of the whole run."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks import labels
from benchmarks.harness import Row
from benchmarks.peers import NATS_SYNCED, REDIS, VALKEY_SYNCED
from benchmarks.site_load import SOCKUDO
from benchmarks.tables import table

HEAD = ("Load", "Riverbus", "Peer", "Peer's result", "Ratio")
# By benchmark, key and peer.
HEADLINES = (
    ("busy_site", "capacity", SOCKUDO),
    ("busy_site", "p50", SOCKUDO),
    ("publish_channels", "many", NATS_SYNCED),
    ("latency", "1000 p99", NATS_SYNCED),
    ("fanout", "100 subscribers", REDIS),
    ("fanout", "10 subscribers", REDIS),
)
_SYNCED_TO_QUORUM = (NATS_SYNCED, VALKEY_SYNCED)
_TIE_MAX = 1.25


def cost_table(rows: Sequence[Row]) -> list[str]:
    """Returns the table's lines. A fixed load whose measurement failed stays in the table, and says so."""
    results = {(row.benchmark, row.key, row.peer_name): row for row in rows if row.kind == "peer"}
    compared = _comparisons(rows)
    synced_to_quorum = [row for row in compared if row.peer_name in _SYNCED_TO_QUORUM]
    shown = [("", results[name]) for name in HEADLINES if name in results]
    for title, candidates in (
        ("Worst against a peer that also syncs to a quorum", synced_to_quorum),
        (f"Worst of all {len(compared)} comparisons", compared),
    ):
        if candidates:
            worst = min(candidates, key=lambda row: row.ratio or 0)
            shown = [*(each for each in shown if each[1] is not worst), (f"**{title}:** ", worst)]
    return table(HEAD, (_cells(title, row) for title, row in shown), "---")


def tally(rows: Sequence[Row]) -> list[str]:
    """Returns a summary of all comparisons, so that the choice of the fixed loads cannot flatter Riverbus."""
    ranked = sorted(_comparisons(rows), key=lambda row: row.ratio or 0)
    if not ranked:
        return []
    ratios = [row.ratio or 0 for row in ranked]
    better = sum(ratio > 1 for ratio in ratios)
    wins = sum(ratio > _TIE_MAX for ratio in ratios)
    losses = sum(ratio < 1 / _TIE_MAX for ratio in ratios)
    median = labels.ratio(ranked[(len(ranked) - 1) // 2])
    return [
        f"Riverbus is better in {better} of the {len(ranked)} comparisons, and the median ratio is {median}.",
        f"If a difference of a quarter or less counts as a tie, Riverbus wins {wins} and loses {losses}.",
    ]


def _comparisons(rows: Sequence[Row]) -> list[Row]:
    return [row for row in rows if row.kind == "peer" and row.ratio is not None and not row.error]


def _cells(title: str, row: Row) -> list[str]:
    outcome = "**error**" if row.error else labels.ratio(row)
    return [title + row.figure, labels.our_figure(row), labels.peer(row), labels.peer_figure(row), outcome]
