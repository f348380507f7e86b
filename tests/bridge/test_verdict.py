"""The bridge says that Redis can go only when it has asked every server, and each has answered."""

import asyncio
from contextlib import AsyncExitStack

import pytest
import redis.asyncio as redis

from riverbus.bridge.redis_clients import KeyUse, Survey, cluster_nodes
from riverbus.bridge.verdict import Results
from riverbus.cli.bridge import _remarks
from riverbus.client.address import parse_url
from tests.kit.cluster import running
from tests.kit.ports import free_ports
from tests.kit.redis_server import redis_server
from tests.kit.waiting import until

needs_redis = pytest.mark.needs("redis-server")


@pytest.fixture
async def start(tmp_path):
    """Starts another redis-server, and returns its port and a client."""
    async with AsyncExitStack() as stack:

        async def start(*options):
            (port,) = free_ports(1)
            (folder := tmp_path / str(port)).mkdir()
            stack.enter_context(redis_server(folder, *map(str, options), port=port))
            return port, await stack.enter_async_context(redis.Redis(port=port))

        yield start


async def replica_of(start, port, master, *options):
    await master.config_set("repl-diskless-sync-delay", 0)
    port, replica = await start("--replicaof", "127.0.0.1", port, *options)

    async def is_linked():
        return (await replica.info("replication"))["master_link_status"] == "up"

    await until(is_linked, "the replica follows")
    return port, replica


def bridge_to(there, port, **changes):
    return there.bridge(redis=parse_url(f"redis://127.0.0.1:{port}"), quiet_s=0.1, **changes)


async def next_report(bridge):
    """After a look at the clients that began after this call."""
    for _ in range(2):
        before = bridge.results.still_at_redis
        await until(lambda before=before: bridge.results.still_at_redis is not before, "a look at the clients")
    return bridge.report()


async def check_waits_for_subscriber(there, bridge, port, client):
    subscriber = await there.listen(client)
    report = await next_report(bridge)
    assert not report["redis_can_go"]
    assert [each["server"] for each in report["at_redis"]["subscribers"]] == [f"127.0.0.1:{port}"]
    await subscriber.stop()
    await until(lambda: bridge.report()["redis_can_go"], "Redis can go")


async def check_no_verdict(bridge, reason):
    report = await next_report(bridge)
    assert not report["redis_can_go"]
    assert reason in report["at_redis"]["problem"]


@needs_redis
async def test_replicas_are_asked_also_chained_and_disconnected_ones(there, start):
    first = await replica_of(start, there.redis_port, there.old)
    second = await replica_of(start, *first)
    async with bridge_to(there, there.redis_port) as bridge:
        await check_waits_for_subscriber(there, bridge, *first)
        await check_waits_for_subscriber(there, bridge, *second)
        await there.old.execute_command("ACL SETUSER default -psync -sync")
        await there.old.client_kill_filter(_type="replica")
        await check_waits_for_subscriber(there, bridge, *first)


@needs_redis
async def test_a_replica_that_cannot_be_asked_prevents_a_verdict(there, start):
    port, replica = await replica_of(start, there.redis_port, there.old)
    async with bridge_to(there, there.redis_port) as bridge:
        await replica.execute_command("ACL SETUSER default -client|list")
        await check_no_verdict(bridge, f"127.0.0.1:{port}: CLIENT LIST is refused")
        await replica.config_set("requirepass", "another one")
        await check_no_verdict(bridge, f"127.0.0.1:{port}")
        await there.old.execute_command("ACL SETUSER default -info")
        await check_no_verdict(bridge, "INFO replication is refused")


@needs_redis
async def test_a_replica_behind_a_port_mapping_is_not_taken_for_its_master(there, start):
    await replica_of(start, there.redis_port, there.old, "--replica-announce-port", there.redis_port)
    async with bridge_to(there, there.redis_port) as bridge:
        await check_no_verdict(bridge, "replica-announce")


