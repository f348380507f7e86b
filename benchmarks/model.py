"""`python -m benchmarks.model [CONNECTIONS ...]`: what would so many WebSockets need, by the recorded costs?

It is a model: it multiplies the costs that workers.py has measured on one machine. An edge is one process with one link
to a home, and every home applies every message. docs/benchmarks/connections.md explains it, and has its table.
"""

from __future__ import annotations

import argparse
import json
import math
import re
import sys
from dataclasses import dataclass
from pathlib import Path

from benchmarks import worker_loads as loads
from benchmarks.harness import BenchmarkError
from benchmarks.report import RESULTS
from benchmarks.workers import ROW
from riverbus import limits
from riverbus.core.delivery.remote import cost_of

PAGE = RESULTS / "connections.md"
CONNECTIONS = (1_000_000, 10_000_000)
SECONDS = 10.0  # between two messages to one connection
WIRE_BYTES = 350  # a payload of 200 B with its event, its frame, TLS, TCP and IP
PER_EDGE = 50_000  # the default of limits.sessions
BUSY = 0.6  # the share of a core that a process may use
HOMES = 2  # three nodes, of which one is down
AUDIENCES = {"all in one channel": math.inf, "rooms of 100": 100, "a channel each": 1}
_TABLE = re.compile(r"(?<=<!-- benchmarks.model -->\n).*?(?=<!-- end -->)", re.DOTALL)
_WATCH_BYTES = cost_of("bus", bytes(20))
_GIB = 2**30


@dataclass(frozen=True, slots=True)
class Costs:
    """Times are microseconds of CPU."""

    delivery: float  # at an edge, with a write of its own
    ping: float
    connect: float
    publish: float  # at an edge, with one delivery
    message: float  # at each home
    frame: float  # at a home, for a message that goes to an edge alone
    connection_bytes: float  # in the process and in the kernel
    process_bytes: float  # without connections

    @classmethod
    def recorded(cls, directory: Path = RESULTS) -> Costs:
        """Raises BenchmarkError if a row is missing."""
        entries = [each for each in json.loads((directory / "results.json").read_text())["rows"] if not each["error"]]
        rows = {each["details"][ROW]: each for each in entries if ROW in each["details"]}
        if missing := {"broadcast", "rooms", "frames", "crowd"} - rows.keys():
            raise BenchmarkError(f"no costs of {', '.join(sorted(missing))}: `make bench`")
        crowd, frames = rows["crowd"]["details"], rows["frames"]
        return cls(
            delivery=rows["broadcast"]["details"][loads.WORKERS],
            ping=crowd[loads.PING_US],
            connect=crowd[loads.CONNECT_US],
            publish=rows["rooms"]["details"][loads.WORKERS],
            message=rows["rooms"]["ours"],
            frame=max(0, frames["ours"] - frames["peer"]) / (loads.CROWD_WORKERS - 1),
            connection_bytes=(crowd[loads.KIB] + max(0, crowd[loads.KERNEL_KIB])) * 1024,
            process_bytes=crowd[loads.EMPTY_MIB] * 2**20,
        )


@dataclass(frozen=True, slots=True)
class Fleet:
    """So many connections, in channels of `audience` whose members are at random edges. Rates are for a second."""

    costs: Costs
    connections: int
    audience: float
    seconds: float = SECONDS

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
    def applying_cores(self) -> float:
        return self.messages * self.costs.message / 1e6

    @property
    def feeding_cores(self) -> float:
        """Of one home, at most: messages of one turn share their frames."""
        return self.messages * self.reach / HOMES * self.costs.frame / 1e6

    @property
    def watch_bytes(self) -> float:
        return self.channels * self.reach / HOMES * _WATCH_BYTES

    @property
    def shares(self) -> dict[str, float]:
        """How full the things are that more edges don't relieve."""
        return {
            "a home's thread": (self.applying_cores + self.feeding_cores) / BUSY,
            "a home's links": self.edges / HOMES / limits.GATEWAYS_MAX,
        }


