"""The settings of workers and edges, and the file with the edges' secrets."""

import pytest

from riverbus.runtime.config import machine
from riverbus.runtime.config.config import Config, ConfigError, edge_problems, load
from riverbus.runtime.config.units import parse_address
from riverbus.runtime.config.warnings import edge_warnings
from riverbus.runtime.security.accounts import read_edge_secrets
from riverbus.system.cgroups import processor_limit
from tests.kit.edges import SECRET, secret_file

EDGE = {"homes": "127.0.0.1:7480", "secret_file": "secret"}


@pytest.mark.parametrize(
    ("setting", "cores", "gib", "workers"),
    [
        ("auto", 3, 8, 0),
        ("auto", 4, 8, 2),
        ("AUTO", 32, 64, 30),
        ("auto", 32, 2, 4),
        ("auto", 999, 999, 64),
        (5, 1, 1, 5),
    ],
)
def test_auto_leaves_two_cores_and_most_memory_to_the_node(monkeypatch, setting, cores, gib, workers):
    monkeypatch.setattr(machine, "usable_cores", lambda: cores)
    monkeypatch.setattr(machine, "memory_bytes", lambda: gib * 2**30)
    assert machine.workers_of(load(environ={"RIVERBUS_NODE_WORKERS": str(setting)})) == workers


@pytest.mark.parametrize("value", [-1, 65, 1.5, True, "many"])
def test_a_bad_number_of_workers_names_the_choices(value):
    with pytest.raises(ConfigError, match=r"--workers .*: must be auto, or a number from 0 to 64"):
        load(flags={"node": {"workers": value}}, environ={})


@pytest.mark.parametrize(
    ("groups", "files", "cores"),
    [
        ("0::/a/b", {"a/b/cpu.max": "max 100000\n", "a/cpu.max": "450000 100000\n"}, 4.5),
        ("0::/a", {"a/cpu.max": "max 100000\n"}, None),
        ("3:cpu,cpuacct:/a", {"cpu/a/cpu.cfs_quota_us": "200000\n", "cpu/a/cpu.cfs_period_us": "100000\n"}, 2),
        ("3:cpu:/", {"cpu/cpu.cfs_quota_us": "-1\n", "cpu/cpu.cfs_period_us": "100000\n"}, None),
    ],
)
def test_the_quota_is_the_lowest_of_a_control_group_and_its_ancestors(tmp_path, groups, files, cores):
    for name, text in {"proc/self/cgroup": groups, **{f"sys/fs/cgroup/{n}": t for n, t in files.items()}}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert processor_limit(tmp_path) == cores


def test_a_node_takes_edges_only_with_a_secret_and_from_a_network_only_with_tls():
    with pytest.raises(ConfigError) as raised:
        load(flags={"gateway": {"listen": "0.0.0.0:7480"}}, environ={})
    assert ["secret_file" in raised.value.problems[0], "gateway.tls" in raised.value.problems[1]] == [True, True]
    for more in ({"plaintext": True}, {"tls": {"cert": "a", "key": "b"}}, {"listen": "127.0.0.1:7480"}):
        load(flags={"gateway": {"listen": "0.0.0.0:7480", "secret_file": "secret"} | more}, environ={})


@pytest.mark.parametrize(
    ("gateway", "home", "is_sealed"),
    [
        ({}, "127.0.0.1:1", False),
        ({}, "bus.example:1", True),
        ({"plaintext": True}, "bus.example:1", False),
        ({"tls": {"ca": "ca.pem"}}, "127.0.0.1:1", True),
    ],
)
def test_an_edge_uses_tls_beyond_loopback_unless_told_otherwise(gateway, home, is_sealed):
    config = load(flags={"gateway": EDGE | gateway}, environ={}, check=edge_problems)
    assert config.gateway.is_sealed(parse_address(home)) == is_sealed


@pytest.mark.parametrize(
    ("flags", "problem"),
    [
        ({}, r"(?s)--homes.*--secret-file"),
        ({"gateway": EDGE | {"homes": "0.0.0.0:7480"}}, "own host and port, got 0.0.0.0:7480"),
        ({"gateway": EDGE | {"listen": "127.0.0.1:1"}}, "only nodes accept edges"),
        ({"gateway": EDGE | {"tls": {"cert": "a"}}}, "cert and key must be set together"),
        ({"gateway": EDGE, "admin": {"listen": "0.0.0.0:9601"}}, "admin.token"),
    ],
)
def test_an_edge_names_what_its_configuration_lacks(flags, problem):
    with pytest.raises(ConfigError, match=problem):
        load(flags=flags, environ={}, check=edge_problems)


def test_an_edge_warns_of_the_settings_of_nodes():
    config = Config(flags={"user": [{"password": "x"}], "node": {"workers": 2, "leave": "1s"}, "gateway": EDGE})
    assert [doubt.partition(":")[0] for doubt in edge_warnings(config)] == ["node.workers", "[[user]]"]


def test_secrets_are_lines_without_comments_and_blanks(tmp_path):
    file = secret_file(tmp_path / "secrets")
    file.write_bytes(f"# edge 1\r\n {SECRET} \r\n\r\n{'b' * 16}\r\n".encode("utf-8-sig"))
    assert read_edge_secrets(file) == (SECRET.encode(), b"b" * 16)


@pytest.mark.parametrize(
    ("lines", "mode", "problem"),
    [
        ([SECRET, "the secret of the cluster"], 0o600, "has the cluster's secret"),
        ([SECRET, "short"], 0o600, "line 2 must be text of at least 16"),
        (["\x01" * 32], 0o600, "line 1 must be text"),
        (["# nothing but a comment"], 0o600, "must hold 1 to"),
        ([SECRET], 0o644, "open to other users"),
    ],
)
def test_a_bad_file_of_secrets_is_refused_without_quoting_it(tmp_path, lines, mode, problem):
    file = secret_file(tmp_path / "secrets", *lines)
    file.chmod(mode)
    with pytest.raises(ConfigError, match=f"gateway.secret_file: .*{problem}") as raised:
        read_edge_secrets(file, "the secret of the cluster".encode("utf-8-sig"))
    assert SECRET not in str(raised.value)
