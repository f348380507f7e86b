"""The Sentinel port of real nodes. tests/clients/test_deployments.py has its clients through a failover."""

from contextlib import ExitStack, closing

import pytest
import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from riverbus.conformance.redis.server import Wire
from tests.kit.cluster import make_cluster, operate, supervised
from tests.kit.deadlines import deadline
from tests.kit.ports import free_ports
from tests.kit.waiting import until
from tests.runtime.certificates import Authority

pytestmark = pytest.mark.full
REFUSED = ("GET k", "SET k 2", "PUBLISH c m", "XADD s * f v", "MULTI", "EVAL return 0", "MONITOR", "BUS.SUBSCRIBE c")
REFUSED += ("SSUBSCRIBE c", "PUBSUB CHANNELS", "CLIENT LIST", "CONFIG GET *", "ACL LIST", "CLUSTER GETKEYSINSLOT 1 1")


def with_sentinels(path, count, config):
    cluster, ports = make_cluster(path, count, config=config), free_ports(count)
    for node, port in zip(cluster.nodes, ports, strict=True):
        node.environment["RIVERBUS_SENTINEL_LISTEN"] = f"127.0.0.1:{port}"
    return cluster, ports


def connect(port, **options):
    return redis.Redis("127.0.0.1", port, retry=Retry(NoBackoff(), 0), socket_timeout=deadline(20), **options)


async def test_it_tells_addresses_and_a_drain_and_nothing_else(tmp_path):
    cluster, ports = with_sentinels(tmp_path, 3, '[[user]]\npassword = "pw"')
    async with supervised(cluster):
        with connect(ports[0]) as first:
            await until(lambda: len(first.sentinel_sentinels("mymaster")) == 2, "all nodes are known")
            assert {each["port"] for each in first.sentinel_sentinels("mymaster")} == set(ports[1:])
            assert first.execute_command("ROLE") == [b"sentinel", [b"mymaster"]]
            assert first.info()["redis_mode"] == "sentinel"
            [master] = [node for node in cluster.nodes if node.resp_port == first.sentinel_master("mymaster")["port"]]
        with closing(Wire(ports[master.id - 1])) as wire, connect(master.resp_port, password="pw") as data:
            for line in REFUSED:
                wire.send([line.encode().split()] * 2)
                assert [b"Sentinel port" in wire.read()[1] for _ in range(2)] == [True, True], line
            assert wire.ask(b"CLIENT", b"SETNAME", b"durable:billing") == ("+", b"OK")
            wire.ask(b"PSUBSCRIBE", b"*")
            assert [data.publish(channel, "private") for channel in ("c", "+switch-master")] == [0, 0]
            assert data.dbsize() == 0
            data.close()
            assert await master.stop() == 0
            down, switch = ([word for _, word in wire.read()[1][2:]] for _ in range(2))
        assert (down[0], switch[0]) == (b"+sdown", b"+switch-master")
        assert switch[1].startswith(b"mymaster 127.0.0.1 %d " % master.resp_port)


async def test_its_own_login_and_limit_over_tls(tmp_path):
    authority = Authority(tmp_path / "authority")
    cert, key = authority.issue("server")
    config = f'''
        sentinel.password = "old"
        limits.sessions = 6
        tls = {{ cert = "{cert}", key = "{key}" }}
        user = [{{ password = "pw" }}]
    '''
    cluster, [port] = with_sentinels(tmp_path, 1, config)
    node = cluster.node(1)

    def client(port, password):
        return connect(port, password=password, ssl=True, ssl_ca_certs=str(authority.ca))

    async with supervised(cluster):
        (tmp_path / "riverbus.toml").write_text(config.replace('"old"', '"new"'))
        await operate(node, "config", "reload")
        for at, password in ((port, None), (port, "pw"), (port, "old"), (node.resp_port, "new")):
            with client(at, password) as wrong, pytest.raises(redis.AuthenticationError):
                wrong.sentinel_masters()
        with ExitStack() as stack:
            *admitted, extra = (stack.enter_context(client(port, "new")) for _ in range(4))
            assert [each.sentinel_master("any")["port"] for each in admitted] == [node.resp_port] * 3
            with pytest.raises(redis.ConnectionError):
                extra.ping()
            assert stack.enter_context(client(node.resp_port, "pw")).ping()
            _, metrics = await node.get("/metrics")
            assert b"riverbus_clients_sentinel_connected 3.0" in metrics
            assert b"riverbus_clients_sentinel_rejected_total 1.0" in metrics
