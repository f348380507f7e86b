"""The manual's proxies speak HTTP/2, and its nginx holds more browsers than Debian's defaults around it would."""

import asyncio
import re
import resource
import socket
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import pytest

from tests.kit.cluster import make_cluster, supervised
from tests.kit.deadlines import deadline
from tests.kit.launcher import die_with_parent
from tests.kit.ports import free_ports
from tests.kit.proxies import NGINX_FILES, NGINX_LIMITS, TLS_SAMPLES, http_proxy, is_listening, localized, upstreams
from tests.kit.waiting import until
from tests.runtime.certificates import strict_client
from tests.runtime.pusher.test_input_scheduler import UPGRADE

NGINX = Path("/usr/sbin/nginx")
DEBIAN = Path("/etc/nginx/nginx.conf")
BROWSERS = 1000
FILES_OF_A_SERVICE = 1024  # systemd's soft limit

pytestmark = pytest.mark.full


def within_debians_file(site, path):
    """Returns Debian's nginx.conf, changed as the manual says, for one core and without the machine's own sites."""
    text = re.sub(r"^\s*(user|pid|worker_processes|include \S*-enabled)\b.*", "", DEBIAN.read_text(), flags=re.M)
    text = re.sub(r"events \{.*?\}", NGINX_LIMITS.text(), text, flags=re.S)
    text = text.replace("/var/log/nginx", str(path)).replace("include /etc/nginx/conf.d/*.conf;", NGINX_FILES + site)
    return f"daemon off;\npid pid;\n{text}"


def become_a_service():
    die_with_parent()
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (FILES_OF_A_SERVICE, hard))


@asynccontextmanager
async def debians_nginx(path, node):
    """Runs nginx with a master process, without which it ignores its limit of files."""
    proxy, site = localized(TLS_SAMPLES["nginx"], path, upstreams("10.0.0.{}:6001", [node.http_port] * 3), {})
    (path / "config").write_text(within_debians_file(site, path))
    arguments = "-p", path, "-e", "stderr", "-c", "config"
    process = await asyncio.create_subprocess_exec(NGINX, *arguments, preexec_fn=become_a_service)
    try:
        await until(lambda: is_listening(proxy.ports[443]), "nginx listens")
        yield proxy
    finally:
        process.terminate()  # SIGKILL would leave its worker
        await process.wait()


def connect(proxy, tls):
    plain = socket.create_connection(("127.0.0.1", proxy.ports[443]), timeout=deadline(30))
    plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return tls.wrap_socket(plain, server_hostname="localhost")


def hold_browsers(proxy, tls):
    with ExitStack() as stack:
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        stack.callback(resource.setrlimit, resource.RLIMIT_NOFILE, (soft, hard))
        resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, 2 * BROWSERS), hard))
        for number in range(BROWSERS):
            browser = stack.enter_context(connect(proxy, tls))
            browser.sendall(UPGRADE)
            assert browser.recv(4096).startswith(b"HTTP/1.1 101 "), f"only {number} were admitted"


@pytest.mark.needs(NGINX, DEBIAN)
async def test_nginx_holds_a_thousand_browsers(tmp_path, monkeypatch):
    monkeypatch.delenv("TEST_TLS", raising=False)
    path = tmp_path / "nginx"
    async with supervised(make_cluster(tmp_path, 1)) as cluster, debians_nginx(path, cluster.nodes[0]) as proxy:
        await asyncio.to_thread(hold_browsers, proxy, strict_client(path / "ca.pem"))


@pytest.mark.parametrize("name", TLS_SAMPLES)
async def test_a_proxy_offers_http2(name, tmp_path):
    async with http_proxy(TLS_SAMPLES[name], tmp_path, free_ports(3)) as proxy:
        tls = strict_client(tmp_path / "ca.pem")
        tls.set_alpn_protocols(["h2", "http/1.1"])
        with connect(proxy, tls) as browser:
            assert browser.selected_alpn_protocol() == "h2"
