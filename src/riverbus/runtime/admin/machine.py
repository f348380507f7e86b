"""Measures a node's process and its machine, for the report `machine` (console/facts.py).

`poll` takes a sample once a second, which costs some microseconds. Rates are differences of samples. Slower checks,
such as those of certificates and users, run only when somebody asks, and at most once in some seconds.
"""

from __future__ import annotations

import os
import platform
import resource
import shutil
import sys
import sysconfig
import time
from collections import Counter, deque
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from riverbus import system
from riverbus.certificates import pem_of
from riverbus.console.facts import Held, Machine, RecentActivity
from riverbus.console.reports import between
from riverbus.core.consensus.conf_change import read_group
from riverbus.core.consensus.reachability import margin
from riverbus.core.engine import Engine
from riverbus.core.model.budgets import LOOP_MINUTES
from riverbus.core.model.levels import features_above
from riverbus.core.model.membership import name_of
from riverbus.core.model.status import Status
from riverbus.core.observe.health import outboxes_status
from riverbus.core.storage.stored_by_app import largest_apps
from riverbus.runtime.admin.members import lacking
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.machine import memory_of
from riverbus.runtime.peers.links import PeerLinks
from riverbus.runtime.stalls import StallWatch

_NOW_S, _MINUTE_S = 5, 60
_TICKS_EVERY = 10  # they are read every so many samples: with many processors, the kernel takes a millisecond
_DISK_EVERY_S, _DISK_SAMPLES = 60.0, 360
_DISK_SAMPLES_MIN = 10
_FORESIGHT = 6.0  # a forecast reaches so many times as far as the time that was seen
_SLOW_EVERY_S = 10.0
_HELD_S = 600.0


class _Sample(NamedTuple):
    """One measurement of the process and its machine. Processor times and ticks are sums since the start."""

    at: float
    process_s: float
    loop_s: float
    ticks: int  # the ticks of all processors of the machine
    idle: int
    stolen: int
    flushed: int  # the last batch that was given to the disk
    lag_s: float  # the worst since the sample before
    status: Status


class _Slow(NamedTuple):
    at: float
    certificates: dict[str, float]  # when they end, in Unix seconds
    open_users: int


