"""Simulated operators that change the cluster's membership and upgrade it while clients and faults are active.

A new node starts with an empty disk and asks to join, as in runtime/membership.py and runtime/peers/joining.py. A node
whose directory was wiped is replaced by a new incarnation. A removed node is stopped once it no longer belongs to any
shard's Raft group.

All changes use the production code, including the membership, its log entry, and the reconfiguration steps of each
shard's leader.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Set
from random import Random

from riverbus.core.cluster.changes import Changed, Edit
from riverbus.core.consensus.members import Electorate
from riverbus.core.model.levels import LEVEL, OURS, Levels
from riverbus.core.model.membership import Membership, NodeFacts, Refusal, TargetRole, node_of
from riverbus.limits import CHANGE_DEADLINE_S
from riverbus.messages import BusError
from riverbus.sim.checkers import Violation
from riverbus.sim.cluster import SimCluster
from riverbus.sim.disk import founders
from riverbus.sim.node import REMOVED, REPLACED, SimNode

_PACE_S = (2.0, 12.0)
_POLL_S = 0.5
_NODES_MAX = 7
_REPAIRED_PER_POLL = 0.1
_UPGRADE_PACE_S = (1.0, 8.0)
_QUICK_PACE_S = (0.3, 1.5)  # even a short run raises the level while clients work
_HASTE_S = 1.0
_BACK_AFTER_S = 15.0  # a request to finish that seemed to fail may still be on its way for some seconds


class Operator:
    def __init__(self, world: SimCluster, random: Random) -> None:
        self._world = world
        self._nodes = world.nodes  # newcomers are added to them
        self._random = random
        self._is_stopped = False
        self._joiner: dict[int, SimNode] = {}  # by node: it has an empty disk, and no peer's id yet
        self._unanswered: dict[object, float] = {}  # changes that may come into force until then
        self._confirmed: dict[int, Membership] = {}  # by version
        world.clock.after(random.uniform(*_PACE_S), self._act)
        world.clock.after(_POLL_S, self._poll)

    def stop(self) -> None:
        """Begins no further changes of the members. What has begun goes on."""
        self._is_stopped = True

    # --- what it wants ------------------------------------------------------------------------------------------------

    def _act(self) -> None:
        if self._is_stopped:
            return
        self._world.clock.after(self._random.uniform(*_PACE_S), self._act)
        for _ in range(self._random.choice((1, 1, 2))):  # there may be two operators who know nothing of each other
            self._change_something()

    def _change_something(self) -> None:
        if (serving := self._serving()) is None:
            return
        membership = serving.input().members.membership
        present = [node_of(member.peer) for member in membership.listed if member.role != "gone"]
        change = self._random.choice(("add", "remove", "promote", "demote", "drain"))
        node = self._random.choice(present)
        if change == "add" and len(present) < _NODES_MAX:
            role: TargetRole = "learner" if self._random.random() < 0.3 else "voter"
            self._add(max(*present, *self._joiner, 0) + 1, role)
        elif change == "remove" and len(present) > 1:
            self._change(lambda old: old.remove(node))
        elif change in ("promote", "demote"):
            self._change(lambda old: old.turn(node, "voter" if change == "promote" else "learner"))
        elif change == "drain":
            is_drained = self._random.random() < 0.5
            self._change(lambda old: old.drain(node, is_drained))

    def grow(self, size: int) -> None:
        """Grow the cluster from one voter to `size` voters, and change nothing else."""
        self.stop()
        for node in range(2, size + 1):
            self._add(node, "voter")

    def _add(self, node: int, role: TargetRole) -> None:
        self._change(lambda old: old.invite(node, role))
        self._come(node)

    def _replace(self, lost: SimNode) -> None:
        node = node_of(lost.id)
        lost.kill()

        def changed(outcome: object) -> None:
            if isinstance(outcome, Membership) and lost.lost_because != REPLACED:
                lost.lost_because = REPLACED
                self._come(node)

        self._change(lambda old: old.replace(node), changed)

    def _come(self, node: int) -> None:
        self._joiner[node] = self._world.make_node(node, Random(self._random.getrandbits(64)))

    def _change(self, edit: Callable[[Membership], Membership], changed: Changed = lambda _: None) -> None:
        def careful(membership: Membership) -> Membership:
            edited = edit(membership)
            if not _is_outlived(edited.voters, self._world.casualties):
                raise Refusal("the simulator skips this change: too many of these voters have lost their disks")
            wrong_clocks = {node.id for node in self._nodes if node.wall_offset_ms}
            if not _is_outlived([member.peer for member in edited.members], wrong_clocks):
                raise Refusal("the simulator skips this change: too many of these members have a wrong clock")
            return edited

        for node in self._nodes:
            node.wall_offset_ms = 0  # else those with wrong clocks might become the majority
        if (serving := self._serving()) is not None:
            self._world.waits.expect_failovers()
            self._ask(serving, careful, changed)

    def _ask(self, member: SimNode, edit: Edit, changed: Changed) -> None:
        """Asks a member to change the membership, and gives `changed` the outcome.

        It checks M7: of two changes that began with the same membership, only one may have an effect.
        """
        asked = object()
        self._unanswered[asked] = self._world.clock.now + CHANGE_DEADLINE_S + 1.0  # a member that dies never answers

        def heard(outcome: Membership | Refusal | BusError) -> None:
            del self._unanswered[asked]
            if isinstance(outcome, Membership) and self._confirmed.setdefault(outcome.version, outcome) != outcome:
                text = f"two changes were confirmed as version {outcome.version} of the membership"
                self._world.noticed.append(Violation("M7", "", text))
            changed(outcome)

        member.while_running(lambda: member.input().change_members(edit, heard))

    def can_spare(self, lost: Set[int]) -> bool:
        """Would every group, and the one that it is to become, keep a majority without these disks?"""
        if any(node.engine is None for node in self._nodes if node.lost_because is None):
            return False  # nobody knows what its groups are
        if any(until > self._world.clock.now for until in self._unanswered.values()):
            return False  # nobody knows what the groups will be
        groups = [self._newest.voters, *(half for each in self._electorates() for half in each.halves)]
        return all(_is_outlived(group, lost) for group in groups)

    def can_bear(self, wrong: Set[int]) -> bool:
        """Would most of the members, and of the voters, still have right clocks? Only the voters' clocks count."""
        groups = [member.peer for member in self._newest.members], self._newest.voters
        return all(_is_outlived(group, wrong) for group in groups)

    def _serving(self) -> SimNode | None:
        serving = [node for node in self._nodes if node.takes_clients]
        return self._random.choice(serving) if serving else None

    # --- what nodes do by themselves ----------------------------------------------------------------------------------

    def _poll(self) -> None:
        """Repeats newcomers' join requests, retires removed nodes, and may replace a lost disk. It schedules itself."""
        self._world.clock.after(_POLL_S, self._poll)
        for number, newcomer in list(self._joiner.items()):
            self._request_to_join(number, newcomer)
        for node in self._nodes:
            if node.is_removed and not node.is_paused:
                node.retire()
            if not node.is_former and self._is_out(node):
                node.lost_because = REMOVED
                node.kill()
        for node in self._nodes:
            if node.lost_because is None or node.is_former:
                continue
            if self._random.random() < _REPAIRED_PER_POLL or self._is_stopped:  # in peace it may not take long
                self._replace(node)
                return

    def _request_to_join(self, number: int, newcomer: SimNode) -> None:
        if (serving := self._serving()) is None:
            return
        incarnation = f"{newcomer.disk.identity.incarnation:032x}"

        def entered(outcome: object) -> None:
            if isinstance(outcome, Membership) and self._joiner.get(number) is newcomer:
                member = outcome.member_of(number)
                assert member is not None
                del self._joiner[number]
                self._let_in(newcomer, member.peer, outcome)

        self._ask(serving, lambda old: old.enter(number, incarnation, NodeFacts("sim:1")), entered)

    def _let_in(self, newcomer: SimNode, peer: int, membership: Membership) -> None:
        """Adds an admitted node to the world as `peer`, and starts it."""
        newcomer.id = peer
        newcomer.disk.join(
            next(node.disk.identity for node in self._nodes if node.disk.identity.is_founded), membership
        )
        self._world.network.add(newcomer)
        self._nodes.append(newcomer)
        newcomer.start()

    def _is_out(self, node: SimNode) -> bool:
        """Does no member need the node, as far as the nodes with all groups know? A removed node may not have heard."""
        members = {member.peer for member in self._newest.members}
        engines = [each.engine for each in self._nodes if each.id in members and each.engine is not None]
        caught_up = [engine for engine in engines if engine.membership.regrouping.is_caught_up]
        if node.id in members or not caught_up:
            return False
        return all(node.id not in shard.replica.relied_on for engine in caught_up for shard in engine.shards)

    @property
    def _newest(self) -> Membership:
        memberships = [node.disk.membership or founders(node.disk.identity) for node in self._nodes]
        memberships += [node.engine.members.membership for node in self._nodes if node.engine is not None]
        return max(memberships, key=lambda membership: membership.version)

    def _electorates(self) -> list[Electorate]:
        engines = [node.engine for node in self._nodes if node.engine is not None]
        return [shard.replica.electorate for engine in engines for shard in engine.shards]

    # --- at the end ---------------------------------------------------------------------------------------------------

    def describe(self) -> str:
        return f"wanted: {[(member.peer, member.role, bool(member.incarnation)) for member in self._newest.listed]}"

    def is_settled(self) -> bool:
        """M5: all invited nodes have come, and each shard's group and the running nodes match the membership."""
        if any(
            member.role != "gone" and not member.incarnation and node_of(member.peer) in self._joiner
            for member in self._newest.listed
        ):
            return False
        nodes = [node for node in self._nodes if not node.is_former]
        engines = [node.engine for node in nodes if node.engine is not None]
        if len(engines) < len(nodes) or {node.id for node in nodes} != {member.peer for member in self._newest.members}:
            return False
        return all(engine.membership.regrouping.is_as_wanted(shard) for engine in engines for shard in engine.shards)


