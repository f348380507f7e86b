"""Debian hosts for docs/operate/production.md: machines with their own /etc and /var/lib, `sudo`, `scp` and services.

All users are root. `systemctl` is imitated: it runs the command of the installed unit file, with the unit's variables.
"""

from __future__ import annotations

import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.deploy.containers import children_of
from tests.docs.guides import commands
from tests.docs.machines import Job, Machine

_OF_THIS_MACHINE = ("alternatives", "ld.so.cache", "nsswitch.conf", "protocols", "ssl/openssl.cnf")
_USERS = ("root", "riverbus", "haproxy", "prometheus")
_PACKAGED = {
    "haproxy": "haproxy -W -db -f /etc/haproxy/haproxy.cfg",
    "prometheus": "prometheus --config.file /etc/prometheus/prometheus.yml --storage.tsdb.path /var/lib/prometheus",
}
_PROGRAMS = {
    "sudo": '[ "$1" = -u ] && shift 2\nexec "$@"',
    "scp": 'host=${!#}; number=${host##*.}\nexec cp -rp "${@:2:$#-2}" "$HOME/../bus-${number%:}"',
}
# Stops processes while they have exceeded their share of CPU time, so that a busy machine does not slow them twice.
# It ends when its input closes. The last process is nsenter, which stops itself when its child stops.
_THROTTLE = """
import os, select, signal, sys, time
share, pids = float(sys.argv[1]), [int(pid) for pid in sys.argv[2:]]

def excess_s():
    used_ns = sum(int(open(f"/proc/{pid}/schedstat").read().split()[0]) for pid in pids)
    return used_ns / 1e9 - share * time.monotonic()

allowed_s = excess_s()
while not select.select([sys.stdin], [], [], 0.01)[0]:
    allowed_s = min(allowed_s, excess_s() + 0.01)  # idle time earns little credit
    if (debt_s := excess_s() - allowed_s) > 0:
        for pid in pids[:-1]:
            os.kill(pid, signal.SIGSTOP)
        select.select([], [], [], min(debt_s / share, 0.1))
        for pid in pids:
            os.kill(pid, signal.SIGCONT)
"""


class Host(Machine):
    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.services = {}
        self._stopping = set()  # after `systemctl kill`
        etc = self.home / "etc"
        (etc / "riverbus").rmdir()
        for folder in ("etc/ssl", "etc/haproxy", "etc/prometheus", "etc/systemd/system", "bin"):
            (self.home / folder).mkdir(parents=True)
        for name in _OF_THIS_MACHINE:
            if (source := Path("/etc", name)).is_dir():
                shutil.copytree(source, etc / name, symlinks=True)
            elif source.exists():
                shutil.copy(source, etc / name)
        (etc / "passwd").write_text("".join(f"{user}:x:0:0::/:/bin/sh\n" for user in _USERS))
        (etc / "group").write_text("".join(f"{user}:x:0:\n" for user in _USERS))
        (etc / "hosts").write_text("127.0.0.1 localhost\n10.0.0.4 bus.example.com\n")
        for name, script in _PROGRAMS.items():
            (self.home / "bin" / name).write_text(f"#!/bin/bash\n{script}\n")
            (self.home / "bin" / name).chmod(0o755)
        self.variables["PATH"] = f"{self.home}/bin:{self.variables['PATH']}"

    def run(self, text, codes=(0,)):
        output = ""
        for line, _ in commands(text):
            if line.startswith("sudo systemctl "):
                self._systemctl(*line.replace("enable --now", "start").split()[2:])
            else:
                output += self._spawn(line).finish(codes)
        return output

    def script(self, text):
        """Runs a block in one shell."""
        return self._spawn(text).finish()

    def processes(self, service):
        pids = children_of(self.services[service].pid)
        for pid in pids:
            pids += children_of(pid)
        return pids

    def signal(self, service, number):
        """Signals all processes of a service, as a failure of the whole host would affect them."""
        for pid in reversed(self.processes(service)):
            os.kill(pid, number)
        if number == signal.SIGCONT:  # nsenter stops itself when its child stops
            os.kill(self.services[service].pid, number)
        if number == signal.SIGKILL:
            self.services.pop(service).finish(codes=range(-64, 256))

    @contextmanager
    def cpu_quota(self, service, share):
        """Limits a service to this share of one core, as a cgroup would, but without needing root."""
        pids = [*self.processes(service), self.services[service].pid]
        command = [sys.executable, "-c", _THROTTLE, str(share), *map(str, pids)]
        with subprocess.Popen(command, stdin=subprocess.PIPE):
            yield

    def _systemctl(self, verb, *services):
        for service in services:
            if verb.startswith("reload") and service in self.services:
                self.services[service].send(signal.SIGUSR2 if service == "haproxy" else signal.SIGHUP)
                continue
            if verb == "kill":
                self._stopping.add(self.services[service])
                self.signal(service, signal.SIGTERM)
                self.run("sleep 0.2")  # as `sudo systemctl` takes a moment; two pending signals would count as one
                continue
            if verb in ("stop", "restart"):
                job = self.services.pop(service)
                with suppress(ValueError, FileNotFoundError, ProcessLookupError):  # it has already ended
                    job.send(signal.SIGTERM)
                # A second SIGTERM can arrive while Python exits, without its handlers. systemd counts that as success.
                clean = (0, -signal.SIGTERM, 128 + signal.SIGTERM) if job in self._stopping else (0,)
                job.finish(codes=range(-64, 256) if service in _PACKAGED else clean)
            if verb != "stop" and service not in self.services:
                self.services[service] = self.start(_PACKAGED.get(service) or self._command_of(service))

    def _command_of(self, service):
        name, at, instance = service.partition("@")
        unit = (self.home / f"etc/systemd/system/{name}{at}.service").read_text().replace("%i", instance)
        variables = re.findall(r"^Environment=(.+)", unit, re.M)
        [command] = re.findall(r"^ExecStart=/opt/riverbus/bin/(.+)", unit, re.M)
        return " ".join(["env -C /", *variables, command])

    def _spawn(self, line):
        mounts = "mount -n --bind var/lib /var/lib\nmount -n --bind etc /etc"
        script = f"cd {shlex.quote(str(self.home))}\n{mounts}\n{line}"
        command = ["unshare", "--mount", "bash", "-eo", "pipefail", "-c", script]
        return Job(line, self._lan.spawn(self._name, command, self.variables))
