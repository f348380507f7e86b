"""`riverbus bench` measures a cluster. With --peer it measures another server too, and compares the two.

The load is raw RESP on a few connections. The client library only logs in.

In a closed loop each publisher keeps `pipeline` commands in flight. In an open loop (`rate` > 0) commands leave when
they are due, even if replies are late. A latency counts from the moment at which its command was due, because a stall
would otherwise hide the commands that it delays (coordinated omission).

All messages of a run have the same size, so subscribers only count bytes. For careful measurements see benchmarks/.
"""

from __future__ import annotations

import asyncio
import os
import socket
from collections import deque
from dataclasses import asdict, dataclass, replace
from time import perf_counter
from typing import Annotated, cast

import typer
import uvloop

from riverbus.cli import output
from riverbus.cli.options import Target, as_bytes, plain_target, with_target
from riverbus.client.address import Address, parse_url
from riverbus.client.connection import Connection, encode_command
from riverbus.client.values import ConnectionLost
from riverbus.messages import BusError

_SHARES = {"p50": 0.5, "p99": 0.99, "p999": 0.999, "max": 1.0}
STALL_S = 10.0
PACE_S = 0.001  # how often an open loop sends what is due


@with_target
def bench(
    target: Target,
    msgs: Annotated[int, typer.Option(min=1, help="Number of messages to publish.")] = 100_000,
    size: Annotated[
        int, typer.Option(parser=as_bytes, metavar="BYTES", help="Size of each message, such as 100 or 4KiB.")
    ] = 100,
    clients: Annotated[
        int, typer.Option(min=1, help="Number of publishing connections, spread across the hosts in the URL.")
    ] = 1,
    subscribers: Annotated[int, typer.Option(min=0, help="Number of subscribing connections.")] = 0,
    pipeline: Annotated[int, typer.Option(min=1, help="Number of commands in flight on each connection.")] = 256,
    rate: Annotated[
        float, typer.Option(min=0, help="Messages per second. With 0, new messages are sent as soon as replies arrive.")
    ] = 0,
    channel: Annotated[str, typer.Option(help="Channel to publish to.")] = "bench",
    peer: Annotated[
        str | None,
        typer.Option(metavar="URL", help="Also measure this server, and print the ratio between the two results."),
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print one JSON object.")] = False,
) -> None:
    """Publish at full speed or at a fixed rate, and print the throughput and latency."""
    work = Work(msgs, size, clients, subscribers, pipeline, rate, os.fsencode(channel))
    targets = {"riverbus": target}
    if peer is not None:
        parse_url(peer)  # an error now, and not after the first measurement
        targets["peer"] = plain_target(peer, "--peer")
    try:
        results = {name: _measure(name, each, work, json) for name, each in targets.items()}
    except BenchError as error:
        output.fail(str(error))
    if peer is not None:
        results["ratio"] = _ratios(results["riverbus"], results["peer"])
    if json:
        output.print_json({"work": asdict(work) | {"channel": channel}, **results})
    elif output.is_terminal():
        keys = list(results["riverbus"])
        output.print_table(("", *keys), (_cells(name, figures, keys) for name, figures in results.items()), right=keys)
    else:
        for name, figures in results.items():
            output.write_line(" ".join([name, *(f"{key}={value:.6g}" for key, value in figures.items())]).encode())


def _measure(name: str, target: Target, work: Work, is_quiet: bool) -> dict[str, float]:
    address = parse_url(target.url)
    if target.is_dev:  # its user may have killed a node
        address = replace(address, hosts=tuple(filter(_is_listening, address.hosts)) or address.hosts)
    try:
        if is_quiet or not output.is_terminal():
            return uvloop.run(measure(address, work))
        with output.errors.status(f"publishing {work.messages:,} messages of {work.size} bytes to {name}"):
            return uvloop.run(measure(address, work))
    except BenchError as error:
        raise BenchError(target.explained(str(error))) from error
    except OSError as error:
        raise BenchError(
            f"{name} cannot be reached: {output.reason(error)}. Check its URL, and that it runs"
        ) from error


def _is_listening(host: tuple[str, int]) -> bool:
    try:
        socket.create_connection(host, STALL_S).close()
    except OSError:
        return False
    return True


def _ratios(ours: dict[str, float], theirs: dict[str, float]) -> dict[str, float]:
    """Riverbus divided by the peer. More is better for rates, less is better for times."""
    return {key: value / theirs[key] for key, value in ours.items() if theirs.get(key)}


def _cells(name: str, figures: dict[str, float], keys: list[str]) -> list[str]:
    form = "{:.2f}x" if name == "ratio" else "{:,.2f}"
    return [name, *(form.format(figures[key]) if key in figures else "" for key in keys)]


class BenchError(Exception):
    """The run has no result: the target did not answer, or refused."""


@dataclass(frozen=True)
class Work:
    messages: int
    size: int
    clients: int
    subscribers: int
    pipeline: int
    rate: float  # messages a second of all clients together; 0: a closed loop
    channel: bytes


class _Run:
    """What the connections of one run share."""

    def __init__(self, work: Work) -> None:
        self.work = work
        self.command = encode_command(b"PUBLISH", work.channel, b"x" * work.size)
        self.left_to_send = work.messages
        self.answered = 0
        self.errors = 0
        self.received_bytes = 0
        self.first_error = ""
        self.latencies: list[tuple[float, int]] = []  # seconds, and how many commands took so long
        self.started = 0.0
        self.lost = ""

    def percentile(self, share: float) -> float:
        """Returns the latency in seconds within which this share of the samples lies. The latencies must be sorted."""
        wanted = share * sum(count for _, count in self.latencies)
        for seconds, count in self.latencies:
            wanted -= count
            if wanted <= 0:
                return seconds
        return self.latencies[-1][0] if self.latencies else 0.0


class _Publisher(asyncio.Protocol):
    def __init__(self, run: _Run) -> None:
        self._run = run
        self._sent: deque[tuple[float, int]] = deque()  # unanswered: when they left or were due, and how many
        self._transport: asyncio.Transport
        self._at_line_start = True

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)

    def send(self, count: int, at: float) -> None:
        count = min(count, self._run.left_to_send)
        if count:
            self._run.left_to_send -= count
            self._sent.append((at, count))
            self._transport.write(self._run.command * count)

    def data_received(self, data: bytes) -> None:
        run, now = self._run, perf_counter()
        replies = data.count(b"\n")
        errors = data.count(b"\n-") + (self._at_line_start and data.startswith(b"-"))
        if errors and not run.first_error:
            run.first_error = data[data.index(b"-") :].split(b"\r\n")[0].decode(errors="replace")
        run.errors += errors
        self._at_line_start = data.endswith(b"\n")
        run.answered += replies
        left = replies
        while left:
            at, count = self._sent[0]
            taken = min(left, count)
            run.latencies.append((now - at, taken))
            left -= taken
            if taken == count:
                self._sent.popleft()
            else:
                self._sent[0] = (at, count - taken)
        if not run.work.rate:
            self.send(replies, now)

    def connection_lost(self, error: Exception | None) -> None:
        self._run.lost = self._run.lost or str(error or "the target closed a connection")


