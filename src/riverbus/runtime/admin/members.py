"""Shows an operator the cluster's members, and has the operations that change them.

Any node carries a change out (core/cluster/changes.py), and answers when it has happened. The shards follow it by themselves.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from riverbus.core.cluster.changes import Edit
from riverbus.core.consensus.reach import missing_majority
from riverbus.core.engine import Engine
from riverbus.core.model.membership import Roster, Row, life_of, name_of, node_of
from riverbus.limits import NODES_MAX
from riverbus.runtime.admin.answers import Member, Membership, RefusedNode

Given = Mapping[str, Any]


def members_of(engine: Engine, trouble_with: Callable[[int], str]) -> Membership:
    """The cluster's members, as this node knows them.

    `trouble_with` says why a peer has no link. A node that was removed misses nobody: the others leave it.
    """
    roster, shards, is_removed = engine.members.roster, engine.shards, engine.regrouping.is_removed
    done = sum(engine.regrouping.is_as_wanted(shard) for shard in shards)
    rows = [row for row in roster.rows if row.wish != "gone" or row.peer in engine.regrouping.departing]
    return {
        "version": roster.version,
        "shards": len(shards),
        "shards_done": done,
        "refused": engine.regrouping.refused,
        "is_removed": is_removed,
        "lacks": [] if is_removed else lacking(engine),
        "members": [
            _row_of(engine, row, "" if is_removed else trouble_with(row.peer))
            for row in sorted(rows, key=lambda row: (node_of(row.peer), life_of(row.peer)))
        ],
    }


def lacking(engine: Engine) -> list[str]:
    """The voters out of this node's reach, if those in reach are no majority."""
    replicas = [shard.replica for shard in engine.shards]
    return [name_of(peer) for peer in missing_majority(replicas, engine.members, engine.links)]


def _row_of(engine: Engine, row: Row, trouble: str) -> Member:
    peer, replicas = row.peer, [shard.replica for shard in engine.shards]
    votes = sum(any(peer in half for half in replica.electorate.halves) for replica in replicas)
    return {
        "node": node_of(peer),
        "name": name_of(peer),
        "wants": row.wish if row.incarnation or row.wish == "gone" else "invited",
        "votes_in": votes,
        "learns_in": sum(peer in replica.electorate.learners for replica in replicas),
        "leads": [replica.shard for replica in replicas if replica.leader == peer],
        "is_to_lead": [shard for shard, pinned in sorted(engine.members.roster.pins.items()) if pinned == peer],
        "is_linked": peer == engine.members.node or engine.links.is_up(peer),
        "is_drained": row.is_drained,
        "is_away": peer in engine.members.roster.away,
        "address": row.address,
        "client_address": row.client_address,
        "release": row.release,
        "trouble": trouble,
    }


class Seen(msgspec.Struct, frozen=True):
    """What a node tells about `members`, for the others. A node of another release may know more fields, or fewer."""

    visitors: list[dict[str, Any]] = []  # the nodes that it did not let in: runtime/peers/visitors.py
    trouble: str = ""  # its own trouble


def with_seen(members: Membership, told: Mapping[str, Any]) -> Membership:
    """The members, with who knocks and is not let in, and with the troubles that the nodes in reach tell."""
    seen = {name: msgspec.json.decode(answer, type=Seen) for name, answer in told["nodes"].items()}
    rows: list[Member] = [
        {**row, "trouble": seen[row["name"]].trouble} if row["name"] in seen else row for row in members["members"]
    ]
    visitors = [visitor for each in seen.values() for visitor in each.visitors]
    found = {}
    for visitor in sorted(visitors, key=lambda each: each["version"] or 0):  # the roster's reason names a command
        if visitor["version"] in (None, members["version"]):
            node, host = visitor["node"], visitor["host"]
            found[node, host] = RefusedNode(node=node, host=host, reason=visitor["reason"])
    return {
        **members,
        "members": rows,
        "visitors": [found[key] for key in sorted(found)],
        "trouble": no_majority(members) or "",
    }


def being_replaced(members: Membership) -> set[int]:
    """The nodes that are in reach with a new disk, while their old one has not left all shards yet."""
    rows = members["members"]
    there = {row["node"] for row in rows if row["wants"] != "gone" and row["is_linked"]}
    return {row["node"] for row in rows if row["wants"] == "gone"} & there


