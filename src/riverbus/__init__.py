"""Riverbus is a distributed message bus on Raft consensus. Redis clients can use it.

    async with riverbus.connect("redis://127.0.0.1:6380,127.0.0.1:6381") as bus:
        await bus.publish("chat", "hello")

riverbus.sync has the same without asyncio. The names below are imported when they are first used, so that a node does
not load the client, and a client does not load a node. `embedded` is a node: it needs the extra `server`.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    __version__: str
    from riverbus import sync
    from riverbus.client.bus import Bus, connect
    from riverbus.client.embedded import embedded
    from riverbus.client.group import Group
    from riverbus.client.hub import Hub, Reader
    from riverbus.client.items import Failover, Observer
    from riverbus.client.streams import Stream, StreamWriter
    from riverbus.client.subscription import Subscription
    from riverbus.client.values import (
        Channel,
        Gap,
        HistoryLost,
        Message,
        PartlyPublished,
        Refused,
        StreamFailed,
        StreamGone,
        StreamStopped,
        StreamTaken,
        TooLarge,
        Undecodable,
        Unreachable,
    )
    from riverbus.messages import (
        BusError,
        DiskFull,
        MessageId,
        NotAccepted,
        OutcomeUnknown,
        OutOfMemory,
        Overloaded,
        RateLimited,
        Unavailable,
    )

__all__ = [
    "Bus",
    "BusError",
    "Channel",
    "DiskFull",
    "Failover",
    "Gap",
    "Group",
    "HistoryLost",
    "Hub",
    "Message",
    "MessageId",
    "NotAccepted",
    "Observer",
    "OutOfMemory",
    "OutcomeUnknown",
    "Overloaded",
    "PartlyPublished",
    "RateLimited",
    "Reader",
    "Refused",
    "Stream",
    "StreamFailed",
    "StreamGone",
    "StreamStopped",
    "StreamTaken",
    "StreamWriter",
    "Subscription",
    "TooLarge",
    "Unavailable",
    "Undecodable",
    "Unreachable",
    "__version__",
    "connect",
    "embedded",
    "sync",
]

_HOMES = {
    "riverbus.client.bus": ("Bus", "connect"),
    "riverbus.client.embedded": ("embedded",),
    "riverbus.client.group": ("Group",),
    "riverbus.client.hub": ("Hub", "Reader"),
    "riverbus.client.values": (
        *("Channel", "Gap", "Message"),
        *("HistoryLost", "PartlyPublished", "Refused", "TooLarge", "Undecodable", "Unreachable"),
        *("StreamFailed", "StreamGone", "StreamStopped", "StreamTaken"),
    ),
    "riverbus.client.streams": ("Stream", "StreamWriter"),
    "riverbus.client.items": ("Failover", "Observer"),
    "riverbus.client.subscription": ("Subscription",),
}


def __getattr__(name: str) -> object:
    if name not in __all__:
        raise AttributeError(f"module 'riverbus' has no attribute {name!r}")
    value: object
    if name == "__version__":
        value = import_module("importlib.metadata").version("riverbus")
    elif name == "sync":
        value = import_module("riverbus.sync")
    else:
        home = next((home for home, names in _HOMES.items() if name in names), "riverbus.messages")
        value = getattr(import_module(home), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
