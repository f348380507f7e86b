"""HAProxy in front of the nodes' Redis ports, configured as in docs/use/redis-clients.md."""

import asyncio
import socket
from contextlib import asynccontextmanager
from pathlib import Path

from tests.kit.cluster import die_with_parent, until
from tests.kit.ports import free_ports
from tests.kit.redis_server import answers

HAPROXY = Path("/usr/sbin/haproxy")
CONFIG = """
defaults
    mode tcp
    timeout connect 1s
    timeout client 1h
    timeout server 1h

listen riverbus
    bind 127.0.0.1:{port}
    balance {balance}
    option redispatch 1
    default-server check inter 500ms fall 2 rise 1 on-marked-down shutdown-sessions
"""


@asynccontextmanager
async def haproxy(path, nodes, balance="leastconn", port=None):
    """Its port. With the balance `first`, all connections go to the first node that is up."""
    port = port or free_ports(1)[0]
    servers = [f"    server node{node.id} 127.0.0.1:{node.resp_port}\n" for node in nodes]
    async with running_haproxy(path, CONFIG.format(port=port, balance=balance) + "".join(servers), port):
        await until(lambda: answers(port), "HAProxy answers")
        yield port


@asynccontextmanager
async def running_haproxy(path, config, port):
    """Runs HAProxy with any configuration. The block begins when it listens on `port`."""

    def is_listening():
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    file = path / f"haproxy-{port}.cfg"
    file.write_text(config)
    process = await asyncio.create_subprocess_exec(HAPROXY, "-db", "-f", file, preexec_fn=die_with_parent)
    try:
        await until(is_listening, "HAProxy listens")
        yield
    finally:
        process.kill()
        await process.wait()
