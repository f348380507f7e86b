"""A real node reads its history files on threads, and survives damage in them."""

import json
from urllib.request import urlopen

import pytest
import redis

from tests.kit.processes import node

pytestmark = pytest.mark.full

NAMES = [b"chat:%d" % number for number in range(600)]
BODIES = [b"%020000d" % number for number in range(1000)]  # more than the cache


def status_of(admin):
    with urlopen(f"http://{admin}/status") as answer:
        return json.load(answer)


def test_cold_streams_are_read_without_blocking_until_their_file_is_damaged(tmp_path):
    (config := tmp_path / "node.toml").write_text('[limits]\ncache = "16MiB"\n')
    arguments = tmp_path / "data", "--config", str(config)
    with node(*arguments) as (url, admin), redis.Redis.from_url(url, protocol=2) as client:
        pipeline = client.pipeline(transaction=False)
        for name, body in [*zip(NAMES, NAMES, strict=True), *((b"long", body) for body in BODIES)]:
            pipeline.xadd(name, {"body": body})
        pipeline.execute()
    with node(*arguments) as (url, admin), redis.Redis.from_url(url, protocol=2) as client:
        before = status_of(admin)["history"]["blocking_reads"]
        assert sorted(client.scan_iter("chat:*")) == sorted(client.keys("chat:*")) == sorted(NAMES)
        assert [entries[0][1][b"body"] for _, entries in client.xread(dict.fromkeys(NAMES, 0), block=0)] == NAMES
        assert [fields[b"body"] for _, fields in client.xrevrange("long")] == BODIES[::-1]
        assert status_of(admin)["history"]["blocking_reads"] == before
        for table in tmp_path.glob("data/history/*/*.table"):
            with table.open("r+b") as file:
                file.write(bytes(table.stat().st_size))
        with pytest.raises(redis.ResponseError, match=r"can't read its history: .*\.table"):
            client.xrange("long")
        assert client.ping()
        assert "unreadable history" in status_of(admin)["warnings_by_subject"]
