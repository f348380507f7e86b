"""A node with two workers and an edge, as its operator sees it."""

from __future__ import annotations

from typing import Any

import msgspec

from riverbus import limits
from riverbus.core.delivery.reports import joined
from tests.core.gateway.rig import Client, Home, Linked


class Server(Home):
    def __init__(self, *known: Any, journal_bytes: int = limits.MIB, **settings: Any) -> None:
        super().__init__(*known, **settings)
        self.one, self.two, self.edge = (
            self.add_gateway(is_worker, journal_bytes) for is_worker in (True, True, False)
        )
        for linked, name in zip(self.gateways, ("worker-1", "worker-2", "paris"), strict=True):
            linked.feed.name = name

    def about(self, topic: str, **given: str) -> dict[str, Any]:
        """The answers by node, as JSON, and who is silent."""
        told: list[Any] = []
        self.registry.ask_all(topic, given, told.extend)
        self.settle()
        if not told:
            self.advance(limits.GATEWAY_ANSWER_S + limits.TICK_S)
        return joined(told, [1])

    def told(self, topic: str, **given: str) -> Any:
        found = self.about(topic, **given)
        assert not found["silent"]
        return msgspec.json.decode(found["nodes"]["1"])


def named(place: Home | Linked, name: str, *commands: str, version: int = 2) -> Client:
    client = place.connect(version)
    client.do(f"CLIENT SETNAME {name}", *commands)
    return client


def info(client: Client, sections: str = "everything") -> dict[str, str]:
    return dict(line.split(":", 1) for line in client.do(f"INFO {sections}").decode().splitlines() if ":" in line)
