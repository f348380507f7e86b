"""Variables are enough for a node, a container gets safe defaults, and one that 0.4 ran stays as it was."""

import os

import pytest

from riverbus.runtime import listening
from riverbus.runtime.config.config import ConfigError, edge_problems, load, with_variable_names
from riverbus.runtime.config.units import Address
from riverbus.runtime.config.warnings import edge_warnings, node_warnings
from riverbus.runtime.reload import merged
from riverbus.runtime.security.accounts import cluster_secret_of, edge_secrets_of

SECRET = "a secret that is long enough"
CLUSTER = "1=one:7381,2=two:7382,3=three:7383"


def variables(**given):
    return {name if name == "PORT" else f"RIVERBUS_{name}": str(value) for name, value in given.items()}


def passwords(config):
    return {user.name: user.plain() for user in config.user}


def listeners(config):
    return [str(each) for each in (config.resp.listen, config.http.listen, config.admin.listen, config.peer_listen)]


@pytest.fixture
def start(tmp_path):
    """Loads a configuration as `serve` does in the image, with `tmp_path` as the volume."""

    def loaded(file=None, **given):
        return load(file, environ=variables(NODE_CONTAINER="true", NODE_DATA=tmp_path, **given), prepares_volume=True)

    return loaded


def test_a_new_volume_gets_open_ports_and_a_password_that_lasts(start, tmp_path):
    first, file = start(), tmp_path / "password"
    assert listeners(first) == ["[::]:6380", "[::]:6001", "127.0.0.1:9601", "127.0.0.1:7380"]
    assert passwords(first) == {"default": [file.read_text().strip()]}
    assert file.stat().st_mode & 0o777 == 0o600
    (tmp_path / "identity.json").touch()
    assert start() == first
    assert passwords(start(PASSWORD="mine")) == {"default": ["mine"]}


def test_a_check_or_a_refused_start_writes_nothing(start, tmp_path):
    load(environ=variables(NODE_CONTAINER="true", NODE_DATA=tmp_path))
    with pytest.raises(ConfigError):
        start(ADMIN_LISTEN="[::]:9601")
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("has", ["identity.json", "riverbus.toml", "loopback"])
def test_a_container_of_the_previous_release_stays_as_it_was(start, tmp_path, has):
    (tmp_path / has).touch()
    given = {"riverbus.toml": {"file": tmp_path / has}, "loopback": {"RESP_LISTEN": "127.0.0.1:6380"}}.get(has, {})
    config = start(PASSWORD="of a client", PORT=8080, **given)
    assert (listeners(config), config.user) == (listeners(load(environ={})), ())
    assert "set RIVERBUS_RESP_PASSWORD" in node_warnings(config, variables(PASSWORD="of a client"))[-1]


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ({}, {}),
        ({"RESP_LISTEN": "0.0.0.0:6380"}, {"default": ["login"]}),
        ({"NODE_SECRET": SECRET}, {"default": ["login"]}),
        ({"NODE_SECRET": SECRET, "USER": "ann"}, {}),
        ({"RESP_PASSWORD": "own"}, {"default": ["own"]}),
    ],
)
def test_the_login_of_commands_guards_only_a_node_that_could_not_start_before(given, expected):
    assert passwords(load(environ=variables(PASSWORD="login", **given))) == expected


def test_no_variable_replaces_the_users_of_a_file(start, tmp_path):
    file, given = tmp_path / "riverbus.toml", {"PASSWORD": "login", "RESP_LISTEN": "[::]:6380"}
    file.write_text('[[user]]\npassword = "filed"')
    old = start(file, **given)
    assert passwords(old) == {"default": ["filed"]}
    with pytest.raises(ConfigError, match="keep one"):
        start(file, RESP_PASSWORD="own")
    file.write_text("")
    with pytest.raises(ConfigError, match="would replace all users"):
        merged(old, start(file, **given), 1)


def test_a_cluster_listens_everywhere_and_dumps_no_secret(start):
    config = start(NODE_ID=2, NODE_CLUSTER=CLUSTER, NODE_SECRET=SECRET, PASSWORD=SECRET, ADMIN_TOKEN=SECRET)
    assert listeners(config) == ["[::]:6380", "[::]:6001", "[::]:9601", "[::]:7382"]
    assert cluster_secret_of(config) == SECRET.encode()
    assert SECRET not in repr(config) + config.model_dump_json()