def saturation(costs: Costs, audience: float, seconds: float = SECONDS) -> tuple[str, int]:
    """What saturates first, and above how many connections."""
    fitting, too_many = 1, HOMES * limits.GATEWAYS_MAX * PER_EDGE + 1
    while too_many - fitting > 1:
        middle = (fitting + too_many) // 2
        fits = max(Fleet(costs, middle, audience, seconds).shares.values()) <= 1
        fitting, too_many = (middle, too_many) if fits else (fitting, middle)
    shares = Fleet(costs, too_many, audience, seconds).shares
    return max(shares, key=shares.__getitem__), fitting


def _rounded(value: float) -> str:
    """Two digits: the model is no better."""
    return f"{float(f'{value:.2g}'):,.15g}" if value >= 0.01 else "< 0.01"


def _column(fleet: Fleet) -> dict[str, str]:
    is_full = fleet.applying_cores > BUSY or fleet.shares["a home's links"] > 1
    fits = "yes" if max(fleet.shares.values()) <= 1 else "if frames are shared"
    return {
        "messages a second": _rounded(fleet.messages),
        "edges": f"{fleet.edges:,}",
        "their busy cores": _rounded(fleet.edge_cores),
        "their memory, GiB": _rounded(fleet.edge_bytes / _GIB),
        "to clients, Gbit/s": _rounded(fleet.connections / fleet.seconds * WIRE_BYTES * 8 / 1e9),
        "CPU seconds to connect all": _rounded(fleet.connections * fleet.costs.connect / 1e6),
        "a home's cores to apply": _rounded(fleet.applying_cores),
        "... and to feed, at most": _rounded(fleet.feeding_cores),
        "its watched names, GiB": _rounded(fleet.watch_bytes / _GIB),
        "one cluster is enough": "**no**" if is_full else fits,
    }


def render(costs: Costs, connections: tuple[int, ...] = CONNECTIONS, seconds: float = SECONDS) -> str:
    columns = {
        f"{count / 1e6:g} million, {name}": _column(Fleet(costs, count, audience, seconds))
        for count in connections
        for name, audience in AUDIENCES.items()
    }
    lines = ["| | " + " | ".join(columns) + " |", "|---|" + "---:|" * len(columns)]
    for figure in next(iter(columns.values())):
        lines.append(f"| {figure} | " + " | ".join(column[figure] for column in columns.values()) + " |")
    lines += ["", "| audience | what saturates first | at the earliest, million connections |", "|---|---|---:|"]
    for name, audience in AUDIENCES.items():
        what, count = saturation(costs, audience, seconds)
        lines.append(f"| {name} | {what} | {_rounded(count / 1e6)} |")
    return "\n".join(lines) + "\n"


def update(directory: Path = RESULTS, page: Path = PAGE) -> str:
    """Writes the tables into the page. Returns a line that says whether it did."""
    try:
        tables = render(Costs.recorded(directory))
    except BenchmarkError as error:
        return f"{page} is unchanged: {error}"
    page.write_text(_TABLE.sub(lambda _: f"\n{tables}\n", page.read_text()))
    return f"the model is written to {page}"


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="benchmarks.model", description=__doc__)
    parser.add_argument("connections", nargs="*", type=int, default=CONNECTIONS, metavar="CONNECTIONS")
    parser.add_argument("--seconds", type=float, default=SECONDS, help="between a connection's messages (%(default)s)")
    parser.add_argument("--write", action="store_true", help=f"also write the default tables into {PAGE.name}")
    options = parser.parse_args(arguments)
    if not all(0 < count <= 10**12 for count in options.connections) or not 0.001 <= options.seconds <= 1e6:
        parser.error("it takes 1 to 10^12 connections, and 0.001 to 1,000,000 seconds")
    try:
        costs = Costs.recorded()
    except BenchmarkError as error:
        print(error, file=sys.stderr)
        return 1
    print(*(f"{name}: {getattr(costs, name):,.1f}" for name in Costs.__slots__), sep="\n", end="\n\n")
    print(render(costs, tuple(options.connections), options.seconds), end="")
    if options.write:
        print(update())
    return 0


if __name__ == "__main__":
    sys.exit(main())
