"""`riverbus trace` records what all nodes do for some seconds, and writes one file with one time line."""

from __future__ import annotations

import secrets
import time
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from typing import Annotated

import typer

from riverbus import limits
from riverbus.cli import output
from riverbus.cli.admin_client import Cluster, with_cluster
from riverbus.cli.options import as_seconds
from riverbus.cli.trace_file import write
from riverbus.cli.trace_records import NodeTrace, align
from riverbus.cli.trace_summary import lines
from riverbus.runtime.admin.answers import ByNode
from riverbus.runtime.tracing.records import FORMAT, Begun, Head, Part

PATH = "/api/trace"
_SIGN_S = 1.0  # nodes end a trace when nobody asks for it
_TRIES = 5  # for a part of a node's records


@with_cluster
def trace(
    cluster: Cluster,
    seconds: Annotated[
        float,
        typer.Option(metavar="TIME", parser=as_seconds, help=f"How long to record, up to {limits.TRACE_S_MAX:.0f}."),
    ] = 10.0,
    file: Annotated[
        Path, typer.Option("--output", "-o", metavar="FILE", help="Ends in .gz: the file is compressed.")
    ] = Path("trace.json"),
) -> None:
    """Record what all nodes do, and show where their time goes.

    ui.perfetto.dev and speedscope open the file. Ctrl-C ends the recording early.
    """
    if not 0 < seconds <= limits.TRACE_S_MAX:
        output.fail(f"--seconds: more than 0, and up to {limits.TRACE_S_MAX:.0f}", code=output.USAGE)
    given = {"name": secrets.token_hex(8)}
    begun = cluster.ask("POST", PATH, ByNode[Begun], {**given, "seconds": seconds})
    try:
        for node, head in begun["nodes"].items():
            if "refused" in head:
                output.fail(f"node {node}: {head['refused']}: wait until it is done")
        file.touch(0o600)  # a trace is for operators only
        file.open("wb").close()  # an error now, and not after the recording
        with suppress(KeyboardInterrupt):
            _wait(cluster, given, seconds)
        traces = _collect(cluster, given, begun["nodes"])
    finally:
        cluster.ask("DELETE", PATH, object, given)
    for node, reason in begun["silent"].items():
        output.errors.print(f"node {node} is not in the trace: {reason}")
    if not traces:
        output.fail("no node has handed out its records")
    align(traces)
    count = write(file, traces)
    output.say(f"{file}: {count} events of {len(traces)} nodes, for ui.perfetto.dev", "")
    output.say(*lines(traces))


def _wait(cluster: Cluster, given: Mapping[str, object], seconds: float) -> None:
    until = time.monotonic() + seconds
    while (left := until - time.monotonic()) > 0:
        time.sleep(min(left, _SIGN_S))
        cluster.ask("GET", PATH, ByNode[Head], given)


def _collect(cluster: Cluster, given: Mapping[str, object], nodes: Mapping[str, Begun]) -> list[NodeTrace]:
    """Part by part, of all nodes at once."""
    parts: dict[str, list[bytes]] = {node: [] for node in nodes}
    heads: dict[str, Head] = {}
    missed: Counter[str] = Counter()
    waiting = list(nodes)
    while waiting:
        part = min(len(parts[node]) for node in waiting)
        answer = cluster.ask("GET", PATH, ByNode[Part], {**given, "part": part})
        for node in [node for node in waiting if len(parts[node]) == part]:
            head = answer["nodes"].get(node)
            if head is None:
                missed[node] += 1
            else:
                heads[node] = head
                parts[node].append(head["records"])
            if missed[node] == _TRIES:
                output.errors.print(f"node {node} is not in the trace: {answer['silent'].get(node)}")
                del parts[node]
            if missed[node] == _TRIES or (head is not None and part + 1 >= head["parts"]):
                waiting.remove(node)
    found = []
    for node, packed in parts.items():
        if heads[node]["format"] != FORMAT:
            output.errors.print(f"node {node} is not in the trace: its release writes another one")
            continue
        found.append(NodeTrace(node, heads[node], b"".join(packed)))
        if not found[-1].is_whole:
            output.errors.print(f"node {node} had too much to record: its part ends early")
    return found
