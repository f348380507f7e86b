"""The files and the output of `riverbus init`. tests/deploy/test_init.py runs clusters from them."""

import errno
import os
import re
import shlex
import shutil
import ssl
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from cryptography import x509
from typer.testing import CliRunner

from riverbus import system
from riverbus.cli.main import app
from riverbus.runtime.config.config import Config, edge_problems, load
from riverbus.runtime.security.accounts import read_edge_secrets
from riverbus.runtime.security.tls import server_context
from tests.docs.guides import block
from tests.runtime.certificates import strict_client

CLUSTER = Path("riverbus-cluster")


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def init(*arguments, code=0):
    result = CliRunner().invoke(app, ["init", *arguments], catch_exceptions=False)
    assert result.exit_code == code, result.output
    return result.output


def config_of(node):
    return load(CLUSTER / f"node-{node}/riverbus.toml", environ={})


def contents():
    return {path: path.is_file() and path.read_bytes() for path in Path().rglob("*")}


def is_valid_for(node, name):
    """Whether a mutual handshake in memory passes the strict checks on both sides."""
    tls = config_of(node).peer.tls
    server, client = server_context("peer.tls", tls), strict_client(CLUSTER / "client/ca.pem")
    server.verify_flags |= ssl.VERIFY_X509_STRICT
    client.load_cert_chain(tls.cert, tls.key)
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [client.wrap_bio(down, up, server_hostname=name), server.wrap_bio(up, down, server_side=True)]
    try:
        for side in sides * 3:
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
    except ssl.SSLCertVerificationError:
        return False
    return all(side.getpeercert() for side in sides)


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("given", "host", "listen"),
    [
        ("Bus-1.Example.com.", "bus-1.example.com", "0.0.0.0"),
        ("a" * 63 + ".example", "a" * 63 + ".example", "0.0.0.0"),  # too long for a common name
        ("192.0.2.1", "192.0.2.1", "192.0.2.1"),
        ("[2001:DB8:0::1]", "2001:db8::1", "2001:db8::1"),
        ("::1", "::1", "::1"),
        ("localhost", "localhost", "127.0.0.1"),
    ],
)
def test_a_node_has_its_name_in_settings_and_certificate(given, host, listen):
    init(given, "--name", "balancer.example,*.bus.example", "--name", "192.0.2.9")
    config = config_of(1)
    assert (config.resp.advertise, config.resp.listen) == ((host, 6380), (listen, 6380))
    assert config.members == {1: (host, 7380)}
    assert all(tls.is_on for tls in config.tls_sections.values())
    assert all(is_valid_for(1, name) for name in (host, "balancer.example", "a.bus.example", "192.0.2.9"))
    assert not is_valid_for(1, "other.example")


@pytest.mark.parametrize("arguments", ["a A a.", "localhost,127.0.0.1,::1", "a b c --base-port 9000"])
def test_nodes_of_one_machine_share_no_port_or_directory(arguments):
    init(*arguments.split())
    init("--add", config_of(1).resp.advertise.host)
    configs = [config_of(node) for node in (1, 2, 3, 4)]
    assert len({part.listen.port for each in configs for part in (each.resp, each.http, each.admin, each.peer)}) == 16
    assert len({each.node.data for each in configs}) == 4


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("arguments", "reason"),
    [
        ([], "hosts must be given"),
        *((["a", bad], "not a host name") for bad in ("", "a b", "a_b", "a..b", "a-", "*.a.b", "a\nb", 'a"', "a" * 64)),
        *(([bad], "must be only a name") for bad in ("a:7380", "[::1]:1", "redis://a", "1=a", "../a", "me@a")),
        *(([bad], "or a valid IP address, got") for bad in ("10.0.0.256", "10.1", "010.0.0.1", "3", "1:::2")),
        *(([bad], "must be the address of one machine") for bad in ("0.0.0.0", "::", "224.0.0.1")),
        (["fe80::1%eth0"], "must have no zone"),
        (["bücher.example"], "xn--"),
        (["localhost", "b"], "b can't reach a node at localhost"),
        (["a"] * 65, "at most 64"),
        (["a", "--name", "*.com"], "must be like *.example.com, got '*.com'"),
        (["a", "--listen", "eth0"], "--listen must be an IP address"),
        (["a", "b", "--base-port", "65530"], "below 65536, got 65530"),
        (["a", "--add"], "layout.json is missing"),
        (["a", "--learner"], "--learner must come with --add"),
        (["a", "--renew"], "--renew is for all nodes"),
    ],
)
def test_a_mistake_is_one_line_and_writes_nothing(arguments, reason):
    (line,) = init(*arguments, code=2).splitlines()
    assert reason in line
    assert not contents()


def test_secrets_are_private_distinct_and_not_printed():
    umask = os.umask(0)
    try:
        printed = init("a", "b", "c") + init("--add", "d") + init("--renew") + init("a", "--dir", "other")
    finally:
        os.umask(umask)
    assert {path.stat().st_mode & 0o777 for path in contents()} == {0o600, 0o700}
    patterns = ("*/client/*", "*/*/*.key", "*/node-1/secret")
    secrets = [path.read_text().strip() for pattern in patterns for path in Path().glob(pattern)]
    assert len(set(secrets)) == len(secrets) == 21
    assert not any(secret in printed for secret in secrets)


