"""Shows an operator the cluster's members and their upgrade, and has the operations that change them.

Any node carries a change out (core/cluster/changes.py), and answers when it has happened. The shards follow it by
themselves.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from riverbus.core.cluster.changes import Edit
from riverbus.core.consensus.reachability import missing_majority
from riverbus.core.engine import Engine
from riverbus.core.model.levels import features_above
from riverbus.core.model.membership import Member, Membership, disk_number_of, name_of, node_of
from riverbus.limits import NODES_MAX
from riverbus.quoting import echoed
from riverbus.runtime.admin.answers import MemberAnswer, MembersAnswer, RefusedNode, Upgrade

Given = Mapping[str, Any]


def members_of(engine: Engine, trouble_with: Callable[[int], str]) -> MembersAnswer:
    """The cluster's members, as this node knows them.

    `trouble_with` says why a peer has no link. A node that was removed misses nobody: the others leave it.
    """
    membership, shards, is_removed = engine.members.membership, engine.shards, engine.membership.regrouping.is_removed
    done = sum(engine.membership.regrouping.is_as_wanted(shard) for shard in shards)
    listed = [
        member
        for member in membership.listed
        if member.role != "gone" or member.peer in engine.membership.regrouping.departing
    ]
    return {
        "version": membership.version,
        "shards": len(shards),
        "shards_done": done,
        "refused": engine.membership.regrouping.refused,
        "is_removed": is_removed,
        "lacks": [] if is_removed else lacking(engine),
        "members": [
            _member_of(engine, member, "" if is_removed else trouble_with(member.peer))
            for member in sorted(listed, key=lambda member: (node_of(member.peer), disk_number_of(member.peer)))
        ],
    }


def lacking(engine: Engine) -> list[str]:
    """The voters out of this node's reach, if those in reach are no majority."""
    replicas = [shard.replica for shard in engine.shards]
    return [name_of(peer) for peer in missing_majority(replicas, engine.members, engine.links)]


def _member_of(engine: Engine, member: Member, trouble: str) -> MemberAnswer:
    peer, replicas = member.peer, [shard.replica for shard in engine.shards]
    votes = sum(any(peer in half for half in replica.electorate.halves) for replica in replicas)
    return {
        "node": node_of(peer),
        "name": name_of(peer),
        "wants": member.role if member.incarnation or member.role == "gone" else "invited",
        "votes_in": votes,
        "learns_in": sum(peer in replica.electorate.learners for replica in replicas),
        "leads": [replica.shard for replica in replicas if replica.leader == peer],
        "is_to_lead": [shard for shard, pinned in sorted(engine.members.membership.pins.items()) if pinned == peer],
        "is_linked": peer == engine.members.node or engine.links.is_up(peer),
        "is_drained": member.is_drained,
        "is_away": peer in engine.members.membership.away,
        "address": member.address,
        "client_address": member.client_address,
        "release": member.release,
        "trouble": trouble,
    }


class Seen(msgspec.Struct, frozen=True):
    """What a node reports about `members`, for the others. A node of another release may know more fields, or fewer."""

    visitors: list[dict[str, Any]] = []  # the nodes that it did not let in: runtime/peers/link.py
    trouble: str = ""  # its own trouble
    lag_s: float | None = None  # if it is a learner


def with_seen(members: MembersAnswer, reports: Mapping[str, Any]) -> MembersAnswer:
    """The members, with the refused join requests and the troubles that the nodes in reach report."""
    seen = {name: msgspec.json.decode(answer, type=Seen) for name, answer in reports["nodes"].items()}
    listed: list[MemberAnswer] = [
        _with_own_report(member, seen[member["name"]]) if member["name"] in seen else member
        for member in members["members"]
    ]
    visitors = [visitor for each in seen.values() for visitor in each.visitors]
    found = {}
    for visitor in sorted(visitors, key=lambda each: each["version"] or 0):  # the membership's reason names a command
        if visitor["version"] in (None, members["version"]):
            node, host = visitor["node"], visitor["host"]
            found[node, host] = RefusedNode(node=node, host=host, reason=visitor["reason"])
    return {
        **members,
        "members": listed,
        "visitors": [found[key] for key in sorted(found)],
        "trouble": no_majority(members) or "",
    }


def _with_own_report(member: MemberAnswer, seen: Seen) -> MemberAnswer:
    completed: MemberAnswer = {**member, "trouble": seen.trouble}
    if seen.lag_s is not None:
        completed["lag_s"] = seen.lag_s
    return completed


def being_replaced(members: MembersAnswer) -> set[int]:
    """The nodes that are in reach with a new disk, while their old one has not left all shards yet."""
    listed = members["members"]
    there = {member["node"] for member in listed if member["wants"] != "gone" and member["is_linked"]}
    return {member["node"] for member in listed if member["wants"] == "gone"} & there


