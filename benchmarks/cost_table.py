"""The README's table of what durability costs: a few fixed loads, and the worst results of the whole run."""

from __future__ import annotations

from collections.abc import Sequence

from benchmarks import labels
from benchmarks.harness import Row
from benchmarks.peers import NATS_SYNCED, REDIS, VALKEY_SYNCED
from benchmarks.site_load import SOCKUDO
from benchmarks.tables import rounded, table

_HEAD = ("Load", "Riverbus", "Peer", "Ratio")
# Short titles, by benchmark, key and peer.
HEADLINES = {
    ("publish_channels", "many", NATS_SYNCED): "50 publishers on 3 nodes",
    ("latency", "1000 p99", NATS_SYNCED): "Delivery time at 1,000 messages/s, 99th percentile",
    ("busy_site", "capacity", SOCKUDO): "Capacity of a site with presence and webhooks",
    ("busy_site", "p50", SOCKUDO): "Median delivery time on that site",
    ("fanout", "100 subscribers", REDIS): "Fan-out to 100 subscribers",
    ("fanout", "10 subscribers", REDIS): "Fan-out to 10 subscribers",
}
_SYNCED_TO_QUORUM = (NATS_SYNCED, VALKEY_SYNCED)
_GROUPS = {True: "**Peers that also sync to a quorum**", False: "**Peers that guarantee less**"}


def cost_table(rows: Sequence[Row]) -> list[str]:
    """Returns the table's lines. A fixed load whose measurement failed stays in the table, and says so."""
    compared = [row for row in rows if row.kind == "peer" and row.peer_name]
    lines = []
    for is_synced, title in _GROUPS.items():
        if group := [row for row in compared if (row.peer_name in _SYNCED_TO_QUORUM) == is_synced]:
            lines += [[title, "", "", ""], *_lines_of(group)]
    return table(_HEAD, lines, "---")


def _lines_of(group: Sequence[Row]) -> list[list[str]]:
    """Returns the fixed loads among these comparisons, and then the worst comparison."""
    by_name = {(row.benchmark, row.key, row.peer_name): row for row in group}
    measured = [row for row in group if row.ratio is not None and not row.error]
    worst = min(measured, key=lambda row: row.ratio or 0, default=None)
    fixed = [(title, by_name[name]) for name, title in HEADLINES.items() if name in by_name]
    lines = [_cells(title, row) for title, row in fixed if row is not worst]
    return lines if worst is None else [*lines, _cells(f"*Worst of {len(measured)}.* {worst.figure}", worst)]


def _cells(title: str, row: Row) -> list[str]:
    if row.error or row.ours is None or row.ratio is None:
        return [title, "-", labels.peer(row), "**error**"]
    ours = f"{rounded(row.ours)} {row.unit}{labels.steal_mark(row.steal_ours)}"
    return [title, ours, labels.peer(row) + labels.steal_mark(row.steal_peer), f"{rounded(row.ratio)}x"]
