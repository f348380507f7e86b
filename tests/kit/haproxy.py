"""HAProxy in front of the nodes' Redis ports, configured as in docs/use/redis-clients.md."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

from tests.kit.launcher import die_with_parent
from tests.kit.ports import free_ports
from tests.kit.proxies import REDIS_SAMPLE, is_listening
from tests.kit.redis_server import answers
from tests.kit.waiting import until

HAPROXY = Path("/usr/sbin/haproxy")


@asynccontextmanager
async def haproxy(path, nodes, balance="leastconn", port=None):
    """Its port. By default it spreads the connections, as if they came from many machines.

    With the balance `first`, all go to the first node that is up.
    """
    port = port or free_ports(1)[0]
    servers = [f"    server node{node.id} 127.0.0.1:{node.resp_port}\n" for node in nodes]
    sample = REDIS_SAMPLE.edited(":6379", f"127.0.0.1:{port}").edited("balance source", f"balance {balance}")
    without_servers = sample.text().partition("    server node1")[0]
    async with running_haproxy(path, without_servers + "".join(servers), port):
        await until(lambda: answers(port), "HAProxy answers")
        yield port


@asynccontextmanager
async def running_haproxy(path, config, port):
    """Runs HAProxy with any configuration. The block begins when it listens on `port`."""

    file = path / f"haproxy-{port}.cfg"
    file.write_text(config)
    process = await asyncio.create_subprocess_exec(HAPROXY, "-db", "-f", file, preexec_fn=die_with_parent)
    try:
        await until(lambda: is_listening(port), "HAProxy listens")
        yield
    finally:
        process.kill()
        await process.wait()
