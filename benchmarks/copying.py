"""The time and the peak memory of `riverbus copy`, from redis-server to one node, by the number of keys.

Nine keys in ten are strings of 100 bytes with a deadline, and the tenth is a hash of two fields. A time is that of the
whole command, with its comparison. Run with `python -m benchmarks.copying`. `--again` adds a second run, which finds
nothing to write: a site pauses at least so long.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import time

import redis

from benchmarks.peers import redis_server, riverbus_node

FILLED_AT_ONCE = 10_000
FILL = """
for number = tonumber(ARGV[1]), ARGV[2] - 1 do
    if number % 10 == 0 then
        redis.call('HSET', 'user:' .. number, 'name', 'somebody', 'visits', number)
    else
        redis.call('SET', 'session:' .. number, string.rep('x', 100), 'EX', 86400)
    end
end
"""


def fill(port: int, keys: int) -> None:
    with redis.Redis(port=port) as client:
        for start in range(0, keys, FILLED_AT_ONCE):
            client.eval(FILL, 0, start, min(keys, start + FILLED_AT_ONCE))


def copy(source: int, target: int, *options: str) -> str:
    """Runs the command, which must find both sides equal, and returns its figures."""
    urls = [f"redis://127.0.0.1:{port}" for port in (source, target)]
    begun_at = time.monotonic()
    with subprocess.Popen(
        [sys.executable, "-m", "riverbus.cli", "copy", *urls, *options], stdout=sys.stderr
    ) as process:
        _, status, usage = os.wait4(process.pid, 0)
    if status:
        raise RuntimeError("the copy has failed")
    took_s = time.monotonic() - begun_at
    return f"{took_s:.1f} s, {usage.ru_utime + usage.ru_stime:.1f} s of its own CPU, {usage.ru_maxrss / 1024:.0f} MiB"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, nargs="+", default=[100_000, 1_000_000])
    parser.add_argument("--again", action="store_true")
    options = parser.parse_args()
    for keys in options.keys:
        with redis_server() as source, riverbus_node() as node:
            fill(source, keys)
            print(f"{keys:,} keys: {copy(source, node.leader)}", flush=True)
            if options.again:
                print(f"    again: {copy(source, node.leader, '--replace', '--delete')}", flush=True)


if __name__ == "__main__":
    main()