def obstacle_of(members: MembersAnswer, given: Given) -> str | None:
    """Why a change that `edit_of` knows can't be made in this cluster now. `members`: as the asked node sees them."""
    if given.get("change") == "replace":
        for member in members["members"]:
            if member["node"] in given["nodes"] and member["is_linked"]:
                if member["name"] != str(member["node"]):
                    return (
                        f"node {member['node']} is reachable with a new disk, {member['name']}: nothing is left to "
                        "replace. To replace that disk too, stop the node first"
                    )
                return f"node {member['node']} is reachable, so its disk is not lost: stop the node first"
    voters = [member for member in members["members"] if member["wants"] == "voter"]
    if given.get("change") in ("remove", "demote"):
        left = [member for member in voters if member["node"] not in given["nodes"]]
        missing = [member["name"] for member in left if not member["is_linked"]]
        if len(left) < len(voters) and missing and 2 * len(missing) >= len(left):
            nodes = ", ".join(missing)
            return (
                f"the remaining voters would have no majority, because node {nodes} is unreachable: start it again or "
                "remove it first"
            )
    if given.get("change") == "drain" and not given.get("end"):
        able = [member["node"] for member in voters if not member["is_drained"]]
        if able and set(able) <= set(given["nodes"]):
            ends = (f"run `riverbus drain {member['node']} --end` first" for member in voters if member["is_drained"])
            cure = next(ends, "add another node first, or promote a learner")
            return f"node {able[-1]} is the last node that can be a leader: {cure}"
    if int(given.get("shard", 0)) >= members["shards"]:
        last = members["shards"] - 1
        return f"there is no shard {given['shard']}: the cluster has {f'0 to {last}' if last else 'only 0'}"
    return None


def no_majority(members: MembersAnswer) -> str | None:
    """Why no change is possible, if too many voters are out of the asked node's reach."""
    if not members["lacks"]:
        return None
    return (
        f"too many voters are unreachable from this node: node {', '.join(members['lacks'])}. Start them again, or if "
        "they are running, repair the network between them. Only if their disks are permanently lost, stop the other "
        "nodes and use `riverbus salvage`"
    )


def upgrade_of(engine: Engine) -> Upgrade:
    """The state of a rolling upgrade: each node's release, the level in force, and what to do next."""
    membership, facts = engine.members.membership, engine.maintenance.agreement.facts
    newest = max(each.levels.high for each in facts.values())
    shards_done = sum(shard.replica.machine.level >= membership.level for shard in engine.shards)
    leaving = engine.membership.regrouping.leaving
    obstacles = membership.obstacles(newest, facts, leaving=leaving) if newest > membership.level else []
    if not membership.is_served:
        todo = "; ".join(engine.membership.level_gate.unready())
    elif obstacles:
        todo = f"level {newest} cannot be enabled yet: {'; '.join(obstacles)}"
    elif newest > membership.level:
        todo = (
            f"all nodes can work at level {newest}: `riverbus upgrade finalize` enables it. Until then, each node can "
            "roll back to the previous release"
        )
    elif shards_done < len(engine.shards):
        todo = f"{shards_done} of {len(engine.shards)} shards have applied the change"
    else:
        todo = "nothing: no upgrade is under way"
    return {
        "level": membership.level,
        "newest": newest,
        "shards": len(engine.shards),
        "shards_done": shards_done,
        "obstacles": obstacles,
        "waits_for_finalize": features_above(membership.level),
        "next": todo,
        "members": [
            {
                "name": name_of(member.peer),
                "release": facts.get(member.peer, member).release,
                "levels": facts.get(member.peer, member).levels,
                "is_linked": member.peer in facts,
            }
            for member in membership.members
        ],
    }


# --- what can be asked for --------------------------------------------------------------------------------------------


def edit_of(given: Given) -> Edit:
    """The change that a request names. Raises ValueError for what makes no sense."""
    change = str(given.get("change"))
    if change not in _CHANGES:
        raise ValueError(f"the change must be one of {', '.join(_CHANGES)}, got {echoed(change)}")
    return _CHANGES[change](given)


def _each(edit: Callable[[Membership, int, Given], Membership]) -> Callable[[Given], Edit]:
    """Extends an edit of one node to all nodes that a request names. All of them are changed, or none."""

    def edit_of_all(given: Given) -> Edit:
        nodes = given.get("nodes")
        if not isinstance(nodes, list) or not 0 < len(nodes) <= NODES_MAX or not all(map(is_number, nodes)):
            raise ValueError(
                f'nodes must be a list of 1 to {NODES_MAX} node numbers, as in {{"nodes": [4, 5]}}, got {echoed(nodes)}'
            )

        def edit_all(membership: Membership) -> Membership:
            for node in nodes:
                membership = edit(membership, node, given)
            return membership

        return edit_all

    return edit_of_all


def _lead(given: Given) -> Edit:
    shard, node = str(given.get("shard")), given.get("node")
    if not shard.isdecimal() or not (node is None or is_number(node)):
        raise ValueError(
            'the shard must be a number, and node a number or null (automatic), as in {"node": 3}, '
            f"got shard {echoed(shard)} and node {echoed(node)}"
        )
    return lambda membership: membership.pin(int(shard), node)


def is_number(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


_CHANGES: Mapping[str, Callable[[Given], Edit]] = {
    "add": _each(
        lambda membership, node, given: membership.invite(node, "learner" if given.get("learner") else "voter")
    ),
    "remove": _each(lambda membership, node, _: membership.remove(node)),
    "replace": _each(lambda membership, node, _: membership.replace(node)),
    "promote": _each(lambda membership, node, _: membership.turn(node, "voter")),
    "demote": _each(lambda membership, node, _: membership.turn(node, "learner")),
    "drain": _each(lambda membership, node, given: membership.drain(node, is_drained=not given.get("end"))),
    "lead": _lead,
}
