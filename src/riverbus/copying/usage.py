"""Examines for a dry run how the source is used and configured.

What would break a program is an obstacle, and what needs a step is advice. What a side does not show is named as not
checked. A Redis with its default settings gives none of these.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from riverbus.copying import calls
from riverbus.copying.eviction import Eviction
from riverbus.copying.report import Plan, Report
from riverbus.copying.server import Server
from riverbus.limits import DATABASES
from riverbus.quoting import redis_word

# What the copy itself asks, what clients only try, and Riverbus' count of commands that it lacks.
_NOT_USE = {
    "hpttl",
    "function|list",
    "client|no-touch",
    "client|setinfo",
    "client|capa",
    "client|maint_notifications",
    "unknown",
}
REFUSED_BY_RIVERBUS = {"swapdb"}  # although COMMAND INFO has it
_BUILT_IN_MODULES = {b"lua", b"vectorset"}
_EVENTS = "notify-keyspace-events"
_EVENT_CLASSES = "g$lshzxet"  # those of `A`, without that of modules
_YOUNG_S = 7 * 86_400  # weekly jobs may not have run yet


async def check_usage(source: Server, target: Server, plan: Plan, report: Report) -> None:
    clients = await source.clients()
    if clients is None:
        report.skip("the clients' databases and tracking", "the source refuses CLIENT LIST")
    usage = _Usage(source, target, plan, report, await calls.count_calls(source) or {}, clients or [])
    await usage.check_commands()
    usage.check_statistics()
    await usage.check_modules()
    await usage.check_events()
    usage.check_eviction()
    await usage.check_databases()
    await usage.check_users()
    usage.check_client_count()
    usage.check_tracking()
    usage.check_scripts()
    await usage.check_topology()


@dataclass
class _Usage:
    source: Server
    target: Server
    plan: Plan
    report: Report
    used: calls.Calls
    clients: list[dict[str, str]]

    async def check_commands(self) -> None:
        """Finds the commands that the source has run and the target lacks, except an operator's."""
        if not self.used:
            self.report.skip("the used commands", "the source does not show INFO commandstats")
            return
        used = {name for name in self.used.keys() - _NOT_USE if not name.endswith("|help")}
        used -= set(await calls.with_flag(self.source, used, b"admin") or [])
        if min(self.source.version, self.target.version) < (7,):
            self.report.skip("the used subcommands", "a Redis before 7.0 does not name them")
            used = {name.partition("|")[0] for name in used} - {"function"}
        known = await calls.known_commands(self.target, used)
        if known is None:
            self.report.skip("the used commands", "the target refuses COMMAND INFO")
            return
        working = known.keys() - REFUSED_BY_RIVERBUS if self.target.is_riverbus else known.keys()
        self.report.missing_commands = [calls.shown(name) for name in sorted(used - working)]

    def check_statistics(self) -> None:
        """Names the use that the source's counts of commands leave out."""
        if not self.used:
            return
        source = self.source
        if source.is_replica:
            self.report.skip("the master's clients and their commands", "the source is a replica")
        if source.is_riverbus and source.figure("nodes") > 1:
            self.report.skip("the commands at the source's other nodes", "each node has its own statistics")
        if "config|resetstat" in self.used:
            self.report.skip("earlier commands", "the source's statistics were cleared by CONFIG RESETSTAT")
            return
        uptime_s = self.report.statistics_s = source.figure("uptime_in_seconds")
        has_older_data = source.figure("rdb_last_load_keys_loaded") > 0
        if has_older_data and uptime_s < _YOUNG_S:
            self.report.skip("earlier commands", "the source has restarted within the last week")

    async def check_modules(self) -> None:
        loaded = await self.source.maybe(b"MODULE", b"LIST")
        if loaded is None:
            self.report.skip("modules", "the source refuses MODULE LIST")
            return
        present = {each[b"name"] for each in await self.target.maybe(b"MODULE", b"LIST") or []}
        if missing := {each[b"name"] for each in loaded} - present - _BUILT_IN_MODULES:
            self.report.advice.append(f"the target lacks the modules {_listed(missing)}: check that nothing needs them")

    async def check_events(self) -> None:
        """Compares keyspace notifications. No command lists subscribed patterns, so any may be one for them."""
        wanted, present = await self.source.setting(_EVENTS), await self.target.setting(_EVENTS)
        channels = await self.source.maybe(b"PUBSUB", b"CHANNELS", b"__key*@*__:*")
        if wanted is None:
            self.report.skip("keyspace notifications", "the source refuses CONFIG GET")
            if channels and present == "":
                self.report.obstacles.append(f"clients listen to keyspace notifications: set {_EVENTS} at the target")
            return
        if not _event_flags(wanted) - _event_flags(present or ""):
            return
        if present is None:
            self.report.skip(f"whether the target has {_EVENTS} {wanted}", "it refuses CONFIG GET")
            return
        may_have_listeners = channels or self.source.figure("pubsub_patterns")
        findings = self.report.obstacles if may_have_listeners else self.report.advice
        findings.append(
            f"the source sends keyspace notifications that the target does not: "
            f"run CONFIG SET {_EVENTS} '{wanted}' there"
        )

    def check_eviction(self) -> None:
        at_source, at_target = Eviction(self.source), Eviction(self.target)
        if "maxmemory_policy" not in self.source.facts:
            self.report.skip("the source's eviction policy", "its INFO has no maxmemory_policy")
        elif at_source.policy != "noeviction" and at_target.policy == "noeviction":
            self.report.advice.append(
                f"the source evicts keys (maxmemory-policy {at_source.policy}), and the target refuses writes when it "
                "is full: turn on its eviction for the cache"
            )
        elif at_target.is_on and not at_target.names_cache and at_source.policy != at_target.policy:
            self.report.advice.append(
                f"maxmemory-policy is {at_source.policy} at the source, and {at_target.policy} at the target: "
                "check that it can't evict jobs or sessions"
            )

    async def check_databases(self) -> None:
        present = int(await self.target.setting("databases") or DATABASES)
        configured = int(await self.source.setting("databases") or 0)
        highest = max((int(client.get("db", 0)) for client in self.clients), default=0)
        if highest >= present:
            findings = self.report.advice if self.plan.databases else self.report.obstacles
            findings.append(f"clients use database {highest}, and the target has {present}: give them a lower number")
        elif configured > present:
            self.report.advice.append(
                f"the source has {configured} databases, and the target {present}: "
                "check that no program selects a higher one"
            )

    async def check_users(self) -> None:
        users = await self.source.maybe(b"ACL", b"USERS")
        if users is None:
            self.report.skip("ACL users", "the source refuses ACL USERS")
            users = [client["user"].encode() for client in self.clients if "user" in client]
        wanted = set(users) - {b"default"}
        present = await self.target.maybe(b"ACL", b"USERS")
        if wanted and present is None:
            self.report.skip(f"whether the target has the users {_listed(wanted)}", "it refuses ACL USERS")
        elif missing := wanted - set(present or []):
            self.report.advice.append(f"ACL users are not copied: create {_listed(missing)} at the target")

    def check_client_count(self) -> None:
        connected = self.source.figure("connected_clients")
        allowed = self.target.figure("maxclients") * max(1, self.target.figure("nodes"))
        if not connected or not allowed:
            self.report.skip("the number of clients", "INFO has no connected_clients or maxclients")
        elif connected - 1 > allowed:  # one is the copy
            self.report.obstacles.append(
                f"the source has {connected - 1:,} clients, but the target allows only {allowed:,}: raise its limit"
            )

    def check_tracking(self) -> None:
        if not self.target.is_riverbus or self.source.is_riverbus:
            return
        broadcasts = self.source.figure("tracking_total_prefixes") > 0
        redirects = any(int(client.get("redir", -1)) > 0 for client in self.clients)
        if broadcasts or redirects:
            self.report.obstacles.append("clients use CLIENT TRACKING with BCAST or REDIRECT, which the target lacks")
        elif "client|tracking" in self.used or self.source.figure("tracking_clients"):
            self.report.advice.append(
                "clients use CLIENT TRACKING: check that they use RESP3, and no BCAST or REDIRECT"
            )

    def check_scripts(self) -> None:
        if self.used.keys() & {"evalsha", "evalsha_ro", "script|load"}:
            self.report.advice.append(
                "cached scripts are not copied: check that your programs reload their scripts after NOSCRIPT, as "
                "most libraries do"
            )

    async def check_topology(self) -> None:
        advice = self.report.advice
        if self.source.mode == "cluster":
            advice.append(
                "the source is in cluster mode: "
                "check that cluster clients reach each address in the target's CLUSTER SLOTS"
            )
        elif self.source.figure("connected_slaves"):
            advice.append("the source has replicas, which won't follow the target: move their readers too")
        if await self.source.maybe(b"PUBSUB", b"CHANNELS", b"__sentinel__:hello"):
            advice.append("Sentinels watch the source: configure their clients with the target's addresses")


def _event_flags(setting: str) -> set[str]:
    """Returns the flags of notify-keyspace-events that have an effect. Without K or E, none has."""
    flags = set(setting.replace("A", _EVENT_CLASSES))
    return flags if flags & {"K", "E"} else set()


def _listed(names: Iterable[bytes]) -> str:
    return ", ".join(map(redis_word, sorted(names)))
