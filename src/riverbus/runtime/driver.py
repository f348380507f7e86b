"""Runs an `Engine` on an event loop, and connects it to the real log, snapshots and Redis clients.

The engine performs no I/O itself, so this module turns I/O events into calls on the engine. There are five kinds of
input: commands from clients, messages from other nodes (`on_messages`), completed log writes (`_on_log`), ticks, and
the engine's own timers. Each input belongs to a turn (process.py), and the engine acts on all inputs together when the
turn ends.

On a node with a disk, a publish spans several turns. One turn proposes the entry. A later turn, which `_on_log` or
`on_messages` begins when a quorum has persisted the entry, applies it and writes the reply and the deliveries.

`Node` and `EmbeddedNode` inherit from `Driver`, and add their own data directory, peers and client ports.
"""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from random import SystemRandom

from riverbus import limits, system
from riverbus._native import Log, LogError
from riverbus.core.access.users import USERS_SHARD
from riverbus.core.consensus.members import Members
from riverbus.core.consensus.shard import Settings
from riverbus.core.engine import Engine
from riverbus.core.loop.disk_jobs import Storage
from riverbus.core.model.levels import LEVEL
from riverbus.core.model.membership import NodeFacts
from riverbus.core.ports.interfaces import Links, Snapshots
from riverbus.core.sessions.lua import Codec, LuaInterpreter
from riverbus.messages.peer import PeerMessage
from riverbus.runtime.admin.logs import CommandErrorLog
from riverbus.runtime.clients.rates import rates_of
from riverbus.runtime.clients.server import ClientConnection, ClientServer
from riverbus.runtime.config.channel_rules import eviction_of, rules_of, stated_of
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.machine import cache_of, capacity_of, client_memory_of, request_bytes_of
from riverbus.runtime.config.restored import completed
from riverbus.runtime.disk.identity import Identity, open_identity, open_log
from riverbus.runtime.disk.snapshots import SnapshotStore
from riverbus.runtime.disk.storage import DiskStorage, room_of
from riverbus.runtime.process import TurnDriver
from riverbus.runtime.security.accounts import Accounts
from riverbus.runtime.turn import Histogram
from riverbus.wire.redis.encoders import ENCODERS, Resp2Encoder, Resp3Encoder
from riverbus.wire.redis.table import SCRIPT_PARSERS, command_to_check

_POLL_S = 1.0
_SUSPENDED_S_MIN = 1.0  # a smaller difference is only noise from reading the two clocks one after the other


