"""`riverbus bridge FROM TO` mirrors a live Redis and a Riverbus cluster, and says when Redis can go.

It makes sentences or JSON of the bridge's reports (bridge/verdict.py). A terminal or a log gets a line for each report,
and others only when they have something new to say.
"""

from __future__ import annotations

import asyncio
import os
import re
import signal
import socket
from collections.abc import Container
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Annotated, Any, NamedTuple

import typer

from riverbus.bridge.lock import Lock
from riverbus.cli import output
from riverbus.cli.options import (
    URL_VARIABLE,
    Json,
    Login,
    Target,
    parse_redis,
    plain_target,
    run,
    source_of,
    with_login,
)
from riverbus.client.address import Address, parse_url
from riverbus.client.connection import encode_command
from riverbus.client.dialer import AnyNodeDialer
from riverbus.client.values import Unreachable
from riverbus.quoting import echoed
from riverbus.runtime.config.units import format_duration, parse_duration

if TYPE_CHECKING:
    from riverbus.bridge.mirror import Mirror, Plan

REDIS_VARIABLE = "REDIS_URL"
OPEN = "the bridge is open: clients can move, one by one, in any order"
NOT_MOVED = "the bridge does not move hashes, sets, sorted sets, lists or strings"
CLIENTS_SHOWN = 5
CHANNELS_SHOWN = 20
_WAYS = (("Riverbus", "to_riverbus"), ("Redis", "to_redis"))


_ChannelsOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="GLOB",
        help="Glob pattern of the channels to mirror, as in PSUBSCRIBE. Can be repeated.",
        show_default="*",
    ),
]
_PrepareOption = Annotated[
    list[str] | None,
    typer.Option(
        metavar="durable:NAME=CHANNEL",
        help="Start retaining the channel's messages for this durable subscriber, then exit. Use it while another "
        "bridge is running.",
    ),
]
_QuietOption = Annotated[
    str,
    typer.Option(
        metavar="TIME",
        help="Report that Redis can be shut down only after it has had no publishes and no key access for this long.",
    ),
]


@with_login
def bridge(
    login: Login,
    source: Annotated[
        str,
        typer.Argument(
            metavar="FROM", envvar=REDIS_VARIABLE, help="URL of Redis: redis://[USER:PASSWORD@]HOST[:PORT]."
        ),
    ],
    target: Annotated[
        str,
        typer.Argument(metavar="TO", envvar=URL_VARIABLE, help="URL of Riverbus: redis://HOST:PORT[,HOST:PORT...]."),
    ],
    channels: _ChannelsOption = None,
    streams: Annotated[
        list[str] | None,
        typer.Option(
            metavar="GLOB", help="Glob pattern of the streams to mirror. Can be repeated.", show_default="none"
        ),
    ] = None,
    prepare: _PrepareOption = None,
    name: Annotated[
        str,
        typer.Option(
            help="Name of this bridge. Bridges with the same name replace each other, so use a different name for "
            "each Redis."
        ),
    ] = "redis",
    every: Annotated[str, typer.Option(metavar="TIME", help="Time between progress reports.")] = "10s",
    quiet: _QuietOption = "10m",
    leave_keys: Annotated[
        bool,
        typer.Option(
            "--leave-keys",
            help="Report that Redis can be shut down even if it still has keys, because you copied them or do not "
            "need them.",
        ),
    ] = False,
    json: Json = False,
) -> None:
    """Mirror messages between Redis and Riverbus in both directions while clients migrate. Press Ctrl-C to stop.

    The user, password and TLS options apply to Riverbus. Put the credentials for Redis in its URL.

    The exit code is 0 if every message arrived on the other side in order, and 1 otherwise.
    """
    from riverbus.bridge.mirror import Plan

    ours = login.at(target, "the URL TO")
    theirs = plain_target(source, source_of(source, "the URL FROM", REDIS_VARIABLE))
    with output.usage_errors():
        redis, database = parse_redis(source)
        patterns, keys = (tuple(map(os.fsencode, dict.fromkeys(globs))) for globs in (channels or ["*"], streams or []))
        every_s, quiet_s = (parse_duration(each) / 1000 for each in (every, quiet))
        plan = Plan(redis, parse_url(ours.url), name, patterns, keys, database or 0, quiet_s, leave_keys)
        movers = [parse_mover(each) for each in prepare or []]
        if not re.fullmatch(r"[\w.-]{1,64}", name, re.ASCII):
            raise ValueError(f"--name must have 1 to 64 letters, digits or _.-, got {echoed(name)}")
        if not every_s:
            raise ValueError(f"--every must be more than 0, got {echoed(every)}")
    run(ours, _prepare(plan, movers) if movers else _mirror(plan, ours, theirs, every_s, json))


