"""`riverbus member`, `transfer`, `drain` and `upgrade`: who belongs to the cluster, who leads, and at which level.

A command has happened when a node has answered. Then it waits until all shards have followed, and shows how far they
are. If it does not wait so long, the shards go on by themselves. After an upgrade's last step there is no way back.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum
from functools import partial
from typing import Annotated

import typer

from riverbus.cli import output
from riverbus.cli.admin_client import Cluster, with_cluster
from riverbus.quoting import echoed
from riverbus.runtime.admin.answers import MemberAnswer, MembersAnswer, RefusedNode, Upgrade

_COLUMNS = ("node", "wants", "shards", "leads", "link", "address", "release")

Wait = Annotated[
    str, typer.Option(metavar="TIME", help="How long to wait for the change to complete. Use 0s to return immediately.")
]
Json = Annotated[bool, typer.Option("--json", help="Print the members as JSON.")]


class Change(StrEnum):
    LIST = "list"
    ADD = "add"
    REMOVE = "remove"
    REPLACE = "replace"
    PROMOTE = "promote"
    DEMOTE = "demote"


@with_cluster
def member(
    cluster: Cluster,
    change: Annotated[
        Change,
        typer.Argument(
            metavar="list|add|remove|replace|promote|demote",
            case_sensitive=False,
            show_default=False,
            help="Action to perform.",
        ),
    ],
    nodes: Annotated[
        list[str] | None, typer.Argument(metavar="NODE...", show_default=False, help="IDs of the nodes.")
    ] = None,
    learner: Annotated[
        bool,
        typer.Option(
            "--learner", help="With `add`, make the new nodes learners, which replicate data but do not vote."
        ),
    ] = False,
    wait: Wait = "10m",
    json: Json = False,
) -> None:
    """List or change the members of the cluster.

    - list: show the members and any problems with them
    - add: invite nodes, which you then start with --join and an empty data directory
    - remove: remove nodes, whether they are running or not
    - replace: readmit nodes that lost their disks, with empty data directories
    - promote, demote: make nodes voters, or learners that replicate data but do not vote

    You can safely repeat these commands, but repeat `replace` only while the node is running.

    If you repeat `replace` while the node is stopped, its new disk is treated as lost too.
    """
    if change is Change.LIST and nodes:
        output.fail(f"`riverbus member list` must have no further arguments, got {echoed(nodes)}", code=output.USAGE)
    if learner and change is not Change.ADD:
        output.fail(
            f"--learner must come with add, got {change}: to make a member a learner, run `riverbus member demote 4`",
            code=output.USAGE,
        )
    if change is Change.LIST:
        _show(cluster.ask("GET", "/members", MembersAnswer), json)
        return
    if not nodes:
        output.fail(f"at least one node must be given, as in: riverbus member {change} 4", code=output.USAGE)
    numbers = _node_numbers(nodes)
    given = {"nodes": numbers, "learner": learner} if change is Change.ADD else {"nodes": numbers}
    found, left = cluster.change(
        f"/members/{change}", MembersAnswer, given, wait, "/members", partial(_progress, numbers)
    )
    _show(found, json)
    roles = [member["wants"] for member in found["members"]]
    if (voters := roles.count("voter")) % 2 == 0 and "invited" not in roles:
        spare = voters // 2 - 1
        output.errors.print(f"{voters} voters tolerate the loss of {spare} nodes, as a cluster of {voters - 1} does")
    _end_with(left, "member list")


def _show(found: MembersAnswer, json: bool) -> None:
    if json:
        output.print_json(found)
        return
    rows = []
    for member in found["members"]:
        there = member["votes_in"] if member["wants"] == "voter" else member["learns_in"]
        states = [name for name, is_so in (("drained", member["is_drained"]), ("away", member["is_away"])) if is_so]
        leads = ",".join(map(str, member["leads"]))
        link = "up" if member["is_linked"] else "down"
        cells = (member["name"], " ".join([member["wants"], *states]), f"{there}/{found['shards']}", leads, link)
        rows.append((*cells, member["address"], member["release"]))
    output.print_table(_COLUMNS, rows)
    for member in found["members"]:
        for shard in member["is_to_lead"]:
            output.say(
                f"node {member['name']} is the preferred leader of shard {shard}: to undo, run `riverbus transfer "
                f"{shard} auto`"
            )
        if "lag_s" in member:
            output.say(f"node {member['name']} lags by at most {member['lag_s']:.2f} s")
        if member["wants"] == "invited":
            output.say(f"node {member['name']} is invited: to cancel, run `riverbus member remove {member['node']}`")
    visitors = found.get("visitors", [])
    for member in found["members"]:
        if (
            member["trouble"]
            and member["wants"] != "gone"
            and all(member["node"] != visitor["node"] for visitor in visitors)
        ):
            output.say(f"node {member['name']}: {member['trouble']}")
    for visitor in visitors:
        output.say(_refused(visitor))
    if found["is_removed"]:
        output.say("the queried node is no longer a member: query another node for the current membership")
    if found.get("trouble"):
        output.say(f"no majority: {found['trouble']}")


def _refused(visitor: RefusedNode) -> str:
    who = f"node {visitor['node']}" if visitor["node"] else "an unknown node"
    return f"{who} tried to join from {visitor['host']} and was rejected: {visitor['reason']}"


def _progress(asked: Sequence[int], found: MembersAnswer) -> str:
    """What is left to do, for the nodes that a command has named."""
    invited = {
        member["node"]: member["name"]
        for member in found["members"]
        if member["wants"] == "invited" and member["node"] in asked
    }
    if invited:
        refused = [_refused(each) for each in found.get("visitors", []) if each["node"] in (0, *invited)]
        waits = f"waiting for node {', '.join(invited.values())} to start with an empty directory"
        return "; ".join([waits, *refused])
    if not (following := _following(found)):
        return ""
    listed = [] if found["is_removed"] else found["members"]  # all others leave a node that was removed
    troubles = [f"; node {member['name']}: {_trouble(member)}" for member in listed if _trouble(member)]
    return following + "".join(troubles)


def _trouble(member: MemberAnswer) -> str:
    """The trouble with a node, if the node is meant to stay."""
    if member["wants"] == "gone":
        return ""
    return member["trouble"] or ("" if member["is_linked"] else "no link")


@with_cluster
def drain(
    cluster: Cluster,
    name: Annotated[str, typer.Argument(metavar="NODE", show_default=False, help="ID of the node.")],
    end: Annotated[bool, typer.Option("--end", help="End the drain, so that the node can lead shards again.")] = False,
    wait: Wait = "10m",
    json: Json = False,
) -> None:
    """Move all shard leadership off a node, for maintenance. The node remains a member and keeps serving clients."""
    numbers = _node_numbers([name])
    if len(numbers) != 1:
        output.fail(f"`riverbus drain` must be given exactly one node, got {echoed(name)}", code=output.USAGE)
    [node] = numbers

    def progress(found: MembersAnswer) -> str:
        led = [shard for member in found["members"] if member["node"] == node for shard in member["leads"]]
        return "" if end or not led else f"node {node} still leads shard {', '.join(map(str, led))}"

    found, left = cluster.change(
        "/members/drain", MembersAnswer, {"nodes": [node], "end": end}, wait, "/members", progress
    )
    _show(found, json)
    _end_with(left, "member list")


@with_cluster
def transfer(
    cluster: Cluster,
    shard: Annotated[int, typer.Argument(min=0, show_default=False, help="Number of the shard, starting at 0.")],
    node: Annotated[
        str, typer.Argument(metavar="NODE|auto", show_default=False, help="ID of the new leader, or `auto`.")
    ],
    wait: Wait = "10m",
    json: Json = False,
) -> None:
    """Transfer the leadership of a shard to a node, or pass `auto` to let the cluster choose again."""
    if node.lower() != "auto" and not node.isdecimal():
        output.fail(f"the node must be a number or auto, got {echoed(node)}", code=output.USAGE)
    wanted = None if node.lower() == "auto" else int(node)

    def progress(found: MembersAnswer) -> str:
        if wanted is None or any(member["node"] == wanted and shard in member["leads"] for member in found["members"]):
            return ""
        troubles = [
            f": {_trouble(member)}" for member in found["members"] if member["node"] == wanted and _trouble(member)
        ]
        return f"node {wanted} does not lead shard {shard} yet{''.join(troubles)}"

    found, left = cluster.change(f"/shards/{shard}/leader", MembersAnswer, {"node": wanted}, wait, "/members", progress)
    _show(found, json)
    _end_with(left, "member list")


class Step(StrEnum):
    STATUS = "status"
    FINALIZE = "finalize"


@with_cluster
def upgrade(
    cluster: Cluster,
    step: Annotated[
        Step,
        typer.Argument(metavar="status|finalize", case_sensitive=False, show_default=False, help="Action to perform."),
    ],
    without: Annotated[
        list[str] | None,
        typer.Option(
            metavar="NODE", help="With `finalize`, proceed without this node, which is down and may stay down."
        ),
    ] = None,
    wait: Wait = "10m",
    json: Annotated[bool, typer.Option("--json", help="Print the state of the upgrade as JSON.")] = False,
) -> None:
    """Show which releases the nodes run, or finalize an upgrade.

    `finalize` enables the new release's features. All nodes must run that release, and you can no longer roll back.
    """
    if without and step is Step.STATUS:
        output.fail("--without must come with finalize, got status", code=output.USAGE)
    if step is Step.STATUS:
        _show_upgrade(cluster.ask("GET", "/upgrade", Upgrade), json)
        return
    given = {"without": _node_numbers(without or [])}
    found, left = cluster.change("/upgrade", Upgrade, given, wait, "/upgrade", _following)
    _show_upgrade(found, json)
    _end_with(left, "upgrade status")


def _following(found: MembersAnswer | Upgrade) -> str:
    is_done = found["shards_done"] == found["shards"]
    return "" if is_done else f"{found['shards_done']} of {found['shards']} shards have applied the change"


def _show_upgrade(found: Upgrade, json: bool) -> None:
    if json:
        output.print_json(found)
        return
    rows = []
    for row in found["members"]:
        levels = "-".join(map(str, sorted(set(row["levels"]))))
        rows.append((row["name"], row["release"] or "older", levels, "up" if row["is_linked"] else "down"))
    output.print_table(("node", "release", "levels", "link"), rows)
    output.say(f"level in force: {found['level']}")
    if features := found.get("waits_for_finalize"):
        output.say("unavailable until finalize:", *(f"  {feature}" for feature in features))
    output.say(f"next: {found['next']}")


def _node_numbers(words: Sequence[str]) -> list[int]:
    """Parses the numbers of nodes, with spaces or commas between them. Ends the command if one is no number."""
    found = []
    for word in filter(None, ",".join(words).split(",")):
        node, _, disk = word.partition(".")
        if not word.isdecimal() or not word.isascii():
            is_disk = f"{node}{disk}".isdecimal() and disk
            hint = f"this names a disk of node {node}: use {node}" if is_disk else "list the nodes like this: 2 3"
            output.fail(f"a node must be a number, got {echoed(word)}; {hint}", code=output.USAGE)
        found.append(int(word))
    return found


def _end_with(left: str, command: str) -> None:
    """End a command whose change has happened. `left`: what the cluster still has to do, which `command` shows."""
    if left:
        output.errors.print(f"{left}: the change continues in the background; `riverbus {command}` shows its progress")
        raise typer.Exit(output.GOES_ON)
