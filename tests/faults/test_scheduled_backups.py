"""Real nodes that back themselves up: a lost server comes back from its bucket, and a cluster takes turns."""

import asyncio
import time

import pytest
from redis.asyncio import Redis

from tests.kit import launcher
from tests.kit.cluster import make_cluster, supervised
from tests.kit.deadlines import deadline
from tests.kit.processes import PROGRAM, environment
from tests.kit.s3 import SECRET_KEY, s3_server
from tests.kit.waiting import until

pytestmark = pytest.mark.full

PASSPHRASE = "only this test knows it"


def far_from_now():
    return {"RIVERBUS_BACKUP_AT": time.strftime("%H:%M", time.gmtime(time.time() + 12 * 3600))}


async def command(node, *arguments):
    """Runs a command with the node's variables. Returns its exit code and all that it has printed."""
    options = {"env": environment() | node.environment, "capture_output": True, "timeout": deadline(60)}
    done = await asyncio.to_thread(launcher.run, [*PROGRAM, *map(str, arguments)], **options)
    return done.returncode, (done.stdout + done.stderr).decode()


async def reported(node, field, after=0):
    """Waits until a time in the node's status of backups is later than `after`, and returns it."""

    async def is_later():
        return (await node.status()).get("backup", {}).get(field, 0) > after

    await node.wait_ready()
    await until(is_later, f"node {node.id} reports {field}", timeout_s=90)  # the child has a low priority
    return (await node.status())["backup"][field]


@pytest.fixture
def s3(tmp_path):
    with s3_server(tmp_path / "s3") as server:
        yield server


async def test_a_lost_server_comes_back_from_its_variables_and_the_bucket(tmp_path, s3):
    cluster = make_cluster(tmp_path, 1)
    [node] = cluster.nodes
    ports = {"RESP": node.resp_port, "HTTP": node.http_port, "ADMIN": node.admin_port, "PEER": node.peer_port}
    variables = s3.variables() | {f"RIVERBUS_{name}_LISTEN": f"127.0.0.1:{port}" for name, port in ports.items()}
    variables |= {"RIVERBUS_NODE_DATA": str(node.data), "RIVERBUS_BACKUP_PASSPHRASE": PASSPHRASE}
    variables |= {"RIVERBUS_BACKUP_EVERY": "2s", "RIVERBUS_ADMIN_OPERATOR_TOKEN": "token"}
    node.arguments, node.environment = [], variables
    restore = ("restore", "--newest", "--data", node.data)

    async def lose():
        await node.stop()
        node.wipe()

    async def check_data():
        await node.start()
        await node.wait_ready()
        async with Redis(host="127.0.0.1", port=node.resp_port) as client:
            assert await client.get("cart") == b"3 books"
            assert await client.xrange("orders") == [(order, {b"item": b"tea"})]

    async with supervised(cluster):
        async with Redis(host="127.0.0.1", port=node.resp_port) as client:
            await client.set("cart", "3 books")
            order = await client.xadd("orders", {"item": "tea"})
        await reported(node, "good_at", after=time.time())
        await lose()

        code, said = await command(node, *restore)
        assert code == 0, said
        await check_data()
        await reported(node, "good_at")
        real = (await node.status())["cluster_id"]
        await lose()

        await node.start()  # by mistake, so the newest backup of all is of an empty node
        await reported(node, "good_at")
        await lose()
        code, said = await command(node, *restore)
        assert code != 0
        assert real in said
        code, said = await command(node, *restore, "--cluster", real)
        assert code == 0, said

        node.environment = variables | {"RIVERBUS_BACKUP_SECRET_KEY": "mistyped", "RIVERBUS_BACKUP_EVERY": "1d"}
        await check_data()
        await reported(node, "failed_at")
        code, said = await command(node, "doctor")
        assert code == 1
        assert "a backup failed on node 1" in said
        assert "secret_key" in said
        assert not [secret for secret in (SECRET_KEY, PASSPHRASE, "mistyped") if secret in said + node.log_text()]


async def test_the_nodes_with_the_setting_take_one_backup_and_another_goes_on(tmp_path):
    cluster, folder = make_cluster(tmp_path, 3), tmp_path / "backups"
    first, second, third = cluster.nodes
    second.environment = third.environment = {"RIVERBUS_BACKUP_TO": str(folder)} | far_from_now()
    async with supervised(cluster):
        good_at = await reported(second, "good_at")
        assert await reported(third, "good_at") == good_at
        [backup] = folder.glob("*.zst")

        await second.kill()
        assert "the last good backup is" in (await command(first, "doctor", "--data", first.data))[1]
        backup.unlink()
        logged = len(third.log_text())
        with open(third.arguments[third.arguments.index("--config") + 1], "a") as config:  # noqa: ASYNC230
            config.write('[backup]\nkeep = "3d"\n')
        assert "backup.keep" in (await command(third, "config", "reload", "--data", third.data))[1]
        await third.wait_says("a scheduled backup is stored", logged)
        assert len(list(folder.glob("*.zst"))) == 1