async def _prepare(plan: Plan, movers: list[Mover]) -> None:
    await prepare(plan.riverbus, plan.name, movers)
    for mover in movers:
        kind = "pattern" if mover.is_pattern else "channel"
        output.write_line(f"{mover.name}: messages of the {kind} {mover.target} are kept from now on".encode())


async def _mirror(plan: Plan, ours: Target, theirs: Target, every_s: float, json: bool) -> None:
    from riverbus.bridge.mirror import Mirror

    mirror = Mirror(plan, f"{socket.gethostname()}, process {os.getpid()}")
    loop = asyncio.get_running_loop()

    def stop(number: int) -> None:
        loop.remove_signal_handler(number)  # the second one ends the process at once
        mirror.stop()

    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, stop, number)
    reporter = Reporter(mirror, json)
    printing = asyncio.create_task(reporter.print_for_ever(every_s))
    try:
        await mirror.run()
    except Unreachable as error:
        problem = str(error.args[0])
        output.fail((ours if problem.startswith("Riverbus") else theirs).explained(problem))
    finally:
        printing.cancel()
    if not reporter.print(is_last=True):
        raise typer.Exit(output.FAILED)


@dataclass(eq=False)
class Reporter:
    """Prints reports."""

    _mirror: Mirror
    _json: bool
    _said: Container[str] = ()  # the lines of the last report, without its first one

    async def print_for_ever(self, every_s: float) -> None:
        await self._mirror.wait_started()
        if not self._json:
            problems = self._mirror.report()["problems"]
            output.write_line("; ".join(problems or [OPEN]).encode())
        while True:
            await asyncio.sleep(every_s)
            self.print()

    def print(self, is_last: bool = False) -> bool:
        """Prints the bridge's present report, and returns True if it is clean: nothing is missing or out of order."""
        report = self._mirror.report()
        if self._json:
            output.print_json(report | {"is_last": is_last})
            return bool(report["is_clean"])
        counts = "; ".join(_way(title, report[key]) for title, key in _WAYS)
        output.write_line(f"{report['at'][11:19]}  {counts}".encode())
        said = _remarks(report)
        for remark in said:
            if is_last or remark not in self._said:
                output.write_line(f"          {remark}".encode())
        self._said = set(said)
        return bool(report["is_clean"])


def _way(title: str, way: dict[str, Any]) -> str:
    text = f"to {title} {way['mirrored']:,} messages"
    if way["delay_ms_p50"] is not None:
        text += f" in {way['delay_ms_p50']:.1f} ms (p99 {way['delay_ms_p99']:.1f} ms)"
    return text


def _remarks(report: dict[str, Any]) -> list[str]:
    found = [*report["problems"], NOT_MOVED]
    for name in map(output.printable_name, report.get("stream_and_channel", ())):
        found.append(f'{name} receives both XADD and PUBLISH: set streams = "apart" in Riverbus, or they share one log')
    for title, key in _WAYS:
        way = report[key]
        for each in way["differences"][:CHANNELS_SHOWN]:
            channel = output.printable_name(each["channel"])
            reasons = "; ".join(f"{count:,} {reason}" for reason, count in each["reasons"].items())
            found.append(f"missing at {title}: {channel}: {reasons}")
        if len(way["differences"]) > CHANNELS_SHOWN:
            found.append(f"missing at {title}: {len(way['differences']) - CHANNELS_SHOWN} more channels: see --json")
        if way["out_of_order"]:
            found.append(f"out of order at {title}: {way['out_of_order']:,}")
        if way["repeated"]:
            found.append(f"sent to {title} again after a lost connection, possibly as duplicates: {way['repeated']:,}")
    if streams := report.get("streams"):
        found.append(f"stream entries: {streams['to_riverbus']:,} to Riverbus, {streams['to_redis']:,} to Redis")
        if streams["renumbered"]:
            found.append(f"... of which {streams['renumbered']:,} got a new id, because both sides wrote to a stream")
        found += [f"stream {output.printable_name(each['stream'])}: {each['reason']}" for each in streams["refused"]]
        for each in streams["pending_at_redis"]:
            where = f"{output.printable_name(each['stream'])}, group {output.printable_name(each['group'])}"
            found.append(f"stream {where}: {each['entries']:,} entries are not acknowledged at Redis")
    found += [
        f"blind: no bridge was connected to Redis from {each['from']} to {each['until']}" for each in report["blind"]
    ]
    return [*found, *_remaining(report)]


