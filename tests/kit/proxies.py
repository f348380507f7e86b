"""Runs the manual's configurations of nginx, HAProxy and Caddy as they are printed, with a test's addresses.

A `Sample` names a configuration. `running_proxy` takes any map of printed addresses to real ones, so the nodes may
belong to several clusters. `http_proxy` is the short form for the HTTP ports of one.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import socket
from collections.abc import AsyncIterator, Iterable, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

from riverbus.runtime.provision.proxy import haproxy_scripts
from tests.kit.launcher import die_with_parent
from tests.kit.ports import free_ports
from tests.kit.programs import need
from tests.kit.waiting import until
from tests.runtime.certificates import Authority

ROOT = Path(__file__).parents[2]
STREAM_MODULE = Path(os.environ.get("NGINX_STREAM_MODULE", "/usr/lib/nginx/modules/ngx_stream_module.so"))
NCHAN_MODULE = STREAM_MODULE.with_name("ngx_nchan_module.so")
BALANCER = "127.0.0.2"  # the source address of those that speak the PROXY protocol
_ARGUMENTS = {
    "nginx": ("-p", ".", "-e", "stderr", "-c"),
    "haproxy": ("-db", "-f"),
    "caddy": ("run", "--adapter", "caddyfile", "--config"),
}
_UPSTREAM = re.compile(r"\b10\.\d+\.\d+\.\d+:\d+")
_CHECK_PORT = re.compile(r"((10\.[\d.]+):6380 port )6001")
_LISTENER = re.compile(r"(listen |bind |^):?(80|443|6379)\b", re.M)
_NGINX_MAIN = "daemon off;\nmaster_process off;\npid pid;\n"
_CERTIFICATES = "/etc/ssl/riverbus"
NGINX_FILES = "".join(f"{kind}_temp_path {kind};\n" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))


@dataclass(frozen=True)
class Sample:
    """A whole file, or the only listing of a Markdown file that is in the program's language and has the word."""

    program: str
    file: str
    word: str = ""
    edits: tuple[tuple[str, str], ...] = ()

    def edited(self, old: str, new: str) -> Sample:
        return replace(self, edits=(*self.edits, (old, new)))

    def without(self, last_section: str) -> Sample:
        text = self.text()
        return self.edited(text[text.index(last_section) :], "")

    def text(self) -> str:
        text = (ROOT / self.file).read_text()
        if self.file.endswith(".md"):
            listings = re.findall(rf"^```{self.program}\n(.*?)^```", text, re.M | re.S)
            [text] = [listing for listing in listings if self.word in listing]
        for old, new in self.edits:
            assert old in text, f"{self.file} no longer has {old!r}"
            text = text.replace(old, new)
        return text


_GUIDE = "docs/operate/proxies.md"
NGINX_LIMITS = Sample("nginx", _GUIDE, "worker_connections")
_CA = f"{_CERTIFICATES}/ca.pem"
# For nodes with TLS, as printed. Caddy must ask no authority for a certificate, and has no UDP port for HTTP/3.
PRINTED_SAMPLES = {
    "nginx": Sample("nginx", _GUIDE, "upstream"),
    "haproxy": Sample("haproxy", _GUIDE).edited("    user haproxy\n    group haproxy\n", "").without("listen redis"),
    "caddy": Sample("caddy", _GUIDE)
    .edited("bus.example.com {", f":443 {{\ntls {_CERTIFICATES}/bus.pem {_CERTIFICATES}/bus.key")
    .edited("log {", "servers {\nprotocols h1 h2\n}\nlog {"),
}
# With the manual's changes for nodes without TLS.
TLS_SAMPLES = {
    "nginx": PRINTED_SAMPLES["nginx"].edited("proxy_ssl_", "# proxy-ssl-").edited("https://", "http://"),
    "haproxy": PRINTED_SAMPLES["haproxy"]
    .edited(f"default-server verify required ca-file {_CA}", "")
    .edited("default-server ssl ", "default-server "),
    "caddy": PRINTED_SAMPLES["caddy"].edited("tls_", "# tls_"),
}
# The same without any TLS, for clients that would not trust a test's certificate.
HTTP_SAMPLES = {
    "nginx": TLS_SAMPLES["nginx"].edited("443 ssl http2", "80").edited("ssl_", "# ssl_"),
    "haproxy": TLS_SAMPLES["haproxy"].edited("bind :443", "bind :80 #"),
    "caddy": Sample("caddy", _GUIDE).edited("bus.example.com {", ":80 {").edited("tls_", "# tls_"),
}
# With the edits that the manual advises for a balancer on the nodes' machine, and for nodes without TLS.
TCP_SAMPLES = {
    "nginx-tcp": Sample("nginx", "deploy/balancers/nginx.conf").edited("stream {", f"stream {{ proxy_bind {BALANCER};"),
    "haproxy-tcp": Sample("haproxy", "deploy/balancers/haproxy.cfg").edited(
        "send-proxy-v2", f"send-proxy-v2 source {BALANCER}"
    ),
}
REDIS_SAMPLE = Sample("haproxy", "docs/use/redis-clients.md")


