"""The manual's HTTP proxies in front of a node from `riverbus init`, which speaks only TLS."""

import shutil

import httpx2
import pytest

from tests.deploy.test_init import Terminal, commands_in, wait_for_nodes
from tests.kit.deadlines import deadline
from tests.kit.ports import free_port_range
from tests.kit.proxies import PRINTED_SAMPLES, http_proxy

pytestmark = pytest.mark.full


async def test_each_proxy_reaches_the_node_only_with_the_clusters_ca(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    base = free_port_range(4)
    with Terminal() as terminal:
        terminal.run(commands_in(terminal.run(f"riverbus init localhost --base-port {base}"))[0])
        terminal.run("riverbus init localhost --dir other")
        wait_for_nodes(terminal, base)
        assert "Added app" in terminal.run("riverbus app add name=Shop")
        for cluster, statuses in (("riverbus-cluster", [200]), ("other", [502, 503])):
            shutil.copy(f"{cluster}/client/ca.pem", "nodes-ca.pem")
            for name, sample in PRINTED_SAMPLES.items():
                async with (
                    http_proxy(sample, tmp_path / f"{name}-{cluster}", [base + 1] * 3) as proxy,
                    httpx2.AsyncClient(verify=False, timeout=deadline(30)) as client,
                ):
                    assert (await client.get(f"{proxy.url}/up")).status_code in statuses, (name, cluster)


async def test_haproxy_resumes_its_tls_sessions_with_a_node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("RIVERBUS_NODE_WORKERS", "0")
    base = free_port_range(4)
    telling = "    http-response set-header x-resumed %[ssl_bc_is_resumed]\n    option http-server-close\n"
    sample = PRINTED_SAMPLES["haproxy"].edited("\nbackend listeners\n", f"\nbackend listeners\n{telling}")
    sample = sample.edited("global\n", "global\n    nbthread 1\n")  # each thread has its own sessions
    with Terminal() as terminal:
        terminal.run(commands_in(terminal.run(f"riverbus init localhost --base-port {base}"))[0])
        wait_for_nodes(terminal, base)
        shutil.copy("riverbus-cluster/client/ca.pem", "nodes-ca.pem")
        async with (
            http_proxy(sample, tmp_path / "haproxy", [base + 1] * 3) as proxy,
            httpx2.AsyncClient(verify=False, timeout=deadline(30)) as client,
        ):
            resumed = [(await client.get(f"{proxy.url}/up")).headers["x-resumed"] for _ in range(12)]
    assert resumed.count("1") >= 9, "only the first handshake with each server is a full one"
