"""Delivers the messages of channels with durability `none`, which bypass the Raft log and are never stored.

A message is delivered to local subscribers immediately. Once per event loop iteration, the accumulated messages are
sent to each peer as one `Relay` frame, encoded like a batch in the log (state/entries.py).

Messages that one connection publishes to these channels arrive in the order of publication. There is no history to
catch up from, so messages are dropped (RELAY_DROPPED) while the link to a peer is down or too much data is waiting on
it. When the link works again, the peer first receives a report of the affected channels, and disconnects their
subscribers (core/delivery/losses.py).
"""

from __future__ import annotations

from riverbus import limits
from riverbus._native import Run
from riverbus.commands import Command, Publish
from riverbus.core.consensus.members import Members
from riverbus.core.delivery.losses import LOST_CHANNEL, RecentChannels
from riverbus.core.delivery.subscriber import Delivery
from riverbus.core.model.counters import RELAY_DROPPED
from riverbus.core.ports.interfaces import Links
from riverbus.core.ports.writes import Write, hand_out
from riverbus.core.state.entries import CODEC, DamagedEntry, UnknownEntry, decode_batch
from riverbus.messages import Kind, Repeated, Reply, Several
from riverbus.messages.peer import Relay

_FRAMING_BYTES = 16  # of a message in a batch, at most
_IN_DOUBT_S = limits.PEER_SILENCE_S + 2 * limits.PEER_PING_S  # a link may be broken so long before that is noticed
_KINDS = (Kind.PUBLISH, Kind.SPUBLISH)


def ephemeral_replies(write: Write, receivers: list[int]) -> tuple[list[Reply], list[int]]:
    """Returns the reply to each publish of a write, and the number of messages in each."""
    replies: list[Reply] = []
    counts = []
    for (_, _, payloads, style), reached in zip(write.commands, receivers, strict=True):
        count = len(payloads)
        counts.append(count)
        replies.append(Several((b"0-0",) * count) if style == "id" else Repeated(reached, count))
    return replies, counts


class Relayer:
    """Delivers messages of durability `none`, and exchanges them with the other nodes."""

    def __init__(self, links: Links, members: Members, registry: Delivery) -> None:
        self._links = links
        self._members = members
        self._registry = registry
        self._fanout = registry.fanout
        self._counters = registry.counters
        self._gathered: list[Command] = []
        self._recent = RecentChannels()
        self.missing_since: dict[int, float] = {}  # the peers that may lack messages, and since when
        self._bytes = 0
        self.unsent = 0  # the number of messages in `_gathered`

    def publish(self, write: Write) -> None:
        """Answers first, then delivers to the subscribers here, and to the other nodes at the end of the turn."""
        receivers = [self._fanout.receivers(command[0], command[1]) for command in write.commands]
        hand_out((write,), *ephemeral_replies(write, receivers), self._counters)
        for command in write.commands:
            self._deliver(command)

    def _deliver(self, command: Command) -> None:
        """Delivers a publish here, and gathers it for the peers."""
        channel, kind, payloads, _ = command
        size = sum(map(len, payloads))
        self._fanout.traffic.tally.add(channel, len(payloads), size)
        self._counters.apps.add_published(channel, len(payloads))
        self._fanout.deliver_now(channel, kind, payloads)
        if self._registry.watcher is not None:
            self._registry.watcher.on_ephemeral(channel, kind, payloads)
        if self._members.peers:
            self._gathered.append(command)
            self._recent.note(channel, self._registry.backend.time())
            self._bytes += len(channel) + size + _FRAMING_BYTES * len(payloads)
            self.unsent += len(payloads)
            if self._bytes > limits.RELAY_BYTES_TARGET:
                self.flush()

    def flush(self) -> None:
        """Sends the gathered messages, at the end of a turn. It is cheap when there are none."""
        if not self.unsent:
            return
        frame = Relay(CODEC.encode(0, 0, self._gathered, 0))
        self._gathered = []
        self._bytes = 0
        for peer in self._members.peers:
            if self._has_room(peer):
                self.report_losses(peer)
                self._links.send(peer, frame)
            else:
                self._counters.dropped[RELAY_DROPPED] += self.unsent
                self.on_peer_down(peer)
        self.unsent = 0

    def _has_room(self, peer: int) -> bool:
        return self._links.is_up(peer) and self._links.backlog_bytes(peer) < limits.RELAY_BACKLOG_BYTES_MAX

    def on_peer_down(self, peer: int) -> None:
        """Notes that the peer may lack the latest messages, and all further messages until `report_losses`."""
        self.missing_since.setdefault(peer, self._registry.backend.time() - _IN_DOUBT_S)

    def report_losses(self, peer: int) -> None:
        """Tells the peer in which channels it may have missed messages, if there are any and its link works again."""
        if peer in self.missing_since and self._has_room(peer):
            if names := self._recent.since(self.missing_since.pop(peer)):
                self._links.send(peer, Relay(CODEC.encode(0, 0, [Publish(LOST_CHANNEL, Kind.SPUBLISH, names)], 0)))
            for name in names:  # the report may be lost too
                self._recent.note(name, self._registry.backend.time())

    def on_relay(self, relay: Relay) -> None:
        """Delivers the messages that another node has relayed. Raises DamagedEntry."""
        try:
            runs = decode_batch(relay.batch).ops
        except UnknownEntry as unknown:
            raise DamagedEntry(str(unknown)) from unknown
        for run in runs:
            if not isinstance(run, Run) or run.kind not in _KINDS:
                raise DamagedEntry("a relay must hold only messages, got another command")
        for run in runs:
            if run.channel != LOST_CHANNEL:
                self._fanout.traffic.tally.add(run.channel, run.count, run.body_bytes)
            self._fanout.deliver_now(run.channel, run.kind, run.payloads())
