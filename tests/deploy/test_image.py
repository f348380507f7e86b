"""The real Dockerfile and real containers, by the lines that the guides print.

The full tier and `make image-from-wheel` reuse the compiled crate. `make image-from-source` compiles it, and also runs
the long tests.
"""

import json
import shlex
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path
from uuid import uuid4

import pytest
import yaml

from tests.deploy import base_images, bucket, wheels
from tests.deploy.docker_host import COMMAND_S, docker_host
from tests.deploy.test_packages import ROOT, output
from tests.docs.guides import block, commands, inline
from tests.kit.deadlines import deadline
from tests.kit.s3 import ACCESS_KEY, BUCKET, SECRET_KEY, WEED

HERE = Path(__file__).parent
NODE_MODULES = ROOT / ".venv-clients/node/node_modules"
BUILD_S = 1800
BUILD, CONFIGURE, START = block("small-server", "./configure").splitlines()
UPGRADE = f"WAIT_S={deadline(60):.0f} {inline('small-server', './upgrade')}"
MESSAGES = [*(f"message-{number}" for number in range(100)), "end"]

# Publishes each message and adds it to a list, and prints that list: PORT MESSAGE...
REDIS_PY = """
import os, sys, redis

client = redis.Redis("127.0.0.1", int(sys.argv[1]), password=os.environ["RIVERBUS_PASSWORD"], socket_timeout=None)
for message in sys.argv[2:]:
    client.publish("1@riverbus:chat", message)
    client.rpush("sent", message)
print(b" ".join(client.lrange("sent", 0, -1)).decode())
"""

pytestmark = [
    pytest.mark.timeout(BUILD_S),
    pytest.mark.needs("node", "caddy", "curl", "redis-cli", "dpkg-query", NODE_MODULES, base_images.PYTHON),
]


@pytest.fixture(scope="module", params=["from_wheel", pytest.param("from_source", marks=pytest.mark.long)])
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


@pytest.mark.long
def test_the_compose_file_for_development_serves_at_nodes_and_edges(host):
    clone = host.folder / "clone"
    export, start, publish, read = commands(block("install", "COMPOSE_FILE"))
    host.run(f"{export.line}; {start.line}", clone)
    host.retry(f"RIVERBUS_PASSWORD=secret {redis_py(6420)}")
    for port in (6001, 6003):
        host.retry(f"curl --fail --silent http://127.0.0.1:{port}/ready")
    assert len(host.run(f"{export.line}; {publish.line}", clone)) == len(publish.output)
    assert host.run(f"{export.line}; {read.line}", clone) == read.output


@pytest.mark.variation
def test_a_small_server_grows_to_three_nodes_loses_one_and_is_restored(host):
    server = SmallServer(host)
    server.start()
    server.retry("docker compose exec backup ls | grep '.backup.zst.ok'")  # nobody has asked for it
    server.run(inline("small-server", "riverbus pub"))
    assert server.client(node("small_site.cjs", "first", "chat")) == "hello"
    check_backend(server)

    server.run(block("small-server", "COMPOSE_PROFILES"))
    server.wait_for_three_voters()
    check_confinement(server)
    check_that_a_kill_loses_nothing(server)
    server.run(inline("small-server", "backup run").replace("node-1", "node-2"))
    server.run("docker compose start node-1")
    server.wait_for_nodes(1)
    check_that_a_new_image_fails_no_append(server)
    check_that_node_1_returns_without_its_volume(server)

    server.client(redis_py(6381, "after-the-backup"))
    server.go_back()
    server.wait_for_three_voters()
    assert server.client(redis_py(6382)).split() == MESSAGES
    check_backend(server)


@pytest.mark.long
@pytest.mark.needs(WEED)
def test_a_small_server_takes_new_settings_and_outlives_a_full_disk_and_its_loss(host):
    server = SmallServer(host)
    server.start()
    server.client(redis_py(6380, "old"))
    save = "docker compose exec backup riverbus backup save {} --admin node-1:9601"
    server.run(save.format("nightly-2026-01-01.backup"))
    server.client(redis_py(6380, "new"))

    check_that_settings_hold(server)
    server.run(f"file=configure; ! ({inline('server-recovery', './restore -')})")
    assert server.client(redis_py(6380)).split() == ["old", "new"]
    server.run(save.format("friday.backup"))
    check_full_disk(server)
    server.restore(server.copy_backups() / "nightly-2026-01-01.backup")
    assert server.client(redis_py(6380)).split() == ["old"]
    check_that_the_bucket_outlives_the_server(server)
    assert server.client(redis_py(6380)).split() == ["old"]
    assert server.status_of("PUT", "after-the-loss") == 201


