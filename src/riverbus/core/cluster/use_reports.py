"""Tells the other nodes which keys were read on this node, so that eviction reflects the whole cluster's reads.

Reads do not pass through the Raft log, so without these reports a leader would know only about its own clients' reads.
A key is reported once per period in which it is read. Under an LRU eviction policy, a period is one tick. Under other
policies the period is much longer, because only OBJECT IDLETIME uses the information.

Reports are only hints. They are not logged, and a lost report is not sent again.
"""

from __future__ import annotations

from dataclasses import dataclass

import msgspec

from riverbus import limits
from riverbus._native import BadMessage
from riverbus.core.consensus.members import Members
from riverbus.core.local.state import LocalState
from riverbus.core.ports.interfaces import Links
from riverbus.core.sessions.registry import Registry
from riverbus.messages.peer import KeysRead

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(tuple[list[bytes], list[bytes]]).decode


@dataclass(eq=False)
class UseReports:
    """Exchanges the names of keys that clients have read or missed."""

    _links: Links
    _members: Members
    _local: LocalState
    _registry: Registry

    def on_tick(self, now: float) -> None:
        """Reports the reads since the last tick, announces its misses, and begins the next period if it is due."""
        uses = self._local.uses
        settings = self._registry.settings
        uses.known_since = min(uses.known_since, now)
        read, uses.read = uses.read, []
        missed = uses.missed or []
        uses.missed = [] if "m" in settings.event_flags else None
        if missed:
            self._registry.applied.on_missed(missed)
        if not self._members.peers:
            return
        if read or missed:
            self._send(read, missed)
        if settings.eviction.is_lru or now >= uses.period_start + limits.IDLE_TIME_PERIOD_S:
            uses.period_start = now

    def _send(self, read: list[bytes], missed: list[bytes]) -> None:
        peers = list(filter(self._links.is_up, self._members.peers))
        for start in range(0, max(len(read), len(missed)), limits.USE_REPORT_NAMES_MAX):
            part = slice(start, start + limits.USE_REPORT_NAMES_MAX)
            report = KeysRead(_encode((read[part], missed[part])))
            for peer in peers:
                if self._links.backlog_bytes(peer) < limits.RELAY_BACKLOG_BYTES_MAX:
                    self._links.send(peer, report)

    def on_report(self, report: KeysRead) -> None:
        """Marks the keys that another node has read as used now. Raises BadMessage."""
        try:
            read, missed = _decode(report.names)
        except ValueError as error:
            raise BadMessage(f"a report of reads must have two lists of names: {error}") from None
        local = self._local
        now = local.uses.clock.now
        for name in read:
            key = local.machines[local.shard_of(name)].keyspace.find_in_memory(name)
            if key is not None:
                key.used_at = now
        self._registry.applied.on_missed(missed)