class MachineWatch:
    def __init__(self, stalls: StallWatch, config: Config) -> None:
        _certificates(config)  # loads their parser, which would later hold the event loop for 50 ms
        self._stalls = stalls
        self._data = config.node.data
        self._samples: deque[_Sample] = deque(maxlen=_MINUTE_S + 1)
        self._work: deque[tuple[float, Mapping[str, float]]] = deque(maxlen=LOOP_MINUTES * _MINUTE_S + 1)
        self._polls = 0
        self._ticks = (0, 0, 0)
        self._free: deque[tuple[float, int]] = deque(maxlen=_DISK_SAMPLES)
        self._started_at = time.monotonic()
        self._slow: _Slow | None = None

    def poll(self, status: Status, flushed_batch: int) -> None:
        """Samples the use of the processors, the loop and the disk. Call it once a second."""
        now = time.monotonic()
        if not self._polls % _TICKS_EVERY:
            self._ticks = system.processor_ticks()
        self._polls += 1
        times = now, time.process_time() + status.gateways.workers_processor_s, time.thread_time()
        self._samples.append(_Sample(*times, *self._ticks, flushed_batch, self._stalls.take_worst_s(), status))
        self._work.append((now, status.loop_work_s))
        if not self._free or now - self._free[-1][0] >= _DISK_EVERY_S:
            self._free.append((now, shutil.disk_usage(self._data).free))

    def report(self, status: Status, engine: Engine, config: Config, links: PeerLinks) -> Machine:
        """Builds the report `machine`, which describes this node's process and the machine under it."""
        now, disk, member = time.monotonic(), os.statvfs(self._data), engine.members.membership[status.node]
        slow = self._slow_checks(engine, config)
        leads = [len(each.led_shards) for each in (status, *(sample.status for sample in self._samples))]
        sessions, ended = status.all_sessions, engine.registry.gateways.ended
        return Machine(
            node=name_of(status.node),
            release=status.version,
            python=platform.python_version(),
            is_optimised=is_optimised(sysconfig.get_config_var("CONFIG_ARGS") or "", sys.version),
            up_s=int(now - self._started_at),
            clock=int(time.time()),
            backup=status.backup,
            outboxes=outboxes_status(engine),
            webhooks=engine.pusher.hooks.status(),
            processors=os.cpu_count() or 1,
            now=self._pace(_NOW_S),
            minute=self._pace(_MINUTE_S),
            memory_bytes=system.resident_bytes() + status.gateways.workers_memory_bytes,
            memory_bytes_max=memory_of(config),
            files=system.open_files(),
            files_max=resource.getrlimit(resource.RLIMIT_NOFILE)[0],
            disk_free_bytes=disk.f_bavail * disk.f_frsize,
            disk_bytes=disk.f_blocks * disk.f_frsize,
            stored_bytes=status.history.stored_bytes,
            stored_bytes_max=status.history.stored_bytes_max,
            damaged_history=status.history.damage,
            why_disk_full=status.why_disk_full,
            disk_full_s=full_in_s(self._free, config.limits.disk_reserve),
            flush_waits_s=self._flush_waits_s(engine),
            are_disks_slow=engine.latencies.are_most_disks_slow,
            held=[
                Held(round(now - stall.at, 1), round(stall.seconds * 1000), stall.location)
                for stall in self._stalls.recent
                if now - stall.at < _HELD_S
            ],
            unready=status.reasons,
            waits_for_finalize=features_above(engine.members.membership.level),
            warnings=status.warnings_by_subject,
            unlinked=[name_of(peer) for peer in engine.members.peers if peer not in status.peers_up],
            falling_silent=[name_of(peer) for peer in links.falling_silent()],
            refused_certificates=links.refused_certificates(),
            refused_members=links.refused_members(),
            of_other_clusters=[str(address) for address in links.of_other_clusters],
            lacks=lacking(engine),
            margin=max(0, margin([shard.replica for shard in engine.shards], engine.members, links)),
            behind_s=self._behind_s(engine),
            is_to_lead=member.role == "voter"
            and not member.is_drained
            and member.peer not in engine.members.membership.away,
            clients=sessions.connected,
            web_clients=sessions.browsers,
            dropped={reason: count for reason, count in sessions.dropped.items() if count},
            leads=leads[0],
            leads_least=min(leads),
            leads_most=max(leads),
            certificates={name: round(ends - time.time()) for name, ends in slow.certificates.items()},
            open_users=slow.open_users,
            gateways=status.gateways.linked,
            edges_lost=status.gateways.lost,
            workers_ended=Counter(it.title for it in ended if it.is_worker and engine.time() - it.until < _HELD_S),
            budgets=status.budgets,
            largest_apps=largest_apps(engine.shards),
            lasting_work=work_shares(self._work, LOOP_MINUTES * _MINUTE_S),
        )

    # --- from samples -------------------------------------------------------------------------------------------------

    def _pace(self, seconds: int) -> RecentActivity:
        samples = list(self._samples)[-seconds - 1 :]
        if len(samples) < 2:
            return RecentActivity()
        first, last = samples[0], samples[-1]
        passed = last.at - first.at
        ticks, syncs = last.ticks - first.ticks, last.status.log["syncs"] - first.status.log["syncs"]
        rates = between(first.status, last.status, passed)
        return RecentActivity(
            seconds=round(passed, 1),
            processors=round((last.process_s - first.process_s) / passed, 3),
            loop=round((last.loop_s - first.loop_s) / passed, 3),
            idle=round((last.idle - first.idle) / ticks, 3) if ticks else 1.0,
            stolen=round((last.stolen - first.stolen) / ticks, 3) if ticks else 0.0,
            published=rates.published,
            delivered=rates.delivered,
            flushes=round(syncs / passed, 1),
            flush_ms=round(rates.flush_ms or 0.0, 2),
            lag_ms=round(max(sample.lag_s for sample in samples[1:]) * 1000, 1),
            work=work_shares(self._work, passed),
        )

    def _flush_waits_s(self, engine: Engine) -> float:
        """For how long the disk has not finished what it was given."""
        if engine.batches.completed >= engine.batches.flushed or not self._samples:
            return 0.0
        since = next((each.at for each in self._samples if each.flushed > engine.batches.completed), None)
        return 0.0 if since is None else round(time.monotonic() - since, 1)

    def _behind_s(self, engine: Engine) -> dict[str, float]:
        """How many seconds each follower is behind. A follower that gets a snapshot is not behind, but new."""
        found: dict[str, float] = {}
        for shard in engine.shards:
            if not shard.replica.is_leader:
                continue
            for peer, progress in read_group(shard.replica.raft).progress.items():
                if peer == engine.settings.node or progress.state == "snapshot" or not engine.links.is_up(peer):
                    continue
                applied = [(each.at, each.status.shards[shard.number].applied) for each in self._samples]
                if (since := lacks_since(applied, progress.matched)) is not None:
                    behind_s = round(time.monotonic() - since, 1)
                    found[name_of(peer)] = max(found.get(name_of(peer), 0.0), behind_s)
        return found

    # --- what takes longer --------------------------------------------------------------------------------------------

    def _slow_checks(self, engine: Engine, config: Config) -> _Slow:
        if self._slow is None or time.monotonic() - self._slow.at >= _SLOW_EVERY_S:
            self._slow = _Slow(time.monotonic(), _certificates(config), _open_users(engine, config))
        return self._slow


