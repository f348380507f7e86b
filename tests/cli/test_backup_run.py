"""`riverbus backup run` and `list`, and `restore --newest`, as an operator runs them."""

import json
import shutil

import pytest
import redis

from riverbus.cli.admin_client import Cluster, Credentials
from riverbus.cli.backup_places import node_bytes_in
from riverbus.cli.options import TlsFiles
from riverbus.limits import MIB
from tests.kit.processes import node, riverbus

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


def test_a_folder_learns_what_a_node_on_its_disk_needs(tmp_path):
    reserve = shutil.disk_usage(tmp_path).free // 2
    config = tmp_path / "node.toml"
    config.write_text(f"[limits]\ndisk_reserve = {reserve}\n")
    with node(tmp_path / "data", "--config", str(config)):
        cluster = Cluster(Credentials(TlsFiles()), tmp_path / "data")
        assert node_bytes_in(tmp_path, cluster) > max(reserve // 2, 128 * MIB)
