"""`python -m benchmarks.trace_picture TRACE.json PICTURE.png`: the picture of docs/operate/tracing.md."""

from __future__ import annotations

import json
import sys
from pathlib import Path
from typing import Any

_COLOURS = {
    "clients' commands": "#4e79a7",
    "from node": "#f28e2b",
    "apply": "#59a14f",
    "to the log": "#9c755f",
    "on disk": "#edc948",
    "to nodes": "#e15759",
    "to clients": "#b07aa1",
    "write and flush": "#bab0ac",
}


def median_round(events: list[dict[str, Any]]) -> dict[str, Any]:
    rounds = sorted((each for each in events if each["name"] == "round"), key=lambda each: float(each["dur"]))
    return rounds[len(rounds) // 2]


def draw(events: list[dict[str, Any]], target: Path) -> None:
    import matplotlib as mpl

    mpl.use("agg")
    from matplotlib import pyplot
    from matplotlib.patches import Patch

    shown = median_round(events)
    begin, end = shown["ts"] - 0.5 * shown["dur"], shown["ts"] + 1.7 * shown["dur"]
    nodes = sorted({event["pid"] for event in events})
    heights: dict[tuple[int, int], int] = {
        (node, track): -3 * at - track for at, node in enumerate(nodes) for track in (0, 1)
    }
    figure, axes = pyplot.subplots(figsize=(12, 4.2))
    for event in events:
        height, name = heights.get((event["pid"], event.get("tid", 0))), event["name"]
        colour = next((colour for known, colour in _COLOURS.items() if name.startswith(known)), None)
        if event["ph"] == "X" and height is not None and colour and begin <= event["ts"] + event["dur"] <= end:
            axes.barh(height, event["dur"], left=event["ts"] - begin, height=0.8, color=colour)
    sent = {event["id"]: event for event in events if event["ph"] == "s" and event["name"] == "message"}
    for event in events:
        if event["ph"] == "f" and (start := sent.get(event["id"])) and begin <= start["ts"] and event["ts"] <= end:
            there, here = ((each["ts"] - begin, heights[each["pid"], 0]) for each in (start, event))
            axes.annotate("", here, there, arrowprops={"arrowstyle": "->", "color": "#444444", "lw": 0.7})
    axes.set_yticks(list(heights.values()), [f"node {node}" if not track else "its log" for node, track in heights])
    axes.set_xlim(0, end - begin)
    axes.set_xlabel("microseconds")
    axes.legend(
        handles=[Patch(color=colour, label=name) for name, colour in _COLOURS.items()],
        loc="upper center",
        bbox_to_anchor=(0.5, 1.13),
        ncols=len(_COLOURS),
        frameon=False,
        fontsize=8,
    )
    for side in ("top", "right", "left"):
        axes.spines[side].set_visible(False)
    figure.savefig(target, dpi=110, bbox_inches="tight")


if __name__ == "__main__":
    draw(json.loads(Path(sys.argv[1]).read_text())["traceEvents"], Path(sys.argv[2]))
