"""An empty server with `docker` and `docker compose`: podman and the real Compose, in namespaces of their own.

The host has only loopback and the networks of podman, so all ports are free and no registry is in reach.
Podman is also told to pull nothing. All processes and mounts end with the host's first process.
"""

import os
import resource
import shutil
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.deploy.containers import children_of
from tests.kit.deadlines import deadline
from tests.kit.programs import need

ROOT = Path(__file__).parents[2]
COMPOSE = ROOT / ".venv-peers/docker-compose/bin/docker-compose"
NAMESPACES = ("unshare", "--net", "--mount", "--pid", "--mount-proc", "--kill-child")
COMMAND_S = 240
SOCKET = "/run/podman.sock"

# The bridge of netavark 1.4 takes the MAC address of a container's port, and loses it when that container is removed.
# Without arp_notify, the other containers cannot reach the host until their ARP entries expire.
BOOT = f"""
ip link set lo up
echo 1 > /proc/sys/net/ipv4/conf/all/arp_notify
for folder in /run /var/lib /dev/shm; do mount -t tmpfs tmpfs $folder; done
podman system service --time 0 unix://{SOCKET} >&2 &
until test -S {SOCKET}; do kill -0 $!; sleep 0.1; done
echo ready
read -r until_the_test_ends
"""
DOCKER = f"""#!/bin/sh
case $1 in
  compose) shift; exec {COMPOSE} "$@" ;;
  build) shift; exec podman build --pull-never --network none --format docker --layers=false "$@" ;;
  *) exec podman "$@" ;;
esac
"""
CONTAINERS_CONF = """
[containers]
default_ulimits = ["nofile={files}:{files}", "nproc=4096:4096"]
log_driver = "k8s-file"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
pull_policy = "never"
[network]
network_backend = "netavark"
network_config_dir = "/run/networks"
"""
STORAGE_CONF = '[storage]\ndriver = "overlay"\nrunroot = "/run/storage"\ngraphroot = "{folder}/storage"\n'
REGISTRIES_CONF = """
[[registry]]
location = "docker.io"
blocked = true
[[registry]]
location = "localhost"
blocked = true
"""


class DockerHost:
    def __init__(self, pid, folder, variables):
        self.pid = pid
        self.folder = folder
        self.variables = variables

    def start(self, script, cwd=None, **options):
        """Starts a shell script on the host."""
        enter = ["nsenter", f"--target={self.pid}", "--net", "--mount", "--pid", "env", f"--chdir={cwd or self.folder}"]
        return subprocess.Popen([*enter, "bash", "-eo", "pipefail", "-c", script], env=self.variables, **options)

    def run(self, script, cwd=None, seconds=COMMAND_S):
        """Returns the output of a shell script, which must succeed."""
        pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with self.start(script, cwd, text=True, **pipes) as process:
            try:
                output, errors = process.communicate(timeout=deadline(seconds))
            finally:
                process.kill()
        assert process.returncode == 0, f"{script}\n{output}{errors}"
        return output

    def retry(self, script, cwd=None):
        """Repeats a command until it succeeds, and returns its output."""
        is_in_time = f"test $SECONDS -lt {deadline(COMMAND_S / 2):.0f}"
        return self.run(f'until output=$({script}); do {is_in_time}; sleep 0.5; done; echo "$output"', cwd)

    def clear(self):
        """Prints the containers' logs, and removes containers and volumes."""
        print(self.run("for id in $(podman ps -aq); do podman logs --names --tail 25 $id 2>&1 || true; done"))
        self.run("podman rm --all --force --time 0; podman volume rm --all --force")


@contextmanager
def docker_host(folder):
    need("podman", "runc", "catatonit", COMPOSE)
    if subprocess.run([*NAMESPACES, "true"], capture_output=True).returncode:
        pytest.skip("only root can make the namespaces for podman")
    variables = _configure(folder)
    boot = [*NAMESPACES, "catatonit", "--", "sh", "-ec", BOOT]
    with subprocess.Popen(boot, env=variables, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"ready\n"
        (first,) = children_of(process.pid)
        yield DockerHost(first, folder, variables)
    shutil.rmtree(folder / "storage")


def _configure(folder):
    """Writes podman's settings and the command `docker`. Returns the host's environment."""
    _, files = resource.getrlimit(resource.RLIMIT_NOFILE)
    settings = {
        "CONTAINERS_CONF": CONTAINERS_CONF.format(files=files),
        "CONTAINERS_STORAGE_CONF": STORAGE_CONF.format(folder=folder),
        "CONTAINERS_REGISTRIES_CONF": REGISTRIES_CONF,
    }
    for name, text in settings.items():
        (folder / name).write_text(text)
    (folder / "docker").write_text(DOCKER)
    (folder / "docker").chmod(0o755)
    return {name: str(folder / name) for name in settings} | {
        "PATH": f"{folder}:{os.environ['PATH']}:/usr/sbin",
        "HOME": str(folder),
        "DOCKER_HOST": f"unix://{SOCKET}",
    }
