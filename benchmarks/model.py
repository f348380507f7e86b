"""`python -m benchmarks.model [CONNECTIONS ...]`: what would so many WebSockets need, by the recorded costs?

It is a model: it multiplies the costs that depth.py has measured of nodes, and workers.py of gateways. An edge is one
process with one link to a home, and every home applies every message. docs/benchmarks/connections.md explains it and
has its tables, and docs/operate/sizing.md has the summary.
"""

from __future__ import annotations

import argparse
import math
import re
import sys
from dataclasses import dataclass, replace
from pathlib import Path

from benchmarks import worker_loads as loads
from benchmarks.harness import BenchmarkError, Row
from benchmarks.results import FILE_NAME, PUBLISHED, Results
from riverbus import limits
from riverbus.core.delivery.remote import cost_of
from riverbus.core.state.presence import MEMBER_COST, ROOM_COST

PAGE = PUBLISHED / "connections.md"
SIZING = PUBLISHED.parent / "operate" / "sizing.md"
DEPTH_RESULTS = "depth.json"
CONNECTIONS = (1_000_000, 10_000_000)
SECONDS = 10.0  # between two messages to one connection
WIRE_BYTES = 350  # a payload of 200 B with its event, its frame, TLS, TCP and IP
PER_EDGE = 50_000  # the default of limits.sessions
BUSY = 0.6  # the share of a core that a process may use
HOMES = 2  # three nodes, of which one is down
ENTRIES = 100  # a second. A node with time to spare commits more often, and a busier one less
VISIT_SECONDS = 600  # for which a user stays signed in
MEMBER_BYTES = MEMBER_COST + ROOM_COST + 180  # as the budget charges a member with its own room, names and info
AUDIENCES = {"all in one channel": math.inf, "rooms of 100": 100, "a channel each": 1}
_TABLE = re.compile(r"(?<=<!-- benchmarks.model -->\n).*?(?=<!-- end -->)", re.DOTALL)
_WATCH_BYTES = cost_of("bus", bytes(20))
_GIB = 2**30
_DEPTH_ROWS = {"publishes entry", "publishes message", "tokens entry", "tokens message", "copy"}
_WORKER_ROWS = {"broadcast", "rooms", "frames", "crowd"}
_MACHINE = "{cpu}, at commit {riverbus}"
_SUMMARY = """\
| 200 B, one reader | Cost per entry (measured) | Cost per message (measured) | Messages per second (modeled) |
|---|---:|---:|---:|
{rates}

Each token is sent as an XADD followed by an EXPIRE, as a plain Redis client would send it.

**{millions:g} million connections need {fleet.edges} edges**, with one core each and {edge_gib} GiB of memory in total.
The number of clusters depends on the message rate. The following table assumes that each connection receives one
message every {fleet.seconds:g} s. The figures in parentheses apply if all connections belong to signed-in users, who
connect and disconnect over time.

| Subscribers | Connections per cluster (modeled) | Clusters for {millions:g} million connections |
|---|---:|---:|
{audiences}

One million signed-in users or presence members count as {members_gib} GiB on every node, and need a `limits.retained`
of {retained_gib} GiB.

The costs of nodes were measured on {costs.node_machine}.
The costs of edges, including their traffic to the nodes, were measured on
{costs.gateway_machine}.
"""


def _measured(path: Path, benchmark: str, needed: set[str], command: str) -> tuple[dict[str, Row], str]:
    """Returns a benchmark's rows by key, and their machine. Raises BenchmarkError if a needed row is missing."""
    results = Results.load(path) if path.exists() else Results({}, [])
    rows = {row.key: row for row in results.rows if row.benchmark == benchmark and not row.error}
    if missing := needed - rows.keys():
        raise BenchmarkError(f"no costs of {', '.join(sorted(missing))}: `{command}`")
    return rows, _MACHINE.format_map(results.machine)


@dataclass(frozen=True, slots=True)
class Costs:
    """Times are microseconds of CPU."""

    delivery: float  # at an edge, with a write of its own
    ping: float
    connect: float
    publish: float  # at an edge, with one delivery
    frame: float  # at a home, for all that an entry has for one edge
    connection_bytes: float  # in the process and in the kernel
    process_bytes: float  # without connections
    entry: float  # on the busiest node's loop, for an entry of publishes, without them
    message: float  # ... and for each of them
    token_entry: float
    token: float
    copy: float  # at a home, for a message in a frame
    gateway_machine: str = ""  # where the costs up to `process_bytes` were measured
    node_machine: str = ""  # ... and the others

    @classmethod
    def recorded(cls, directory: Path = PUBLISHED) -> Costs:
        """Reads the costs from the benchmarks' results. Raises BenchmarkError if a row is missing."""
        rows, gateway_machine = _measured(directory / FILE_NAME, "workers", _WORKER_ROWS, "make bench")
        deep, node_machine = _measured(directory / DEPTH_RESULTS, "depth", _DEPTH_ROWS, "python -m benchmarks.depth")
        crowd, frames = rows["crowd"].details, rows["frames"]
        return cls(
            delivery=rows["broadcast"].details[loads.WORKERS],
            ping=crowd[loads.PING_US],
            connect=crowd[loads.CONNECT_US],
            publish=rows["rooms"].details[loads.WORKERS],
            frame=max(0, frames.ours - frames.peer) / (loads.CROWD_WORKERS - 1),
            connection_bytes=(crowd[loads.KIB] + max(0, crowd.get(loads.KERNEL_KIB, 0))) * 1024,
            process_bytes=crowd[loads.EMPTY_MIB] * 2**20,
            entry=deep["publishes entry"].ours,
            message=deep["publishes message"].ours,
            token_entry=deep["tokens entry"].ours,
            token=deep["tokens message"].ours,
            copy=max(0, deep["copy"].ours),
            gateway_machine=gateway_machine,
            node_machine=node_machine,
        )


