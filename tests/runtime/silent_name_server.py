"""Runs a cluster beside a name server that ignores some names. test_outgoing.py starts this in private namespaces."""

import asyncio
import sys
from pathlib import Path

from tests.kit.cluster import KEEP_EVERYTHING, Cluster, make_cluster, supervised
from tests.kit.waiting import until
from tests.runtime.pusher.test_webhooks import answering
from tests.runtime.workers.servers import app, clients_of, join

HUNG_APPS, HOSTS_PER_APP = 4, 16
TYPE_A = b"\0\1\0\1"
LOOPBACK_RECORD = b"\xc0\x0c" + TYPE_A + b"\0\0\0\0\0\4\x7f\0\0\1"


class NameServer(asyncio.DatagramProtocol):
    """Resolves names under works.test to loopback, and never answers for names under hangs.test."""

    def __init__(self):
        self.ignored = set()

    def connection_made(self, transport):
        self._transport = transport

    def datagram_received(self, query, sender):
        question = query[12 : query.index(b"\0", 12) + 5]
        if b"\5hangs\4test" in question:
            self.ignored.add(question[:-4])
            return
        record = LOOPBACK_RECORD if question.endswith(b"\5works\4test\0" + TYPE_A) else b""
        header = query[:2] + b"\x81\x80\0\1\0" + bytes([bool(record)]) + bytes(4)
        self._transport.sendto(header + question + record, sender)


def configuration(url):
    # The first name needs the search domain, and the second is in /etc/hosts.
    working = [url.replace("127.0.0.1", host) for host in ("backend", "listed.hangs.test")]
    apps = [app(1, f"webhooks = {working}")]
    for number in range(2, 2 + HUNG_APPS):
        apps.append(app(number, f"webhooks = {[f'http://h{number}-{n}.hangs.test/' for n in range(HOSTS_PER_APP)]}"))
    return KEEP_EVERYTHING + "".join(apps)


async def main(path):
    _, names = await asyncio.get_running_loop().create_datagram_endpoint(NameServer, ("127.0.0.1", 53))
    requests = []
    async with answering(b"HTTP/1.0 200 OK\r\ncontent-length: 0\r\n\r\n", requests) as url:
        nodes = make_cluster(path, 3, 1, configuration(url), workers=0).nodes
        members = ",".join(f"{node.id}=node{node.id}.works.test:{node.peer_port}" for node in nodes)
        for node in nodes:
            node.arguments[node.arguments.index("--cluster") + 1] = members
            node.environment["RIVERBUS_NODE_LEAVE"] = "1s"  # how long a stopping node waits for a quorum without it
        async with supervised(Cluster(nodes)), clients_of(nodes[0]) as clients:
            for number in range(2, 2 + HUNG_APPS):
                await join(await clients.page(number), "room")
            await until(lambda: len(names.ignored) >= HUNG_APPS * HOSTS_PER_APP, "all lookups hang")
            page = await clients.page(1)
            for number in range(20):
                await join(page, f"room-{number}")
            await until(lambda: len(requests) >= 40, "the other app's webhooks have their events")
            assert await nodes[1].stop() == 0
            assert await nodes[2].stop() == 0
            await nodes[2].start()  # a quorum now requires node 1 to resolve this node's name again
            await nodes[2].wait_ready()
            assert await nodes[0].stop() == 0


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1])))
