"""The real Dockerfile and real containers, by the lines that the guides print.

`make image-from-wheel` takes the crate that is already compiled, and `make image-from-source` compiles it.
"""

import json
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import yaml

from tests.deploy import base_images, wheels
from tests.deploy.docker_host import COMMAND_S, docker_host
from tests.deploy.test_packages import ROOT, output
from tests.docs.guides import block, commands, inline
from tests.kit.deadlines import deadline

HERE = Path(__file__).parent
NODE_MODULES = ROOT / ".venv-clients/node/node_modules"
BUILD_S = 1800
BUILD, CONFIGURE, START = block("small-server", "./configure").splitlines()
MESSAGES = [*(f"message-{number}" for number in range(100)), "end"]

# Publishes each message and adds it to a list, and prints that list: PORT MESSAGE...
REDIS_PY = """
import os, sys, redis

client = redis.Redis("127.0.0.1", int(sys.argv[1]), password=os.environ["RIVERBUS_PASSWORD"], socket_timeout=None)
for message in sys.argv[2:]:
    client.publish("1:chat", message)
    client.rpush("sent", message)
print(b" ".join(client.lrange("sent", 0, -1)).decode())
"""

pytestmark = [
    pytest.mark.long,
    pytest.mark.timeout(BUILD_S),
    pytest.mark.needs("node", "caddy", "curl", "dpkg-query", NODE_MODULES, base_images.PYTHON),
]


@pytest.fixture(scope="module", params=["from_wheel", "from_source"])
def host_with_image(request, tmp_path_factory):
    with docker_host(tmp_path_factory.mktemp("host")) as host:
        clone = host.folder / "clone"
        copy_tracked_files(clone)
        services = yaml.safe_load((clone / "deploy/server/compose.yaml").read_text())["services"]
        base_images.add_caddy(host, services["caddy"]["image"])
        base_images.add_python(host)
        if request.param == "from_wheel":
            wheels.pack(clone / "dist")
            host.run(f"{BUILD.removesuffix('.')}{inline('install', 'WHEEL')} .", clone, BUILD_S)
        else:
            base_images.add_rust(host)
            host.run(BUILD, clone, BUILD_S)
        yield host


@pytest.fixture
def host(host_with_image):
    yield host_with_image
    host_with_image.clear()


def copy_tracked_files(clone):
    for name in output("git", "ls-files").splitlines():
        if (ROOT / name).exists():
            (clone / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, clone / name, follow_symlinks=False)


def test_a_first_run_gives_a_healthy_node_that_needs_its_password(host):
    _, start, show_password = block("install", "docker run").splitlines()
    host.run(start)
    password = host.retry(show_password).strip()
    assert host.retry(f"RIVERBUS_PASSWORD={password} {redis_py(6380)}").split() == []
    assert "AuthenticationError" in host.run(f"! RIVERBUS_PASSWORD= {redis_py(6380)} 2>&1")
    host.run(f"RIVERBUS_PASSWORD={password} {redis_py(6380, 'hello')}")
    host.retry("podman healthcheck run riverbus")
    assert password not in host.run("docker logs riverbus 2>&1")

    host.run("docker stop --time 90 riverbus")
    assert host.run("docker wait riverbus") == "0\n"
    host.run(f"docker rm riverbus; {start}")
    assert host.retry(f"RIVERBUS_PASSWORD={password} {redis_py(6380)}").split() == ["hello"]


def test_the_compose_file_for_development_serves_at_nodes_and_edges(host):
    clone = host.folder / "clone"
    export, start, publish, read = commands(block("install", "COMPOSE_FILE"))
    host.run(f"{export.line}; {start.line}", clone)
    host.retry(f"RIVERBUS_PASSWORD=secret {redis_py(6420)}")
    for port in (6001, 6003):
        host.retry(f"curl --fail --silent http://127.0.0.1:{port}/ready")
    assert len(host.run(f"{export.line}; {publish.line}", clone)) == len(publish.output)
    assert host.run(f"{export.line}; {read.line}", clone) == read.output


