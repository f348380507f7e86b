"""`riverbus bench` measures a cluster. With --peer it measures another server too, and compares the two."""

from __future__ import annotations

import os
from dataclasses import asdict
from typing import Annotated, Any

import typer
import uvloop
from rich.table import Table

from riverbus.cli import output
from riverbus.cli.bench_load import BenchError, Outcome, Work, measure
from riverbus.cli.client_options import Target, plain_target, with_target
from riverbus.cli.options import as_bytes
from riverbus.client.address import parse_url

_SHARES = {"p50": 0.5, "p99": 0.99, "p999": 0.999, "max": 1.0}


@with_target
def bench(
    target: Target,
    msgs: Annotated[int, typer.Option(min=1, help="Messages to publish.")] = 100_000,
    size: Annotated[
        int, typer.Option(parser=as_bytes, metavar="BYTES", help="Size of each message, such as 100 or 4KiB.")
    ] = 100,
    clients: Annotated[int, typer.Option(min=1, help="Publishing connections, spread over the URL's hosts.")] = 1,
    subscribers: Annotated[int, typer.Option(min=0, help="Subscribed connections.")] = 0,
    pipeline: Annotated[int, typer.Option(min=1, help="Commands in flight on each connection.")] = 256,
    rate: Annotated[
        float, typer.Option(min=0, help="Messages a second. 0: send the next ones as soon as replies arrive.")
    ] = 0,
    channel: Annotated[str, typer.Option(help="Channel to publish to.")] = "bench",
    peer: Annotated[
        str | None, typer.Option(metavar="URL", help="Measure this server too, and print the ratio.")
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
) -> None:
    """Publish at full speed, or at a rate, and print throughput and latencies."""
    work = Work(msgs, size, clients, subscribers, pipeline, rate, os.fsencode(channel))
    targets = {"riverbus": target}
    if peer is not None:
        parse_url(peer)  # an error now, and not after the first measurement
        targets["peer"] = plain_target(peer, "--peer")
    try:
        outcomes = {name: _measure(name, each, work, json) for name, each in targets.items()}
    except BenchError as error:
        output.fail(str(error))
    results = {name: _figures(outcome) for name, outcome in outcomes.items()}
    if peer is not None:
        results["ratio"] = _ratios(results["riverbus"], results["peer"])
    if json:
        output.print_json({"work": asdict(work) | {"channel": channel}, **results})
    elif output.is_terminal():
        output.console().print(_table(results))
    else:
        for name, figures in results.items():
            output.write_line(" ".join([name, *(f"{key}={value:.6g}" for key, value in figures.items())]).encode())


def _measure(name: str, target: Target, work: Work, is_quiet: bool) -> Outcome:
    address = parse_url(target.url)
    try:
        if is_quiet or not output.is_terminal():
            return uvloop.run(measure(address, work))
        with output.errors.status(f"publishing {work.messages:,} messages of {work.size} bytes to {name}"):
            return uvloop.run(measure(address, work))
    except BenchError as error:
        raise BenchError(target.explained(str(error))) from error
    except OSError as error:
        raise BenchError(f"{name} cannot be reached: {output.reason(error)}") from error


def _figures(outcome: Outcome) -> dict[str, float]:
    figures = {"msgs_per_s": outcome.rate}
    if outcome.delivered:
        figures["delivered_per_s"] = outcome.delivered_rate
    return figures | {f"{name}_ms": outcome.percentile(share) * 1000 for name, share in _SHARES.items()}


def _ratios(ours: dict[str, float], theirs: dict[str, float]) -> dict[str, float]:
    """Riverbus divided by the peer. More is better for rates, less is better for times."""
    return {key: value / theirs[key] for key, value in ours.items() if theirs.get(key)}


def _table(results: dict[str, dict[str, Any]]) -> Table:
    keys = list(results["riverbus"])
    table = output.table("", *keys, right=keys)
    for name, figures in results.items():
        form = "{:.2f}x" if name == "ratio" else "{:,.2f}"
        table.add_row(name, *(form.format(figures[key]) if key in figures else "" for key in keys))
    return table