def _is_outlived(voters: Collection[int], lost: Set[int]) -> bool:
    return 2 * len(lost & set(voters)) < len(voters)


class Upgrader:
    """Upgrades the cluster, whose nodes begin with the previous release.

    One after the other gets the present one, and some go back. In between it asks to finish, and is refused until all
    nodes are able. In the end all are upgraded, and the new level is in force. M8: a node of the old release never
    meets what it can't read, in the log, in a snapshot, or from another node.
    """

    def __init__(self, world: SimCluster, random: Random, restart: Callable[[SimNode, bool], None]) -> None:
        """Gives all nodes the previous release, and schedules the first step.

        The second argument of `restart` says that the node must stop at once, without a drain.
        """
        self._world = world
        self._random = random
        self._restart = restart
        self._asked_at = -_BACK_AFTER_S
        self._is_in_haste = False
        self._may_go_back = True
        self._old = Levels(1, LEVEL - 1)
        is_quick = random.random() < 0.7
        self._pace_s = _QUICK_PACE_S if is_quick else _UPGRADE_PACE_S
        self.returns = 0
        for node in world.nodes:
            node.levels = self._old
            node.disk.identity.level = self._old.high
        self._schedule()

    def keep_forward(self) -> None:
        """Takes no node back any more. Restarts without an end would keep a cluster of two from electing a leader."""
        self._may_go_back = False

    def finish(self) -> None:
        """Hurries the upgrade to its end: from now on, no step goes back."""
        self._is_in_haste = True

    def is_finished(self) -> bool:
        engines = [node.engine for node in self._world.fit_nodes()]
        return all(
            engine is not None and all(shard.replica.machine.level == LEVEL for shard in engine.shards)
            for engine in engines
        )

    def _schedule(self) -> None:
        self._world.clock.after(_HASTE_S if self._is_in_haste else self._random.uniform(*self._pace_s), self._act)

    def _act(self) -> None:
        self._schedule()
        older = [node for node in self._world.fit_nodes() if node.levels == self._old or node.runs != node.levels]
        newer = [node for node in self._world.fit_nodes() if node not in older]
        if newer and not self._is_in_haste and self._random.random() < 0.2:
            self._go_back(self._random.choice(newer))
        elif older and (self._is_in_haste or self._random.random() < 0.8):
            self._install(self._random.choice(older), OURS)
        else:
            self._ask_to_finish()

    def _go_back(self, node: SimNode) -> None:
        memberships = [each.engine.members.membership for each in self._world.nodes if each.engine is not None]
        memberships += [each.disk.membership for each in self._world.nodes if each.disk.membership is not None]
        is_possible = all(membership.level == self._old.high for membership in memberships)
        if self._may_go_back and is_possible and self._world.clock.now - self._asked_at > _BACK_AFTER_S:
            self.returns += 1
            self._install(node, self._old)

    def _install(self, node: SimNode, levels: Levels) -> None:
        """Installs a release. It counts from the node's next start on."""
        node.levels = levels
        if node.takes_clients and (self._is_in_haste or not node.is_draining):
            self._world.waits.expect_failovers()
            self._restart(node, self._is_in_haste)

    def _ask_to_finish(self) -> None:
        able = [node for node in self._world.nodes if node.takes_clients and node.runs == OURS]
        if not able or any(node.is_alive and node.runs != node.levels for node in self._world.fit_nodes()):
            return  # an operator who has just installed the old release on a node does not finish
        self._asked_at = self._world.clock.now
        asked = self._random.choice(able)
        lost = [node_of(node.id) for node in self._world.nodes if node.lost_because is not None]

        def ask() -> None:
            engine = asked.input()
            without = [node for node in lost if engine.members.membership.member_of(node) is not None]
            engine.change_members(lambda old: engine.membership.finalized(old, without), lambda _: None)

        asked.while_running(ask)