@pytest.mark.long
def test_a_small_server_starts_as_three_beside_a_proxy_and_a_backend_and_moves_to_three_hosts(host):
    server = SmallServer(host)
    server.set("COMPOSE_PROFILES=three", inline("small-server", "own-proxy"), inline("small-server", "ADVERTISE"))
    server.run(START)
    for port in (6001, 6002, 6003):
        server.retry(f"curl --fail --silent http://127.0.0.1:{port}/ready")
    assert "caddy" not in server.run("docker ps")
    backend = f"docker run --rm --network {inline('small-server', '_default')} --env RIVERBUS_PASSWORD riverbus"
    server.client(f"{backend} pub news hello --url redis://{inline('small-server', 'node-1:6380')}")
    assert "node-2:6380" in server.client('redis-cli -p 6380 -a "$RIVERBUS_PASSWORD" cluster nodes')
    check_move_to_three_hosts(server)


@pytest.mark.variation
def test_a_small_server_starts_a_relay_that_alone_has_the_databases_password(host):
    server = SmallServer(host)
    server.set(block("small-server", "outbox.yaml").replace("password@db.example.com", "hunter2@127.0.0.1"))
    server.run(f"{START} node-1 outbox")
    server.retry(
        "docker compose logs outbox 2>&1 | grep 'the database request failed'"
    )  # so it has found the bus and its app
    assert "hunter2" not in server.run("docker compose logs 2>&1; docker inspect $(docker compose ps --quiet node-1)")
    status = inline("small-server", "outbox status")
    assert "the database request failed" in server.run(f"! {status} mysql://shop@127.0.0.1/shop 2>&1")


class SmallServer:
    def __init__(self, host):
        self.host = host
        self.folder = host.folder / "clone/deploy/server"
        shutil.rmtree(self.folder)
        self.folder.mkdir()
        for name in output("git", "ls-files", "deploy/server").splitlines():
            shutil.copy(ROOT / name, self.folder)
        host.run(on_localhost(CONFIGURE), host.folder / "clone")

    def set(self, *lines):
        with (self.folder / ".env").open("a") as file:
            print(*lines, sep="\n", file=file)

    def copy_backups(self):
        """Returns a folder with what the guide's copy line has fetched."""
        self.run(block("small-server", "docker cp").removeprefix("ssh bus.example.com"))
        self.run("tar --extract --file backups-*.tar")
        return self.folder / "data"

    def restore(self, file):
        self.run(f"file={file}; {inline('server-recovery', './restore -')}")
        self.wait_for_nodes(1)

    def go_back(self):
        """Restores the last backup that the guide's command lists."""
        name = self.run(block("server-recovery", "backup list")).split()[-1]
        self.run(f"backup={name}; {block('server-recovery', './restore')}")
        self.wait_for_nodes(1)
        self.run("docker compose exec node-1 sh -c 'ls /backups/before-restore-*/node-1/identity.json'")
        self.run(inline("server-recovery", "rm -r"))

    def status_of(self, method, stream, options="", secret="$RIVERBUS_APP_SECRET"):
        """Sends a request through Caddy."""
        return int(self.client(curl(method, stream, options, secret)))

    def start(self, script=START):
        self.run(script)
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


def check_backend(server, port=443):
    assert (
        server.client(f"{node('pusher_over_tls.cjs')} $RIVERBUS_APP_KEY $RIVERBUS_APP_SECRET {port} {port}") == "hello"
    )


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
    script = f"set -a; source ./.env; exec {script}"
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


def check_that_a_new_image_fails_no_append(server):
    server.run(f"printf 'FROM riverbus\nLABEL build={uuid4()}' | docker build --tag riverbus --file - .")
    assert server.status_of("PUT", "log") == 201
    appends = curl("POST", "log?[1-20]", "--data x --rate 40/s")
    load = f"for _ in $(seq {COMMAND_S}); do test -e upgraded || {appends}; done"
    statuses = server.client(f"{load} & {UPGRADE} >&2; touch upgraded; wait $!").split()
    assert set(statuses) == {"204"}, Counter(statuses)
    assert server.client(curl("GET", "log").replace("/dev/null", "-")) == f"{'x' * len(statuses)}200\n"
    images = server.run("docker inspect --format '{{.Image}}' $(docker ps --quiet --filter name=node)")
    assert set(images.split()) == {server.run("docker image inspect --format '{{.Id}}' riverbus").strip()}


def check_that_node_1_returns_without_its_volume(server):
    server.run(block("server-recovery", "backup save"))
    server.retry("curl --silent http://127.0.0.1:9601/readyz | grep 'member replace 1'")
    server.run(block("server-recovery", "member replace"))
    server.wait_for_three_voters()
    assert server.client(redis_py(6380)).split() == MESSAGES


