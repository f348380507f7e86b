"""The operator's side of a node: its status, its reports, its backups, and the watches that log changes.

`Node` (node.py) inherits this. It starts and stops the parts that are read here, so each of them may still be None.
"""

from __future__ import annotations

import os
import shutil
import time
from abc import abstractmethod
from collections.abc import AsyncGenerator, Collection, Mapping
from contextlib import suppress

import msgspec

import riverbus
from riverbus.console.detectors import IN_DOUBT, REPLICAS
from riverbus.console.facts import Machine
from riverbus.console.reports import Pulse, add_reports, claim_of
from riverbus.core.cluster.changes import Edit
from riverbus.core.delivery.reports import NodeReport, joined
from riverbus.core.engine import Engine
from riverbus.core.model.budgets import SHARED_BY_WORKERS, Fill, fullest
from riverbus.core.model.membership import Membership
from riverbus.core.model.status import BasicStatus, Status
from riverbus.core.observe.headroom import cluster_budgets
from riverbus.core.observe.health import apps_status, outboxes_status
from riverbus.core.ports.writes import submit_one
from riverbus.core.pusher import publishing
from riverbus.messages import ErrorReply, MessageId, NotAccepted
from riverbus.runtime.admin.answers import MembersAnswer, Upgrade
from riverbus.runtime.admin.logs import WarningLog, Watch
from riverbus.runtime.admin.machine import MachineWatch
from riverbus.runtime.admin.members import Seen, members_of, upgrade_of
from riverbus.runtime.admin.periodic_checks import PeriodicChecks, RuleWatch, replicas_of
from riverbus.runtime.backups.jobs import ChildJobs
from riverbus.runtime.backups.record import Record
from riverbus.runtime.backups.schedule import Schedule, Standing
from riverbus.runtime.clients.sentinel import SentinelPort
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.restored import guards_of
from riverbus.runtime.disk.lag import LagWatch
from riverbus.runtime.disk.online_backup import OnlineBackup
from riverbus.runtime.disk.restore import write_guards
from riverbus.runtime.driver import Driver
from riverbus.runtime.headroom import node_budgets, port_budgets
from riverbus.runtime.membership import LocalMember
from riverbus.runtime.peers.links import PeerLinks
from riverbus.runtime.process import Service
from riverbus.runtime.pusher.server import PusherServer
from riverbus.runtime.reload import Reloaded
from riverbus.runtime.tracing.recorder import Recorder, Tracing
from riverbus.runtime.workers.workers import Workers