class _Subscriber(asyncio.Protocol):
    """Subscribes to the run's channel, and counts the bytes that come after the confirmation."""

    def __init__(self, run: _Run) -> None:
        self._run = run
        self._confirmation = bytearray()
        self.is_confirmed = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        cast(asyncio.Transport, transport).write(encode_command(b"SUBSCRIBE", self._run.work.channel))

    def data_received(self, data: bytes) -> None:
        if self.is_confirmed.done():
            self._run.received_bytes += len(data)
            return
        self._confirmation += data
        if self._confirmation.startswith(b"-"):
            self.is_confirmed.set_exception(BenchError(self._confirmation.decode(errors="replace").strip()))
        elif (end := self._confirmation.find(b":1\r\n")) >= 0:
            self._run.received_bytes += len(self._confirmation) - end - 4
            self.is_confirmed.set_result(None)

    def connection_lost(self, error: Exception | None) -> None:
        self._run.lost = self._run.lost or str(error or "the target closed a subscriber")


async def measure(target: Address, work: Work) -> dict[str, float]:
    """The figures of a run. Raises BenchError, OSError."""
    run = _Run(work)
    transports: list[asyncio.BaseTransport] = []
    publishers: list[_Publisher] = []
    try:
        for number in range(work.subscribers):
            subscriber = _Subscriber(run)
            transports.append(await _connect(target, number, subscriber))
            await asyncio.wait_for(subscriber.is_confirmed, STALL_S)
        for number in range(work.clients):
            publisher = _Publisher(run)
            transports.append(await _connect(target, number, publisher))
            publishers.append(publisher)
        run.started = perf_counter()
        if work.rate:
            await _pace(run, publishers)
        else:
            for publisher in publishers:
                publisher.send(work.pipeline, run.started)
        frame_bytes = len(encode_command(b"message", work.channel, b"x" * work.size))  # as RESP2 subscribers get it
        expected = work.messages * work.subscribers * frame_bytes
        await _until_done(run, expected)
        seconds = perf_counter() - run.started
    finally:
        for transport in transports:
            cast(asyncio.Transport, transport).abort()
    if run.errors:
        raise BenchError(f"{run.errors} of {work.messages} publishes were refused: {run.first_error}")
    figures = {"msgs_per_s": work.messages / seconds}
    if delivered := run.received_bytes // frame_bytes:
        figures["delivered_per_s"] = delivered / seconds
    run.latencies.sort()
    return figures | {f"{name}_ms": run.percentile(share) * 1000 for name, share in _SHARES.items()}