def check_that_settings_hold(server):
    containers = server.run("docker ps --quiet")
    for wrong in ("RIVERBUS_APP_ORIGIN", "RIVERBUS_NODE_ID"):
        server.set(f"{wrong}=2")
        assert wrong in server.run(f"! {UPGRADE} 2>&1")
        server.run("sed -i '$d' .env")
    assert server.run("docker ps --quiet") == containers

    old_secret = "the-secret-of-last-year"
    server.set(inline("small-server", "APP_ORIGINS"), f"RIVERBUS_APP_OLD_SECRET={old_secret}")
    server.start(UPGRADE)
    assert server.status_of("PUT", "set", secret=old_secret) == 201
    assert server.status_of("GET", "set", "--header 'Origin: https://example.com'") == 200
    assert server.status_of("GET", "set", "--header 'Origin: https://example.org'") == 403


def check_full_disk(server):
    assert server.status_of("PUT", "log") == 201
    server.set("RIVERBUS_LIMITS_DISK_RESERVE=1000000GiB")
    server.run(UPGRADE)
    server.retry("curl --silent http://127.0.0.1:9601/readyz | grep disk")
    server.retry("curl --silent --cacert root.crt https://localhost/ready | grep 'not ready'")
    assert server.status_of("POST", "log", "--data x") == 507
    assert server.status_of("GET", "log") == 200
    assert server.status_of("DELETE", "log") == 204
    server.run("sed -i '$d' .env")


def check_that_the_bucket_outlives_the_server(server):
    settings = block("small-server", "BACKUP_TO").replace("https://s3.example.com", bucket.ENDPOINT)
    for sample, real in {"my-bucket": BUCKET, "my-access-key": ACCESS_KEY, "my-secret-key": SECRET_KEY}.items():
        settings = settings.replace(sample, real)
    assert bucket.ENDPOINT in settings
    no_metadata = "AWS_EC2_METADATA_DISABLED=true"
    server.set(settings, no_metadata)
    serve = f"{no_metadata} {sys.executable} -m tests.deploy.bucket {server.folder / 's3'}"
    with server.host.start(serve, ROOT, stdin=subprocess.PIPE):
        server.retry(f"curl --silent {bucket.ENDPOINT}")
        server.run(UPGRADE)
        server.run(inline("small-server", "backup run"))
        server.client(redis_py(6380, "regretted"))
        server.go_back()
        assert server.client(redis_py(6380)).split() == ["old"]
        server.host.clear()
        server.start(block("server-recovery", "--newest"))


def check_move_to_three_hosts(server):
    """The hosts are three addresses of the loopback."""
    server.client(redis_py(6380, "moved"))
    server.run(block("three-hosts", "--from-env").replace("10.0.0.", "127.0.0."))
    server.run(block("three-hosts", "backup save"))
    there = f"cd riverbus-cluster; PATH={Path(sys.executable).parent}:$PATH"
    server.run(f"{there}; cp client/ca.pem ../root.crt; {block('three-hosts', 'riverbus restore')}")
    serve = inline("three-hosts", "riverbus serve").replace("node-1", "node-$n")
    pids = server.run(f"{there}; for n in 1 2 3; do {serve} &> $n.log & echo $!; done").split()
    try:
        server.retry("curl --fail --silent --cacert root.crt https://127.0.0.1:6001/ready")
        server.run(f"{there}; {block('three-hosts', 'member add')}")
        server.retry("curl --fail --silent --cacert root.crt https://127.0.0.3:6003/ready")
        third = 'redis-cli --tls --cacert root.crt -h 127.0.0.3 -p 6382 -a "$RIVERBUS_PASSWORD"'
        assert server.client(f"{third} lrange sent 0 -1") == "moved\n"
        check_backend(server, 6001)
        members = server.client(f"{there}; riverbus member list --admin 127.0.0.2:9602 --tls-ca client/ca.pem")
        assert members.count("voter") == 3
    finally:
        server.run(f"kill -KILL {' '.join(pids)}")


def curl(method, stream, options="", secret="$RIVERBUS_APP_SECRET"):
    """Returns a command that prints the status of a request for a stream, and never repeats the request."""
    return (
        f"curl --silent --cacert root.crt --output /dev/null --write-out '%{{http_code}}\\n' --request {method} "
        f'--oauth2-bearer "{secret}" --header "Content-Type: text/plain" {options} '
        f"https://localhost/streams/$RIVERBUS_APP_KEY/'{stream}'"
    )


def on_localhost(text):
    return text.replace("bus.example.com", "localhost")


def redis_py(port, *messages):
    return shlex.join([sys.executable, "-c", REDIS_PY, str(port), *messages])


def node(script, *arguments):
    variables = f"NODE_PATH={NODE_MODULES}", "NODE_EXTRA_CA_CERTS=root.crt"
    return shlex.join(["env", *variables, "timeout", str(deadline(COMMAND_S)), "node", str(HERE / script), *arguments])