@dataclass(frozen=True, slots=True)
class Fleet:
    """So many connections, in channels of `audience` whose members are at random edges. Rates are for a second."""

    costs: Costs
    connections: int
    audience: float
    seconds: float = SECONDS
    is_signed_in: bool = False  # each connection is then a presence member

    @property
    def channels(self) -> float:
        return max(1, self.connections / self.audience)

    @property
    def messages(self) -> float:
        return self.channels / self.seconds

    @property
    def edge_cores(self) -> float:
        each = self.costs.delivery / self.seconds + self.costs.ping / limits.WEB_ACTIVITY_S
        return (self.connections * each + self.messages * self.costs.publish) / 1e6

    @property
    def edges(self) -> int:
        return math.ceil(max(self.connections / PER_EDGE, self.edge_cores / BUSY))

    @property
    def edge_bytes(self) -> float:
        return self.connections * self.costs.connection_bytes + self.edges * self.costs.process_bytes

    @property
    def reach(self) -> float:
        """How many edges have a member of a channel."""
        return self.edges * (1 - (1 - 1 / self.edges) ** (self.connections / self.channels))

    @property
    def members(self) -> int:
        return self.connections if self.is_signed_in else 0

    @property
    def member_changes(self) -> float:
        return 2 * self.members / VISIT_SECONDS

    @property
    def entries(self) -> float:
        return min(ENTRIES, self.messages + self.member_changes)

    @property
    def committing_cores(self) -> float:
        return self.entries * self.costs.entry / 1e6

    @property
    def applying_cores(self) -> float:
        return self.messages * self.costs.message / 1e6

    @property
    def presence_cores(self) -> float:
        return self.member_changes * limits.MEMBER_WORK * self.costs.message / 1e6

    @property
    def feeding_cores(self) -> float:
        """Of one home. The messages of an entry share a frame to each edge."""
        copies = self.messages * self.reach / HOMES
        frames = min(copies, self.entries * self.edges / HOMES)
        return (copies * self.costs.copy + frames * self.costs.frame) / 1e6

    @property
    def watch_bytes(self) -> float:
        return self.channels * self.reach / HOMES * _WATCH_BYTES

    @property
    def shares(self) -> dict[str, float]:
        """How full the things are that more edges don't relieve."""
        cores = self.committing_cores + self.applying_cores + self.presence_cores + self.feeding_cores
        return {
            "an upstream node's event loop": cores / BUSY,
            "an upstream node's links to edges": self.edges / HOMES / limits.GATEWAYS_MAX,
        }


def saturation(fleet: Fleet) -> tuple[str, int]:
    """Returns what saturates first as this fleet grows, and above how many connections."""
    fitting, too_many = 1, HOMES * limits.GATEWAYS_MAX * PER_EDGE + 1
    while too_many - fitting > 1:
        middle = (fitting + too_many) // 2
        fits = max(replace(fleet, connections=middle).shares.values()) <= 1
        fitting, too_many = (middle, too_many) if fits else (fitting, middle)
    shares = replace(fleet, connections=too_many).shares
    return max(shares, key=shares.__getitem__), fitting


def clusters(fleet: Fleet) -> int:
    return math.ceil(fleet.connections / saturation(fleet)[1])


def planned_rate(entry_us: float, message_us: float) -> float:
    """Returns the messages a second at which the loop has used its share of a core."""
    return max(0, BUSY * 1e6 - ENTRIES * entry_us) / message_us


def _rounded(value: float) -> str:
    """Two digits: the model is no better."""
    return f"{float(f'{value:.2g}'):,.15g}" if value >= 0.01 else "< 0.01"


def _column(fleet: Fleet) -> dict[str, str]:
    signed_in = replace(fleet, is_signed_in=True)
    return {
        "messages per second": _rounded(fleet.messages),
        "edges": f"{fleet.edges:,}",
        "busy cores of all edges": _rounded(fleet.edge_cores),
        "memory of all edges, GiB": _rounded(fleet.edge_bytes / _GIB),
        "traffic to clients, Gbit/s": _rounded(fleet.connections / fleet.seconds * WIRE_BYTES * 8 / 1e9),
        "CPU seconds to connect all clients": _rounded(fleet.connections * fleet.costs.connect / 1e6),
        "cores per node for commits": _rounded(fleet.committing_cores),
        "cores per node for applying messages": _rounded(fleet.applying_cores),
        "cores per node for feeding edges": _rounded(fleet.feeding_cores),
        "subscription memory per node, GiB": _rounded(fleet.watch_bytes / _GIB),
        "**clusters**": str(clusters(fleet)),
        "with signed-in users: cores per node for presence": _rounded(signed_in.presence_cores),
        "with signed-in users: member memory per node, GiB": _rounded(signed_in.members * MEMBER_BYTES / _GIB),
        "with signed-in users: **clusters**": str(clusters(signed_in)),
    }


