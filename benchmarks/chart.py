"""The chart of all ratios to peers, as bars that start at 1 on a logarithmic axis."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path

from benchmarks import labels
from benchmarks.harness import Row


def plot(rows: Sequence[Row], path: Path) -> None:
    import matplotlib as mpl

    mpl.use("agg")
    from matplotlib import pyplot, ticker

    bars = [(row, row.ratio) for row in rows if row.kind == "peer" and row.ratio and row.ratio > 0 and not row.error]
    figure, panel = pyplot.subplots(figsize=(7, 1.2 + 0.18 * len(bars)))
    for at, (row, ratio) in enumerate(bars):
        panel.barh(at, ratio - 1, left=1, height=0.7, color="tab:blue" if ratio >= 1 else "tab:orange")
        mark = labels.STEAL_MARK * (labels.STEAL_MARK in labels.our_figure(row) + labels.peer_figure(row))
        panel.annotate(f" {labels.ratio(row)} {mark}", (max(ratio, 1), at), va="center", fontsize=7)
    names = [f"{row.figure} / {labels.peer(row)}" for row, _ in bars]
    panel.set_yticks(range(len(bars)), names, fontsize=7, parse_math=False)
    panel.set_ylim(len(bars), -1)
    panel.set_title("Riverbus against each peer: a ratio above 1 means that Riverbus is better", fontsize=9)
    panel.set_xscale("log")
    panel.set_xlim(min([0.1, *(ratio / 1.2 for _, ratio in bars)]), max([10, *(ratio * 2 for _, ratio in bars)]))
    panel.xaxis.set_major_formatter(ticker.FuncFormatter(lambda value, _: f"{value:g}"))
    panel.xaxis.set_minor_formatter(ticker.NullFormatter())
    panel.spines[["top", "right"]].set_visible(False)
    figure.subplots_adjust(top=1, bottom=0)
    figure.savefig(path, dpi=80, bbox_inches="tight")
    pyplot.close(figure)
