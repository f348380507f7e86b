"""The time and the peak memory of `riverbus copy`, from redis-server to one node, by the number of keys.

Nine keys in ten are strings of 100 bytes with a deadline, and the tenth is a hash of two fields. A time is that of the
whole command, with its comparison. Run with `python -m benchmarks.copying`. `--again` adds a second run, which finds
nothing to write: a site pauses at least so long. `--undo` adds a run that overwrites every key, and the undo of that
run. `--baseline` names the Python of another release, which makes the same copies in turn. `--huge` measures how one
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

import redis

from benchmarks.peers import redis_server, riverbus_node

FINAL = ("--replace", "--delete", "--force")
FILLED_AT_ONCE = 10_000
FILL = """
for number = tonumber(ARGV[1]), ARGV[2] - 1 do
    if number % 10 == 0 then
        redis.call('HSET', 'user:' .. number, 'name', 'somebody', 'visits', number .. ARGV[3])
    else
        redis.call('SET', 'session:' .. number, string.rep(ARGV[3], 100), 'EX', 86400)
    end
end
"""


def fill(port: int, keys: int, digit: str = "0") -> None:
    with redis.Redis(port=port) as client:
        for start in range(0, keys, FILLED_AT_ONCE):
            client.eval(FILL, 0, start, min(keys, start + FILLED_AT_ONCE), digit)


def copy(python: str, ports: list[int], *options: str) -> str:
    """Runs the command, which must succeed, and returns its figures."""
    urls = [f"redis://127.0.0.1:{port}" for port in ports]
    begun_at = time.monotonic()
    with subprocess.Popen([python, "-m", "riverbus.cli", "copy", *urls, *options], stdout=sys.stderr) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise RuntimeError("the copy has failed")
    took_s = time.monotonic() - begun_at
    return f"{took_s:.1f} s, {usage.ru_utime + usage.ru_stime:.1f} s of its own CPU, {usage.ru_maxrss / 1024:.0f} MiB"


def copy_with_file(python: str, ports: list[int], file: Path, *options: str) -> str:
    if python != sys.executable:  # a baseline may have no undo file
        return copy(python, ports, *options)
    file.unlink(missing_ok=True)
    figures = copy(python, ports, *options, "--undo-file", str(file))
    return f"{figures}, undo file {file.stat().st_size / 2**20:.1f} MiB"


def measure_keys(python: str, keys: int, file: Path, options: argparse.Namespace) -> None:
    with redis_server() as source, riverbus_node() as node:
        ports = [source, node.leader]
        fill(source, keys)
        print(f"{keys:,} keys, {python}: {copy_with_file(python, ports, file)}", flush=True)
        if options.again:
            print(f"    again: {copy(python, ports, *FINAL)}", flush=True)
        if options.undo:
            fill(source, keys, "1")
            print(f"    overwriting all: {copy_with_file(python, ports, file, *FINAL)}", flush=True)
        if options.undo and python == sys.executable:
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
    parser.add_argument("--again", action="store_true")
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
