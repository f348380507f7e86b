"""`riverbus backup run` and `list`, and `restore --newest`, as an operator runs them."""

import asyncio
import io
import json
import os
import shutil

import pytest
import redis

from riverbus.cli.admin_client import Cluster, Credentials
from riverbus.cli.backup_files import _node_bytes_in
from riverbus.cli.backup_process import carry_out
from riverbus.cli.options import TlsFiles
from riverbus.limits import MIB
from riverbus.runtime.backups.jobs import Job
from riverbus.runtime.config.backup_section import Backup
from tests.kit.disks import small_disk
from tests.kit.processes import node, riverbus
from tests.kit.waiting import until

pytestmark = pytest.mark.full


def test_a_chain_of_restores_needs_no_flag_until_an_empty_cluster_makes_a_backup(tmp_path):
    config = tmp_path / "backup.toml"
    config.write_text(f'[backup]\nto = "{tmp_path}/backups"\npassphrase = "open sesame"\n')

    def command(*words, code=0):
        return riverbus(*map(str, words), "--config", str(config), code=code)

    def count_and_back_up(data):
        with node(data) as (url, _), redis.Redis.from_url(url) as client:
            return client.incr("lives"), json.loads(command("backup", "run", "--data", data, "--json").stdout)

    _, first = count_and_back_up(tmp_path / "first")
    command("restore", "--newest", "--data", tmp_path / "second")
    lives, second = count_and_back_up(tmp_path / "second")
    assert lives == 2
    assert second["file"].encode() in command("restore", "--newest", "--data", tmp_path / "third").stdout

    _, empty = count_and_back_up(tmp_path / "empty")
    asked = command("restore", "--newest", "--data", tmp_path / "fourth", code=1).stderr.decode()
    assert [each["cluster"] in asked for each in (first, second, empty)] == [False, True, True]
    chosen = command("restore", "--newest", "--cluster", second["cluster"][:8], "--data", tmp_path / "fourth")
    assert second["file"].encode() in chosen.stdout

    listed = map(json.loads, command("backup", "list", "--json").stdout.splitlines())
    assert {each["file"] for each in listed} == {each["file"] for each in (first, second, empty)}
    assert b"RIVERBUS_BACKUP_PASSPHRASE" in riverbus("backup", "verify", first["file"], code=1).stderr
    command("salvage", tmp_path / "salvaged", first["file"], tmp_path / "first", "--yes", 0)


def test_two_weeks_of_backups_on_the_nodes_disk_leave_it_writable(tmp_path):
    """The data is 7 % of the disk. Beside this reserve, even a quarter of the disk is too much for backups."""
    config = tmp_path / "node.toml"
    config.write_text('[limits]\ndisk_reserve = "312MiB"\n')
    with (
        small_disk(tmp_path / "disk", 512 * MIB) as disk,
        node(disk / "data", "--config", str(config)) as (url, _),
        redis.Redis.from_url(url) as client,
    ):
        for number in range(72):
            client.set(str(number), os.urandom(MIB // 8) * 4)
        content = riverbus("backup", "save", "-", "--data", str(disk / "data")).stdout
        job = Job(Backup(to=str(disk / "backups")), "", disk / "data", stores=True)
        cluster = Cluster(Credentials(TlsFiles()), disk / "data")
        for _ in range(14):
            # The node measures its disk once per tick. Until then, it counts the previous backup's space as free.
            asyncio.run(until(lambda: _node_bytes_in(disk, cluster) >= 312 * MIB, "the node has measured its disk"))
            assert carry_out(job, io.BytesIO(content)).failure is None
        assert len(list(disk.glob("backups/*.ok"))) >= 2
        assert shutil.disk_usage(disk).free > (312 + 56) * MIB  # the margin is 64 MiB
        assert client.set("still", "writable")
