"""Serves XREAD BLOCK on a gateway from the cached newest entries of each stream (tails.py).

The gateway never generates an error for this command. If a read starts before the cached entries, or the gateway cannot
be sure of the answer for any other reason, the read is forwarded to the client's proxy session at the upstream node.
The forwarded command carries the read's IDs and its remaining timeout.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable
from math import ceil
from typing import TYPE_CHECKING, Any, Self

from riverbus.commands import Pairs, XRead, without_database
from riverbus.core.handlers.blocking import BlockingCommand
from riverbus.core.loop.steps import NOTHING
from riverbus.messages import NULL_ARRAY, SEQ_MAX, Encoded, Entries, Reply

if TYPE_CHECKING:
    from riverbus.core.delivery.replies import PendingReply
    from riverbus.core.gateway.session import GatewaySession
    from riverbus.core.sessions.registry import Registry

_new = tuple.__new__  # makes a named tuple in half the time


def xread(session: GatewaySession, command: XRead) -> Reply:
    """Starts an XREAD BLOCK at the gateway, or forwards it. The process that answers it counts it in the statistics."""
    session.counters.count_calls([("xread", -1)])  # its pipeline has counted it
    if session.registry.tails.may_serve(command):
        session.is_reading = True
        FedReader.start_all(session.registry, [FedReader.of(session, command)])
    else:
        session.repeat([without_database(command)])
    return NOTHING


class FedReader(BlockingCommand):
    """An XREAD BLOCK that a gateway serves from its tails."""

    __slots__ = ()
    session: GatewaySession
    command: XRead
    pending: PendingReply

    @classmethod
    def start_all(cls, registry: Registry, batch: list[Self]) -> None:
        for reader in batch:
            reader.session.pipeline.adopt(reader)
            reader.session.registry.tails.gathered.append(reader)

    def on_read_index(self, fetched: Collection[bytes], expiring: list[int]) -> None:
        """Makes the first attempt: answers from the tails, blocks, or hands the read to the proxy."""
        session = self.session
        command = self.command
        if session.is_closed:
            return
        tails = list(map(session.registry.tails.by_name.get, self.channels))
        for name, tail in zip(self.channels, tails, strict=True):
            kind = "unknown" if tail is None else tail.kind
            is_current = kind == "stream" or (kind == "absent" and name in fetched)
            if not is_current:
                self.hand_over()
                return
        if None in command.after:  # each `$` becomes an id
            starts = [after or tail.last for after, tail in zip(command.after, tails, strict=True) if tail is not None]
            self.command = command._replace(after=tuple(starts))
        reply = self._read(tails)
        if reply is NULL_ARRAY and not session.is_closing:
            self.block()
            return
        may_have_expired = expiring and any(session.backend.shard_of(name) in expiring for name in self.channels)
        if reply is NOTHING or may_have_expired:
            self.hand_over()
        else:
            if type(reply) is Pairs:
                session.counters.apps.add_entries(reply[0])
            self.unblock(reply)

    def wake(self, shared: dict[Hashable, tuple[Reply, Any]] | None) -> None:
        """Tries again after a stream has changed. Readers that ask alike share one encoded reply in `shared`."""
        session = self.session
        request = self.command[:3], session.encoder
        reply: Reply
        if shared is not None and request in shared:
            reply, found = shared[request]
        else:
            tails = list(map(session.registry.tails.by_name.__getitem__, self.channels))
            kinds = {tail.kind for tail in tails}
            reply = found = NULL_ARRAY if "unknown" in kinds else self._read(tails)
            if type(reply) is Pairs and kinds != {"stream"}:
                reply = NOTHING
            elif type(reply) is Pairs and shared is not None:
                shared.clear()  # readers that wait together nearly always ask alike
                reply = _new(Encoded, (session.encoder.encode(found),))
                shared[request] = reply, found
        if reply is NOTHING:
            self.hand_over()
        elif reply is not NULL_ARRAY:
            session.counters.apps.add_entries(found[0])
            self.unblock(reply)

    def _read(self, tails: list[Any]) -> Reply:
        """Returns the new entries of these tails, or NULL_ARRAY if there are none. NOTHING if only the home knows."""
        items = []
        limit = self.command.limit or SEQ_MAX
        for name, tail, start in zip(self.channels, tails, self.command.after, strict=True):
            if (runs := tail.after(start, limit)) is None:
                return NOTHING
            if runs:
                items.append((name, _new(Entries, (tuple(runs),))))
        return _new(Pairs, (tuple(items),)) if items else NULL_ARRAY

    def unblock(self, reply: Reply = NULL_ARRAY) -> None:
        is_handed_over = self.pending.is_muted
        if not is_handed_over:
            self.session.counters.count_commands([self.command])
        BlockingCommand.unblock(self, reply)

    def hand_over(self) -> None:
        """Ends the read here, and forwards it to the proxy with the time that it has left."""
        session = self.session
        pending = self.pending
        if session.is_closed:
            return
        if pending.refusal is None and not session.is_closing:
            if block_ms := self.command.block_ms:
                waited_ms = (session.backend.time() - self.began) * 1000
                block_ms = max(1, ceil(block_ms - waited_ms))
            session.repeat([without_database(self.command._replace(block_ms=block_ms))])
            pending.is_muted = True
        self.unblock()