def work_shares(samples: Sequence[tuple[float, Mapping[str, float]]], seconds: float) -> dict[str, float]:
    """Returns each part's share of the last `seconds`, or nothing if the samples of its total don't reach so far."""
    for at, before in reversed(samples):
        now, after = samples[-1]
        if now - at >= seconds:
            return {part: round((total - before[part]) / (now - at), 3) for part, total in after.items()}
    return {}


def lacks_since(applied: Sequence[tuple[float, int]], matched: int) -> float | None:
    """Since when a follower has lacked something, if it has the log up to `matched`. None: it lacks nothing.

    `applied` has times, and which entry its leader had applied then. A new leader does not know yet what others have:
    that is 0.
    """
    return next((at for at, index in applied if index > matched), None) if matched else None


def full_in_s(free: Sequence[tuple[float, int]], reserve: int) -> float | None:
    """In how many seconds less than `reserve` is free, or None if that is far off or can't be said yet.

    `free` has times and free bytes. Logs and snapshots come and go, so the least of the second half is compared with
    the least of the first.
    """
    if len(free) < _DISK_SAMPLES_MIN:
        return None
    samples = list(free)
    half = len(samples) // 2
    before, after = min(size for _, size in samples[:half]), min(size for _, size in samples[half:])
    seen_s = samples[-1][0] - samples[0][0]
    if after >= before or seen_s <= 0:
        return None
    left_s = max(0, after - reserve) / ((before - after) / (seen_s / 2))
    return round(left_s) if left_s <= seen_s * _FORESIGHT else None


def is_optimised(arguments: str, version: str) -> bool:
    """Is this Python as fast as it can be? `arguments` are those of its `configure`.

    Distributions optimise theirs in ways of their own.
    """
    is_distributed = "--prefix=/usr'" in arguments or "conda" in version
    return "--enable-optimizations" in arguments or is_distributed or not arguments


def _certificates(config: Config) -> dict[str, float]:
    found: dict[str, float] = {}
    for name, tls in config.tls_sections.items():
        if tls.cert is not None:
            from cryptography import x509  # it takes 10 MiB, which a node without TLS saves

            with suppress(OSError, ValueError, x509.InvalidVersion):  # runtime/security/tls.py logs an unusable file
                certificate = x509.load_pem_x509_certificate(pem_of(tls.cert))
                found[f"{name}.cert"] = certificate.not_valid_after_utc.timestamp()
    return found


def _open_users(engine: Engine, config: Config) -> int:
    if config.resp.listen.is_loopback or config.tls.asks_for_certificates:
        return 0
    users = engine.registry.users
    found = [user for name in users.names() if (user := users.get(name)) is not None]
    return sum(user.is_on and user.is_nopass for user in found)