def _remaining(report: dict[str, Any]) -> list[str]:
    there = report["at_redis"]
    found = []
    if there["problem"]:
        listened = there["listened_to"]
        rest = f"; channels and patterns with subscribers there: {listened:,}" if listened else ""
        found.append(f"cannot determine which clients still use Redis: {there['problem']}{rest}")
    for kind in ("subscriber", "publisher"):
        shown = there[f"{kind}s"][:CLIENTS_SHOWN]
        clients = [f"{each['address']} {each['name']}".rstrip() + f" (at {each['server']})" for each in shown]
        if count := there[f"{kind}_count"]:
            more = f" and {count - len(clients):,} more" if count > len(clients) else ""
            found.append(f"{count:,} {kind}{'s' * (count > 1)} still at Redis: {', '.join(clients)}{more}")
    if commands := there["key_commands"]:
        found.append(f"keys may still be in use at Redis: {', '.join(commands)}")
    if not there["has_call_counts"]:
        found.append("Redis refuses INFO, so its keys are not counted, and their use may be missed: allow +info")
    if there["is_kept_by_keys"]:
        count = there["keys"]
        holds = "may hold keys" if count is None else f"holds {count:,} key{'s' * (count > 1)}"
        found.append(f"Redis {holds}: run `riverbus copy`, and then the bridge with --leave-keys")
    if report["redis_can_go"]:
        quiet = format_duration(round(there["quiet_wanted_s"] * 1000))
        others = there["other_count"]
        rest = f"; connections that do other work: {others:,}" if others else ""
        found.append(f"Redis can go: it has been idle for {quiet}, and has no subscribers{rest}")
    return found


class Mover(NamedTuple):
    name: str
    target: str  # a channel, or a pattern

    @property
    def is_pattern(self) -> bool:
        return any(letter in self.target for letter in "*?[")


def parse_mover(text: str) -> Mover:
    """Parses a durable name with its channel or pattern, such as `durable:billing=orders.*`. Raises ValueError."""
    name, equals, target = text.partition("=")
    if not (equals and target and re.fullmatch(r"durable:[!-~]{1,128}", name)):  # as Redis' names: no spaces
        raise ValueError(f"--prepare must be durable:NAME=CHANNEL or durable:NAME=PATTERN, got {echoed(text)}")
    return Mover(name, target)


async def prepare(riverbus: Address, bridge: str, movers: list[Mover]) -> None:
    """Starts the durable offsets of subscribers that will move, while their old processes still read from Redis.

    Riverbus remembers a `durable:` name (docs/use/durable-subscriptions.md). So the name can subscribe now, for a
    moment. The subscriber that comes under that name later gets everything since.

    Raises Unreachable if no bridge is at work: then the subscriber would miss what is published at Redis.
    """
    lock = Lock(AnyNodeDialer(riverbus), bridge, "")
    try:
        if not await lock.is_held(bridge):
            raise Unreachable("no bridge is running: start one first, and leave it running")
    finally:
        lock.close()
    for mover in movers:
        connection = await AnyNodeDialer(replace(riverbus, client_name=mover.name)).dial()
        try:
            command = b"PSUBSCRIBE" if mover.is_pattern else b"SUBSCRIBE"
            await connection.call(encode_command(command, mover.target.encode("utf-8", "surrogateescape")))
        finally:
            connection.close("the name is prepared")
