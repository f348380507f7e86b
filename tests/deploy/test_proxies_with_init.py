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