def test_nothing_is_overwritten_or_left_half_written(monkeypatch):
    def full_disk(descriptor):
        raise OSError(errno.ENOSPC, "full")

    init("a")
    (CLUSTER / "node-3").mkdir()
    before = contents()
    assert "already has a cluster" in init("b", code=2)
    with pytest.raises(FileExistsError):
        init("--add", "b", "c")
    monkeypatch.setattr(system, "sync", full_disk)
    with pytest.raises(OSError, match="full"):
        init("--add", "b")
    assert contents() == before


def test_settings_that_affect_results_keep_their_built_in_defaults():
    init("a")
    config, built_in = load(CLUSTER / "node-1/riverbus.toml", environ={}), Config()
    assert (config.node.lease_reads, config.app[0].stream_ttl, config.channel) == (False, None, ())
    assert (config.history, config.eviction, config.limits) == (built_in.history, built_in.eviction, built_in.limits)


def test_only_the_files_paths_follow_a_moved_folder():
    init("a")
    file = (CLUSTER / "node-1").rename("moved").absolute() / "riverbus.toml"
    config = load(file, environ={"RIVERBUS_NODE_DATA": "here"})
    assert (config.node.secret_file, config.peer.tls.ca) == (file.with_name("secret"), file.with_name("ca.pem"))
    assert (config.node.data, config.history.streams) == (Path("here"), "apart")
    file.write_text(file.read_text().replace('relative_to = "config"', ""))
    assert load(file, environ={}).node.secret_file == Path("secret")


def test_an_added_node_inherits_edits_and_reuses_no_id():
    init("a", "b", "c", "--name", "balancer", "--listen", "::")
    with (CLUSTER / "node-1/riverbus.toml").open("a") as file:
        file.write('[[user]]\nname = "billing"\npassword = "x"\nrules = ""\n[[channel]]\nmatch = "a*"\n')
    shutil.rmtree(CLUSTER / "node-3")
    assert "member add 4 " in init("--add", "d")
    first, added = config_of(1), config_of(4)
    assert (added.user, added.app, added.channel) == (first.user, first.app, first.channel)
    assert (added.node.id, added.node.cluster, added.node.join) == (4, {}, (("a", 7380), ("b", 7380)))
    assert (added.peer.listen, added.peer.advertise) == (("::", 7380), ("d", 7380))
    assert [is_valid_for(4, name) for name in ("d", "balancer", "a")] == [True, True, False]


def test_renewal_changes_only_certificates_and_keeps_the_old_ones():
    init("a", "--name", "old")
    certificate = CLUSTER / "node-1/node.pem"
    certificate.chmod(0o640)
    before = contents()
    init("--renew", "--name", "new")
    init("--renew")
    after = contents()
    assert {path.name for path in before if before[path] != after[path]} == {"node.pem", "layout.json"}
    assert after[CLUSTER / "node-1/node.pem.1"] == before[certificate]
    assert certificate.stat().st_mode & 0o777 == 0o640
    assert all(is_valid_for(1, name) for name in ("a", "old", "new"))


@pytest.mark.parametrize("file", ["authority/ca.key", "authority/ca.pem", "authority/layout.json", "node-3/node.key"])
def test_renewal_names_a_damaged_file_and_changes_nothing(file):
    init("a", "b", "c")
    (CLUSTER / file).write_text("damaged")
    before = contents()
    assert file in init("--renew", code=2)
    assert contents() == before


def test_printed_commands_are_quoted():
    directory = Path("-a:b 'c' $(d)")
    printed = init("2001:db8::1", f"--dir={directory}")
    copy, _, pub, _ = [shlex.split(line) for line in printed.splitlines() if line.startswith("  ")]
    assert copy == ["scp", "-rp", str(directory.absolute() / "node-1"), "[2001:db8::1]:"]
    assert {"rediss://[2001:db8::1]:6380", str(directory / "client/password")} < set(pub)


@pytest.mark.full
def test_other_commands_do_not_import_cryptography():
    program = "import sys, riverbus.cli.main, riverbus.runtime.node; assert 'cryptography' not in sys.modules"
    subprocess.run([sys.executable, "-c", program], check=True)


def edge_config_of(edge):
    return load(CLUSTER / f"edge-{edge}/riverbus.toml", environ={}, check=edge_problems)