async def _connect(target: Address, number: int, protocol: asyncio.Protocol) -> asyncio.BaseTransport:
    """Connect to one of the target's hosts, and log in if the URL has a password."""
    loop = asyncio.get_running_loop()
    host, port = target.hosts[number % len(target.hosts)]
    login = Connection(STALL_S)
    first = protocol if target.password is None else login
    transport, _ = await loop.create_connection(lambda: first, host, port, ssl=target.tls)
    if target.password is not None:
        try:
            await login.call(encode_command(b"AUTH", (target.user or "default").encode(), target.password.encode()))
        except BusError as error:
            transport.abort()
            raise BenchError(f"the server refused a command of the benchmark: -{error.code} {error.reason}") from None
        except ConnectionLost as lost:
            raise BenchError(f"the target closed a connection: {lost}. See its log, or try less load") from None
        transport.set_protocol(protocol)
        protocol.connection_made(transport)
    return transport


async def _pace(run: _Run, publishers: list[_Publisher]) -> None:
    """Send each command when it is due."""
    rate, sent = run.work.rate, 0
    while run.left_to_send:
        due = min(run.work.messages, int((perf_counter() - run.started) * rate))
        while sent < due:
            publishers[sent % len(publishers)].send(1, run.started + sent / rate)
            sent += 1
        if run.lost:
            return
        await asyncio.sleep(PACE_S)


async def _until_done(run: _Run, expected_bytes: int) -> None:
    """Waits until all publishes are answered and delivered.

    Raises BenchError if a connection is lost, or nothing has come for STALL_S.
    """
    moved, moved_at = -1, perf_counter()
    while run.answered < run.work.messages or run.received_bytes < expected_bytes:
        if run.lost:
            raise BenchError(run.lost)
        if run.answered + run.received_bytes != moved:
            moved, moved_at = run.answered + run.received_bytes, perf_counter()
        elif perf_counter() - moved_at > STALL_S:
            raise BenchError(
                f"{run.answered} of {run.work.messages} publishes were answered, then nothing came for {STALL_S:g} s: "
                "see the server's log, or try less load"
            )
        await asyncio.sleep(PACE_S)
