"""After a slip in their settings, real nodes and commands keep the data, and `config check` and `doctor` say why."""

import time
from pathlib import Path

import pytest
from redis.asyncio import Redis
from redis.exceptions import OutOfMemoryError

from riverbus.backups.catalog import GOOD_SUFFIX, new_backup
from riverbus.backups.settings import DAY_MS
from tests.faults.test_scheduled_backups import command, far_from_now, reported
from tests.kit.cluster import make_cluster, operate, supervised
from tests.kit.s3 import S3
from tests.kit.s3_mock import mock_s3
from tests.kit.waiting import until

pytestmark = pytest.mark.full

SMALL = '[limits]\nretained = "2MiB"\n'
JOBS = [f"job:{number}" for number in range(100)]


def file_of(node):
    return Path(node.arguments[node.arguments.index("--config") + 1])


async def reload(node, text):
    file_of(node).write_text(text)
    await operate(node, "config", "reload")


async def check_verdicts(node, *causes):
    """Returns what doctor says."""
    for words, failure in ((("config", "check", file_of(node)), 2), (("doctor", "--data", node.data), 1)):
        code, said = await command(node, *words)
        assert code == failure, said
        for cause in causes:
            assert cause in said
            assert cause in node.log_text()
    return said


async def overfill(client, policy):
    async def holds():
        return await client.config_get("maxmemory-policy") == {"maxmemory-policy": policy}

    await until(holds, f"the policy is {policy}")
    for number in range(100):
        await client.set(f"cache:{number}", bytes(40_000))


async def test_no_leader_evicts_while_a_member_is_in_doubt_even_by_a_stored_policy(tmp_path):
    cluster = make_cluster(tmp_path, 2, config=SMALL)
    sound, slipped = cluster.nodes
    slipped.environment = {"RIVERBUS_EVICTION_POLICY": "volatile-lru", "RIVERBUS_EVICTION_DATABASES": ""}
    async with supervised(cluster), Redis(host="127.0.0.1", port=sound.resp_port) as client:
        await client.mset(dict.fromkeys(JOBS, "send mail"))
        await client.config_set("maxmemory-policy", "allkeys-lru")
        for leader in cluster.nodes:
            await operate(leader, "transfer", "0", str(leader.id))
            with pytest.raises(OutOfMemoryError):
                await overfill(client, "noeviction")
        assert await client.exists(*JOBS) == len(JOBS)
        await check_verdicts(slipped, "RIVERBUS_EVICTION_DATABASES is set but empty")


async def test_a_reload_ends_a_doubt_and_a_json_list_evicts_only_the_cache(tmp_path):
    evicting = f'{SMALL}[eviction]\npolicy = "allkeys-lru"\n'
    cluster = make_cluster(tmp_path, 1, config=evicting)
    [node] = cluster.nodes
    node.environment = {"RIVERBUS_EVICTION_DATABASES": ""}
    async with supervised(cluster), Redis(host="127.0.0.1", port=node.resp_port) as client:
        await client.set("c", "as a glob, the JSON text would match this key")
        with pytest.raises(OutOfMemoryError):
            await overfill(client, "noeviction")
        await reload(node, f"""{evicting}patterns = '["cache:*"]'""")
        await overfill(client, "allkeys-lru")
        assert await client.exists("c")
        assert "doubt" not in str((await node.status())["warnings"])


async def test_three_minutes_expire_nothing_until_they_are_spelt_out(tmp_path):
    cluster, folder = make_cluster(tmp_path, 1, config=""), tmp_path / "backups"
    [node] = cluster.nodes
    folder.mkdir()
    run = ("backup", "run", "--data", node.data, "--to", folder)
    async with supervised(cluster):
        owner, now_ms = (await node.status())["cluster_id"], int(time.time() * 1000)
        for night in range(1, 15):
            name = new_backup(owner, night, now_ms - (16 - night) * DAY_MS, is_encrypted=False).name
            (folder / name).write_text("a night")
            (folder / f"{name}{GOOD_SUFFIX}").touch()
        [at] = far_from_now().values()
        await reload(node, f'[backup]\nto = "{folder}"\nkeep = "3m"\nat = "{at}"')
        await node.wait_says("a scheduled backup is stored")
        assert "90d for months" in (await command(node, *run, "--config", file_of(node)))[1]
        assert "90d for months" in (await command(node, *run, "--keep", "3m"))[1]
        assert f"{folder} has 17 backups of this cluster, not encrypted" in await check_verdicts(node, "90d for months")
        assert len(list(folder.glob("*.zst"))) == 17
        assert (await command(node, *run, "--keep", "3min"))[1].count("expired ") >= 14


async def test_a_folder_meant_as_a_bucket_and_a_cut_passphrase_are_not_good_but_the_backup_opens(tmp_path):
    cluster = make_cluster(tmp_path, 1, config='[node]\nrelative_to = "config"\n[backup]\nto = "my-bucket/bus"')
    [node] = cluster.nodes
    settings = {"ACCESS_KEY": "id", "SECRET_KEY": "secret", "PASSPHRASE": "k7", "ROOM": "10"}
    node.environment = {f"RIVERBUS_BACKUP_{key}": value for key, value in settings.items()} | far_from_now()
    async with supervised(cluster):
        await reported(node, "good_at")
        said = await check_verdicts(node, "a bucket is configured", "fewer than 8 characters", "only 10 bytes")
        assert "my-bucket/bus has 1 backup of this cluster, encrypted" in said
        assert "good backup" not in said
        assert "k7" not in (said + node.log_text()).replace(str(tmp_path), "")
    [backup] = tmp_path.rglob("*.enc")
    code, said = await command(node, "restore", backup, "--data", tmp_path / "restored")
    assert code == 0, said


async def test_an_empty_passphrase_uploads_nothing(tmp_path):
    cluster = make_cluster(tmp_path, 1)
    [node] = cluster.nodes
    with mock_s3() as s3:
        node.environment = S3(s3.url, client=None).variables() | {"RIVERBUS_BACKUP_PASSPHRASE": ""}
        async with supervised(cluster):
            await reported(node, "failed_at")
            code, said = await command(node, "backup", "run", "--data", node.data)
            assert code == 1
            assert "no unencrypted backup is uploaded" in said
            await check_verdicts(node, "RIVERBUS_BACKUP_PASSPHRASE is set but empty")
        assert s3.objects == s3.uploads == {}
