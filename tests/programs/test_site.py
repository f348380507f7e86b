"""For an Express site at a surviving node, a killed leader is only a pause.

Each follower has one process of the site, and each user's requests go to both in turn.
"""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, closing
from http.client import HTTPConnection

import pytest
from redis.asyncio import Redis

from tests.kit.cluster import READY_S, running
from tests.kit.deadlines import deadline
from tests.kit.js import install_scripts
from tests.kit.ports import free_ports
from tests.kit.waiting import until
from tests.programs.scenario import CLIENTS, HERE, started

SITE = CLIENTS / "site"
USERS = 12
REQUESTS = 10  # of each user, at least, before the kill and after it
REQUESTS_MAX = 2_000

pytestmark = pytest.mark.needs("node", SITE / "node_modules")


class User:
    def __init__(self, name, ports):
        self.name = name
        self.ports = ports
        self.headers = {}
        self.requests = 0
        self.said = []
        self.to_say = REQUESTS_MAX

    def visit(self):
        self.headers["Cookie"] = self.post("/login")["Set-Cookie"].partition(";")[0]
        while len(self.said) < self.to_say:
            text = len(self.said)
            self.post("/say", text)
            self.said.append(f"{self.name}: {text}")

    def post(self, path, text=""):
        """Checks that the request succeeds, has its session and counts once. Returns the response's headers."""
        port = self.ports[self.requests % len(self.ports)]
        with closing(HTTPConnection("127.0.0.1", port, timeout=deadline(READY_S))) as link:
            link.request("POST", f"{path}?user={self.name}&text={text}", headers=self.headers)
            response = link.getresponse()
            assert (response.status, response.read().decode()) == (200, self.name)
        self.requests += 1
        counted = int(response.headers["X-RateLimit-Limit"]) - int(response.headers["X-RateLimit-Remaining"])
        assert counted == self.requests
        return response.headers


async def start_site(stack, node, path):
    """Runs a process of the site at this node, and returns it with its port."""
    [port] = free_ports(1)
    given = {"port": node.resp_port, "httpPort": port}
    site = await stack.enter_async_context(started(("node", SITE / "site.mjs"), f"site{node.id}", given, path))
    await until(lambda: site.printed("listening"), "the site listens")
    return site, port


async def kill_during_visits(leader, users):
    loop = asyncio.get_running_loop()
    with ThreadPoolExecutor(len(users)) as threads:
        visits = asyncio.gather(*(loop.run_in_executor(threads, user.visit) for user in users))

        def are_under_way():
            return visits.done() or all(len(user.said) >= REQUESTS for user in users)

        try:
            await until(are_under_way, "all users get responses")
            await leader.kill()
        finally:
            for user in users:
                user.to_say = len(user.said) + REQUESTS
        await visits
    assert all(len(user.said) == user.to_say for user in users), "a user had left before the kill"


async def messages_before(last, subscriber):
    messages = []
    while True:
        message = await subscriber.get_message(timeout=deadline(READY_S))
        if message["data"] == last:
            return messages
        messages.append(message["data"])


async def test_each_request_succeeds_counts_once_and_publishes_once_while_the_leader_is_killed(tmp_path):
    install_scripts(HERE / "site", SITE)
    async with running(tmp_path, config="") as cluster, AsyncExitStack() as stack:
        leader = await cluster.busiest_leader()
        followers = [node for node in cluster.nodes if node is not leader]
        sites = dict(await asyncio.gather(*(start_site(stack, node, tmp_path) for node in followers)))
        client = Redis(host="127.0.0.1", port=followers[0].resp_port, decode_responses=True)
        await stack.enter_async_context(client)
        subscriber = await stack.enter_async_context(client.pubsub())
        await subscriber.subscribe("room")
        assert (await subscriber.get_message(timeout=deadline(READY_S)))["type"] == "subscribe"
        users = [User(f"user-{number:02}", list(sites.values())) for number in range(USERS)]

        await kill_during_visits(leader, users)

        await client.publish("room", "the end")
        messages = await messages_before("the end", subscriber)
        for user in users:
            assert [text for text in messages if text.startswith(user.name)] == user.said
            assert await client.get(f"rl:{user.name}") == str(user.requests)
        assert len(await client.keys("sess:*")) == USERS
        for site, port in sites.items():  # the log has the errors that come after a response has begun
            assert site.output.read_text() == f"listening {port}\n"
