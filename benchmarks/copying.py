"""The time and the peak memory of `riverbus copy`, from redis-server to one node, by the number of keys.

The keys are strings of 100 bytes with an expiry time, and hashes of two fields. Each round first times a redis-py
script that pipelines SCAN, DUMP and RESTORE between two Redis servers, and then reports each copy as a multiple of that
time. A time is that of the whole command, with its comparison. A site pauses for as long as the last copy takes.

Run with `python -m benchmarks.copying`. `--undo` adds a run that overwrites every key, and the undo of that run.
`--baseline` names the Python of release 0.8 or later, which makes the same copies in turn. `--huge` measures how one
list of so many MiB is deleted from a redis-server and restored.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

import redis

from benchmarks.costs import cpu_seconds
from benchmarks.peers import redis_server, riverbus_node

FINAL = ("--replace", "--delete", "--force")
FILLED_AT_ONCE = 10_000
FILL = """
for number = tonumber(ARGV[1]), ARGV[2] - 1 do
    if number % 100 < tonumber(ARGV[4]) then
        redis.call('HSET', 'user:' .. number, 'name', 'somebody', 'visits', number .. ARGV[3])
    else
        redis.call('SET', 'session:' .. number, string.rep(ARGV[3], 100), 'EX', 86400)
    end
end
"""


class Cost(NamedTuple):
    seconds: float
    client_cpu: float
    servers_cpu: float

    def __str__(self) -> str:
        return f"{self.seconds:.2f} s (CPU: client {self.client_cpu:.2f} s, servers {self.servers_cpu:.2f} s)"

    def over(self, other: Cost) -> str:
        cpu = (self.client_cpu + self.servers_cpu) / (other.client_cpu + other.servers_cpu)
        return f"{self.seconds / other.seconds:.1f} times the script's time, {cpu:.1f} times its CPU time"


def fill(port: int, keys: int, hashes_percent: int, digit: str = "0") -> None:
    with redis.Redis(port=port) as client:
        for start in range(0, keys, FILLED_AT_ONCE):
            client.eval(FILL, 0, start, min(keys, start + FILLED_AT_ONCE), digit, hashes_percent)


def copy_by_script(source_port: int) -> Cost:
    """Copies to another Redis, without an undo file or a comparison."""
    with redis_server() as port, redis.Redis(port=source_port) as source, redis.Redis(port=port) as target:
        before = Cost(time.monotonic(), time.process_time(), cpu_seconds().servers)
        cursor = None
        while cursor != 0:
            cursor, names = source.scan(cursor or 0, count=1000)
            reads, writes = source.pipeline(transaction=False), target.pipeline(transaction=False)
            for name in names:
                reads.dump(name).pttl(name)
            replies = reads.execute()
            for name, payload, ttl_ms in zip(names, replies[::2], replies[1::2], strict=True):
                writes.restore(name, max(0, ttl_ms), payload, replace=True)
            writes.execute()
        seconds, client_cpu = time.monotonic() - before.seconds, time.process_time() - before.client_cpu
        return Cost(seconds, client_cpu, cpu_seconds().servers - before.servers_cpu)


def copy(python: str, ports: list[int], *options: str, script: Cost | None = None) -> str:
    """Runs the command, which must succeed, and returns its figures."""
    urls = [f"redis://127.0.0.1:{port}" for port in ports]
    servers_before, begun_at = cpu_seconds().servers, time.monotonic()
    with subprocess.Popen([python, "-m", "riverbus.cli", "copy", *urls, *options], stdout=sys.stderr) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise RuntimeError("the copy has failed")
    cost = Cost(time.monotonic() - begun_at, usage.ru_utime + usage.ru_stime, cpu_seconds().servers - servers_before)
    return f"{cost}, {usage.ru_maxrss / 1024:.0f} MiB" + (f", {cost.over(script)}" if script else "")


def copy_with_file(python: str, ports: list[int], file: Path, *options: str, script: Cost | None = None) -> str:
    file.unlink(missing_ok=True)
    figures = copy(python, ports, *options, "--undo-file", str(file), script=script)
    return f"{figures}, undo file {file.stat().st_size / 2**20:.1f} MiB" if file.exists() else figures


def measure_keys(python: str, keys: int, file: Path, options: argparse.Namespace) -> None:
    def run(title: str, *flags: str) -> None:
        print(f"    {title}: {copy_with_file(python, [source, node.leader], file, *flags, script=script)}", flush=True)

    with redis_server() as source, riverbus_node() as node:
        fill(source, keys, options.hashes)
        script = copy_by_script(source)
        print(f"{keys:,} keys, {python}\n    script: {script}", flush=True)
        run("first copy")
        run("last copy, nothing changed", *FINAL)
        fill(source, keys // 100, options.hashes, "1")
        run("last copy, 1% changed, with --max-delete", *FINAL, "--max-delete", str(keys))
        if options.undo:
            fill(source, keys, options.hashes, "2")
            run("overwriting all", *FINAL)
            print(f"    undo: {copy(python, [], '--undo', str(file))}", flush=True)


def measure_huge(size_mib: int, file: Path) -> None:
    with redis_server() as source, redis_server() as target:
        with redis.Redis(port=target) as client:
            for _ in range(size_mib):
                client.rpush("huge", *[b"x" * 1024] * 1024)
        print(f"deleting {size_mib} MiB: {copy_with_file(sys.executable, [source, target], file, *FINAL)}", flush=True)
        print(f"    undo: {copy(sys.executable, [], '--undo', str(file))}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, nargs="*", default=[100_000, 1_000_000])
    parser.add_argument("--hashes", type=int, default=10, metavar="PERCENT")
    parser.add_argument("--undo", action="store_true")
    parser.add_argument("--baseline", metavar="PYTHON")
    parser.add_argument("--huge", type=int, metavar="MIB")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory, "undo")
        for keys in options.keys:
            for python in filter(None, (options.baseline, sys.executable)):
                measure_keys(python, keys, file, options)
        if options.huge:
            measure_huge(options.huge, file)


if __name__ == "__main__":
    main()
