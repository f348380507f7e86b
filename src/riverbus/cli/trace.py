"""`riverbus trace` records what all nodes do for some seconds, and writes one file with one time line.

Its summary says where the time has gone: of each event loop, and of the rounds of consensus.
A round begins when the leader proposes an entry, and ends when it applies it. The last thing that it waited for was a
follower's answer, or the leader's own disk. The way over a follower is found backwards from its answer.
"""

from __future__ import annotations

import secrets
import time
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from heapq import nlargest
from math import ceil
from pathlib import Path
from statistics import fmean, median, median_high
from typing import Annotated, NamedTuple

import typer

from riverbus import limits
from riverbus.cli import output
from riverbus.cli.admin_client import Cluster, with_cluster
from riverbus.cli.options import as_seconds
from riverbus.cli.trace_file import (
    NAMES,
    NodeTrace,
    Round,
    align,
    enclosing,
    last_before,
    next_after,
    rounds,
    trips,
    work_of,
    write,
)
from riverbus.runtime.admin.answers import ByNode
from riverbus.runtime.tracing.records import FORMAT, Begun, Head, Part, Record, Step

PATH = "/api/trace"
_SIGN_S = 1.0  # nodes end a trace when nobody asks for it
_TRIES = 5  # for a part of a node's records
IDLE = "idle"
_LEGS = (
    "the oldest publish waits for the group commit",
    "the leader proposes the entry and sends it",
    "the entry travels to the follower",
    "the follower passes the entry to its log",
    "the follower writes and fsyncs its log",
    "the follower sends its acknowledgement",
    "the acknowledgement travels to the leader",
    "the leader commits the entry",
    "the leader applies the entry and writes to clients",
)


@with_cluster
def trace(
    cluster: Cluster,
    seconds: Annotated[
        float,
        typer.Option(
            metavar="TIME", parser=as_seconds, help=f"How long to record, up to {limits.TRACE_S_MAX:.0f} seconds."
        ),
    ] = 10.0,
    file: Annotated[
        Path,
        typer.Option(
            "--output",
            "-o",
            metavar="FILE",
            help="File to write the trace to. It is compressed if the name ends in .gz.",
        ),
    ] = Path("trace.json"),
) -> None:
    """Record a performance trace of all nodes, and show where they spend their time.

    Open the trace file in ui.perfetto.dev or speedscope. Press Ctrl-C to end the recording early.
    """
    if not 0 < seconds <= limits.TRACE_S_MAX:
        output.fail(
            f"--seconds must be more than 0 and at most {limits.TRACE_S_MAX:.0f}, got {seconds:g}", code=output.USAGE
        )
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
        output.fail("no node returned a trace: check them with `riverbus status`, and try again")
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
    """Fetches the recorded traces part by part, from all nodes at once. It reports the nodes that it leaves out."""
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


def shares(trace: NodeTrace) -> dict[str, float]:
    """Parts of the event loop's time by what it did itself, without the slices inside. The largest first."""
    work = work_of(trace)
    if not work:
        return {}
    spent: Counter[str] = Counter()
    open_: list[Record] = []
    for record in work:
        while open_ and open_[-1].end <= record.start:
            open_.pop()
        if open_:
            spent[NAMES[Step(open_[-1].step)]] -= record.duration
        spent[NAMES[Step(record.step)]] += record.duration
        open_.append(record)
    whole = max(record.end for record in work) - work[0].start
    spent[IDLE] = whole - sum(spent.values())
    return {name: spent_ns / whole for name, spent_ns in spent.most_common()}


class Legs(NamedTuple):
    """The parts of the rounds that one node has led. Times are medians in seconds."""

    rounds: int
    whole: float
    own_disk: float  # the share of rounds that ended when the leader's own disk had them
    legs: dict[str, float]  # the parts of the other rounds, in order


def legs(leader: NodeTrace, traces: Sequence[NodeTrace]) -> Legs | None:
    """Measures the median times of the parts of a leader's rounds. Returns None if the node has led no round."""
    if not (found := rounds(leader)):
        return None
    own = sum(enclosing(leader.by_step[Step.STORED], applied.start) is not None for _, applied in found)
    ways = {trace.peer: _Way(leader, trace) for trace in traces if trace is not leader}
    times: defaultdict[str, list[int]] = defaultdict(list)
    for each in found:
        answer = enclosing(leader.by_step[Step.MESSAGES], each.applied.start)
        if answer is not None and answer.a in ways and (points := ways[answer.a].points(each, answer)):
            for leg, begin, end in zip(_LEGS, points, points[1:], strict=False):
                times[leg].append(end - begin)
    whole = median(applied.start - proposed.start for proposed, applied in found)
    return Legs(len(found), whole / 1e9, own / len(found), {leg: median(times[leg]) / 1e9 for leg in times})


