"""Troubles are planted in a cluster of real processes, and the doctor names each of them.

tests/console/test_doctor.py plants them in the facts. This file shows that the nodes also find these facts. Only the
times for which a trouble has to last are shorter here, and a busy channel need not use up a processor.
"""

from __future__ import annotations

import asyncio
import re
import resource
import signal
import socket
import time
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import Random

import pytest

import riverbus
from riverbus.cli import admin_client
from riverbus.cli.options import TlsFiles
from riverbus.console import detectors
from riverbus.console.doctor import examined
from tests.faults.preload import Control, built
from tests.faults.proxy import Network
from tests.faults.scenarios import put_behind_proxies
from tests.faults.troubled_node import MINUTE_S
from tests.faults.workload import come_too_late
from tests.kit.cluster import Cluster, Node, make_cluster, supervised
from tests.kit.waiting import pace, until
from tests.runtime.certificates import Authority

pytestmark = pytest.mark.full

SHARDS, PASSWORD = 3, "a-password-of-this-test"
USERS = f'[[user]]\nname = "default"\npassword = "{PASSWORD}"\nrules = "~* &* +@all"\n'
LASTING = {
    "replicas_differ": "on node 3 differs from those on node 1, 2, which agree",
    "certificate": "http.tls.cert of node 3 expires in 20 d",
    "configurations": "the configuration of node 3 differs",
    "releases": "99.0 on node 3",
    "python": "on node 3 was compiled without optimizations",
    "stolen": "of the CPU time of node 3",
    "disk_soon_full": "the disk of node 3 will be full",
    "loop_held": "hold_the_loop",
    "clock": "the clock of node 3 is",
    "flush_slow": "a flush to the disk of node 3",
    "files": "node 2 has",
    "open_users": "node 2 is reachable from other machines",
    "uneven": "node 1 leads 3 shards",
    "short_history": "subscribers of short needed messages",
    "group_unread": "1 entries of jobs are waiting for the group unread",
    "group_pending": "the consumer stuck of group held",
    "late_subscriber": "the subscriber sleeper at",
    "busy_channel": "the channel busy carries",
}


async def until_named(asked: Node, troubles: dict[str, str]) -> None:
    """Each of them at some time, with these words."""
    credentials = admin_client.Credentials(TlsFiles(None, None, None), None, None)
    cluster, missing, said = admin_client.Cluster(credentials, asked.data), dict(troubles), {}

    async def are_named() -> bool:
        # `about` blocks, and this loop runs the proxies between the nodes.
        for finding in (await asyncio.to_thread(lambda: asyncio.run(examined(cluster.about)))).findings:
            said[finding.trouble] = finding.what
            what = re.sub(r"node (\d, )+3", "node 3", finding.what)  # on a busy machine others may be slow too
            if finding.trouble in missing and missing[finding.trouble] in what:
                del missing[finding.trouble]
        return not missing

    with suppress(AssertionError):
        await until(are_named, "the doctor names them")
    assert not missing, "\n".join([f"{list(missing)} are not among:", *said.values()])


async def publish_on(bus: riverbus.Bus) -> None:
    while True:
        await asyncio.gather(bus.publish("busy", bytes(100_000)), pace(0.02))


async def plant_by_clients(cluster: Cluster, bus: riverbus.Bus, sleeper: socket.socket) -> None:
    for shard in range(SHARDS):
        path = f"/shards/{shard}/leader"
        answer = await asyncio.to_thread(admin_client.ask, cluster.node(1).data, path, method="POST", given={"node": 1})
        assert answer[0] == 200, answer
    await come_too_late(bus)
    old_id = f"{int(time.time() - 7200) * 1000}-1"
    for command in (
        "ACL SETUSER guest on nopass",
        "BUS.RULE SET busy COUNT 20",
        f"XADD jobs {old_id} send mail",
        "XGROUP CREATE jobs unread 0",
        "XGROUP CREATE jobs held $",
        f"XCLAIM jobs held stuck 0 {old_id} FORCE IDLE 7200000",
    ):
        await bus.execute(*command.split())
    sleeper.connect(("127.0.0.1", cluster.node(1).resp_port))
    sleeper.sendall(f"AUTH {PASSWORD}\r\nCLIENT SETNAME sleeper\r\nSUBSCRIBE busy\r\n".encode())


@pytest.mark.timeout(150)
async def test_each_planted_trouble_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in {"MINUTE_S": MINUTE_S - 0.5, "BEHIND_S": 2.0, "LOOP_FULL": 0.0}.items():
        monkeypatch.setattr(detectors, name, value)
    cluster, network = make_cluster(tmp_path, 3, SHARDS, USERS), Network(Random(1))
    asked, exposed, ill = cluster.nodes
    control = Control(built(tmp_path), tmp_path / "control")
    certificate, key = Authority(tmp_path / "ca").issue("node", days=20)
    ill.environment = control.environment | {"RIVERBUS_DURABLE_KEEP": "7m"}
    ill.environment |= {"RIVERBUS_HTTP_TLS_CERT": str(certificate), "RIVERBUS_HTTP_TLS_KEY": str(key)}
    # A node takes every name but localhost for one that other machines reach. This one means 127.0.0.1.
    exposed.arguments[exposed.arguments.index("--resp") + 1] = f"127.1:{exposed.resp_port}"

    async with AsyncExitStack() as stack:
        for node in cluster.nodes:
            node.program = ("tests.faults.troubled_node", "ill" if node is ill else "well")
            await put_behind_proxies(node, cluster, network)
        stack.push_async_callback(network.close)
        await stack.enter_async_context(supervised(cluster))
        url = f"redis://default:{PASSWORD}@127.0.0.1:{asked.resp_port}"
        bus = await stack.enter_async_context(riverbus.connect(url, deadline=30))
        await plant_by_clients(cluster, bus, stack.enter_context(socket.socket()))
        stack.callback(asyncio.create_task(publish_on(bus)).cancel)
        control.set_clock(3600)
        control.set_disk(sync_delay_s=0.08)
        assert ill.process is not None
        assert exposed.process is not None
        ill.process.send_signal(signal.SIGUSR1)
        files = exposed.descriptors() + 4
        resource.prlimit(exposed.process.pid, resource.RLIMIT_NOFILE, (files, files))
        await until_named(asked, LASTING)

        control.set_disk(is_stuck=True)
        with network.held([(2, 3)]):
            stuck = {"flush_stalled": "the disk of node 3 has not finished", "behind": "node 3 is"}
            await until_named(asked, {**stuck, "link_cut": "node 2 and node 3 are both running but are not connected"})
        await ill.kill()
        await until_named(asked, {"node_down": "node 3 does not respond"})
    control.close()
