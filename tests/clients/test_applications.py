"""Other people's clients and frameworks, unmodified, told nothing but URLs: on three nodes they end as on Redis.

Each program here (apps/*.py, node/*.mjs, go/main.go) does what such an application does and prints its outcome as JSON;
Redis gets one URL, the cluster one of each node, so that subscribers and publishers are on different nodes. `make
clients` installs what they need (requirements.lock, node/package-lock.json, go/go.sum); what is not there is skipped.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple

import pytest
import redis

from tests.kit.cluster import Cluster
from tests.kit.deadlines import deadline
from tests.kit.js import install_scripts

HERE = Path(__file__).parent
INSTALLED = HERE.parents[1] / ".venv-clients"
REDIS_5 = INSTALLED / "redis5"
TIMEOUT_S = 90


class Application(NamedTuple):
    name: str
    command: list[str]
    needs: Path
    python_path: str = ""

    def case(self, name: str = "", optional: bool = False):
        """A test's parameter, marked with what it needs."""
        needs = pytest.mark.needs(self.command[0], self.needs, optional=optional)
        return pytest.param(self, id=name or self.name.replace(" ", "-"), marks=needs)


def python(script: str, *arguments: str, redis_5: bool = False) -> Application:
    """In the environment of the applications."""
    needs, path = INSTALLED / "bin" / "python", str(REDIS_5) if redis_5 else ""
    name = " ".join([script, *arguments, *(["redis-py 5"] if redis_5 else [])])
    return Application(name, [str(needs), "-W", "ignore", str(HERE / "apps" / f"{script}.py"), *arguments], needs, path)


def newest(script: str) -> Application:
    """redis-py as the project's own environment has it."""
    path = HERE / "apps" / f"{script}.py"
    return Application(f"{script} redis-py newest", [sys.executable, "-W", "ignore", str(path)], path)


def node(script: str, *arguments: str, needs: str = "") -> Application:
    """A copy beside what npm installed, since Node.js looks for modules where a file is."""
    path = INSTALLED / "node" / f"{script}.mjs"
    installed = INSTALLED / "node/node_modules" / needs
    return Application(" ".join([script, *arguments]), ["node", str(path), *arguments], installed)


def php(script: str) -> Application:
    libraries = INSTALLED / "php/vendor/autoload.php"
    return Application(script, ["php", str(HERE / "php" / f"{script}.php"), str(libraries)], libraries)


def ruby(script: str) -> Application:
    libraries = INSTALLED / "ruby"
    return Application(script, ["ruby", str(HERE / "ruby" / f"{script}.rb"), str(libraries)], libraries)


def go(*arguments: str) -> Application:
    program = INSTALLED / "go-redis"
    return Application(" ".join(["go-redis", *arguments]), [str(program), *arguments], program)


def debian(name: str, command: list[str], package: str) -> Application:
    """Of Debian's packages. `package` is a pattern, since some folders are named with a version."""
    shared = Path("/usr/share")
    return Application(name, command, next(shared.glob(package), shared / package))


APPLICATIONS = [
    newest("redis_py_pubsub"),
    newest("redis_py_streams"),
    newest("redis_py_asyncio"),
    newest("redis_py_groups"),
    newest("redis_py_scripts"),
    python("redis_py_pubsub", redis_5=True),
    python("redis_py_streams", redis_5=True),
    python("redis_py_asyncio", redis_5=True),
    python("channels_redis_pubsub"),
    python("broadcaster_urls", redis_5=True),
    python("litestar_channels"),
    debian("Laravel's broadcaster", python("laravel_broadcaster").command, "php/Illuminate/Broadcasting"),
    debian(
        "Rails' Action Cable",
        ["ruby", str(HERE / "debian" / "action_cable.rb")],
        "rubygems-integration/all/gems/actioncable-*",
    ),
    python("socketio_redis_manager"),
    python("faststream_channels"),
    python("faststream_streams"),
    python("taskiq_brokers", "pubsub"),
    python("taskiq_brokers", "stream"),
    node("ioredis"),
    node("ioredis_keys"),
    node("node_redis"),
    node("socketio_adapter", "plain"),
    node("socketio_adapter", "sharded"),
    node("socketio_adapter", "streams"),
    node("soketi_adapter", needs="@soketi/soketi"),
    go(),
    go("keys"),
    go("watermill"),
    go("anycable"),
    node("nestjs", needs="@nestjs/microservices"),
]


def copy_scripts(application: Application) -> None:
    """See `node`."""
    if application.command[0] == "node":
        install_scripts()


def outcome(application: Application, urls: str) -> Any:
    environment = {**os.environ, "CLIENT_URLS": urls, "PYTHONPATH": application.python_path}
    ended = subprocess.run(
        application.command, env=environment, capture_output=True, text=True, timeout=deadline(TIMEOUT_S)
    )
    assert ended.returncode == 0, f"{urls}\n{ended.stdout[-2000:]}\n{ended.stderr[-6000:]}"
    return json.loads(ended.stdout.rpartition("\n")[2])  # some log to stdout before it


def client_urls(cluster: Cluster) -> str:
    return ",".join(f"redis://127.0.0.1:{each.resp_port}" for each in cluster.nodes)


def test_programs_get_whole_urls_when_a_port_has_the_digits_of_the_host() -> None:
    cluster = Cluster([SimpleNamespace(resp_port=port) for port in (21277, 20127)])
    assert client_urls(cluster) == "redis://127.0.0.1:21277,redis://127.0.0.1:20127"


@pytest.mark.timeout(300)
@pytest.mark.parametrize("application", [application.case() for application in APPLICATIONS])
@pytest.mark.needs("redis-server")
def test_an_application_ends_as_on_redis(application: Application, cluster: Cluster, redis_url: str) -> None:
    copy_scripts(application)
    on_redis = outcome(application, redis_url)
    on_riverbus = outcome(application, client_urls(cluster))
    assert on_riverbus == on_redis


@pytest.mark.full
def test_monitoring_tools_can_tell_the_nodes_apart(cluster: Cluster) -> None:
    servers = []
    for each in cluster.nodes:
        with redis.Redis(port=each.resp_port) as client:
            servers.append(client.info("server"))
    assert len({server["run_id"] for server in servers}) == 3
    assert all(server["os"].startswith("Linux ") for server in servers)


@pytest.mark.needs("redis-server", "redis-cli")
def test_redis_cli_says_the_same(cluster: Cluster, redis_url: str) -> None:
    lines = ["PING", 'ECHO "a b"', "PUBLISH none x", "XADD cli-log 1-1 a 1", "XADD cli-log 1-1 a 1", "XLEN cli-log"]
    lines += ["XRANGE cli-log - +", "TYPE cli-log", "NOSUCH", "XADD cli-log", "SELECT 0", "DEL cli-log"]
    lines += ["SET cli-key v EX 100", "GET cli-key", "DEL cli-key", "EXISTS cli-key", "MULTI", "PING", "EXEC"]
    said = []
    for url in (redis_url, f"redis://127.0.0.1:{cluster.nodes[1].resp_port}"):
        ended = subprocess.run(
            ["redis-cli", "-u", url],
            input="\n".join(lines),
            capture_output=True,
            text=True,
            timeout=deadline(TIMEOUT_S),
        )
        said.append(ended.stdout)
    assert said[1].splitlines() == said[0].splitlines()
