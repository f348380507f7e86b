"""How long is a channel without an acknowledgement while all nodes are restarted, one after the other?

Eight publishers, each with a channel of its own, send bursts to one node at a time. Each node gets SIGTERM and is
started again; the next one follows when it says that it is ready. A client that gets an error, or no answer, goes to
the next node and repeats what is missing. JetStream has a stream of three replicas for each channel.

`python -m benchmarks.rolling_restart [--rate N] [--runs N] [--source DIR ...]` measures both in turn; `--source` adds
other source trees of Riverbus, with their native library. `calm` is the longest silence before any restart, and `self`
how long the measuring process itself stood still: a silence that is no longer than these two says nothing.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import signal
import sys
import time
import urllib.request
from dataclasses import dataclass, field
from itertools import count
from pathlib import Path

from benchmarks.harness import START_SECONDS_MAX, BenchmarkError, find_program, free_ports, scratch_directory
from benchmarks.peers import NATS, NATS_SYNCED, REPLY_SECONDS_MAX, nats_call, resp_call

HOST = "127.0.0.1"
CHANNELS = [f"bench{number}" for number in range(8)]
PERIOD_S = 0.01  # between two bursts of a publisher
AGAIN_S = 0.002
ANSWER_S = 0.25  # JetStream may drop a publish without a word
SETTLE_S = 10.0  # leaders are spread by then
CALM_S = 5.0
OVER = "OVER"  # begins the line of a run that has missed the bound
SILENCE_MS_MAX = 100  # a longer one fails the benchmark
PAYLOAD = b"x" * 100
CONFIG = '[[channel]]\nmatch = "*"\nhistory = { count = 10000000, age = "24h", bytes = "2GiB" }\n'


@dataclass
class Server:
    """One node of a cluster. It is ready when `health` answers 200."""

    command: list[str]
    log: Path
    port: int
    health: str
    environment: dict[str, str] = field(default_factory=dict)
    process: asyncio.subprocess.Process | None = None

    async def start(self) -> None:
        with self.log.open("ab") as log:
            self.process = await asyncio.create_subprocess_exec(
                *self.command, stdin=asyncio.subprocess.DEVNULL, stdout=log, stderr=log, env=self.environment or None
            )

    async def stop(self, number: int = signal.SIGTERM) -> None:
        if self.process is not None and self.process.returncode is None:
            self.process.send_signal(number)
            await self.process.wait()

    async def wait_ready(self) -> None:
        async with asyncio.timeout(START_SECONDS_MAX):
            while not await asyncio.to_thread(self._is_ready):  # noqa: ASYNC110 - it tells nobody
                await asyncio.sleep(0.1)

    def _is_ready(self) -> bool:
        try:
            with urllib.request.urlopen(self.health, timeout=REPLY_SECONDS_MAX) as answer:
                return bool(answer.status == 200)
        except OSError:
            return False


# --- clients ----------------------------------------------------------------------------------------------------------


_inboxes = count(1)  # each connection gets the answers to its own publishes only


class RespLink:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, channel: str) -> None:
        self.reader, self.writer = reader, writer
        words = (b"PUBLISH", channel.encode(), PAYLOAD)
        self._command = b"*3\r\n" + b"".join(b"$%d\r\n%b\r\n" % (len(word), word) for word in words)

    async def publish(self, count: int) -> int:
        """How many are acknowledged."""
        self.writer.write(self._command * count)
        async with asyncio.timeout(REPLY_SECONDS_MAX):
            return sum([(await self.reader.readline()).startswith(b":") for _ in range(count)])


class NatsLink:
    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, channel: str) -> None:
        self.reader, self.writer = reader, writer
        inbox = b"_INBOX.%d" % next(_inboxes)
        self._command = b"PUB %b %b %d\r\n%b\r\n" % (channel.encode(), inbox, len(PAYLOAD), PAYLOAD)
        writer.write(b'CONNECT {"verbose":false,"headers":true,"no_responders":true,"protocol":1}\r\n')
        writer.write(b"SUB %b 1\r\n" % inbox)

    async def publish(self, count: int) -> int:
        self.writer.write(self._command * count)
        acked = answers = 0
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                while answers < count and (line := await self.reader.readline()):
                    if line.startswith(b"PING"):
                        self.writer.write(b"PONG\r\n")
                    elif line.startswith((b"MSG", b"HMSG")):
                        body = await self.reader.readexactly(int(line.split()[-1]) + 2)
                        answers += 1
                        acked += b'"seq":' in body and b'"error":' not in body
        return acked


class Publisher:
    """`errors` counts the bursts that had to be repeated. A connection that ends between two bursts is no error."""

    def __init__(self, channel: str, ports: list[int], burst: int, link: type[RespLink | NatsLink]) -> None:
        self.channel = channel
        self.acked = self.errors = 0
        self.silence_s = self.silent_at = 0.0  # the longest time between two acknowledgements, and its end
        self._heard_at = 0.0
        self._ports = ports
        self._burst = burst
        self._link_type = link
        self._link: RespLink | NatsLink | None = None

    async def run(self) -> None:
        loop = asyncio.get_running_loop()
        due = self._heard_at = loop.time()
        while True:
            missing = self._burst
            while missing:
                missing -= await self._publish(missing)
            due += PERIOD_S  # late bursts are made up for, so the rate is the one that was asked for
            await asyncio.sleep(due - loop.time())

    async def _publish(self, count: int) -> int:
        loop = asyncio.get_running_loop()
        acked = 0
        link = self._link if self._link is not None and not self._link.reader.at_eof() else await self._connect()
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            acked = await link.publish(count)
        self._link = link
        if acked:
            silence_s, self._heard_at = loop.time() - self._heard_at, loop.time()
            if silence_s > self.silence_s:
                self.silence_s, self.silent_at = silence_s, self._heard_at
            self.acked += acked
        if acked < count:
            self.errors += 1
            self._leave(link)
            await asyncio.sleep(AGAIN_S)
        return acked

    async def _connect(self) -> RespLink | NatsLink:
        while True:
            with contextlib.suppress(OSError):
                return self._link_type(*await asyncio.open_connection(HOST, self._ports[0]), self.channel)
            self._ports.append(self._ports.pop(0))
            await asyncio.sleep(AGAIN_S)

    def _leave(self, link: RespLink | NatsLink) -> None:
        link.writer.close()
        self._link = None
        self._ports.append(self._ports.pop(0))


# --- servers ----------------------------------------------------------------------------------------------------------


def riverbus_servers(directory: Path, source: Path) -> list[Server]:
    base = free_ports(12)
    (directory / "secret").write_text("a secret of this measurement only\n")
    (directory / "secret").chmod(0o600)
    (directory / "riverbus.toml").write_text(CONFIG)
    members = ",".join(f"{node + 1}={HOST}:{base + 9 + node}" for node in range(3))
    common = ["--cluster", members, "--secret-file", str(directory / "secret"), "--shards", "8"]
    common += ["--config", str(directory / "riverbus.toml")]
    servers = []
    for node in range(3):
        own = ["--node-id", str(node + 1), "--data", str(directory / str(node + 1))]
        for at, flag in enumerate(("--resp", "--http", "--admin", "--peer")):
            own += [flag, f"{HOST}:{base + 3 * at + node}"]
        command = [sys.executable, "-m", "riverbus.cli", "serve", *own, *common]
        health = f"http://{HOST}:{base + 6 + node}/readyz"
        environment = os.environ | {"PYTHONPATH": str(source)}
        servers.append(Server(command, directory / f"{node}.log", base + node, health, environment))
    return servers


def nats_servers(directory: Path, sync: str) -> list[Server]:
    program, base = find_program("nats-server", "make peers"), free_ports(9)
    routes = ",".join(f'"nats://{HOST}:{base + 3 + node}"' for node in range(3))
    servers = []
    for node in range(3):
        config = directory / f"{node}.conf"
        config.write_text(f"""
            server_name: n{node}
            listen: "{HOST}:{base + node}"
            http: "{HOST}:{base + 6 + node}"
            jetstream {{ store_dir: "{directory / str(node)}", {sync} }}
            cluster {{ name: bench, listen: "{HOST}:{base + 3 + node}", routes: [{routes}] }}
        """)
        health = f"http://{HOST}:{base + 6 + node}/healthz"
        servers.append(Server([program, "-c", str(config)], directory / f"{node}.log", base + node, health))
    return servers


def make_streams(port: int) -> None:
    for channel in CHANNELS:
        stream = {"name": channel, "subjects": [channel], "num_replicas": 3, "storage": "file", "retention": "limits"}
        until = time.monotonic() + START_SECONDS_MAX
        while True:
            try:
                answer = nats_call(port, f"$JS.API.STREAM.CREATE.{channel}", stream)
            except TimeoutError:  # JetStream may drop a request while it elects a leader
                answer = {"error": "no answer"}
            if "error" not in answer:
                break
            if time.monotonic() > until:
                raise BenchmarkError(f"NATS makes no stream: {answer}")


def kept(port: int, channel: str, is_nats: bool) -> int:
    """How many messages the channel has."""
    if is_nats:
        return int(nats_call(port, f"$JS.API.STREAM.INFO.{channel}", {})["state"]["messages"])
    return int(resp_call(port, "BUS.LEN", channel).removeprefix(":"))


# --- the measurement --------------------------------------------------------------------------------------------------


async def measure(servers: list[Server], rate: int, is_nats: bool) -> str:
    try:
        for server in servers:
            await server.start()
        for server in servers:
            await server.wait_ready()
        if is_nats:
            await asyncio.to_thread(make_streams, servers[0].port)
        ports = [server.port for server in servers]
        burst = max(round(rate * PERIOD_S / len(CHANNELS)), 1)
        link = NatsLink if is_nats else RespLink
        turns = [ports[number % 3 :] + ports[: number % 3] for number in range(len(CHANNELS))]
        publishers = [Publisher(name, turn, burst, link) for name, turn in zip(CHANNELS, turns, strict=True)]
        tasks = [asyncio.create_task(each.run()) for each in publishers]
        stalls: list[float] = []
        tasks.append(asyncio.create_task(watch_stalls(stalls)))
        try:
            outcome = await restart_all(servers, publishers, stalls)
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        there = [await asyncio.to_thread(kept, ports[0], each.channel, is_nats) for each in publishers]
        lost = sum(max(each.acked - count, 0) for each, count in zip(publishers, there, strict=True))
        return f"{outcome}, lost {lost}"
    finally:
        for server in servers:
            await server.stop(signal.SIGKILL)


async def restart_all(servers: list[Server], publishers: list[Publisher], stalls: list[float]) -> str:
    loop = asyncio.get_running_loop()
    await asyncio.sleep(SETTLE_S)
    for each in publishers:
        each.silence_s = 0.0
    await asyncio.sleep(CALM_S)
    calm_s = max(each.silence_s for each in publishers)
    for each in publishers:
        each.silence_s = 0.0
    stalls.clear()
    errors_before = sum(each.errors for each in publishers)
    began, acked = loop.time(), sum(each.acked for each in publishers)
    steps: list[tuple[float, str]] = []
    for number, server in enumerate(servers, 1):
        for step, do in (("stopped", server.stop), ("started", server.start), ("ready", server.wait_ready)):
            await do()
            steps.append((loop.time(), f"node {number} {step}"))
    took_s = loop.time() - began
    silences = sorted(round(1000 * each.silence_s) for each in publishers)
    silent_at = max(publishers, key=lambda each: each.silence_s).silent_at
    step_s, step = next((each for each in steps if each[0] > silent_at), (silent_at, "the end"))
    pace = (sum(each.acked for each in publishers) - acked) / took_s
    errors = sum(each.errors for each in publishers) - errors_before
    verdict = "" if silences[-1] < SILENCE_MS_MAX else f"{OVER} {SILENCE_MS_MAX} ms: "
    return (
        f"{verdict}silence {silences[-1]} ms (median {silences[len(silences) // 2]}), "
        f"{step_s - silent_at:.1f} s before "
        f"{step}; errors {errors}, {pace:,.0f} acked/s for {took_s:.0f} s; "
        f"calm {1000 * calm_s:.0f} ms, self {1000 * max(stalls):.0f} ms, load {os.getloadavg()[0]:.1f}"
    )


async def watch_stalls(stalls: list[float]) -> None:
    loop = asyncio.get_running_loop()
    while True:
        due = loop.time() + 0.005
        await asyncio.sleep(0.005)
        stalls.append(loop.time() - due)


def main() -> None:
    parser = argparse.ArgumentParser(prog="benchmarks.rolling_restart", description=__doc__)
    parser.add_argument("--rate", type=int, default=20_000, help="messages a second, over all channels")
    parser.add_argument("--runs", type=int, default=1)
    parser.add_argument("--source", type=Path, action="append", default=[], help="another tree's src")
    options = parser.parse_args()
    ours = Path(__file__).parent.parent / "src"
    is_over = False
    for _ in range(options.runs):
        for source in (ours, *options.source):
            with scratch_directory() as directory:
                outcome = asyncio.run(measure(riverbus_servers(directory, source.resolve()), options.rate, False))
            print(f"Riverbus of {source}: {outcome}", flush=True)
            if source == ours and outcome.startswith(OVER):
                is_over = True
        for name, sync in ((NATS_SYNCED, "sync_interval: always"), (NATS, "")):
            with scratch_directory() as directory:
                outcome = asyncio.run(measure(nats_servers(directory, sync), options.rate, True))
            print(f"{name}: {outcome}", flush=True)
    if is_over:
        raise SystemExit(f"a publisher waited for more than {SILENCE_MS_MAX} ms")


if __name__ == "__main__":
    main()
