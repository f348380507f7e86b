"""Two pages of pysher at different nodes, and a backend at a third. Prints what the first page hears."""

from __future__ import annotations

import json
import os
import queue
import uuid
from typing import Any

import pusher
import pysher

EDGES = [edge.split(":") for edge in os.environ["EDGES"].split(",")]
CHANNEL = f"private-{uuid.uuid4().hex[:8]}"
EVENTS = ("news", "client-hello")
heard: queue.Queue[Any] = queue.Queue()


def open_web_client(edge: list[str]) -> Any:
    """Subscribed."""
    ready: queue.Queue[None] = queue.Queue()
    page = pysher.Pusher("app-key", secure=False, secret="app-secret", custom_host=edge[0], port=int(edge[1]))

    def connected(_: str) -> None:
        channel = page.subscribe(CHANNEL)
        channel.bind("pusher_internal:subscription_succeeded", lambda _: ready.put(None))
        for event in EVENTS:
            channel.bind(event, lambda data, event=event: heard.put([event, data]))

    page.connection.bind("pusher:connection_established", connected)
    page.connect()
    ready.get(timeout=20)
    return page


first = open_web_client(EDGES[0])
found = []
pusher.Pusher("1", "app-key", "app-secret", ssl=False, host=EDGES[2][0], port=int(EDGES[2][1])).trigger(
    CHANNEL, "news", "from the backend"
)
found.append(heard.get(timeout=20))
second = open_web_client(EDGES[1])
second.channel(CHANNEL).trigger("client-hello", {"from": "another page"})
found.append(heard.get(timeout=20))
print(json.dumps(found))
