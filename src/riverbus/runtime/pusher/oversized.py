"""Finds the web clients that send an oversized message again with each reconnect.

pusher-js reconnects after the close code 1009, which is right after one large event. But it then repeats its sign-in
and its subscriptions, and one of those may be the message. Nothing names a client across connections, so its address
stands for it. That does no harm to others at the address: only a client whose own message is too long is refused.
"""

from __future__ import annotations

from collections import OrderedDict
from math import inf

from riverbus import limits
from riverbus.core.access.logins import host_of


class OversizedStarts:
    """Counts, by host, the connections that began with an oversized message."""

    def __init__(self) -> None:
        self._hosts = OrderedDict[str, tuple[int, float]]()  # how many in a row, and the time of the last

    def note(self, address: str, began_at: float, now: float) -> bool:
        """Notes an oversized message. Returns True if its client should not reconnect."""
        if now - began_at > limits.WEB_START_S:
            return False
        host = host_of(address)
        before, last_at = self._hosts.pop(host, (0, -inf))
        count = before + 1 if now - last_at <= limits.WEB_OVERSIZED_APART_S else 1
        self._hosts[host] = count, now
        if len(self._hosts) > limits.ADDRESSES_MAX:
            self._hosts.popitem(last=False)
        return count > limits.WEB_OVERSIZED_STARTS_MAX
