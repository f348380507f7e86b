"""Commands find `riverbus dev` without a flag while its node 1 is dead, and its demos outlast `app add`."""

import asyncio
import json
import os
import re
import signal
import sys
from contextlib import chdir
from pathlib import Path

import httpx2
import pytest
from typer.testing import CliRunner

from riverbus.cli.app_names import Naming
from riverbus.cli.dev_record import DEV_DATA_DEFAULT, DevRecord, announced, running_dev
from riverbus.cli.main import app
from riverbus.conformance.pusher.site import Backend, connected, site_of
from riverbus.runtime.admin.local_socket import bind_in
from tests.cli.test_options import COMMANDS, OFFLINE, run
from tests.kit import processes
from tests.kit.deadlines import deadline
from tests.runtime.workers.servers import hear, join

SECRET = "s" * 32
# A command line, its exit code, and a text that only a node's answer brings.
LINES = [
    ("pub news hello", 0, "-0"),
    ("sub chat --since 0-0 --count 1", 0, "hello"),
    ("log chat", 0, "hello"),
    ("channels", 0, "chat"),
    ("erase mistake --all --wait 0s", 3, "1 message erased"),
    ("bench --msgs 10", 0, "msgs_per_s"),
    ("token --app 7", 0, "eyJ"),
    ("status", 1, "leader"),
    ("doctor --json", None, "findings"),
    ("top --once", 0, "2 nodes, 1 unreachable"),  # it names a channel only for 5 s
    ("explain chat", 0, "-0"),
    ("trace --seconds 0.1 -o trace.json", 0, "nodes"),
    ("member list", 0, "voter"),
    ("drain 9", 1, "node 9"),
    ("transfer 0 9", 1, "node 9"),
    ("upgrade status", 0, "level"),
    ("config reload", 1, "node-3: reloaded"),
    ("backup save backup", 0, "shard"),
    ("backup run --to backups", 0, "verified"),
    ("app add --laravel", 0, "REVERB_APP_SECRET="),
    ("app set 7 members=5", 0, "Changed"),
    ("app show 7", 0, "key=shop"),
    ("app list", 0, "built-in"),
    ("app log 7 --no-follow", 0, ""),
    ("outbox run sqlite:///shop.db --app 9", 1, "there is no app 9"),
    ("outbox forget shop", 1, "It has none"),
    ("app remove 8", 0, "Removed"),
]


@pytest.fixture(scope="module")
def started(tmp_path_factory):
    home = tmp_path_factory.mktemp("home")
    config = home / "as-init-writes.toml"
    config.write_text('[history]\nstreams = "apart"\n')
    with processes.dev(home / DEV_DATA_DEFAULT, "--revive=600", f"--config={config}") as cluster:
        with chdir(home):
            assert running_dev().url == cluster.url
            said = run("app", "add", "id=7", "key=shop", f"secret={SECRET}", "prefix=7:", "stream_prefix=7:[s]")
            assert said.endswith("/streams/shop\n")
            run("app", "add", "id=8")
            run("pub", "mistake", "oops")
            os.kill(int(re.search(r"node 1: .* process (\d+)", "\n".join(cluster.lines))[1]), signal.SIGKILL)
            processes.read_until(cluster.process, b"node 1 was killed by signal 9; restarting it in 600 s")
            run("pub", "chat", "hello")
        yield home, cluster


@pytest.fixture
def cluster(started, monkeypatch):
    monkeypatch.chdir(started[0])
    return started[1]


def test_every_command_that_connects_is_tried():
    untried = {name for name in COMMANDS if not any(f"{line} ".startswith(f"{name} ") for line, _, _ in LINES)}
    assert untried - OFFLINE == {"console", "bridge", "conformance", "copy"}  # the last three take servers


@pytest.mark.full
@pytest.mark.parametrize(("line", "code", "shows"), LINES)
def test_a_command_needs_no_address(cluster, line, code, shows, monkeypatch):
    monkeypatch.setattr(signal, "signal", lambda *_: signal.SIG_DFL)  # `backup save` would leave its handlers here
    done = CliRunner().invoke(app, line.split(), catch_exceptions=False)
    assert code in (None, done.exit_code), done.output  # doctor's depends on how busy the machine is
    assert shows in done.output


@pytest.mark.full
def test_the_console_needs_no_address(cluster):
    with processes.started("console") as process:
        url, token = processes.read_line(process).decode().split("/#token=")
        assert (
            "chat"
            in httpx2.get(
                f"{url}/api/channels", headers={"authorization": f"Bearer {token}"}, timeout=deadline(60)
            ).text
        )