@dataclass(frozen=True)
class Proxy:
    ports: dict[int, int]  # the real ones, by the printed ones
    has_tls: bool
    pid: int = 0  # while it runs

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.ports.get(80) or self.ports[443]}"

    @property
    def url(self) -> str:
        return f"{'https' if self.has_tls else 'http'}://{self.address}"


def upstreams(printed: str, ports: Iterable[int]) -> dict[str, str]:
    """Maps a pattern such as `10.0.0.{}:6001`, counted from 1, to these ports on loopback."""
    return {printed.format(number): f"127.0.0.1:{port}" for number, port in enumerate(ports, start=1)}


def http_proxy(sample: Sample, path: Path, ports: Iterable[int]):
    return running_proxy(sample, path, upstreams("10.0.0.{}:6001", ports))


@asynccontextmanager
async def running_proxy(
    sample: Sample, path: Path, addresses: Mapping[str, str], replaces: Proxy | None = None
) -> AsyncIterator[Proxy]:
    """Runs a proxy in the directory `path`, where its logs are `*.log`. The block begins when it listens.

    If it `replaces` one that has stopped, it takes that one's ports.
    """
    program = shutil.which(sample.program, path="/usr/sbin") or sample.program
    need(program)
    proxy, text = localized(sample, path, addresses, replaces.ports if replaces else {})
    (path / "config").write_text(_completed(sample.program, text))
    for name, script in haproxy_scripts().items():
        (path / name).write_bytes(script)
    output = path / "output.log"
    with output.open("wb") as log:
        process = await asyncio.create_subprocess_exec(
            *(program, *_ARGUMENTS[sample.program], path / "config"),
            cwd=path,
            env=os.environ | {"XDG_CONFIG_HOME": str(path), "XDG_DATA_HOME": str(path)},  # Caddy writes there
            stdout=log,
            stderr=log,
            preexec_fn=die_with_parent,
        )

    def is_up() -> bool:
        assert process.returncode is None, output.read_text()
        return all(map(is_listening, proxy.ports.values()))

    try:
        await until(is_up, f"{sample.program} listens")
        yield replace(proxy, pid=process.pid)
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


def is_listening(port: int) -> bool:
    with socket.socket() as client:
        return client.connect_ex(("127.0.0.1", port)) == 0


def localized(sample: Sample, path: Path, addresses: Mapping[str, str], ports: dict[int, int]) -> tuple[Proxy, str]:
    """Gives a sample real ports, paths and certificates. Raises KeyError if a printed address has no real one."""
    path.mkdir(exist_ok=True)
    text = _CHECK_PORT.sub(lambda found: f"{found[1]}{addresses[found[2] + ':6001'].split(':')[1]}", sample.text())
    text = _UPSTREAM.sub(lambda found: addresses[found[0]], text)
    ports = ports or {int(printed): free_ports(1)[0] for _, printed in _LISTENER.findall(text)}
    host = "" if sample.program == "caddy" else "127.0.0.1"  # Caddy would compare it with the Host header
    text = _LISTENER.sub(lambda found: f"{found[1]}{host}:{ports[int(found[2])]}", text)
    has_tls = 443 in ports and _CERTIFICATES in text
    if has_tls:
        (path / "both.pem").write_bytes(b"".join(file.read_bytes() for file in Authority(path).issue("bus")))
    text = text.replace(_CA, str(path.parent / "nodes-ca.pem"))
    return Proxy(ports, has_tls), text.replace("/var/log/nginx", str(path)).replace(_CERTIFICATES, str(path))


def _completed(program: str, text: str) -> str:
    """Adds what a distribution's main file has, and keeps the program on loopback and in its directory."""
    if program == "haproxy":
        return f"global\nno strict-limits\n{text}"  # this user may not be allowed as many files as the sample asks for
    if program == "caddy":
        rest = text.removeprefix("{") if text.startswith("{") else f"\n}}\n{text}"
        return "{\nadmin off\nauto_https off\ndefault_bind 127.0.0.1" + rest
    if re.search(r"^stream {", text, re.M):
        need(STREAM_MODULE)
        return f"load_module {STREAM_MODULE};\n{_NGINX_MAIN}{text}"
    modules = f"load_module {NCHAN_MODULE};\n" if "nchan_" in text else ""
    return f"{modules}{_NGINX_MAIN}{NGINX_LIMITS.text()}http {{\naccess_log off;\n{NGINX_FILES}{text}}}\n"