def obstacle_of(members: Membership, given: Given) -> str | None:
    """Why a change that `edit_of` knows can't be made in this cluster now. `members`: as the asked node sees them."""
    if given.get("change") == "replace":
        for row in members["members"]:
            if row["node"] in given["nodes"] and row["is_linked"]:
                if row["name"] != str(row["node"]):
                    return (
                        f"node {row['node']} is in reach with a new disk, {row['name']}: nothing is left to replace. "
                        "To replace that disk too, stop the node first"
                    )
                return f"node {row['node']} is in reach, so its disk is not lost: stop the node first"
    if given.get("change") in ("remove", "demote"):
        voters = [row for row in members["members"] if row["wants"] == "voter"]
        left = [row for row in voters if row["node"] not in given["nodes"]]
        missing = [row["name"] for row in left if not row["is_linked"]]
        if len(left) < len(voters) and missing and 2 * len(missing) >= len(left):
            nodes = ", ".join(missing)
            return f"the rest would be no majority, as node {nodes} is out of reach: start it again or remove it first"
    if given.get("change") == "drain" and not given.get("end"):
        voters = [row for row in members["members"] if row["wants"] == "voter"]
        able = [row["node"] for row in voters if not row["is_drained"]]
        if able and set(able) <= set(given["nodes"]):
            ends = (f"run `riverbus drain {row['node']} --end` first" for row in voters if row["is_drained"])
            cure = next(ends, "add another node first, or promote a learner")
            return f"node {able[-1]} is the last one that may lead: {cure}"
    if int(given.get("shard", 0)) >= members["shards"]:
        last = members["shards"] - 1
        return f"there is no shard {given['shard']}: the cluster has {f'0 to {last}' if last else 'only 0'}"
    return None


def no_majority(members: Membership) -> str | None:
    """Why no change is possible, if too many voters are out of the asked node's reach."""
    if not members["lacks"]:
        return None
    return (
        f"too many voters are out of this node's reach: node {', '.join(members['lacks'])}. Start them again, or if "
        "they run, mend the network between them. Only if their disks are lost for ever, stop the other nodes and use "
        "`riverbus salvage`"
    )


# --- what can be asked for --------------------------------------------------------------------------------------------


def edit_of(given: Given) -> Edit:
    """The change that a request names. Raises ValueError for what makes no sense."""
    change = str(given.get("change"))
    if change not in _CHANGES:
        raise ValueError(f"there is no change {change!r}; there are {', '.join(_CHANGES)}")
    return _CHANGES[change](given)


def _each(edit: Callable[[Roster, int, Given], Roster]) -> Callable[[Given], Edit]:
    """The change is made for all nodes that are named, or for none."""

    def edit_of_all(given: Given) -> Edit:
        nodes = given.get("nodes")
        if not isinstance(nodes, list) or not 0 < len(nodes) <= NODES_MAX or not all(map(is_number, nodes)):
            raise ValueError('name the nodes: {"nodes": [4, 5]}')

        def edit_all(roster: Roster) -> Roster:
            for node in nodes:
                roster = edit(roster, node, given)
            return roster

        return edit_all

    return edit_of_all


def _lead(given: Given) -> Edit:
    shard, node = str(given.get("shard")), given.get("node")
    if not shard.isdecimal() or not (node is None or is_number(node)):
        raise ValueError('name the node that is to lead: {"node": 3}, or null for the one that is preferred')
    return lambda roster: roster.pin(int(shard), node)


def is_number(value: object) -> bool:
    return isinstance(value, int) and not isinstance(value, bool)


_CHANGES: Mapping[str, Callable[[Given], Edit]] = {
    "add": _each(lambda roster, node, given: roster.invite(node, "learner" if given.get("learner") else "voter")),
    "remove": _each(lambda roster, node, _: roster.remove(node)),
    "replace": _each(lambda roster, node, _: roster.replace(node)),
    "promote": _each(lambda roster, node, _: roster.turn(node, "voter")),
    "demote": _each(lambda roster, node, _: roster.turn(node, "learner")),
    "drain": _each(lambda roster, node, given: roster.drain(node, is_drained=not given.get("end"))),
    "lead": _lead,
}