@needs_redis
async def test_every_node_of_a_redis_cluster_is_asked(there, start):
    buses = free_ports(3)
    nodes = [await start("--cluster-enabled", "yes", "--cluster-port", bus) for bus in buses]
    (port, first), _, (_, last) = nodes
    await first.execute_command("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    for _, other in nodes[1:]:
        await other.execute_command("CLUSTER", "MEET", "127.0.0.1", port, buses[0])

    async def have_met():
        views = [await client.cluster("NODES") for _, client in nodes]
        return all(len(view) == 3 and "handshake" not in str(view) for view in views)

    await until(have_met, "the nodes know each other")
    await last.cluster("REPLICATE", await first.cluster("MYID"))
    async with bridge_to(there, port, streams=(b"*",)) as bridge:
        await until(lambda: "Redis Cluster" in str(bridge.report()["problems"]), "other nodes' streams are missed")
    async with bridge_to(there, port) as bridge:
        for node in nodes:
            await check_waits_for_subscriber(there, bridge, *node)
        await last.config_set("port", 0)
        await check_no_verdict(bridge, "127.0.0.1:")
        await first.execute_command("ACL SETUSER default -cluster")
        await check_no_verdict(bridge, "CLUSTER NODES is refused")


@needs_redis
async def test_every_node_of_an_old_riverbus_is_asked(there):
    (there.path / "old").mkdir()
    async with running(there.path / "old") as old:
        first, _, last = (node.resp_port for node in old.nodes)
        async with bridge_to(there, first) as bridge, redis.Redis(port=last) as client:
            await check_waits_for_subscriber(there, bridge, last, client)


@needs_redis
@pytest.mark.parametrize("subcommand", ["GROUPS", "STREAM"])
async def test_a_refused_xinfo_prevents_a_verdict_until_it_is_allowed(there, subcommand):
    await there.old.xgroup_create("jobs", "workers", mkstream=True)
    await there.old.execute_command(f"ACL SETUSER default -xinfo|{subcommand}")
    async with bridge_to(there, there.redis_port, streams=(b"jobs",)) as bridge:
        await until(lambda: f"XINFO {subcommand}" in str(bridge.report()["problems"]), "the refusal is reported")
        assert not (await next_report(bridge))["redis_can_go"]
        await there.old.execute_command("ACL SETUSER default +xinfo")
        await until(lambda: bridge.report()["redis_can_go"], "Redis can go")
        assert [group["name"] for group in await there.new.xinfo_groups("jobs")] == [b"workers"]


def test_time_in_which_redis_was_not_heard_is_not_quiet_time():
    results = Results(0.0, quiet_s=600.0)
    results.on_blind(10.0, 700.0, 700.0)
    assert results.report(701.0, [])["at_redis"]["quiet_s"] == 1.0


def test_cluster_nodes_are_found_by_hostname_or_address():
    text = "a :1@2 myself,master -\nb ::1:7001@2 slave a\nc 10.0.0.3:7002@2,c.example,shard-id=x master,fail -\n"
    assert cluster_nodes(text) == [("::1", 7001), ("c.example", 7002)]


@needs_redis
async def test_redis_stays_while_scripts_or_blocked_clients_of_any_database_use_collections(there):
    async with bridge_to(there, there.redis_port) as bridge, redis.Redis(port=there.redis_port, db=3) as client:

        async def check_named(command):
            def is_named():
                report = bridge.report()
                return command in report["at_redis"]["collection_commands"] and not report["redis_can_go"]

            await until(is_named, f"{command} is named")

        await until(lambda: bridge.report()["redis_can_go"], "Redis can go")
        await client.eval("redis.call('HSET', 'h', 'f', 1)", 0)
        await check_named("HSET")
        blocked = asyncio.create_task(client.blpop("jobs"))
        for _ in range(3):
            await next_report(bridge)
        await check_named("BLPOP")
        await client.rpush("jobs", "x")
        await blocked
        await client.delete("h")
        await until(lambda: bridge.report()["redis_can_go"], "Redis can go")


@needs_redis
async def test_the_commands_on_keys_are_those_that_redis_says(there):
    names = [name.decode() for name in await there.old.command_list()]
    kinds = ("hash", "set", "sortedset", "list", "geo", "string", "bitmap")
    expected = {name.upper() for kind in kinds for name in await there.old.acl_cat(kind)}
    expected |= {"PFADD", "PFCOUNT", "PFMERGE", "DEL", "UNLINK", "EXISTS", "TOUCH", "COPY", "MOVE", "RESTORE"}
    expected |= {"EXPIRE", "EXPIREAT", "PEXPIRE", "PEXPIREAT", "PERSIST", "RENAME", "RENAMENX"}
    assert set(KeyUse(1).take(Survey(calls={"a": dict.fromkeys(names, 1)}), 0)) == expected


def test_each_server_has_its_own_counts_and_a_reset_hides_no_use():
    use = KeyUse(5)
    assert use.take(Survey(calls={"a": {"sadd": 1}, "b": {"sadd": 2}}), 0) == ["SADD"]
    assert use.take(Survey(calls={"a": {"sadd": 1, "ping": 7}, "b": {"sadd": 2}}), 10) == []
    assert use.take(Survey(calls={"a": {"sadd": 1}, "b": {}}), 20) == ["SADD"]


@needs_redis
async def test_a_name_with_xadd_and_publish_is_reported_while_its_rule_shares_them(there):
    await there.new.execute_command("BUS.RULE SET b* STREAMS shared")
    async with bridge_to(there, there.redis_port) as bridge:
        await there.old.xadd("both", {"a": 1})
        await there.old.publish("both", "x")
        await there.old.publish("channel", "x")
        await there.old.xadd("other", {"a": 1})
        await there.old.publish("other", "x")
        await until(lambda: bridge.report()["stream_and_channel"] == ["both"], "it is named")
        await there.new.execute_command("BUS.RULE SET b* STREAMS apart")
        await until(lambda: not bridge.report()["stream_and_channel"], "the rule is seen")


@needs_redis
async def test_without_the_right_to_info_the_last_commands_decide(there):
    rules = "&* ~riverbus:* +ping +hello +quit +psubscribe +publish +get +client|setname +client|list"
    await there.old.execute_command(f"ACL SETUSER bridge on >pw {rules}")
    address = parse_url(f"redis://bridge:pw@127.0.0.1:{there.redis_port}")
    async with there.bridge(redis=address, quiet_s=0.1) as bridge:
        report = await next_report(bridge)
        assert (report["at_redis"]["keys"], report["redis_can_go"]) == (None, False)
    async with there.bridge(redis=address, quiet_s=0.1, leaves_keys=True) as bridge:
        for line in ("HSET h f 1", "EVAL return 0"):

            async def is_named(line=line):
                await there.old.execute_command(line)
                report = bridge.report()
                return line.split()[0] in report["at_redis"]["collection_commands"] and not report["redis_can_go"]

            await until(is_named, f"{line} is named")
        await until(lambda: bridge.report()["redis_can_go"], "Redis can go")
        assert not bridge.report()["at_redis"]["has_call_counts"]


@needs_redis
async def test_redis_stays_while_it_holds_keys_that_are_not_mirrored(there):
    await there.old.xadd("orders", {"a": 1})
    await there.old.zadd("schedule", {"job": 1})
    await there.old.move("schedule", 3)
    await there.old.config_resetstat()
    async with bridge_to(there, there.redis_port, streams=(b"orders",)) as bridge:
        await until(lambda: bridge.report()["streams"]["to_riverbus"], "the stream is mirrored")
        report = await next_report(bridge)
        assert not report["redis_can_go"]
        assert "Redis holds 1 key: run `riverbus copy`" in str(_remarks(report))
        await there.old.eval("redis.call('SELECT', 3) redis.call('DEL', 'schedule')", 0)
        await until(lambda: bridge.report()["redis_can_go"], "Redis can go")


@needs_redis
async def test_redis_stays_while_a_session_is_written_even_if_its_keys_may_be_left(there):
    async def is_named():
        await there.old.set("session", "x", ex=600)
        report = bridge.report()
        return report["at_redis"]["key_commands"] == ["SET"] and not report["redis_can_go"]

    async with bridge_to(there, there.redis_port, leaves_keys=True) as bridge:
        await until(is_named, "SET is named")
        await until(lambda: bridge.report()["redis_can_go"], "Redis can go")


def test_the_bridges_own_read_is_no_use_whenever_it_is_counted():
    use = KeyUse(5)
    use.on_own_call("a", "get")
    counts = ({}, {"get": 1}, {"get": 2})
    assert [use.take(Survey(calls={"a": calls}), 0) for calls in counts] == [[], [], ["GET"]]