class AdminNode(Driver, Service):
    def __init__(self, config: Config) -> None:
        super().__init__(config, config.node.data)
        self._machine = MachineWatch(self.stalls, config)
        self.links: PeerLinks | None = None
        self.member: LocalMember | None = None
        self.workers: Workers | None = None
        self.pusher: PusherServer | None = None
        self._sentinel: SentinelPort | None = None
        self._noted_guards: tuple[str, ...] | None = None
        self._backup_at = 0  # in Unix seconds
        self.backup_record = Record(config.node.data)
        self._schedule: Schedule | None = None
        self._warnings = WarningLog(self.loop.time)
        self._watch = Watch(lambda: shutil.disk_usage(config.node.data).free)
        self._pulse = Pulse()
        self._patrol = PeriodicChecks(self.loop.time)
        self._rule_watch = RuleWatch()
        self._lag: LagWatch | None = None

    def _poll_watches(self, engine: Engine) -> None:
        """Polls all watches that log changes, take samples and raise warnings. Call it once a second."""
        status, now = self._engine_status(engine), engine.time()
        self._warnings.poll(status.warnings_by_subject)
        self._watch.poll(status, now, engine.registry.users.log, engine.registry.counters.last_dropped)
        self._pulse.poll(status, now, engine.wall_ms())
        self._machine.poll(status, engine.batches.flushed)
        self._patrol.poll(engine)
        self._rule_watch.poll(engine, self.config)
        if self._lag is not None:
            self._lag.poll()

    def _warn_of_doubts(self, engine: Engine) -> None:
        """Replaces the warnings about settings in doubt with those of the present configuration."""
        registry = engine.registry
        others = {name: text for name, text in registry.front_warnings.items() if not name.startswith(IN_DOUBT)}
        registry.front_warnings = others | {IN_DOUBT + doubt.name: str(doubt) for doubt in self.config.doubts}

    def _lag_s(self) -> float | None:
        return None if self._lag is None else self._lag.lag_s

    # --- backups ------------------------------------------------------------------------------------------------------

    async def backup(self) -> AsyncGenerator[bytes, None]:
        """The content of a backup file. Raises BusError if this node can't know now what was acknowledged."""
        if self.engine is None or self.links is None or self._snapshot_store is None:
            raise NotAccepted("this node is starting: try again when it is ready")
        engine = self.serving_engine()
        backup = OnlineBackup(
            self.turn, self.take, engine, self._snapshot_store, self.links.identity.cluster_id, guards_of(self.config)
        )
        return await backup.begin(self._on_backup)

    def _schedule_backups(self, cluster_id: str) -> None:
        engine = self.ready_engine()
        jobs = ChildJobs(cluster_id, self.config.node.data, self.backup, self.backup_record.note_inventory)
        rank = sum(peer < engine.settings.node for peer in engine.members.peers)
        schedule = self._schedule = Schedule(self.backup_record, jobs, self._backup_standings, rank)
        self._opened.push_async_callback(schedule.close)
        engine.registry.reports.add("backup", lambda _: schedule.standing)
        self.backup_record.load()
        schedule.configure(self.config.backup)

    async def _backup_standings(self) -> dict[int, Standing]:
        """Asks the other nodes for the report `backup`."""
        if (engine := self.engine) is None:  # it has failed, and the node is about to close
            return {}
        reports: list[NodeReport] = await self.turn.call(engine.registry.ask_all, "backup", {})
        others = [each for each in reports if each.json and each.node != engine.settings.node]
        return {each.node: msgspec.json.decode(each.json, type=Standing) for each in others}

    def _note_guards(self) -> None:
        """Writes down which settings keep strangers out, once no release that ignores the file can open the data."""
        guards = guards_of(self.config)
        if guards != self._noted_guards and self.ready_engine().members.membership.is_served:
            with suppress(OSError):  # a full disk: the next poll tries again
                write_guards(self.config.node.data, guards)
                self._noted_guards = guards

    def _on_backup(self) -> None:
        self._backup_at = int(time.time())

    # --- calls from the admin endpoints -------------------------------------------------------------------------------

    @abstractmethod
    def reload(self) -> Reloaded: ...

    @abstractmethod
    async def confirm_reloads(self) -> None: ...

    def status(self) -> BasicStatus:
        if self.engine is not None and self._takes_clients:
            status = self._engine_status(self.engine)
            status.apps = apps_status(self.engine)
            status.outboxes = outboxes_status(self.engine)
            status.webhooks = self.engine.pusher.hooks.status()
            workers = [each.budgets for each in status.gateways.linked if each.is_worker]
            status.budgets = fullest([*workers, self._budgets(self.engine, status)])
            return status
        config, links = self.config, self.links
        return BasicStatus(
            state="stopping" if self.stopped.done() else "starting",
            version=riverbus.__version__,
            process=os.getpid(),
            node=config.node.id,
            voters=list(config.members),
            peers_up=[peer for peer in config.members if links is not None and links.is_up(peer)],
            is_founded=links is not None and links.identity.is_bootstrapped,
            reasons=self.unready(),
        )

    def _engine_status(self, engine: Engine) -> Status:
        status = engine.status()
        status.version, status.process = riverbus.__version__, os.getpid()
        status.cluster_id = None if self.links is None else self.links.identity.cluster_id
        status.reasons = self.unready()
        status.stalls, status.backup_at = self.stalls.count, self._backup_at
        status.backup = self.backup_record.status
        status.learner_lag_s = self._lag_s()
        status.loop_work_s = engine.host.meter.totals()
        status.replicas_differ = REPLICAS in engine.noticed
        if self.workers is not None:  # the engine knows only what they leave of it
            status.sessions.memory_bytes_max = self.workers.memory_bytes
        if self._sentinel is not None:
            status.sessions.sentinel_connected = len(self._sentinel.registry.by_id)
            status.sessions.sentinel_rejected = self._sentinel.registry.rejected
        return status

    def _budgets(self, engine: Engine, status: Status) -> dict[str, Fill]:
        """Measures how full the budgets are, except those that each worker has for itself."""
        ports = port_budgets(self.clients, self.pusher)
        of_workers = fullest(each.budgets for each in status.gateways.linked if each.is_worker)
        ports |= {name: fill for name, fill in of_workers.items() if name in SHARED_BY_WORKERS}
        return fullest([cluster_budgets(engine.machines), node_budgets(status, engine.disk, self.config), ports])

    def unready(self) -> list[str]:
        waits_for_level = self.engine is not None and not self.engine.membership.level_gate.is_open
        if self.engine is None or not (self._takes_clients or waits_for_level):
            awaited = [] if self.links is None or self.links.identity.is_bootstrapped else self.links.awaited()
            if self.member is not None and self.member.trouble is not None:
                awaited = [f"this node was not admitted to the cluster: {self.member.trouble}"]
            return awaited or ["this node is starting"]
        reasons = self.engine.unready() or ([] if self.workers is None else self.workers.unready())
        return [*reasons, *self.links.troubles()] if reasons and self.links is not None else reasons

    def is_last_resort(self) -> bool:
        lacks_workers = self.workers is not None and self.workers.unready()
        return self._takes_clients and not lacks_workers and self.ready_engine().is_last_resort()

    def members(self) -> MembersAnswer:
        links = self.links
        return members_of(self.ready_engine(), lambda peer: "" if links is None else links.trouble_with(peer))

    def ready_engine(self) -> Engine:
        """Returns the engine. Raises BusError, with the reasons, while the node has none."""
        if self.engine is None:
            raise NotAccepted("; ".join(self.unready()))  # perhaps the members have not let it in
        return self.engine

    def serving_engine(self) -> Engine:
        """Returns the engine, for a write or a backup. Raises BusError while the data is below a served level."""
        engine = self.ready_engine()
        if not engine.membership.level_gate.is_open:
            raise NotAccepted("; ".join(self.unready()))
        return engine

    def upgrade(self) -> Upgrade:
        return upgrade_of(self.ready_engine())

    def finalized(self, membership: Membership, without: Collection[int]) -> Membership:
        """Returns the membership with its upgrade finalized. The nodes `without` may be down. Raises Refusal."""
        return self.ready_engine().membership.finalized(membership, without)

    def _add_reports(self) -> None:
        engine, clients, links = self.ready_engine(), self.clients, self.links
        assert clients is not None
        assert links is not None
        self._lag = LagWatch(engine, self.config.node.data)
        self._opened.callback(self._lag.close)
        registry = engine.registry
        registry.reports.add("status", lambda _: self.status())
        registry.reports.add("members", lambda _: self._seen())
        registry.reports.add("pulse", self._pulse.report)
        registry.reports.add(
            "replicas", lambda _: replicas_of(engine, 0 if links.bulk is None else links.bulk.bytes_in)
        )
        tracing = Tracing(self.loop, engine.settings.node, lambda: Recorder(engine, clients, self.turn, links))
        self._opened.callback(tracing.close)
        for step, report in (("begin", tracing.begin), ("part", tracing.part), ("end", tracing.end)):
            registry.reports.add(f"trace {step}", report)
        registry.reports.add("machine", lambda _: self._report_machine(engine, links))
        add_reports(registry)

    def _report_machine(self, engine: Engine, links: PeerLinks) -> Machine:
        status = self._engine_status(engine)
        status.budgets = self._budgets(engine, status)
        return self._machine.report(status, engine, self.config, links)

    def _seen(self) -> Seen:
        """The facts about this node that the other nodes can't know."""
        engine = self.ready_engine()
        failures = [shard.install.last_failure for shard in engine.shards if shard.install.last_failure]
        trouble = "its disk is full" if engine.disk.is_full else ""
        if not trouble and self.links is not None and self.links.bulk is not None and self.links.bulk.progress:
            trouble = f"it is fetching {self.links.bulk.progress}"
        elif failures and not engine.membership.regrouping.is_caught_up:
            trouble = f"it cannot fetch all shards: {failures[0]}"
        return Seen([] if self.links is None else self.links.visitors.report(), trouble, self._lag_s())

    async def about(self, report_name: str, given: Mapping[str, str], is_alone: bool = False) -> dict[str, object]:
        """Asks all nodes for a report, or only this one: see core/delivery/reports.py. Raises ValueError, BusError."""
        engine = self.ready_engine()
        ask, peers = (engine.registry.ask_this, ()) if is_alone else (engine.registry.ask_all, engine.members.peers)
        reports: list[NodeReport] = await self.turn.call(ask, report_name, given)
        return joined(reports, [engine.settings.node, *peers])

    async def publish(self, channel: bytes, payload: bytes, key: bytes) -> MessageId:
        """Publishes a message, and returns its id.

        With the same `key`, a repeated message has no second effect. Raises BadRequest, BusError.
        """
        ids: list[bytes] = await self.turn.call(
            publishing.publish_one, self.serving_engine().registry, channel, payload, key
        )
        return MessageId(*map(int, ids[0].split(b"-")))

    async def claim(self, given: Mapping[str, str]) -> bool:
        """Gives a pending entry of a consumer group to another consumer.

        Returns False if the entry is not pending. console/reports.py has the parameters. Raises ValueError, BusError.
        """
        claim = claim_of(given)
        reply = await self.turn.call(submit_one, self.serving_engine(), None, claim)
        if isinstance(reply, ErrorReply):
            raise ValueError(reply.text.partition(" ")[2])
        return bool(reply)

    async def change_members(self, edit: Edit) -> None:
        """Changes the membership by `edit`, and returns when the change is made. Raises Refusal, BusError."""
        await self.turn.call(self.take, self.ready_engine().change_members, edit)

    def warnings(self) -> dict[str, str]:
        return {} if self.engine is None else self.engine.warnings()