@pytest.mark.full
def test_flags_and_variables_go_first(cluster):
    dead = f"127.0.0.1:{cluster.base_port}"
    for command, flag, variable, value, shows in (
        ("bench", "--url", "RIVERBUS_URL", f"redis://{dead}", "cannot be reached"),
        ("status", "--admin", "RIVERBUS_ADMIN_LISTEN", dead, dead),
        ("status", "--data", "RIVERBUS_NODE_DATA", "elsewhere", "elsewhere"),
        ("app list", "--data", "RIVERBUS_NODE_DATA", "riverbus-data/dev/node-1", "no node answers"),
    ):
        assert shows in run(*command.split(), flag, value, code=1)
        assert shows in run(*command.split(), env={variable: value}, code=1)


@pytest.mark.full
@pytest.mark.parametrize(("app_id", "login"), [("1", "app-key:app-secret"), ("7", f"shop:{SECRET}")])
async def test_browsers_of_both_apps_hear_their_backend_and_pub(cluster, app_id, login):
    site = site_of(f"http://{login}@127.0.0.1:{cluster.base_port + 30}/apps/{app_id}")
    async with connected(site) as browser, site.http(60) as http:
        await join(browser, "orders")
        await Backend(http, site.app).post("/events", {"name": "placed", "channel": site.own("orders"), "data": app_id})
        assert (await hear(browser, "placed"))["data"] == app_id
        for event, flags in (("message", ()), ("paid", ("--event", "paid"))):
            await asyncio.to_thread(run, "pub", site.own("orders"), '{"n": 1}', "--app", app_id, *flags)
            assert (await hear(browser, event))["data"] == '{"n": 1}'
        for demo in ("/", "/answer"):
            assert "<title>" in (await http.get(demo)).text


@pytest.mark.full
@pytest.mark.parametrize(("typed", "on_bus"), [("a", "7:a"), ("runs/1", "7:[s]runs/1"), ("a --stream", "7:[s]a")])
def test_names_are_typed_as_the_app_has_them(cluster, typed, on_bus):
    name = [*typed.split(), "--app", "7"]
    id_ = run("pub", *name, "42").strip()
    for command in ("log", "sub --since 0-0 --count 1"):
        message = json.loads(run(*command.split(), *name, "--json"))
        assert (message["channel"], message["id"]) == (on_bus, id_)
    assert id_ in run("explain", *name)
    if "[s]" in on_bus:
        url = f"http://127.0.0.1:{cluster.base_port + 30}/streams/shop/{name[0]}"
        assert httpx2.get(url, headers={"authorization": f"Bearer {SECRET}"}, timeout=deadline(60)).json() == [42]


def test_a_prefix_is_no_pattern():
    assert Naming("7", False, "[s]*").pattern_on_bus("chat.*") == r"\[s]\*chat.*"


@pytest.mark.full
@pytest.mark.parametrize("command", ["pub", "sub", "log", "explain"])
def test_a_wrong_app_is_named(cluster, command):
    assert "there is no app 99" in run(command, "a", "--app", "99", code=1)
    assert "must come with --app" in run(command, "a", "--stream", code=2)


def test_only_a_running_cluster_is_found_and_a_lone_node_goes_first(tmp_path, monkeypatch):
    data = tmp_path / "checkout" / DEV_DATA_DEFAULT
    data.mkdir(parents=True)
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "checkout" / ".venv"))
    monkeypatch.chdir(tmp_path)
    Path("riverbus-data").mkdir()
    with announced(data, DevRecord("redis://a", 2)):
        with bind_in(Path("riverbus-data")) as lone:
            lone.listen()
            assert running_dev() is None
        assert running_dev().directories == [data / "node-1", data / "node-2"]
    assert running_dev() is None


def test_the_help_leads_with_what_users_do():
    listed = re.findall(r"^[│|] ([a-z]+) ", re.sub(r"\x1b\[[\d;]*m", "", run("--help")), re.M)
    assert listed[:8] == ["dev", "serve", "pub", "sub", "log", "channels", "erase", "app"]
    assert set(listed) == {name.split()[0] for name in COMMANDS}


@pytest.mark.full
def test_sub_names_a_stream_that_is_missing(cluster):
    assert b"there is no stream 7:[s]runs/9" in processes.riverbus("sub", "runs/9", "--app", "7", code=1).stderr
