"""Finds out whether hashes, sets, sorted sets or lists are in use at Redis. The bridge does not move them.

INFO commandstats counts the calls of all databases, also those of scripts and of connections that have ended. A client
that is blocked makes no calls, but CLIENT LIST shows it. Calls before the first poll may be recent, so they count too.

Where INFO is refused, each client's last command has to do. A script or a transaction then counts as use.
"""

from __future__ import annotations

import re

from riverbus.bridge.redis_servers import Fields, Survey, is_of_servers

# The commands of any Redis, whether or not Riverbus has them. Geo commands work on sorted sets.
_ON_COLLECTIONS = re.compile(
    r"h(?!ello|ost:|otkeys)[a-z]+|b?z[a-z]+|geo\w+|sort(_ro)?"
    r"|s(add|card|diff\w*|inter\w*|m?ismember|members|move|pop|randmember|rem|scan|union\w*)"
    r"|b?[lr](m?pop|pushx?|poplpush|move\w*)|l(index|insert|len|pos|range|rem|set|trim)"
)
_OPAQUE = ("eval", "fcall", "exec")


class CollectionUse:
    def __init__(self, quiet_s: float) -> None:
        self._quiet_s = quiet_s
        self._calls: dict[str, dict[str, int]] = {}  # by server and command
        self._used_at: dict[str, float] = {}

    def take(self, survey: Survey, now: float) -> list[str]:
        """The commands on these types that were used within the quiet time."""
        used: set[str] = set()
        for server, calls in survey.calls.items():
            used.update(name for name, _ in calls.items() ^ self._calls.get(server, {}).items())
        self._calls |= survey.calls
        for clients in survey.clients.values():
            used.update(client.get("cmd", "") for client in clients if "b" in client.get("flags", ""))
        self._used_at |= dict.fromkeys(filter(_ON_COLLECTIONS.fullmatch, used), now)
        for server in survey.clients.keys() - survey.calls.keys():
            self._take_last_commands(survey.clients[server], now)
        return sorted(name.upper() for name, at in self._used_at.items() if now - at <= self._quiet_s)

    def _take_last_commands(self, clients: list[Fields], now: float) -> None:
        for client in clients:
            name = client.get("cmd", "")
            if (_ON_COLLECTIONS.fullmatch(name) or name.startswith(_OPAQUE)) and not is_of_servers(client):
                at = now - int(client["idle"])
                self._used_at[name] = max(at, self._used_at.get(name, at))
