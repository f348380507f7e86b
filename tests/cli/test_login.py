"""A refused login says where its user and password, or its token, came from. It never shows them."""

import signal
from functools import partial

import pytest

from riverbus.cli.options import Login
from tests.cli.test_options import COMMANDS, run
from tests.kit.processes import node

SECRET = "s3cr3t"
APPLICATION = {"RIVERBUS_USER": "app", "RIVERBUS_PASSWORD": SECRET}
CONFIG = """
[admin]
token = "to read"
operator_token = "the token of the operator"
[[user]]
name = "ann"
password = "hers"
rules = "+@all -@write -publish -bus.erase &* ~*"
"""
CLIENTS = {
    "pub": "pub chat hello",
    "sub": "sub chat",
    "log": "log chat",
    "channels": "channels",
    "erase": "erase chat --all",
    "bench": "bench --msgs 1",
    "bridge": "bridge",
    "copy": "copy",
    "outbox run": "outbox run sqlite:///shop.db",
    "outbox forget": "outbox forget shop",
    "conformance": "conformance --only ping",
}
ARGUMENTS = {"explain": "chat", "member": "list", "drain": "1", "transfer": "0 auto", "upgrade": "status"}
ARGUMENTS |= {"app log": "1", "app show": "1", "app set": "1 name=Shop", "app remove": "1", "token": "--app 1"}


@pytest.mark.parametrize(
    ("flags", "written", "variables", "origin"),
    [
        ({}, "", {}, "No login was given, so the user is `default`."),
        ({}, "", {"RIVERBUS_USER": "app"}, "No login was given, so the user is `default`."),
        ({}, f"ann:{SECRET}@", APPLICATION, "The user and the password came from --url."),
        ({}, "ann:x@", {"RIVERBUS_URL": "redis://ann:x@a"}, "The user and the password came from RIVERBUS_URL."),
        ({"password": SECRET}, "", {}, "The password came from --password, and the user is `default`."),
        ({"password": SECRET}, "ann:x@", {}, "The user came from --url, and the password from --password."),
        ({"user": "ann"}, "", {}, "The user came from --user, and no password was given."),
        (
            {"user": "ann"},
            "",
            APPLICATION,
            "The user came from --user, and the password from RIVERBUS_PASSWORD. "
            "If that is another program's login, unset RIVERBUS_PASSWORD for this command.",
        ),
    ],
)
def test_each_part_of_a_login_has_its_own_source(flags, written, variables, origin, monkeypatch):
    monkeypatch.setattr("os.environ", variables)
    assert Login(**flags).at(f"redis://{written}a").explained("WRONGPASS no.") == f"WRONGPASS no. {origin}"


def test_the_file_of_the_password_variable_is_read_only_if_it_is_needed(tmp_path, monkeypatch):
    file = tmp_path / "password"
    monkeypatch.setattr("os.environ", {"RIVERBUS_PASSWORD_FILE": str(file)})
    assert Login(password="flag").at("redis://a").url == "redis://:flag@a?"
    assert Login().at("redis://a", is_ours=False).url == "redis://@a?"
    with pytest.raises(ValueError, match=r"RIVERBUS_PASSWORD_FILE: .* cannot be read"):
        Login().at("redis://a")
    file.write_text(f"{SECRET}\r\n", encoding="utf-8-sig")
    assert Login().at("redis://a").url == f"redis://:{SECRET}@a?"


def test_the_password_of_the_local_node_comes_before_that_file(monkeypatch):
    monkeypatch.setattr("os.environ", {"RIVERBUS_PASSWORD_FILE": "unread", "RIVERBUS_RESP_PASSWORD": "own"})
    assert Login().at("redis://a", is_local=True).url == "redis://:own@a?"


@pytest.fixture(scope="module")
def guarded(tmp_path_factory):
    path = tmp_path_factory.mktemp("guarded")
    (path / "riverbus.toml").write_text(CONFIG)
    with node(path / "data", f"--config={path / 'riverbus.toml'}") as addresses:
        yield addresses


def refusal(*words, code=1, **variables):
    said = run(*words, code=code, env=variables)
    assert SECRET not in said
    return said