def test_a_small_server_grows_to_three_nodes_loses_one_and_is_restored(host):
    server = SmallServer(host)
    server.start()
    server.run(inline("small-server", "riverbus pub"))
    assert server.run(node("small_site.cjs", "first", "chat")) == "hello"
    check_backend(server)

    server.run(block("small-server", "COMPOSE_PROFILES"))
    server.wait_for_three_voters()
    check_confinement(server)
    check_that_a_kill_loses_nothing(server)
    check_nightly_backup(server)
    server.run("docker compose start node-1")
    server.wait_for_nodes(1)

    server.run(block("small-server", "backup save"))
    server.client(redis_py(6381, "after-the-backup"))
    server.run(block("small-server", "backup verify"))
    server.wait_for_three_voters()
    assert server.client(redis_py(6382)).split() == MESSAGES
    check_backend(server)


class SmallServer:
    def __init__(self, host):
        self.host = host
        self.folder = host.folder / "clone/deploy/server"

    def start(self):
        self.host.run(on_localhost(f"{CONFIGURE}\n{START}"), self.host.folder / "clone")
        self.retry(inline("small-server", "root.crt"))
        self.wait_for_nodes(1)

    def wait_for_nodes(self, *numbers):
        for url in (*(f"http://127.0.0.1:960{number}/readyz" for number in numbers), "https://localhost/ready"):
            self.retry(f"curl --fail --silent --show-error --max-time 10 --cacert root.crt {url}")

    def wait_for_three_voters(self):
        self.wait_for_nodes(1, 2, 3)
        self.retry(f"{inline('small-server', 'member list')} | grep -Ec 'voter +1/1' | grep -x 3")

    def run(self, script):
        return self.host.run(script, self.folder)

    def retry(self, script):
        return self.host.retry(script, self.folder)

    def client(self, script):
        """Runs a script that has the secrets as variables."""
        return self.run(f"set -a; source ./.env; {script}")


def check_backend(server):
    assert server.client(f"{node('pusher_over_tls.cjs')} app-key $RIVERBUS_APP_SECRET 443 443") == "hello"


def check_confinement(server):
    nodes = json.loads(server.run("docker inspect $(docker compose ps --quiet node-1 node-2 node-3)"))
    settings = [each["HostConfig"] for each in nodes]
    assert [(each["ReadonlyRootfs"], each["Memory"]) for each in settings] == [(True, 1 << 30)] * 3
    published = [port for each in settings for ports in each["PortBindings"].values() for port in ports or []]
    assert {port["HostIp"] for port in published} == {"127.0.0.1"}
    logs = server.run("docker compose logs 2>&1")
    secrets = server.run("sed -nE 's/^RIVERBUS_.*(PASSWORD|SECRET|TOKEN)=//p' .env").split()
    assert [secret in logs for secret in secrets] == [False] * 5


def check_that_a_kill_loses_nothing(server):
    script = node("small_site.cjs", "pages", on_localhost(block("small-server", "new Pusher")))
    with server.host.start(script, server.folder, stdout=subprocess.PIPE, text=True) as browsers:
        try:
            assert browsers.stdout.readline() == "ready\n"
            server.client(redis_py(6380, *MESSAGES[:50]))
            server.run("docker compose kill node-1")
            assert server.client(redis_py(6381, *MESSAGES[50:])).split() == MESSAGES
            pages = json.loads(browsers.stdout.read())
        finally:
            browsers.kill()
    assert all(page["messages"] == MESSAGES for page in pages), pages
    assert any(page["connections"] > 1 for page in pages)


def check_nightly_backup(server):
    """Makes a backup due while node 1 is dead. Only a nightly one that is too old may go."""
    backups = Path(server.run("docker volume inspect --format '{{.Mountpoint}}' riverbus-server_backups").strip())
    server.run("docker compose stop backup")
    server.host.run(
        "rm -f nightly-*; touch -d '15 days ago' nightly-old mine; touch -d '13 days ago' nightly-kept", backups
    )
    server.run("docker compose start backup")
    server.host.retry("test ! -e nightly-old", backups)
    assert {"mine", "nightly-kept"} < {path.name for path in backups.iterdir()}
    server.run(f"{Path(sys.executable).with_name('riverbus')} backup verify {max(backups.glob('nightly-*.backup'))}")
    server.retry("podman healthcheck run riverbus-server-backup-1")


def on_localhost(text):
    return text.replace("bus.example.com", "localhost")


def redis_py(port, *messages):
    return shlex.join([sys.executable, "-c", REDIS_PY, str(port), *messages])


def node(script, *arguments):
    variables = f"NODE_PATH={NODE_MODULES}", "NODE_EXTRA_CA_CERTS=root.crt"
    return shlex.join(["env", *variables, "timeout", str(deadline(COMMAND_S)), "node", str(HERE / script), *arguments])
