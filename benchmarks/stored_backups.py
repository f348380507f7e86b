"""Time and peak memory of `riverbus backup run` and `restore --newest`, at 200 MB and at 2 GB.

One node keeps a stream on disk. Its entries are 16 KB of random hex digits, which compress to half. The backup is
encrypted, and goes to an S3 server on loopback (`make servers`). Run with `python -m benchmarks.stored_backups`.
"""

from __future__ import annotations

import argparse
import json
import os
import subprocess
import time
from typing import Any

import redis

from benchmarks.harness import processor_time, scratch_directory, steal_since
from benchmarks.peers import THIS, riverbus_node
from tests.kit.s3 import s3_server

MB = 1_000_000
ENTRY_BYTES = 16_000
BATCH = 125
TOKEN = "the-operator-of-a-benchmark"
CONFIG = f"""
[admin]
operator_token = "{TOKEN}"

[[channel]]
match = "*"
storage = "disk"
history = {{ count = 100000000, age = "24h", bytes = "64GiB" }}
"""


def fill(client: redis.Redis, entries: int) -> None:
    for _ in range(client.xlen("events"), entries, BATCH):
        batch = client.pipeline(transaction=False)
        for _ in range(BATCH):
            batch.xadd("events", {"text": os.urandom(ENTRY_BYTES // 2).hex()})
        batch.execute()


def measure(variables: dict[str, str], *words: str) -> Any:
    """Runs a command, prints what it took, and returns its JSON."""
    begun_at, before = time.monotonic(), processor_time()
    with subprocess.Popen(THIS.command(*words, "--json"), env=variables, stdout=subprocess.PIPE) as process:
        printed = process.stdout.read()
        _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, words
    print(
        f"    {words[0]}: {time.monotonic() - begun_at:.1f} s, {usage.ru_utime + usage.ru_stime:.1f} s of CPU,"
        f" peak {usage.ru_maxrss / 1024:.0f} MiB; steal {steal_since(before):.1f} %, load {os.getloadavg()[0]:.1f}",
        flush=True,
    )
    return json.loads(printed)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("sizes", type=int, nargs="*", default=[200, 2000], help="MB of entries")
    sizes = sorted(parser.parse_args().sizes)
    secrets = {"RIVERBUS_BACKUP_PASSPHRASE": "of a benchmark", "RIVERBUS_ADMIN_OPERATOR_TOKEN": TOKEN}
    with scratch_directory() as directory, s3_server(directory / "s3") as s3, riverbus_node(CONFIG) as node:
        client = redis.Redis("127.0.0.1", node.leader, socket_timeout=60)
        variables = s3.variables() | secrets
        for size in sizes:
            print(f"{size:,} MB", flush=True)
            fill(client, size * MB // ENTRY_BYTES)
            stored = measure(variables, "backup", "run", "--admin", f"127.0.0.1:{node.admin}")
            print(f"    {stored['plain_bytes'] / MB:,.0f} MB are stored as {stored['bytes'] / MB:,.0f} MB", flush=True)
            restored = measure(variables, "restore", "--newest", "--data", str(directory / str(size)))
            assert sum(shard["messages"] for shard in restored["shards"]) == client.xlen("events")


if __name__ == "__main__":
    main()
