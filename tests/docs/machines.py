"""Machines on which a guide's commands run as printed, with its ports, addresses and host names.

They are network namespaces with no way out, so tests that run at the same time don't meet. Machine N is `bus-N` at
10.0.0.N. Each has a folder that stands for the clone. Only paths such as /etc/riverbus are changed, to lie in there.
"""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import signal
from contextlib import contextmanager

from tests.deploy.containers import children_of, network
from tests.docs.environment import Environment
from tests.docs.guides import ROOT, commands
from tests.kit.js import link_modules
from tests.kit.waiting import until

CLIENTS = ROOT / ".venv-clients"
MODULES = CLIENTS / "node/node_modules"
_LOCAL_NAMES = "localhost bus.example bus.example.com old.example proxy"
_SYSTEM_PATH = re.compile(r"""(?<![^ "=])(?=/(?:etc/riverbus|var/lib/riverbus|opt/riverbus|backups))""")


def eventually(is_true, what):
    asyncio.run(until(is_true, what))


class Job:
    """A command that has a terminal of its own."""

    def __init__(self, line, container):
        self._line = line
        self._container = container

    @property
    def output(self):
        return self._container.log.read_text()

    @property
    def pid(self):
        """The ID of the process whose only child is the command."""
        return self._container.outermost.pid

    def wait_for(self, text):
        eventually(lambda: text in self.output or self._container.outermost.poll() is not None, repr(text))
        assert text in self.output, f"$ {self._line}\n{self.output}"
        return self

    def finish(self, codes=(0,)):
        """Waits for its end, and returns its output."""
        assert self._container.ended() in codes, f"$ {self._line}\n{self.output}"
        return self.output

    def send(self, number):
        [pid] = children_of(self.pid)
        os.kill(pid, number)

    def stop(self, number=signal.SIGTERM):
        """Returns the exit code."""
        self.send(number)
        return self._container.ended()


class Machine:
    def __init__(self, lan, name, home, environment):
        self._lan = lan
        self._name = name
        self.home = home
        self.environment = environment
        for folder in ("opt", "backups", "var/lib", "etc/riverbus", "client"):
            (home / folder).mkdir(parents=True)
        for link in (".venv", "opt/riverbus"):
            (home / link).symlink_to(environment.bin.parent)
        link_modules(home)
        self.variables = {"PATH": f"{environment.search_path}:/usr/sbin", "HOME": str(home), "PYTHONUNBUFFERED": "1"}

    def write(self, name, text):
        """Writes a file that only its owner can read."""
        file = self.home / name.lstrip("/")
        file.touch(0o600)
        file.write_text(_SYSTEM_PATH.sub(str(self.home), text))

    def start(self, text):
        """Starts one command that keeps running."""
        [(line, _)] = commands(text)
        return self._spawn(f"exec {line.removesuffix('&')}")

    def run(self, text, codes=(0,)):
        """Runs each command to its end, and returns all their output."""
        return "".join(self._spawn(line).finish(codes) for line, _ in commands(text))

    def retry(self, line, shows):
        """Repeats a command until its output has this text."""
        eventually(lambda: shows in self.run(line, range(256)), f"{shows!r} from {line}")

    def wait_until_ready(self, scheme="http"):
        patience = "--retry 50 --retry-delay 1 --retry-all-errors"
        self.run(f"curl --silent --fail-with-body --insecure {patience} {scheme}://127.0.0.1:9601/readyz")

    def redis(self, text):
        """Sends each line to port 6380, and returns the replies. None may be an error."""
        self.write("commands.txt", f"{text}\n")
        replies = self.run("redis-cli -p 6380 --no-raw < commands.txt")
        assert not re.search(r"\(error\)|Invalid argument|Could not connect", replies), f"{text}\n{replies}"
        return replies

    def program(self, interpreter, name, text):
        self.write(name, text)
        return self.run(f"{interpreter} {name}")

    def make_certificate(self, *names):
        """Writes a self-signed certificate to ca.pem and its key to ca.key, and returns both."""
        key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout ca.key"
        hosts = ",".join(f"DNS:{name}" for name in names)
        self.run(f"openssl req -x509 {key} -days 365 -subj /CN=bus -addext subjectAltName={hosts} -out ca.pem")
        return [(self.home / name).read_text() for name in ("ca.pem", "ca.key")]

    def _spawn(self, line):
        script = f"cd {shlex.quote(str(self.home))}\n{_SYSTEM_PATH.sub(str(self.home), line)}"
        return Job(line, self._lan.spawn(self._name, ["bash", "-eo", "pipefail", "-c", script], self.variables))


@contextmanager
def machines(directory, count, kind=Machine):
    """Yields a list of machines. All that runs on them is killed when the block ends."""
    environment = Environment(directory / "venv")
    addresses = {f"bus-{number}": f"10.0.0.{number}" for number in range(1, count + 1)}
    with network(directory, dict.fromkeys(addresses, "")) as lan:
        made = [kind(lan, name, directory / name, environment) for name in addresses]
        for machine, address in zip(made, addresses.values(), strict=True):
            machine.run(f"ip address add {address}/24 dev eth0")
        hosts = {_LOCAL_NAMES: "127.0.0.1", **addresses}
        made[0].write("hosts", "".join(f"{address} {names}\n" for names, address in hosts.items()))
        made[0].run("mount --bind hosts /etc/hosts")  # in the mount namespace that only these machines share
        yield made