def commands_with(flag):
    return sorted(name for name, command in COMMANDS.items() if any(flag in each.opts for each in command.params))


@pytest.mark.full
@pytest.mark.parametrize("name", commands_with("--password"))
def test_a_refused_login_names_its_source(name, guarded, tmp_path, request):
    request.addfinalizer(partial(signal.signal, signal.SIGTERM, signal.getsignal(signal.SIGTERM)))  # a relay sets it
    url, file = guarded[0], tmp_path / "password"
    file.write_text(SECRET)
    other = [url.replace("//", "//ann:hers@")]
    before = {"bridge": other, "copy": other, "conformance": []}.get(name, ["--url"])
    words, code = [*CLIENTS[name].split(), *before], 2 if name == "conformance" else 1
    said = refusal(*words, url, "--user", "app", "--password-file", file, code=code)
    assert "WRONGPASS" in said
    assert f"The user came from --user, and the password from --password-file {file}." in said
    source = {"bridge": "the URL TO", "copy": "the URL TARGET", "conformance": "the URL"}.get(name, "--url")
    assert f"the password came from {source}." in refusal(*words, url.replace("//", f"//app:{SECRET}@"), code=code)
    if name not in ("conformance", "copy"):  # these may talk to a Redis, which must not get our password
        assert "unset RIVERBUS_USER and RIVERBUS_PASSWORD" in refusal(*words, url, **APPLICATION)
        assert "unset RIVERBUS_PASSWORD_FILE" in refusal(*words, url, RIVERBUS_PASSWORD_FILE=str(file))


@pytest.mark.full
def test_a_missing_right_and_the_redis_of_a_bridge_name_their_logins(guarded):
    url = guarded[0]
    said = refusal("erase", "chat", "--all", "--url", url, RIVERBUS_USER="ann", RIVERBUS_PASSWORD="hers")
    assert "NOPERM" in said
    assert "The user came from RIVERBUS_USER" in said
    said = refusal("bridge", REDIS_URL=url.replace("//", f"//app:{SECRET}@"), RIVERBUS_URL=url)
    assert "The user and the password came from REDIS_URL." in said


def test_a_node_is_not_asked_for_a_token_of_no_app():
    assert "--admin must come with --app" in refusal("token", "--admin", "127.0.0.1:1", code=2)


ASKS_ONLY_A_LOCAL_NODE = {"backup list"}


@pytest.mark.full
@pytest.mark.parametrize(
    "name", sorted({*commands_with("--token")} - {"console", "backup save", "backup run"} - ASKS_ONLY_A_LOCAL_NODE)
)
def test_a_refused_token_names_its_source(name, guarded, tmp_path):
    words, code = [*name.split(), *ARGUMENTS.get(name, "").split(), "--admin", guarded[1]], 2 if name == "doctor" else 1
    (file := tmp_path / "token").write_text(SECRET)
    assert "the token from --token\n" in refusal(*words, "--token", SECRET, code=code)
    assert f"the token from --token-file {file}" in refusal(*words, "--token-file", file, code=code)
    assert "the token from RIVERBUS_ADMIN_TOKEN" in refusal(*words, code=code, RIVERBUS_ADMIN_TOKEN=SECRET)


@pytest.mark.full
def test_a_token_may_end_with_white_space_and_its_file_may_be_empty(guarded, tmp_path):
    assert "leader" in run("status", "--admin", guarded[1], env={"RIVERBUS_ADMIN_TOKEN": "to read \n"})
    (file := tmp_path / "token").touch()
    assert "give admin.token" in refusal("status", "--admin", guarded[1], "--token-file", file)


@pytest.mark.full
def test_the_file_of_the_operators_token_comes_before_the_token_that_only_reads(guarded, tmp_path):
    (token := tmp_path / "token").write_text("the token of the operator")
    (secret := tmp_path / "secret").write_text(SECRET * 6)
    files = {"RIVERBUS_ADMIN_OPERATOR_TOKEN_FILE": str(token), "SHOP_FILE": str(secret)}
    words = "app", "add", "--secret-variable", "SHOP", "--admin", guarded[1]
    assert f"APP_SECRET={SECRET * 6}" in run(*words, env=files | {"RIVERBUS_ADMIN_TOKEN": "to read"})
