"""Dispatches the messages from other nodes, and changes in their links, to the components of the engine.

Raft's appends and their acknowledgements are by far the most frequent messages, so the Rust extension feeds the common
Raft messages to their groups without calling Python. Only the other messages reach `_on_message`. For a publish, these
are `CheckedForward`, which carries a batch of writes to the leader, and the leader's answer `Proposed` or `Rejected`.

After a peer's messages, `Replicas.advance` applies any entries that the messages have committed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Protocol

from riverbus._native import BadMessage
from riverbus.core.cluster.held_scripts import HeldScripts
from riverbus.core.cluster.maintenance import Maintenance
from riverbus.core.cluster.relay import Relayer
from riverbus.core.cluster.subscriber_counts import CountSender, CountWatcher
from riverbus.core.cluster.use_reports import UseReports
from riverbus.core.consensus.batch_numbers import feed_of
from riverbus.core.consensus.clocks import CLOCK_ASK, Clocks
from riverbus.core.consensus.disk_watch import DiskWatch
from riverbus.core.consensus.forwarded_writes import ForwardedWrites
from riverbus.core.consensus.group_commit import ShardTurns
from riverbus.core.consensus.latencies import Latencies
from riverbus.core.consensus.replica import Replicas
from riverbus.core.consensus.shard import Shard
from riverbus.core.delivery.cluster_query import Questions
from riverbus.core.feeds.feeds import Feeds
from riverbus.core.model.membership import name_of
from riverbus.core.ports.interfaces import Links
from riverbus.core.sessions.registry import Registry
from riverbus.core.state.entries import DamagedEntry
from riverbus.core.turn.host import ReplicaHost
from riverbus.messages import peer as kinds


class InboxEngine(Protocol):
    """The parts of `Engine` that `PeerInbox` uses."""

    links: Links
    shards: list[Shard]
    replicas: Replicas
    forwarded_writes: ForwardedWrites
    clocks: Clocks
    maintenance: Maintenance
    registry: Registry
    questions: Questions
    relayer: Relayer
    use_reports: UseReports
    count_sender: CountSender
    count_watcher: CountWatcher
    turns: ShardTurns
    disk: DiskWatch
    latencies: Latencies
    feeds: Feeds
    held_scripts: HeldScripts
    mark: Callable[[int], None]
    host: ReplicaHost


class PeerInbox:
    """Dispatches peer messages and link changes to the components of the engine."""

    def __init__(self, engine: InboxEngine, touch: Callable[[], None]) -> None:
        self._engine = engine
        self._touch = touch
        self._waiters = engine.registry.blocked.reports
        self._waiters.links = engine.links
        self.bad_messages = 0
        self.last_bad_message: str | None = None

    def on_messages(self, peer: int, messages: Sequence[kinds.PeerMessage]) -> None:
        """Handles one peer's messages in order. A message that violates the protocol is counted and skipped."""
        engine = self._engine
        engine.turns.contact.silent_ticks[peer] = 0
        rest = filter(engine.disk.takes, messages) if engine.disk.is_tight else iter(messages)
        step = engine.replicas.groups.step
        for _ in messages:  # this only bounds the loop: each `step` consumes at least one message from `rest`
            try:
                if (message := step(peer, rest)) is None:
                    break
                self._on_message(peer, message)
            except (BadMessage, DamagedEntry) as error:
                self.bad_messages += 1
                self.last_bad_message = f"node {name_of(peer)}: {error}"
        if peer in engine.relayer.missing_since:
            engine.relayer.report_losses(peer)
        engine.replicas.advance()
        self._touch()

    def on_peer_up(self, peer: int) -> None:
        engine = self._engine
        engine.clocks.ask(peer)
        for shard in engine.shards:
            shard.memory_acks.on_link(peer)
        engine.turns.on_peer_up(peer)
        engine.held_scripts.on_peer_up(peer)
        engine.registry.confirmations.on_peer_up(peer)
        engine.maintenance.on_peer_up(peer)
        engine.feeds.has_news = True
        engine.count_watcher.poll()
        self._waiters.on_link_changed(peer)
        engine.relayer.report_losses(peer)

    def on_peer_down(self, peer: int) -> None:
        engine = self._engine
        for shard in engine.shards:
            shard.on_peer_down(peer)
            engine.mark(shard.number)
        engine.latencies.on_peer_down(peer)
        engine.maintenance.on_peer_down(peer)
        engine.feeds.has_news = True
        engine.questions.on_lost(peer)
        engine.count_sender.forget(peer)
        engine.count_watcher.forget(peer)
        self._waiters.on_link_changed(peer)
        engine.relayer.on_peer_down(peer)

    def _on_message(self, peer: int, message: kinds.PeerMessage) -> None:
        """Passes a message to the component that handles its type. Raises BadMessage."""
        engine = self._engine
        match message:
            case kinds.CheckedForward():
                self._on_forward(peer, message)
            case kinds.Proposed(number, seq, index):
                if not feed_of(seq):
                    self._shard(number).route.on_proposed(seq, index)
            case kinds.ReadRequest(number):
                self._shard(number).read_indexes.on_request(peer, message)
            case kinds.AskReadIndex(number, context):
                self._on_message(peer, kinds.ReadRequest(number, 0, context, may_use_lease=True))
            case kinds.ReadIndexAnswer(number):
                self._shard(number).read_indexes.on_answer(message)
            case kinds.Rejected(number, seq, code, reason):
                engine.host.on_rejected(self._shard(number).number, seq, code, reason)
            case kinds.Ask(asked, question):
                if asked == CLOCK_ASK:
                    engine.links.send(peer, kinds.Answer(asked, engine.clocks.answer(question)))
                elif (statement := engine.maintenance.agreement.on_question(peer, question)) is not None:
                    engine.links.send(peer, kinds.Answer(asked, statement))
                else:
                    engine.registry.answer(question, lambda answer: engine.questions.answer(peer, asked, answer))
            case kinds.Answer(asked, answer) if asked == CLOCK_ASK:
                if (trip_s := engine.clocks.on_answer(peer, answer)) is not None:
                    engine.latencies.on_trip(peer, trip_s)
            case kinds.Answer(asked, answer):
                engine.questions.on_answer(asked, peer, answer)
            case kinds.SnapshotStatus(number, is_ok):
                self._shard(number).replica.raft.report(peer, "snapshot_ok" if is_ok else "snapshot_failed")
                engine.replicas.groups.touch(number)
            case kinds.StateCopy(number, index):
                engine.maintenance.repair.on_message(peer, self._shard(number), index)
            case kinds.Received(number, term, index):
                self._shard(number).memory_acks.on_received(peer, term, index)
            case kinds.Held(number, term, index):
                self._shard(number).memory_acks.on_held(peer, term, index)
            case kinds.Recall(number):
                self._shard(number).recovery.on_recall(peer)
            case kinds.Recalled(number):
                self._shard(number).recovery.on_recalled(peer, message)
            case kinds.Relay():
                engine.relayer.on_relay(message)
            case kinds.AskPromise(number):
                self._shard(number).promise.on_request(peer, message)
            case kinds.Promised(number):
                self._shard(number).lease.on_promised(peer, message)
            case kinds.ReleasePromise(number):
                self._shard(number).promise.on_release(message)
            case kinds.WatchCounts():
                engine.count_sender.on_watch(peer, message)
            case kinds.SubscriberCounts():
                engine.count_watcher.on_counts(peer, message)
            case kinds.Waiters():
                self._waiters.on_waiters(peer, message)
            case kinds.AskWaiters():
                self._waiters.on_asked(peer)
            case kinds.Health():
                engine.maintenance.on_health(peer, message)
            case kinds.KeysRead():
                engine.use_reports.on_report(message)
            case kinds.FlushTime():
                engine.latencies.on_flush_time(peer, message)
            case kinds.RaftMessage(number, data):
                if engine.shards[number].on_rare_raft(peer, data):
                    engine.mark(number)
                engine.replicas.groups.touch(number)

    def _on_forward(self, peer: int, forward: kinds.CheckedForward) -> None:
        """Accepts a batch of writes that a peer has forwarded, or tells the peer why the batch is rejected."""
        engine = self._engine
        self._shard(forward.shard)  # raises BadMessage if the shard does not exist
        if (refusal := engine.forwarded_writes.take(peer, forward)) is not None:
            engine.links.send(peer, kinds.Rejected(forward.shard, forward.seq, refusal.code, refusal.reason))

    def _shard(self, number: int) -> Shard:
        if not 0 <= number < len(self._engine.shards):
            raise BadMessage(f"there is no shard {number}")
        return self._engine.shards[number]