def _sources(costs: Costs) -> list[str]:
    """Returns the lines that say which machine each cost is of."""
    of_nodes = f"an entry {costs.entry:,.0f}, a message {costs.message:.1f}, a copy {costs.copy:.1f}"
    of_gateways = ", ".join(f"a {name} {getattr(costs, name):.0f}" for name in ("frame", "delivery", "ping", "publish"))
    return [
        "| costs in µs | measured on |",
        "|---|---|",
        f"| [nodes](depth.md): {of_nodes} | {costs.node_machine} |",
        f"| [edges](results.md#workers): {of_gateways} | {costs.gateway_machine} |",
    ]


def render(costs: Costs, connections: tuple[int, ...] = CONNECTIONS, seconds: float = SECONDS) -> str:
    columns = {
        f"{count / 1e6:g} million, {name}": _column(Fleet(costs, count, audience, seconds))
        for count in connections
        for name, audience in AUDIENCES.items()
    }
    lines = ["| | " + " | ".join(columns) + " |", "|---|" + "---:|" * len(columns)]
    for figure in next(iter(columns.values())):
        lines.append(f"| {figure} | " + " | ".join(column[figure] for column in columns.values()) + " |")
    lines += ["", "| subscribers | first bottleneck | limit in millions of connections |", "|---|---|---:|"]
    for name, audience in AUDIENCES.items():
        what, count = saturation(Fleet(costs, 1, audience, seconds))
        lines.append(f"| {name} | {what} | {_rounded(count / 1e6)} |")
    return "\n".join([*lines, "", *_sources(costs)]) + "\n"


def summary(costs: Costs) -> str:
    """Returns what sizing.md says of one cluster, and of the most connections."""
    rates = []
    for name, entry, message in ("publishes", costs.entry, costs.message), ("tokens", costs.token_entry, costs.token):
        rate = _rounded(planned_rate(entry, message))
        rates.append(f"| {name} | {_rounded(entry)} µs | {_rounded(message)} µs | **{rate}** |")
    fleets = {name: Fleet(costs, max(CONNECTIONS), audience) for name, audience in AUDIENCES.items()}
    audiences = []
    for name, fleet in fleets.items():
        signed_in = replace(fleet, is_signed_in=True)
        carried = "{} ({})".format(*(_rounded(saturation(each)[1]) for each in (fleet, signed_in)))
        audiences.append(f"| {name} | {carried} | {clusters(fleet)} ({clusters(signed_in)}) |")
    largest = max(fleets.values(), key=lambda fleet: fleet.edges)
    members_gib = 1e6 * MEMBER_BYTES / _GIB
    return _SUMMARY.format(
        rates="\n".join(rates),
        millions=largest.connections / 1e6,
        fleet=largest,
        edge_gib=_rounded(largest.edge_bytes / _GIB),
        audiences="\n".join(audiences),
        members_gib=_rounded(members_gib),
        retained_gib=_rounded(members_gib * 100 / limits.PRESENCE_MEMORY_PERCENT),
        costs=costs,
    )


def update(directory: Path = PUBLISHED, page: Path = PAGE, sizing: Path = SIZING) -> str:
    """Writes the model into both files. Returns a line that says whether it did."""
    try:
        costs = Costs.recorded(directory)
    except BenchmarkError as error:
        return f"{page} is unchanged: {error}"
    page.write_text(_TABLE.sub(lambda _: f"\n{render(costs)}\n", page.read_text()))
    sizing.write_text(_TABLE.sub(lambda _: f"\n{summary(costs)}\n", sizing.read_text()))
    return f"the model is written to {page} and {sizing}"


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.model", description=__doc__)
    parser.add_argument("connections", nargs="*", type=int, default=CONNECTIONS, metavar="CONNECTIONS")
    parser.add_argument("--seconds", type=float, default=SECONDS, help="between a connection's messages (%(default)s)")
    parser.add_argument("--write", action="store_true", help="also write the default tables into the manual")
    options = parser.parse_args(arguments)
    if not all(0 < count <= 10**12 for count in options.connections) or not 0.001 <= options.seconds <= 1e6:
        parser.error("it takes 1 to 10^12 connections, and 0.001 to 1,000,000 seconds")
    try:
        costs = Costs.recorded()
    except BenchmarkError as error:
        print(error, file=sys.stderr)
        return 1
    print(render(costs, tuple(options.connections), options.seconds), end="")
    if options.write:
        print(update())
    return 0


if __name__ == "__main__":
    sys.exit(main())
