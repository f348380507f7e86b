"""History at the first subscription, by resume.js: three versions of pusher-js and Echo, at a node and at an edge."""

from __future__ import annotations

import asyncio
import json
import os
from pathlib import Path

import pytest

from tests.clients.test_pages import INSTALLED
from tests.kit.edges import with_edges
from tests.kit.js import install_scripts

pytestmark = pytest.mark.needs("node", INSTALLED / "node_modules/pusher-js")

CHANNELS = ("short", "private-numbers", "presence-numbers", "#server-to-user-reader", "numbers")
RULES = """
[[app]]
id = "1"
key = "app-key"
secret = "app-secret"
prefix = ""
open_history = ["private-numbers", "presence-numbers", "#server-to-user-*"]

[[channel]]
match = "short"
history = { count = 3 }
"""
NOT_ONE = "TypeError: history must be either { last: N } or { since: id }, got "
NO_COUNT = "RangeError: last must be a whole number from 0 to 1000, got "
NO_ID = 'TypeError: since must be an event\'s id, such as "1700000000000-0", got '


async def test_history_comes_once_and_before_live_events_though_connections_break(tmp_path: Path) -> None:
    install_scripts()
    async with with_edges(tmp_path, nodes=1, config=RULES) as (cluster, edges), cluster.connect() as bus:
        events = [json.dumps({"event": "number", "data": [number]}) for number in range(300)]
        for channel in CHANNELS:
            ids = await bus.publish_many(channel, events)
        urls = ",".join(f"http://127.0.0.1:{each.http_port}" for each in (*cluster.nodes, *edges))
        process = await asyncio.create_subprocess_exec(
            *("node", INSTALLED / "pusher_history.mjs", str(ids[199])),
            env={**os.environ, "CLIENT_URLS": cluster.url, "EDGE_URLS": urls},
            stdout=asyncio.subprocess.PIPE,
        )
        said, _ = await process.communicate()
        assert process.returncode == 0
    found = json.loads(said)
    assert list(found.pop("heard").values()) == [list(range(200, 302))] * 16
    assert found == {
        "again": [298, 299],
        "forged": "pusher:subscription_error",
        "cacheMiss": "pusher:cache_miss",
        "short": [[297], "pusher:gap"],
        "idOf199": str(ids[199]),
        "errors": [
            *[NOT_ONE + given for given in ("neither", "both")],
            *[NO_COUNT + value for value in ("1001", "-1", '"5"')],
            *[NO_ID + value for value in ("7", '"now"', '"18446744073709551616"')],
            "TypeError: withHistory must get a channel of a resumable Pusher: call resumable(pusher) first",
            "Error: numbers is subscribed already: call withHistory right after the first subscribe",
        ],
    }
