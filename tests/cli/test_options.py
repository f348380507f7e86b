"""All commands share their options for connecting, and take files and values as people write them."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from typer.main import get_command
from typer.testing import CliRunner

from riverbus.cli.main import app
from riverbus.cli.options import Login, TlsFiles
from riverbus.client.address import parse_url
from tests.kit.processes import node, read_line, riverbus, serving
from tests.runtime.certificates import Authority

TLS = {"--tls-ca", "--tls-cert", "--tls-key"}
FOR_CLIENTS = {"--user", "--password", "--password-file", *TLS}
FOR_ADMINS = {"--admin", "--data", "--token", "--token-file", *TLS}
OFFLINE = {
    "init",
    "serve",
    "edge",
    "dev",
    "restore",
    "salvage",
    "promote",
    "sim",
    "fuzz",
    "backup verify",
    "backup list",
}
OFFLINE |= {f"config {name}" for name in ("default", "dashboard", "alerts", "password", "check")}
OFFLINE |= {f"outbox {name}" for name in ("schema", "status", "retry", "reset")}
PASSWORD = "grüß @/?:%41 "


def commands_of(group, prefix=""):
    for name, command in group.commands.items():
        yield from commands_of(command, f"{name} ") if hasattr(command, "commands") else [(prefix + name, command)]


COMMANDS = dict(commands_of(get_command(app)))


def run(*arguments, code=0, **more):
    done = CliRunner().invoke(app, list(map(str, arguments)), catch_exceptions=False, **more)
    assert done.exit_code == code, done.output
    return done.output


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - OFFLINE))
def test_a_command_that_connects_has_all_options_for_it(name):
    flags = {flag for parameter in COMMANDS[name].params for flag in parameter.opts}
    assert flags >= (FOR_ADMINS if "--admin" in flags else FOR_CLIENTS)


def test_no_variable_of_a_command_breaks_a_configuration(tmp_path):
    named = [each.envvar or [] for command in COMMANDS.values() for each in command.params]
    variables = {name for names in named for name in ([names] if isinstance(names, str) else names)}
    file = tmp_path / "riverbus.toml"
    file.touch()
    environ = dict.fromkeys([*variables, "RIVERBUS_USER", "RIVERBUS_PASSWORD"], "127.0.0.1:1")
    assert json.loads(run("config", "check", file, "--json", env=environ))["ok"]


def test_a_check_of_the_configuration_says_that_it_has_not_asked_the_bucket(tmp_path):
    environ = {"RIVERBUS_BACKUP_TO": "s3://shop/bus", "RIVERBUS_BACKUP_PASSPHRASE": "a passphrase of some length"}
    assert "not checked: whether the bucket takes backups" in run("config", "check", env=environ)
    found = json.loads(run("config", "check", "--json", env=environ))
    assert (found["ok"], list(found["not_checked"])) == (True, ["whether the bucket takes backups"])
    assert "not checked" not in run("config", "check", env={"RIVERBUS_BACKUP_TO": str(tmp_path)})


@pytest.mark.parametrize(
    ("flags", "written", "is_ours", "expected"),
    [
        ((None, None), "", True, ("eve", PASSWORD)),
        ((None, None), "", False, (None, None)),
        ((None, None), "ann@", True, ("ann", PASSWORD)),
        ((None, None), ":a%40b@", True, (None, "a@b")),
        (("bob", "flag"), "ann:url@", True, ("bob", "flag")),
        (("bob", None), "", False, ("bob", "")),
    ],
)
def test_flags_come_before_the_url_and_the_environment(monkeypatch, flags, written, is_ours, expected):
    monkeypatch.setenv("RIVERBUS_USER", "eve")
    monkeypatch.setenv("RIVERBUS_PASSWORD", PASSWORD)
    login = Login(TlsFiles(None, None, None), *flags)
    address = parse_url(login.at(f"redis://{written}a:1,b:2/0?deadline=3", is_ours=is_ours).url)
    assert (address.user, address.password) == expected
    assert (address.hosts, address.deadline) == ((("a", 1), ("b", 2)), 3)


@pytest.mark.parametrize(
    ("line", "name", "value"),
    [
        ("bench --size 4Ki", "size", 4096),
        ("trace --seconds 500ms", "seconds", 0.5),
        ("dev --revive 2.5", "revive", 2.5),
        ("sim --chaos 2min", "chaos", 120),
        ("sim --minutes 1h", "minutes", 60),
        ("channels --sort BYTES", "sort", "bytes"),
        ("member LIST", "change", "list"),
        ("upgrade Status", "step", "status"),
    ],
)
def test_flags_take_units_and_any_case(line, name, value):
    command, *arguments = line.split()
    assert COMMANDS[command].make_context(command, arguments).params[name] == value


@pytest.mark.parametrize(
    ("text", "words"), [("\n", "must hold a secret, but is empty"), ("a\nb\n", "must have one line, got 2")]
)
def test_a_wrong_password_file_is_named(tmp_path, text, words):
    file = tmp_path / "password"
    file.write_text(text)
    assert f"--password-file {file}: {words}" in run("pub", "a", "b", "--password-file", file, code=2)


def from_windows(file, text):
    file.write_text(text, encoding="utf-8-sig", newline="\r\n")
    return file


def test_a_scenario_may_come_from_windows(tmp_path):
    story = Path(__file__).parents[1] / "scenarios" / "abandoned_publish.txt"
    copy = from_windows(tmp_path / "story.txt", story.read_text())
    assert run("sim", "--scenario", copy) == run("sim", "--scenario", story)


@pytest.mark.full
def test_commands_reach_a_node_with_tls_a_password_and_a_token(tmp_path):
    authority = Authority(tmp_path)
    ca, cert, key = (from_windows(file, file.read_text()) for file in (authority.ca, *authority.issue("node")))
    text = f'[admin]\ntoken = "reader"\n[[user]]\nname = "ann"\npassword = "{PASSWORD}"\nrules = "~* &* +@all"\n'
    config = from_windows(tmp_path / "riverbus.toml", text)
    tls = [f"--tls-ca={ca}", f"--tls-cert={cert}", f"--tls-key={key}"]
    login = ["--user", "ann", "--password-file", from_windows(tmp_path / "password", PASSWORD + "\n")]
    token = from_windows(tmp_path / "token", "reader\n")
    with node(tmp_path / "data", f"--config={config}", *tls) as (url, admin):
        for line, printed in (
            ("pub chat hello --url", "-0"),
            ("log chat --url", "hello"),
            ("sub chat --since 0-0 --count 1 --url", "hello"),
            ("channels --url", "chat"),
            ("bench --msgs 3 --url", "msgs_per_s"),
            ("erase chat --all --url", "1 message erased"),
            ("conformance --only ping", "holds"),
        ):
            command, code = [*line.split(), url, *tls], 2 if "conformance" in line else 1
            assert "needs a password: give it by --password-file" in run(*command, code=code)
            assert printed in run(*command, *login)
        assert "--token-file" in run("status", "--admin", admin, code=1)
        assert "leader" in run("status", "--admin", admin, "--token-file", token)
        assert "voter" in run("member", "list", "--admin", admin, env={"RIVERBUS_ADMIN_TOKEN": "reader"})


@pytest.mark.full
def test_an_exported_password_and_a_byte_order_mark_do_no_harm(tmp_path):
    with node(tmp_path) as (url, _):
        riverbus("pub", "chat", "--url", url, stdin="one\r\ntwo\r\n".encode("utf-8-sig"))
        assert run("log", "chat", "--url", url, env={"RIVERBUS_PASSWORD": "unused"}) == "one\ntwo\n"


@pytest.mark.full
def test_check_and_serve_warn_of_a_size_without_its_unit(tmp_path):
    config = from_windows(tmp_path / "riverbus.toml", "[limits]\nretained = 512\n")
    assert "limits.retained: is only 512 bytes" in run("config", "check", config)
    with serving(tmp_path / "data", f"--config={config}", wait=False) as served:
        assert b"limits.retained: is only 512 bytes" in read_line(served.process)


@pytest.mark.full
def test_the_bridge_says_how_to_give_the_password_of_riverbus(tmp_path):
    config = from_windows(tmp_path / "riverbus.toml", '[[user]]\npassword = "secret"\n')
    with node(tmp_path / "from") as (source, _), node(tmp_path / "to", f"--config={config}") as (target, _):
        assert b"give it by --password-file" in riverbus("bridge", source, target, code=1).stderr


@pytest.mark.parametrize("name", sorted({"", *COMMANDS, *(name.split()[0] for name in COMMANDS)}))
def test_the_help_shows_no_value_for_a_flag(name):
    shown = re.sub(r"\x1b\[[\d;]*m", "", run(*name.split(), "--help", env={"COLUMNS": "400"}))
    assert "bool" not in shown.lower()
    assert re.search(r"--help +-h +Show this message", shown)
    for each in COMMANDS[name].params if name in COMMANDS else ():
        if getattr(each, "is_flag", False):
            assert re.search(rf"{each.opts[0]} +(-\S+ +)*{re.escape(each.help.split()[0])}", shown), each.opts
