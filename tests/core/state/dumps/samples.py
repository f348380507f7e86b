"""Values that cover the encodings of Redis, each as the commands that make the key `k`.

`payloads/` has their dumps by real servers. `python -m tests.core.state.dumps.samples PROGRAM NAME` stores another set.
"""

import sys
from base64 import b64decode, b64encode
from pathlib import Path
from tempfile import TemporaryDirectory

import redis

from tests.kit.redis_server import redis_server

STORED = Path(__file__).with_name("payloads")
LARGEST = 2**64 - 1
INTEGERS = [0, 12, 13, *(edge for bits in (7, 12, 15, 23, 31, 63) for edge in (2**bits - 1, 2**bits, -(2**bits)))]
SHORT = " ".join(map(str, [*INTEGERS, "007", "-0", "\xff", "x" * 63, "y" * 64]))
LONG = "long" * 30  # no compact hash, set or sorted set takes it
BORDERS = ["z" * size for size in (125, 126, 254, 4095, 4096, 16_377, 16_379, 16_384)]
SCORED = "-inf a inf b 0 c 1.5 d -3 e 1e300 f 0.1 g 1e-7 7"
ENTRIES = "XADD k 1-5 a 1 b 2; XADD k 2-0 a -70000 b x; XADD k 2-1 other 3; XADD k 900000-0 a 4 a 5"
GROUPS = f"""{ENTRIES}; XGROUP CREATE k g 0; XGROUP CREATE k 7 $; XGROUP CREATECONSUMER k g idle;
    XREADGROUP GROUP g ann COUNT 2 STREAMS k >; XREADGROUP GROUP g bob STREAMS k >; XACK k g 2-1;
    XCLAIM k g bob 0 1-5 RETRYCOUNT 70000"""

SAMPLES = {
    "text": "SET k text",
    "byte": "SET k -128",
    "short-integer": "SET k 32767",
    "integer": "SET k -2147483648",
    "compressed": f"SET k {LONG}{'-'.join(map(str, range(1000, 1100)))}{LONG}",
    "hyperloglog": "PFADD k a b c",
    "list": f"RPUSH k {SHORT} {SHORT}",
    "long-list": f"RPUSH k a {' '.join(BORDERS)} b",
    "intset-16": "SADD k 1 -2 3",
    "intset-32": "SADD k 1 -70000",
    "intset-64": f"SADD k 1 {-(2**63)}",
    "set": f"SADD k {SHORT}",
    "large-set": f"SADD k {SHORT} {LONG}",
    "hash": f"HSET k {SHORT}",
    "large-hash": f"HSET k {SHORT} f {LONG}",
    "zset": f"ZADD k {SCORED}",
    "large-zset": f"ZADD k {SCORED} 2 {LONG}",
    "stream": ENTRIES,
    "empty-stream": "XGROUP CREATE k g $ MKSTREAM",
    "long-stream": "; ".join(f"XADD k 1-{at} f {value}" for at, value in enumerate(BORDERS)),
    "long-unportable": f"XADD k 1-1 f {'z' * 16_378} g v",
    "extreme-ids": f"XADD k 0-{LARGEST} a 1; XADD k {LARGEST}-0 a 2; XADD k {LARGEST}-{LARGEST} a 3",
    "groups": GROUPS,
    "deletions": f"{GROUPS}; XDEL k 2-0 900000-0",
    "trimmed": f"{GROUPS}; XTRIM k MAXLEN 0",
    "lagging": f"{ENTRIES}; XGROUP CREATE k g 0; XREADGROUP GROUP g ann COUNT 2 STREAMS k >",
    "producers": f"XADD k {2**60}-0 a 1; XCFGSET k IDMP-MAXSIZE 7; XADD k IDMP p one * a 2; XADD k IDMP q two * a 3",
    "nacks": f"{GROUPS}; XNACK k g FAIL IDS 1 2-0; XNACK k g FATAL IDS 1 1-5",
}
FOREIGN = {  # only other servers have these commands
    "field-ttls": "HSET k a 1 b 2; HEXPIRE k 9999999999 FIELDS 1 b",
    "large-field-ttls": f"HSET k a {LONG} b 2; HEXPIRE k 9999999999 FIELDS 1 b",
    "former-field-ttls": "HSET k a 1 b 2; HEXPIRE k 99 FIELDS 1 b; HPERSIST k FIELDS 1 b",
    "module": "VADD k VALUES 2 1 2 a",
    "array": "ARSET k 0 a",
}


def make(ask, lines):
    """Makes the key anew. `ask` takes the words of a command."""
    for line in f"DEL k; {lines}".split(";"):
        ask(*line.split())


def contents(ask, with_counts=True):
    """Returns what clients can read of the key, without times. Redis 6 has no counts of added and read entries."""
    match ask("TYPE", "k"):
        case b"string":
            return ask("GET", "k")
        case b"list":
            return ask("LRANGE", "k", 0, -1)
        case b"set":
            return set(ask("SMEMBERS", "k"))
        case b"hash":
            return as_dict(ask("HGETALL", "k"))
        case b"zset":
            return [(name, float(score)) for name, score in as_dict(ask("ZRANGE", "k", 0, -1, "WITHSCORES")).items()]
    shown = {b"length", b"last-generated-id", b"name", b"pending", b"last-delivered-id"}
    if with_counts:
        shown |= {b"entries-added", b"max-deleted-entry-id", b"lag"}
    groups = ask("XINFO", "GROUPS", "k")
    rows = [ask("XINFO", "STREAM", "k"), *groups]
    pending = []
    for _, group, *_ in groups:
        rows += ask("XINFO", "CONSUMERS", "k", group)
        pending += [(id_, owner, count) for id_, owner, _, count in ask("XPENDING", "k", group, "-", "+", 10_000)]
    facts = [{name: value for name, value in as_dict(row).items() if name in shown} for row in rows]
    return ask("XRANGE", "k", "-", "+"), facts, pending


def as_dict(flat):
    return dict(zip(flat[::2], flat[1::2], strict=True))


def raw_client(port, **options):
    """Returns a client that leaves replies as RESP2 has them."""
    client = redis.Redis("127.0.0.1", port, protocol=2, **options)
    client.response_callbacks.clear()
    return client


def stored_payloads():
    """Returns the stored dumps, by server and sample."""
    rows = [(path.stem, *line.split()) for path in sorted(STORED.iterdir()) for line in path.read_text().splitlines()]
    return {(server, name): b64decode(text) for server, name, text in rows}


def record(program, name):
    lines = []
    with TemporaryDirectory() as scratch, redis_server(scratch, program=program) as port, raw_client(port) as client:
        for sample, commands in (SAMPLES | FOREIGN).items():
            try:
                make(client.execute_command, commands)
            except redis.ResponseError:
                continue  # this server lacks a command
            lines.append(f"{sample} {b64encode(client.dump('k')).decode()}\n")
    (STORED / f"{name}.txt").write_text("".join(lines))


if __name__ == "__main__":
    record(*sys.argv[1:])
