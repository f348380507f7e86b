"""The HAProxy in front of every system in the benchmarks of failures, run from the folder that `riverbus init` writes.

Only the ports, the paths, the user and a peer's health check differ from the generated configuration. A second file
adds a socket for HAProxy's runtime API, through which a benchmark sees the server of each client.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from benchmarks.failure_setup import Setup
from benchmarks.harness import START_SECONDS_MAX, BenchmarkError, child, find_program, free_ports, wait_until
from benchmarks.peers import Cluster

_SESSION = re.compile(r" src=([\d.]+):\d+ .*? be=(\S+) srv=(\S+)")


@dataclass(frozen=True, slots=True)
class PeerCheck:
    """The health check of a peer, which cannot answer requests without TLS on its TLS port."""

    path: str
    plain_ports: Mapping[int, int]  # by TLS port; without them, the check uses TLS


@dataclass(frozen=True, slots=True)
class Proxy:
    port: int
    redis_port: int
    pid: int
    api: Path

    def ports_by_client(self) -> dict[str, int]:
        """Returns the port of the server to which each client is connected, by the client's IP address."""
        ports = self._server_ports()
        sessions = (
            (address, f"{backend}/{name}") for address, backend, name in _SESSION.findall(self._ask("show sess"))
        )
        return {address: ports[server] for address, server in sessions if server in ports}

    def set_state(self, server: Cluster, state: str) -> None:
        """In the state "drain", a server keeps its connections but receives no new ones. "ready" reverts that."""
        for name, port in self._server_ports().items():
            if port == server.pages and (error := self._ask(f"set server {name} state {state}").strip()):
                raise BenchmarkError(f"HAProxy did not set {name} to {state}: {error}")

    def is_running(self) -> bool:
        """Raises OSError until HAProxy has opened its ports."""
        return bool(self._ask("show info"))

    def _server_ports(self) -> dict[str, int]:
        """Returns the port of each server, by its name in the form BACKEND/SERVER."""
        _version, head, *lines = self._ask("show servers state").strip().splitlines()
        servers = (dict(zip(head.removeprefix("#").split(), line.split(), strict=False)) for line in lines)
        return {f"{server['be_name']}/{server['srv_name']}": int(server["srv_port"]) for server in servers}

    def _ask(self, command: str) -> str:
        with socket.socket(socket.AF_UNIX) as link:
            link.settimeout(START_SECONDS_MAX)
            link.connect(str(self.api))
            link.sendall(f"{command}\n".encode())
            with link.makefile() as answer:
                return answer.read()


def adapted(text: str, folder: Path, port: int, redis_port: int, check: PeerCheck | None = None) -> str:
    """Returns a generated configuration that runs on loopback, with all of its files in `folder`."""
    edits = {
        r"(?<=bind ):443\b": f"127.0.0.1:{port}",
        r"(?<=bind ):6379\b": f"127.0.0.1:{redis_port}",
        r"/etc/ssl/riverbus|/etc/haproxy|/run/haproxy": str(folder),
    }
    if check:
        edits[r"(?<= )/ready\S*"] = check.path
        for port_with_tls, plain in check.plain_ports.items():
            edits[rf"(?m)( server \S+ \S+:{port_with_tls})$"] = rf"\1 port {plain}"
            text = text.replace(f" port {port_with_tls}\n", f" port {plain}\n")
        if not check.plain_ports:
            text = text.replace(" no-check-ssl", "").replace("default-server check ", "default-server check check-ssl ")
    for pattern, replacement in edits.items():
        text, count = re.subn(pattern, replacement, text)
        if not count:
            raise BenchmarkError(f"the HAProxy configuration of `riverbus init` no longer matches {pattern}")
    return re.sub(r"(?m)^ +(user|group) .*\n", "", text)


@contextmanager
def haproxy(setup: Setup, check: PeerCheck | None = None) -> Iterator[Proxy]:
    """Runs the proxy for servers that are ready. It presents the first node's certificate to its clients."""
    folder, port, site = setup.directory / "haproxy", free_ports(2), setup.listeners[0]
    config, api_config, api, log = (folder / name for name in ("haproxy.cfg", "api.cfg", "api", "log"))
    config.write_text(adapted(config.read_text(), folder, port, port + 1, check))
    api_config.write_text(f"global\n    stats socket {api} level admin\n")
    (folder / "both.pem").write_bytes(site.certificate.read_bytes() + site.key.read_bytes())
    program = find_program("haproxy", "apt-get install haproxy")
    with child([program, "-db", "-f", str(api_config), "-f", str(config)], log) as process:
        proxy = Proxy(port, port + 1, process.pid, api)
        wait_until(proxy.is_running, "haproxy", process, log)
        yield proxy