class Driver(TurnDriver):
    """Runs an engine on an event loop, together with its log, snapshots and Redis clients.

    `engine` is None before the start, after the shutdown, and after an exception in the engine. Each resource registers
    its cleanup in `_opened`, and `close` runs the cleanups in reverse order.
    """

    def __init__(self, config: Config, data: Path | None) -> None:
        """Creates a driver that has not opened anything yet.

        `data` is the node's data directory. If it is None, the node keeps everything in memory.
        """
        super().__init__(config)
        self.data = data
        self._shards = config.node.shards or limits.SHARDS_DEFAULT
        self.engine: Engine | None = None
        self.clients: ClientServer | None = None
        self.accounts = Accounts(config, self.turn.enter)
        self.flushes, self.applies = Histogram(), Histogram()  # durations in seconds, for /metrics
        self._timed_batch, self._timed_since = 0, 0.0  # the one log batch whose flush is being timed
        self._opened = AsyncExitStack()
        self._suspended_s = system.suspended_s()  # tracked because the monotonic clock stops during a machine suspend
        self._poll_at = 0.0
        self._applied_entries = 0  # as of the last `_poll`
        self.storage = Storage()
        self._snapshot_store: SnapshotStore | None = None

    # --- startup and shutdown -----------------------------------------------------------------------------------------

    def _open_directory(self, data: Path, members: tuple[int, ...]) -> tuple[Identity, Log, SnapshotStore]:
        """Opens the identity, log, snapshots and on-disk history in the data directory.

        Raises ConfigError, IdentityError, LogError or OSError.
        """
        number = self.config.node.id
        identity = open_identity(data, number, self.config.node.shards, members)
        self._opened.callback(identity.close)
        self.config = completed(self.config, data)
        self._shards = identity.shards
        log = open_log(data, identity, identity.shards)
        self._opened.callback(log.close)
        if len(members) == 1 and not identity.is_bootstrapped and not self.config.node.join:
            identity.bootstrap({number: identity.incarnation}, LEVEL)
        snapshots = self._snapshot_store = SnapshotStore(self.loop, data, limits.SNAPSHOT_BYTES_PER_S)
        snapshots.on_written = self._on_snapshot_written
        self._opened.callback(snapshots.close)
        self.storage = DiskStorage(data, self.take, cache_of(self.config))
        self.storage.stored_setting = self.config.limits.stored
        self._opened.callback(self.storage.close)
        snapshots.volume = self.storage.volume
        return identity, log, snapshots

    def _open_engine(
        self,
        members: Members,
        log: Log,
        links: Links,
        snapshots: Snapshots,
        secret: bytes = b"",
        is_joining: bool = False,
        facts: NodeFacts = NodeFacts(),  # noqa: B008  # the default is never modified
    ) -> None:
        """Creates the engine and its Redis server, and starts the ticks. `secret` is the cluster secret."""
        config, random = self.config, SystemRandom()
        settings = Settings(
            members=members,
            shards=self._shards,
            rules=rules_of(config, self._shards),
            snapshot_log_bytes=max(1, config.limits.snapshot_log // self._shards),
            snapshot_log_s=config.limits.snapshot_age / 1000,
            origin=random.getrandbits(64),
            seed=random.getrandbits(64),
            is_joining=is_joining,
            stated=stated_of(config, secret),
            facts=facts,
            started_ms=time.time_ns() // 1_000_000,
            journal_bytes=config.journal.size,
            storage=self.storage,
            lease_clock=self._lease_clock(),
        )
        engine = self.engine = Engine(settings, log, links, snapshots, self.accounts, self.turn.touch)
        engine.host.meter.clock = time.thread_time
        self._opened.callback(self._close_engine, log)
        encoders = Resp2Encoder(), Resp3Encoder()
        self.clients = ClientServer(
            engine.registry,
            self.turn,
            encoders,
            self._sessions_max(),
            new_connection=self._new_connection,
            take=self.take,
        )
        self._running = engine, self.clients
        self._opened.push_async_callback(self._close_clients, self.clients)
        self._configure_clients(engine, self.clients)
        registry, codec = engine.registry, Codec(SCRIPT_PARSERS, command_to_check, ENCODERS)
        registry.interpreter = LuaInterpreter(registry.queue, codec, random.getrandbits(64), registry.request_budget)
        registry.scripting.encoders = ENCODERS
        registry.scripting.on_command_error = CommandErrorLog(self.loop.time).report
        if self.data is not None:
            self.loop.add_reader(log.fileno(), self._on_log)
        self._begin_turn()  # the engine must know the time before its first input
        engine.configure(settings.rules, settings.stated, capacity_of(config))
        for peer in filter(links.is_up, engine.members.peers):
            engine.inbox.on_peer_up(peer)
        self._poll(engine)
        self._set_tick()
        self.turn.touch()

    def _lease_clock(self) -> Callable[[], float]:
        return system.uptime_s

    def _new_connection(self, clients: ClientServer) -> ClientConnection:
        return ClientConnection(clients)

    def _configure_clients(self, engine: Engine, clients: ClientServer) -> None:
        config, registry = self.config, engine.registry
        clients.configure(self._sessions_max(), config.limits.connections_per_address, rates_of(config))
        registry.request_budget.set_own(request_bytes_of(config))
        registry.client_memory.budget_bytes = client_memory_of(config)
        registry.fanout.remote.budget_bytes = registry.client_memory.budget_bytes // limits.REMOTE_COUNTS_PART
        engine.deadline.wait_s = config.limits.failover_wait / 1000
        engine.set_lease_reads(config.node.lease_reads)
        engine.set_eviction(eviction_of(config))
        engine.count_watcher.is_on = config.resp.publish_count == "cluster"
        registry.users.failures.failures_max = config.limits.failed_logins
        registry.durable.keep_ms = config.durable.keep
        registry.durable.save_ms = config.durable.save
        registry.durable.marker = config.durable.gap_marker.encode()

    def _sessions_max(self) -> int:
        return self.config.limits.sessions

    def campaign(self, term: int | None = None) -> None:
        """Starts an election in each shard whose preferred leader is this node. With `term`, only if in that term."""
        engine = self.engine
        assert engine is not None
        members = engine.members
        self.turn.enter()
        for shard in engine.shards:
            is_due = term is None or shard.replica.raft.status()["term"] == term
            if is_due and members.preferred_leader(shard.number) == members.node:
                shard.replica.advance()  # replay first, since raft-rs reads all unapplied entries at once to campaign
                shard.campaign()

    async def close(self) -> None:
        """Shuts the node down. Afterwards, all acknowledged messages are on disk, if the node has a disk.
        Idempotent.
        """
        self.accounts.close()
        await self._opened.aclose()

    async def _close_clients(self, clients: ClientServer) -> None:
        if self.engine is not None:
            await clients.close()
            await self._give_up_lease()
        else:
            await asyncio.sleep(0)  # `abort` was called, so only let the loop finish closing the connections

    async def _give_up_lease(self) -> None:
        """Spares bans and ACL changes the wait for this node's access lease. All ports and workers are closed by now.

        A leader keeps its lease, because it could still renew the lease of a node that no other peer hears.
        """
        engine = self.engine
        if engine is not None and engine.members.peers and not engine.shards[USERS_SHARD].replica.is_leader:
            with suppress(TimeoutError):  # the engine may fail meanwhile
                async with asyncio.timeout(limits.COMMAND_DEADLINE_S):
                    await self.turn.call(engine.registry.confirmations.give_up_lease)

    def _close_engine(self, log: Log) -> None:
        if self.engine is not None:
            with suppress(LogError):  # a failed disk accepts no more writes
                log.flush()  # entries with durability `memory` may not have been flushed yet
        self.engine = self._running = None
        self._cancel_timers()
        if self.data is not None:
            self.loop.remove_reader(log.fileno())

    def abort(self) -> None:
        """Stops as if the process had been killed. From now on, the node applies, answers and proposes nothing."""
        self.engine = self._running = None
        if self.clients is not None:
            self.clients.abort()

    def fail(self, error: BaseException) -> None:
        """Stops the node immediately after an internal error."""
        self.abort()

    # --- turns --------------------------------------------------------------------------------------------------------

    def _after_work(self) -> None:
        if (engine := self.engine) is None:
            return
        if engine.batches.flushed > engine.batches.completed and not self._timed_batch:
            self._timed_batch, self._timed_since = engine.batches.flushed, time.perf_counter()
        while self.data is None and engine.batches.flushed > engine.batches.completed:
            engine.log.sync()  # an in-memory log has no disk to wait for, so commit within this turn
            engine.on_log()
            engine.do_work()

    def _take_commits(self, engine: Engine, act: Callable[..., None], *arguments: object) -> float:
        """Calls `take` for an input that may commit entries, and returns the time at which the call began.

        If the input caused entries to be applied, its duration is recorded in `applies`.
        """
        started, applied = time.perf_counter(), engine.host.applied_entries
        self.take(act, *arguments)
        if engine.host.applied_entries != applied:
            self.applies.observe(time.perf_counter() - started)
        return started

    def _on_log(self) -> None:
        if (engine := self.engine) is None:
            return
        started = self._take_commits(engine, engine.on_log)
        if 0 < self._timed_batch <= engine.batches.completed:
            self._timed_batch = 0
            self.flushes.observe(started - self._timed_since)

    def _on_snapshot_written(self, shard: int) -> None:
        if self.engine is not None:
            self.take(self.engine.mark, shard)

    def _on_tick(self) -> None:
        if self.engine is None:
            return
        self.take(self._act_on_tick, self.engine)
        self._set_tick()

    def _act_on_tick(self, engine: Engine) -> None:
        if (slept_s := system.suspended_s() - self._suspended_s) > _SUSPENDED_S_MIN:
            self._suspended_s += slept_s
            if not system.counts_suspension(self.loop):
                engine.clocks.on_slept(slept_s)
        if engine.disk.is_tight:
            self._measure_disk(engine)
        engine.on_tick()
        if self.loop.time() >= self._poll_at:
            self._poll(engine)

    def _poll(self, engine: Engine) -> None:
        """Runs once a second: updates the channels' traffic rates, sets the snapshot write rate, and checks
        disk space.
        """
        self._poll_at = self.loop.time() + _POLL_S
        engine.fanout.traffic.poll(self.loop.time())
        engine.registry.gateways.ask_for_reports()
        is_idle = engine.host.applied_entries - self._applied_entries <= limits.IDLE_ENTRIES_PER_S
        self._applied_entries = engine.host.applied_entries
        if (store := self._snapshot_store) is not None:
            store.bytes_per_s = limits.SNAPSHOT_IDLE_BYTES_PER_S if is_idle else limits.SNAPSHOT_BYTES_PER_S
        self._measure_disk(engine)

    def _measure_disk(self, engine: Engine) -> None:
        if self.data is None:
            return
        disk = os.statvfs(self.data)
        unwritten_bytes = engine.log.statistics()["unwritten_bytes"]
        room = room_of(self.data, disk, self.config.limits.disk_reserve, unwritten_bytes)
        # Snapshots may use the reserve.
        engine.disk.on_poll(shortage_of(disk, room.reserve_bytes - room.temporary_bytes))
        engine.disk.on_room(
            room, [machine.store.memory_bytes for machine in engine.machines], engine.maintenance.history.room()
        )
        if self._snapshot_store is not None:
            self._snapshot_store.log_room_bytes = engine.disk.log_room_bytes

    # --- calls from the links (PeerHandler) ---------------------------------------------------------------------------

    def on_up(self, peer: int) -> None:
        if self.engine is not None:
            self.take(self.engine.inbox.on_peer_up, peer)

    def on_down(self, peer: int) -> None:
        if self.engine is not None:
            self.take(self.engine.inbox.on_peer_down, peer)

    def on_large_frame(self, peer: int) -> None:
        if self.engine is not None:
            self.engine.turns.on_large_frame(peer)

    def on_messages(self, peer: int, messages: list[PeerMessage]) -> None:
        """Passes a peer's messages to the engine.

        If there is no engine, the messages are dropped. Raft tolerates the loss, and forwarded publishes end with an
        unknown outcome.
        """
        if self.engine is not None:
            self._take_commits(self.engine, self.engine.inbox.on_messages, peer, messages)


def shortage_of(room: os.statvfs_result, reserve_bytes: int) -> str:
    """Returns why the disk is too full to accept publishes, or an empty string if it has enough space and inodes."""
    if room.f_bavail * room.f_frsize < reserve_bytes:
        return "the log's disk is full (less than limits.disk_reserve is free)"
    # A file system without an inode limit reports 0 free inodes out of 0.
    if room.f_files and room.f_favail < limits.DISK_RESERVE_FILES:
        return "the log's disk has no inodes left for new files"
    return ""