@pytest.mark.sampled
@pytest.mark.parametrize("first", ["a b", "a b --edge a", "a b --edge a --base-port 9000"])
def test_each_edge_has_its_own_secret_that_all_nodes_take_and_none_of_theirs(first):
    init(*first.split())
    assert (config_of(1).node.workers, config_of(1).gateway.listen is not None) == ("auto", "--edge" in first)
    assert ("Restart" in init("--add", "--edge", "a")) == ("--edge" not in first)
    assert "Reload" in init("--add", "a", "--edge", "a")
    init("--add", "a")
    init("--renew")
    nodes = [config_of(node) for node in (1, 3, 4)]
    edges = [edge_config_of(number + 1) for number in range(2 + first.count("--edge"))]
    secrets = tuple(read_edge_secrets(edge.gateway.secret_file)[0] for edge in edges)
    assert len(set(secrets)) == len(edges)
    assert {read_edge_secrets(node.gateway.secret_file) for node in [*nodes, config_of(2)]} == {secrets}
    assert edges[-1].gateway.homes[2] == ("a", nodes[1].gateway.listen.port)
    places = [part.listen for each in nodes + edges for part in (each.resp, each.http, each.admin)]
    places += [part.listen for each in nodes for part in (each.peer, each.gateway)]
    assert len(set(places)) == len(places)
    of_edge = b"".join(path.read_bytes() for path in (CLUSTER / "edge-1").iterdir())
    for name in ("node-1/secret", "client/operator-token", "client/app-secret"):
        assert (CLUSTER / name).read_bytes().strip() not in of_edge
    assert (CLUSTER / "edge-1/edge.pem.1").exists()


def test_an_edges_certificate_can_not_dial_a_peer_port():
    init("a", "--edge", "b")
    certificate = x509.load_pem_x509_certificate((CLUSTER / "edge-1/edge.pem").read_bytes())
    usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert list(usages) == [x509.ExtendedKeyUsageOID.SERVER_AUTH]


def test_a_new_app_has_a_random_key_and_a_prefix_of_its_own_and_an_existing_app_keeps_both():
    init("a")
    [new] = config_of(1).app
    assert (len(new.key), new.app().prefix) == (32, b"1@riverbus:")
    file = CLUSTER / "node-1/riverbus.toml"
    file.write_text(re.sub("prefix = .*\n", "", file.read_text()))  # as release 0.9 wrote it
    init("--renew")
    init("--add", "b")
    assert {(app.key, app.app().prefix) for node in (1, 2) for app in config_of(node).app} == {(new.key, b"1:")}


def test_a_cluster_keeps_the_credentials_and_settings_of_variables(monkeypatch):
    assert "RIVERBUS_APP_SECRET" in init("--from-env", "10.0.0.1", code=2)
    secrets = ("PASSWORD", "ADMIN_TOKEN", "ADMIN_OPERATOR_TOKEN", "APP_SECRET", "APP_OLD_SECRET")
    stated = {name: f"{name}-of-the-old-server" for name in secrets}
    stated |= {"APP_ID": "1", "APP_KEY": "app-key", "APP_ORIGINS": "https://a.example,https://b.example"}
    stated |= {"HISTORY_COUNT": "7", "RESP_ADVERTISE": "127.0.0.1:1", "BACKUP_TO": "/backups"}
    for name, value in stated.items():
        monkeypatch.setenv(f"RIVERBUS_{name}", value)
    monkeypatch.setenv("RIVERBUS_EVICTION_DATABASE", "1")
    assert "RIVERBUS_EVICTION_DATABASES?" in init("--from-env", "10.0.0.1", code=2)
    monkeypatch.delenv("RIVERBUS_EVICTION_DATABASE")
    assert "RIVERBUS_BACKUP_TO, RIVERBUS_RESP_ADVERTISE" in init("--from-env", "10.0.0.1")
    init("--add", "--from-env", "10.0.0.2", code=2)
    init("--add", "10.0.0.2")
    old, new = load(), config_of(2)
    assert (new.app, new.history, new.admin.operator_token) == (old.app, old.history, old.admin.operator_token)
    assert (CLUSTER / "client/password").read_text().strip() == stated["PASSWORD"]
    assert str(new.resp.advertise) == "10.0.0.2:6380"
    assert not new.backup.to


def test_the_manual_prints_the_configuration_for_haproxy():
    init("10.0.0.1", "10.0.0.2", "10.0.0.3")
    assert (CLUSTER / "haproxy/haproxy.cfg").read_text().partition("\n\n")[2] == block("proxies", "backend listeners")


def test_haproxy_and_prometheus_follow_the_members():
    def listed(file):
        return set(re.findall(r"\bbus-\w+", (CLUSTER / file).read_text()))

    init("bus-1", "--proxy", "10.0.0.4", "--name", "example.com")
    init("--add", "bus-2", "bus-3")
    assert listed("haproxy/haproxy.cfg") == {"bus-1", "bus-2", "bus-3"}
    shutil.rmtree(CLUSTER / "node-3")
    init("--add", "--edge", "bus-edge")
    assert listed("haproxy/haproxy.cfg") == {"bus-edge"}
    assert listed("prometheus/prometheus.yml") == {"bus-1", "bus-2", "bus-edge"}
    assert config_of(2).http.public_url == "https://example.com"
    assert "10.0.0.4/32" in (CLUSTER / "edge-1/riverbus.toml").read_text()
    assert "--proxy must be an IP address" in init("bus-1", "--dir", "other", "--proxy", "front", code=2)


def test_commands_that_reach_no_node_say_only_that():
    added = CliRunner().invoke(app, ["app", "add", "name=Shop"]).output
    assert "no node answers" in added
    assert "all the same" not in added
    assert "--to" in CliRunner().invoke(app, ["backup", "run", "--data", "nowhere"]).output
