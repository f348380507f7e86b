"""Real clusters from `riverbus init`, by the commands that the docs show and that it prints. Only ports are changed."""

import json
import os
import re
import shlex
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest
import redis

from tests.deploy import image
from tests.deploy.containers import network
from tests.kit.deadlines import deadline
from tests.kit.greeting import greeting
from tests.kit.ports import free_port_range
from tests.kit.processes import DEADLINE_S, POLL_S, environment, is_starting, riverbus
from tests.runtime.certificates import strict_client

pytestmark = pytest.mark.full

PAGE = Path(__file__).parents[2] / "docs/start/install.md"
WAIT_UNTIL_READY = """
import ssl, sys, time
from contextlib import suppress
from http.client import HTTPSConnection

def is_ready(host):
    with suppress(OSError):
        connection = HTTPSConnection(host, 9601, timeout=5, context=ssl.create_default_context(cafile=sys.argv[1]))
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200

for _ in range(600):
    if all(map(is_ready, sys.argv[2:])):
        break
    time.sleep(0.1)
"""


class Terminal(ExitStack):
    """Runs each line in bash. `cd`, `export` and background jobs last until the block ends."""

    def __init__(self):
        super().__init__()
        self.prelude = f"PATH={shlex.quote(os.path.dirname(sys.executable))}:$PATH\n"
        self.jobs = []

    def run(self, line, codes=(0,)):
        if line.startswith(("cd ", "export ")):
            self.prelude += f"{line}\n"
            return ""
        command = ["bash", "-ec", f"{self.prelude}exec {line.removesuffix('&')}"]
        if line.endswith("&"):
            self.jobs.append(self.enter_context(subprocess.Popen(command, env=environment())))
            self.callback(self.jobs[-1].kill)
            return ""
        done = subprocess.run(command, env=environment(), capture_output=True, text=True, timeout=deadline(DEADLINE_S))
        assert done.returncode in codes, (line, done.stdout, done.stderr)
        return done.stdout + done.stderr


def commands_in(printed):
    return re.findall(r"^  (.+)$", printed, re.M)


def wait_for_nodes(terminal, base):
    ends_at, tls = time.monotonic() + deadline(DEADLINE_S), strict_client("riverbus-cluster/client/ca.pem")
    for number, job in enumerate(terminal.jobs):
        while is_starting(base + 4 * number + 2, job.poll(), lambda: f"see the logs in {Path.cwd()}", ends_at, tls):
            with suppress(subprocess.TimeoutExpired):
                job.wait(POLL_S)


def follow_the_docs(terminal, base):
    block = re.search(r"## A secure cluster\n.*?```console\n(.*?)```", PAGE.read_text(), re.S)[1]
    block = block.replace("riverbus init", f"riverbus init --base-port {base}")
    block = block.replace(":6380", f":{base}").replace(":9601", f":{base + 2}")
    steps = re.findall(r"^\$ (.+)\n((?:[^$].*\n)*)", block, re.M)
    assert {"init", "serve", "pub", "sub", "status", "doctor"} <= {line.split()[1] for line, _ in steps}
    for line, shown in steps:
        if " pub " in line:
            wait_for_nodes(terminal, base)
        found = terminal.run(line, (0, 1) if " doctor " in line else (0,))  # it may warn of this machine
        assert not shown or re.sub(r"\d", "0", found) == re.sub(r"\d", "0", shown)
        assert " doctor " not in line or not re.search("certificate|differ|Traceback", found)


def test_a_secure_cluster_starts_from_the_docs_and_is_renewed_and_grows(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    base = free_port_range(16)
    ca = "riverbus-cluster/client/ca.pem"
    with Terminal() as terminal:
        follow_the_docs(terminal, base)
        url = terminal.run("printenv RIVERBUS_URL").strip().replace("client/ca.pem", ca)
        with redis.from_url(url) as client:
            assert client.execute_command("BUS.LEN", "chat") == 1
        key = Path("riverbus-cluster/client/app-key").read_text().strip()
        app_url = f"wss://localhost:{base + 1}/app/{key}?protocol=7"
        assert "pusher:connection_established" in greeting(app_url, DEADLINE_S, ssl=strict_client(ca))

        anonymous = re.sub(r":\w+@", "", url)
        with redis.from_url(anonymous) as client, pytest.raises(redis.AuthenticationError):
            client.publish("chat", "hello")
        for command in (["pub", "chat", "hello"], ["sub", "chat"]):
            assert b"NOAUTH" in riverbus(*command, "--url", anonymous, code=1).stderr
        for command, code in (("status", 1), ("doctor", 2)):
            assert b"token" in riverbus(command, "--admin", f"localhost:{base + 2}", "--tls-ca", ca, code=code).stderr

        terminal.run("cd ..")
        terminal.run("riverbus init --renew --name balancer.example")
        assert "restart" not in terminal.run("riverbus config reload --data riverbus-cluster/node-1/data")
        renewed = {"ssl": strict_client(ca), "server_hostname": "balancer.example"}
        assert "pusher:connection_established" in greeting(app_url, DEADLINE_S, **renewed)
        for line in commands_in(terminal.run("riverbus init --add 127.0.0.1")):
            terminal.run(line)
        wait_for_nodes(terminal, base)
        assert riverbus("log", "chat", "--url", url.replace(f":{base}?", f":{base + 12}?")).stdout == b"hello\n"


def test_each_machine_needs_only_its_own_folder(tmp_path):
    hosts = ["bus-1", "bus-2", "bus-3"]
    directory = tmp_path / "cluster"
    *_, pub, doctor = commands_in(riverbus("init", *hosts, "--dir", str(directory)).stdout.decode())
    with network(tmp_path, {name: name for name in [*hosts, "operator"]}) as lan:
        for number, host in enumerate(hosts, 1):
            folder = (directory / f"node-{number}").rename(tmp_path / host)
            lan.start(host, [*image.command(), "--config", "/data/riverbus.toml"], {}, {"/data": folder})
        lan.run("operator", ["python", "-c", WAIT_UNTIL_READY, str(directory / "client/ca.pem"), *hosts])
        assert re.fullmatch(r"\d+-0\n", lan.run("operator", shlex.split(pub)))
        examination = lan.start("operator", [*shlex.split(doctor), "--json"], {}, {})
        assert examination.ended() in (0, 1)  # it may warn of this machine
        assert len(json.loads(examination.log.read_text())["nodes"]) == 3
