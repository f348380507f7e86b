"""Finds what no node can see alone, or only after a long time, and makes warnings of it (docs/reference/log-events.md).

Twice a minute a node asks all nodes for the report `replicas`. It warns of replicas whose hashes differ, of a change
of members that makes no progress, and of an upgrade that nobody finishes. Times count from this node's start at most.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec

from riverbus.console.detectors import APP_RULE, CHANGE, REPLICAS, UPGRADE
from riverbus.core.delivery.reports import NodeReport
from riverbus.core.engine import Engine
from riverbus.core.model.membership import name_of, node_of
from riverbus.runtime.config.config import Config
from riverbus.runtime.config.warnings import advice, missed_rule

EVERY_S = 30.0
STALLED_S = 600.0
UNFINISHED_S = 7 * 86_400.0
MISSED_S = 3600.0  # the warning lasts so long after the channel's last message
_BUSIEST = 100  # so many channels are checked


class Replicas(msgspec.Struct, frozen=True):
    """The report `replicas`: hashes of a node's shards to compare with others, and how much it has fetched."""

    hashes: list[dict[int, bytes]] = []  # for each shard, by index: after some recent entries, and after the last one
    fetched_bytes: int = 0  # of snapshots, since the start


def replicas_of(engine: Engine, fetched_bytes: int) -> Replicas:
    replicas = [shard.replica for shard in engine.shards]
    hashes = [dict([*each.hashes, (each.applied_index, each.running_hash)]) for each in replicas]
    return Replicas(hashes, fetched_bytes)


class PeriodicChecks:
    def __init__(self, time: Callable[[], float]) -> None:
        self._time = time
        self._asked_at = self._moved_at = self._old_at = time()
        self._stage: object = None  # of a change of members
        self._best: dict[int, tuple[int, int]] = {}  # by peer: the bytes it has fetched, and its least lag since then

    def poll(self, engine: Engine) -> None:
        """Asks all nodes about their replicas every EVERY_S, and judges the answers.

        Call it once a second, within a turn.
        """
        if self._time() - self._asked_at >= EVERY_S:
            self._asked_at = self._time()
            engine.registry.ask_all("replicas", {}, partial(self.judge, engine))

    def judge(self, engine: Engine, reports: Sequence[NodeReport]) -> None:
        answers = {}
        for each in reports:
            with suppress(msgspec.DecodeError):  # a node of another release
                answers[each.node] = msgspec.json.decode(each.json, type=Replicas)
        if self._has_moved(answers) or len(answers) < len(reports):  # an older node does not report its progress
            self._moved_at = self._time()
        engine.noticed = differing(answers) | self._stalled(engine) | self._unfinished(engine)

    def _has_moved(self, answers: Mapping[int, Replicas]) -> bool:
        """Has a node fetched more of a snapshot, or come closer to the others than it was before?"""
        applied = {peer: sum(max(each, default=0) for each in answer.hashes) for peer, answer in answers.items()}
        before = dict(self._best)
        for peer, answer in answers.items():
            lag = max(applied.values()) - applied[peer]
            fetched, least = before.get(peer, (0, lag))
            self._best[peer] = answer.fetched_bytes, min(lag, least) if fetched == answer.fetched_bytes else lag
        return self._best != before

    def _stalled(self, engine: Engine) -> dict[str, str]:
        membership = engine.members.membership
        invited = [
            str(node_of(member.peer))
            for member in membership.listed
            if member.role != "gone" and not member.incarnation
        ]
        is_done = not invited and all(map(engine.membership.regrouping.is_as_wanted, engine.shards))
        stage = is_done, invited, membership.roles, [shard.replica.electorate for shard in engine.shards]
        if is_done or stage != self._stage:
            self._stage, self._moved_at = stage, self._time()
            self._best.clear()
        if self._time() - self._moved_at < STALLED_S:
            return {}
        cure = "riverbus member list shows which node it waits for, and why"
        if nodes := " ".join(invited):
            cure = (
                f"start node {', '.join(invited)} with an empty directory, or cancel the invitation: riverbus member "
                f"remove {nodes}"
            )
        return {CHANGE: f"a change of members has made no progress for 10 minutes: {cure}"}

    def _unfinished(self, engine: Engine) -> dict[str, str]:
        membership, facts = engine.members.membership, engine.maintenance.agreement.facts
        if any(facts.get(member.peer, member).levels.high <= membership.level for member in membership.members):
            self._old_at = self._time()
        if self._time() - self._old_at < UNFINISHED_S:
            return {}
        what = "all nodes have run the new release for 7 days, and the upgrade is not finished"
        return {UPGRADE: f"{what}: if you do not need to roll back, run riverbus upgrade finalize"}


def differing(answers: Mapping[int, Replicas]) -> dict[str, str]:
    """A warning about the first shard whose replicas differ. Hashes that have differed once never become equal."""
    found: dict[tuple[int, int], dict[bytes, list[int]]] = {}  # by shard and index: who has which hash
    for peer, answer in sorted(answers.items()):
        for shard, hashes in enumerate(answer.hashes):
            for index, hash_ in hashes.items():
                found.setdefault((shard, index), {}).setdefault(hash_, []).append(peer)
    cases = [(shard, sorted(by.values(), key=len, reverse=True)) for (shard, _), by in found.items() if len(by) > 1]
    if not cases:
        return {}
    shard, (most, *others) = min(cases, key=lambda case: (case[0], -sum(map(len, case[1]))))
    odd = others[-1][0]
    if len(most) == len(others[0]):
        what = f"the replicas of shard {shard} on node {name_of(most[0])} and node {name_of(odd)} differ"
        cure = (
            "no majority shows which replica is correct; start the nodes that are down, or see "
            "docs/operate/troubleshooting.md"
        )
    else:
        agreeing = ", ".join(map(name_of, most))
        what = f"the replica of shard {shard} on node {name_of(odd)} differs from those on node {agreeing}, which agree"
        cure = (
            f"stop node {name_of(odd)}, keep its data directory for a bug report, start it with an empty one, and on "
            f"another node run riverbus member replace {node_of(odd)}"
        )
    return {REPLICAS: f"{what}: {cure}"}


class RuleWatch:
    """Warns while a channel of an app gets messages, and a rule misses it only because of the app's prefix."""

    def __init__(self) -> None:
        self._missed: dict[bytes, float] = {}  # the channel that is warned of, and when it last got a message

    def poll(self, engine: Engine, config: Config) -> None:
        """Checks the busiest channels for a rule that misses them, and updates the warning.

        Call it once a second. It stays with one channel for as long as it can, so that the log has it once.
        """
        now, warnings = engine.time(), engine.registry.front_warnings
        warnings.pop(APP_RULE, None)
        if not engine.pusher.apps or not (config.channel or engine.view.rules[0].commanded):
            return
        of_no_app = {channel.match for channel in config.channel if channel.app == ""}
        _, busiest = engine.fanout.traffic.busiest(now, _BUSIEST)
        channels, self._missed = self._missed | {name: now for name, _ in busiest}, {}
        for channel, at in channels.items():
            if now - at < MISSED_S and (app := engine.pusher.app_of(channel)) is not None and app.prefix:
                name = channel.removeprefix(app.prefix)
                if (pattern := missed_rule(engine.view.rule_of, app, name)) is not None and pattern not in of_no_app:
                    self._missed, warnings[APP_RULE] = {channel: at}, advice(pattern, app, name)
                    return
