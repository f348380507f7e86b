"""A wheel on the newest Python serves a cluster of `riverbus init`, with workers, and with warnings as errors.

`make newest-wheel` fetches the interpreter, and runs only this test.
"""

import os
import re
import subprocess
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest
import redis

from tests.deploy import wheels
from tests.deploy.containers import children_of
from tests.deploy.test_packages import ROOT
from tests.kit import processes
from tests.kit.deadlines import deadline
from tests.kit.ports import free_port_range
from tests.kit.processes import DEADLINE_S, POLL_S
from tests.runtime.certificates import strict_client

NEWEST_PYTHON = ROOT / ".venv-pythons/newest/bin/python"
NODE_MODULES = ROOT / ".venv-clients/node/node_modules"
PORTS_PER_NODE = 4
WARNING = re.compile(r"Traceback|Exception ignored|\w+Warning")  # in a finalizer, even an error is only printed

pytestmark = pytest.mark.needs("node", NODE_MODULES)


@pytest.fixture(autouse=True)
def _own_folder(tmp_path, monkeypatch):
    """Makes `riverbus`, `python` and `pip` those of the environment that the test creates."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("PATH", str(tmp_path / "venv/bin"), prepend=os.pathsep)
    for name in ("PYTHONPATH", "PYTHONDONTWRITEBYTECODE"):
        monkeypatch.delenv(name, raising=False)


@pytest.mark.needs(NEWEST_PYTHON)
def test_the_newest_python_serves_a_secure_cluster(tmp_path):
    wheels.install(NEWEST_PYTHON, tmp_path, "server")
    with secure_cluster(3) as nodes:
        check_clients(nodes[0], nodes[-1])


class Node:
    def __init__(self, number, base_port):
        self.config = f"riverbus-cluster/node-{number}/riverbus.toml"
        self.log = Path(f"node-{number}.log")
        resp_port = base_port + PORTS_PER_NODE * (number - 1)
        self.http_port = resp_port + 1
        self.admin_port = resp_port + 2
        self.url = f"rediss://:{credential('password')}@localhost:{resp_port}?ssl_ca_certs={client_file('ca.pem')}"

    @contextmanager
    def started(self):
        command = ["riverbus", "serve", "--config", self.config]
        variables = environment(RIVERBUS_NODE_WORKERS="2")
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(command, env=variables, stdout=log, stderr=log)
        with self.process:
            try:
                yield
            finally:
                self.process.kill()

    def wait_until_ready(self):
        ends_at = time.monotonic() + deadline(DEADLINE_S)
        tls = strict_client(client_file("ca.pem"))
        while processes.is_starting(self.admin_port, self.process.poll(), self.log.read_text, ends_at, tls):
            with suppress(subprocess.TimeoutExpired):
                self.process.wait(POLL_S)


@contextmanager
def secure_cluster(size):
    """Runs nodes with two workers each. They must stop cleanly, and without a warning."""
    base_port = free_port_range(PORTS_PER_NODE * size)
    run("riverbus", "init", "--base-port", base_port, *["localhost"] * size)
    nodes = [Node(number, base_port) for number in range(1, size + 1)]
    run("riverbus", "config", "check", nodes[0].config)
    with ExitStack() as stack:
        for node in nodes:
            stack.enter_context(node.started())
        for node in nodes:
            node.wait_until_ready()
        yield nodes
        for node in nodes:
            assert len(children_of(node.process.pid)) == 2
            node.process.terminate()
        for node in nodes:
            assert node.process.wait(deadline(DEADLINE_S)) == 0, node.log.read_text()
            assert not WARNING.search(node.log.read_text()), node.log.read_text()


def check_clients(first, last):
    check_redis_py(first, last)
    check_pusher_js(first, last)
    check_command_line(first, last)


def check_redis_py(first, last):
    with redis.from_url(first.url) as publisher, redis.from_url(last.url) as reader, reader.pubsub() as subscriber:
        subscriber.subscribe("news")
        assert subscriber.get_message(timeout=deadline(DEADLINE_S))["type"] == "subscribe"
        publisher.publish("news", "hello")
        assert subscriber.get_message(timeout=deadline(DEADLINE_S))["data"] == b"hello"
        assert publisher.eval("return redis.call('INCRBY', KEYS[1], ARGV[1])", 1, "count", 7) == 7
        assert reader.get("count") == b"7"


def check_pusher_js(first, last):
    script = Path(__file__).with_name("pusher_over_tls.cjs")
    arguments = credential("app-key"), credential("app-secret"), first.http_port, last.http_port
    variables = {"NODE_PATH": str(NODE_MODULES), "NODE_EXTRA_CA_CERTS": client_file("ca.pem")}
    assert run("node", "--no-deprecation", script, *arguments, **variables) == "hello"


def check_command_line(first, last):
    run("riverbus", "pub", "chat", "hello", "--url", first.url)
    assert run("riverbus", "sub", "chat", "--since", "0-0", "--count", 1, "--url", last.url) == "hello\n"
    login = "--tls-ca", client_file("ca.pem"), "--token-file", client_file("admin-token")
    assert "leader" in run("riverbus", "status", "--admin", f"localhost:{first.admin_port}", *login)


def run(*words, **variables):
    """Returns the output of a command, which must succeed without a warning."""
    command = list(map(str, words))
    done = subprocess.run(
        command, env=environment(**variables), capture_output=True, text=True, timeout=deadline(DEADLINE_S)
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert not WARNING.search(done.stderr), done.stderr
    return done.stdout


def environment(**variables):
    return processes.environment() | {"PYTHONWARNINGS": "error"} | variables


def client_file(name):
    return f"riverbus-cluster/client/{name}"


def credential(name):
    return Path(client_file(name)).read_text().strip()