class _Way:
    """The traced messages from a leader to one follower and back, with that follower's flushes."""

    def __init__(self, leader: NodeTrace, follower: NodeTrace) -> None:
        self._leader = leader
        self._stored, self._flushes = follower.by_step[Step.STORED], follower.by_step[Step.FLUSH]
        # By the arrival: what was written there. Of several writes that came together, the last one.
        self._there = {came: sent for sent, came in trips(leader, follower)}
        self._back = {came: sent for sent, came in trips(follower, leader)}
        self._arrivals = sorted(self._there)

    def points(self, round_: Round, answer: Record) -> list[int]:
        """Returns when each of a round's _LEGS began, and when the last ended. Empty if records are missing."""
        sent_back = self._back.get(answer)
        stored = sent_back and enclosing(self._stored, sent_back.start)
        flush = stored and last_before(self._flushes, stored.start)
        came = flush and last_before(self._arrivals, flush.start)
        sent = came and self._there.get(came)
        if not (sent_back and stored and flush and came and sent) or sent.start < round_.proposed.start:
            return []
        write = next_after(self._leader.by_step[Step.WRITE], round_.applied.start)
        answered = round_.applied.end if write is None else write.end
        begin = round_.proposed.start
        moments = [begin, sent.end, came.start, flush.start, flush.end, sent_back.end, answer.start]
        return [_since(self._leader, round_), *moments, round_.applied.start, answered]


def _since(leader: NodeTrace, round_: Round) -> int:
    """Returns when a round's oldest publish of the leader's own clients came, or else when the round was proposed."""
    proposed = round_.proposed
    batch = last_before(leader.by_step[Step.BATCH], proposed.start)
    earlier = last_before(leader.by_step[Step.PROPOSE], proposed.start - 1)
    if batch is None or batch.shard != proposed.shard or (earlier is not None and batch.start < earlier.start):
        return proposed.start
    return batch.b + leader.shift


class Tail(NamedTuple):
    """The slowest rounds of a leader, from their oldest publish to their commit. Times are means in seconds."""

    rounds: int
    whole: float
    fsync: float  # meanwhile, at the slowest one of the quickest majority of disks
    turns: float  # of the leader's event loop meanwhile


def tail(leader: NodeTrace, traces: Sequence[NodeTrace]) -> Tail:
    """The slowest hundredth of the rounds of a node that has led some."""
    spans = [(_since(leader, each), each.applied.start) for each in rounds(leader)]
    slowest = nlargest(ceil(len(spans) / 100), spans, key=lambda span: span[1] - span[0])
    # A flush begins with its fsync, and ends when the event loop hears of it.
    fsyncs = [[each._replace(duration=each.b) for each in trace.by_step[Step.FLUSH]] for trace in traces]
    return Tail(
        len(slowest),
        fmean(end - begin for begin, end in slowest) / 1e9,
        fmean(median_high(_time_within(of_node, *span) for of_node in fsyncs) for span in slowest) / 1e9,
        fmean(_time_within(leader.by_step[Step.TURN], *span) for span in slowest) / 1e9,
    )


def _time_within(records: Sequence[Record], begin: int, end: int) -> int:
    near = records[max(0, bisect_left(records, (begin,)) - 1) : bisect_left(records, (end,))]
    return sum(max(0, min(end, each.end) - max(begin, each.start)) for each in near)


def lines(traces: Sequence[NodeTrace]) -> Iterator[str]:
    """The summary, for people."""
    for trace in traces:
        parts = [f"{name} {share:.0%}" for name, share in shares(trace).items() if share >= 0.01]
        yield f"node {trace.name}: " + ", ".join(parts)
    for trace in traces:
        if (found := legs(trace, traces)) is not None:
            yield (
                f"{found.rounds} rounds led by node {trace.name}: median {found.whole * 1000:.2f} ms from proposal "
                f"to commit. The leader's own fsync completed {found.own_disk:.0%}. Steps of the other rounds:"
            )
            yield from (f"  {seconds * 1000:7.2f} ms  {leg}" for leg, seconds in found.legs.items())
            worst = tail(trace, traces)
            yield (
                f"The slowest {worst.rounds} took {worst.whole * 1000:.2f} ms from publish to commit. "
                f"In that time, fsync took {worst.fsync * 1000:.2f} ms, "
                f"and the leader's event loop was busy for {worst.turns * 1000:.2f} ms."
            )
