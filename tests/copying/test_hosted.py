"""Sources as hosted services offer them: with TLS, in cluster mode, and with few commands."""

import pytest

from riverbus.copying import server
from riverbus.copying.server import Stopped
from tests.copying.sides import copy, rewrite
from tests.copying.test_command import copy as command
from tests.kit.ports import free_ports
from tests.kit.waiting import until
from tests.runtime.certificates import Authority

pytestmark = pytest.mark.needs("redis-server")
NOT_SERVERLESS = ("CONFIG", "FUNCTION", "KEYS", "MEMORY", "MODULE", "OBJECT")
THIN_INFO = {"redis_version": "7.1", "redis_mode": "cluster", "run_id": "0", "role": "master", "cluster_enabled": "1"}


async def test_failures_of_tls_name_their_remedies(start_redis, new, tmp_path):
    authority = Authority(tmp_path / "tls")  # its own certificate is self-signed, and names no host
    [port] = free_ports(1)
    files = f"--tls-cert-file {authority.ca} --tls-key-file {authority.ca.with_suffix('.key')}"
    old = await start_redis(*f"--tls-port {port} --tls-auth-clients no {files}".split())
    url = f"rediss://127.0.0.1:{port}"

    async def fails(source, *expected):
        said = await command(source, new.url, code=1)
        assert all(words in said for words in expected), said
        assert "unreachable" not in said

    await fails(url, "self-signed", "?ssl_cert_reqs=none")
    assert "Both sides are equal" in await command(f"{url}?ssl_cert_reqs=none", new.url)
    await fails(url.replace("rediss", "redis"), "write rediss://")
    await fails(old.url.replace("redis", "rediss"), "write redis://")
    certificate, key = authority.issue("redis", hosts=["other.example"])
    await old(f"CONFIG SET tls-cert-file {certificate} tls-key-file {key}")
    await fails(f"{url}?ssl_ca_certs={authority.ca}", "mismatch", "?ssl_check_hostname=false")
    await old(f"CONFIG SET tls-ca-cert-file {authority.ca} tls-auth-clients yes")
    await fails(f"{url}?ssl_cert_reqs=none", "ssl_certfile")


async def test_a_cluster_of_one_shard_moves_in_and_back(start_redis, new, monkeypatch):
    async def is_up():
        return b"cluster_state:ok" in await old("CLUSTER INFO")

    removed = [word for name in NOT_SERVERLESS for word in ("--rename-command", name, "")]
    old = await start_redis("--cluster-enabled", "yes", "--cluster-port", str(free_ports(1)[0]), *removed)
    await old.run("CLUSTER ADDSLOTSRANGE 0 16383", "ACL SETUSER default -client|list")
    await until(is_up, "the cluster serves its slots")
    await old.run("SET a 1", "SET b 2 EX 5000", "HSET c a 1", "XADD d 1-1 a 1")
    await old("RPUSH jobs", *range(1500))
    info = server.Server.info

    async def thin_info(side, section):
        if side.is_riverbus:
            return await info(side, section)
        side.facts = THIN_INFO
        return THIN_INFO

    monkeypatch.setattr(server.Server, "info", thin_info)
    said = await command(old.url, new.url, "--dry-run")
    assert all(words in said for words in ("5 to copy", "cluster mode", "not checked: the used commands"))
    assert "Not checked: functions; whether the source is being written." in await command(old.url, new.url)
    assert await new.run("MGET a b", "LLEN jobs", "DEL a b", "LPOP jobs", "SADD e 1") == [
        [b"1", b"2"],
        1500,
        2,
        b"0",
        1,
    ]
    assert (await copy(new, old, replaces=True, deletes=True)).is_ok
    assert await old.run("DBSIZE", "LLEN jobs") == [4, 1499]

    halves = [[0, 8191, [b"127.0.0.1", 1]], [8192, 16383, [b"127.0.0.1", 2]]]
    rewrite(monkeypatch, lambda _, words, reply: halves if words[0] == b"CLUSTER" else reply)
    with pytest.raises(Stopped, match="not a Redis Cluster of 2 shards"):
        await copy(old, new)
