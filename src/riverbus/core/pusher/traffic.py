"""Counts each app's connections and traffic at this node, for its metrics and its connection limit."""

from __future__ import annotations

import msgspec


class AppTraffic(msgspec.Struct):
    """`connected` is the current number of connections. The others are totals since the node's start."""

    connected: int = 0
    opened: int = 0
    received_messages: int = 0
    received_bytes: int = 0
    sent_bytes: int = 0
    api_requests: int = 0
    published_events: int = 0