def test_an_edge_takes_no_password_and_warns_of_nothing():
    environ = variables(NODE_CONTAINER=1, GATEWAY_HOMES="one:7480", GATEWAY_SECRET=SECRET, PASSWORD="login", PORT=80)
    config = load(environ=environ, check=edge_problems)
    assert listeners(config)[:2] == ["[::]:6380", "[::]:80"]
    assert (edge_secrets_of(config), edge_warnings(config)) == ((SECRET.encode(),), [])


@pytest.mark.parametrize(
    ("given", "port"), [({"PORT": 8080}, 8080), ({"PORT": 6380}, 6001), ({"PORT": "x", "HTTP_LISTEN": "[::]:1"}, 1)]
)
def test_the_platforms_port_is_for_browsers(start, given, port):
    assert start(**given).http.listen.port == port


def test_empty_variables_are_unset(start):
    names = ["PORT", "PASSWORD", "RESP_PASSWORD", "NODE_SECRET", "NODE_SECRET_FILE", "NODE_ID", "ADMIN_TOKEN"]
    assert start(**dict.fromkeys(names, "")) == start()


@pytest.mark.parametrize("mode", [0o444, 0o644, 0o777])
def test_mounted_secrets_are_links_to_files_of_any_mode(start, tmp_path, mode):
    link = tmp_path / "secret"
    link.symlink_to("..data")
    link.write_text(f"{SECRET}\n")
    link.chmod(mode)
    names = ["PASSWORD", "NODE_SECRET", "GATEWAY_SECRET", "ADMIN_TOKEN", "APP_SECRET"]
    config = start(APP_ID=1, APP_KEY="key", **{f"{name}_FILE": link for name in names})
    assert cluster_secret_of(config) == edge_secrets_of(config)[0] == SECRET.encode()
    assert config.admin.token.get_secret_value() == config.app[0].app().secret == SECRET
    assert passwords(config) == {"default": [SECRET]}


def test_a_flag_for_the_secrets_file_overrides_the_variable():
    assert load(flags={"node": {"secret_file": "file"}}, environ=variables(NODE_SECRET=SECRET)).node.secret is None


@pytest.mark.parametrize(
    ("given", "advice"),
    [
        ({"NODE_CLUSTER": CLUSTER, "NODE_SECRET": SECRET}, "(RIVERBUS_RESP_PASSWORD)"),
        ({"NODE_CLUSTER": CLUSTER, "PASSWORD": SECRET}, "(RIVERBUS_NODE_SECRET)"),
        ({"NODE_JOIN": "one:7380", "NODE_SECRET": SECRET}, "(RIVERBUS_PEER_ADVERTISE)"),
        ({"NODE_SECRET": SECRET[:15]}, "(RIVERBUS_NODE_SECRET): must have at least 16 bytes, got 15"),
        ({"NODE_SECRET": SECRET, "NODE_SECRET_FILE": "file"}, "keep one"),
        ({"PASSWORD": SECRET, "PASSWORD_FILE": "file"}, "keep one"),
        ({"PASSWORD_FILE": os.devnull}, "must have one line, got 0"),
        ({"PASSWORD": f"sha256:{SECRET}"}, "64 hex digits"),
        ({"SENTINEL_PASSWORD": ""}, "RIVERBUS_SENTINEL_PASSWORD"),
        ({"PORT": "http"}, "PORT: must be a port number, got 'http'"),
    ],
)
def test_a_refusal_has_advice_and_no_secret(start, given, advice):
    with pytest.raises(ConfigError) as raised:
        cluster_secret_of(start(**given))
    assert advice in with_variable_names(str(raised.value))
    assert SECRET[:15] not in str(raised.value)


def test_another_users_volume_is_explained(start, monkeypatch):
    monkeypatch.setattr(os, "access", lambda *_: False)  # no mode would stop root
    with pytest.raises(ConfigError, match=rf"--user.*chown -R {os.geteuid()}:.*fsGroup"):
        start()


@pytest.mark.parametrize(("has_ipv6", "hosts"), [(True, ["::", "0.0.0.0"]), (False, ["0.0.0.0"])])
def test_all_addresses_are_those_that_the_kernel_has(monkeypatch, has_ipv6, hosts):
    monkeypatch.setattr(listening, "_has_ipv6", lambda: has_ipv6)
    assert listening.hosts_of(Address("::", 6380)) == hosts
