"""A real identity provider through a change of keys and an outage, at a worker and at an edge."""

from __future__ import annotations

import asyncio
import json
from contextlib import AsyncExitStack

import pytest
from websockets.asyncio.client import connect

from tests.kit.cluster import Cluster, make_cluster, supervised
from tests.kit.deadlines import within
from tests.kit.edges import home_of, new_edge, take_edges
from tests.kit.identity_provider import identity_provider, needs_provider

APP = '[[app]]\nid = "1"\nkey = "key"\nsecret = "a secret that is long enough"\n'
USER = "auth0|123"


@pytest.mark.full
@needs_provider
async def test_clients_subscribe_through_a_rotation_and_an_outage(tmp_path) -> None:
    async with within(120), AsyncExitStack() as stack:
        provider = stack.enter_context(identity_provider())
        [node] = make_cluster(tmp_path, 1, 1, APP + provider.config(subscribe=["private-user.{sub}"]), workers=1).nodes
        take_edges(node)
        edge = new_edge(tmp_path, 101, [home_of(node)])
        await stack.enter_async_context(supervised(Cluster([node, edge])))

        async def subscribe(port: int, token: str, expected: str):
            page = await stack.enter_async_context(connect(f"ws://127.0.0.1:{port}/app/key"))
            await page.recv()
            wanted = {"channel": "private-user.auth0=7C123", "auth": token}
            await page.send(json.dumps({"event": "pusher:subscribe", "data": wanted}))
            assert expected in await page.recv()
            return page

        async def at_both(token: str, expected: str = "subscription_succeeded") -> list:
            return await asyncio.gather(*[subscribe(each.http_port, token, expected) for each in (node, edge)])

        tokens = [provider.token(USER)]
        early = await at_both(tokens[0])
        provider.set_down(True)
        provider.add_key("ES256")
        provider.remove_old_keys()
        tokens.append(provider.token(USER))
        await at_both(tokens[1], "status 503")
        await at_both(tokens[0])
        await node.wait_says("cannot fetch keys from the identity provider of app 1")

        provider.add_key("EdDSA")
        provider.set_down(False)
        tokens.append(provider.token(USER, ttl_s=600, aud=["other", "bus"]))
        await at_both(tokens[1])
        await at_both(tokens[2])
        for page in early:
            assert "removed the key" in await page.recv()
        logs = node.log_text() + edge.log_text()
        assert not [token for token in tokens if token.rpartition(".")[2] in logs]
