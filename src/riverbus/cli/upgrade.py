"""`riverbus upgrade ...`: how far a rolling upgrade is, and its last step, after which there is no way back."""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

import typer

from riverbus.cli import output
from riverbus.cli.admin_client import Cluster, Wait, end_with, node_numbers, with_cluster
from riverbus.runtime.admin.answers import Upgrade


class Step(StrEnum):
    STATUS = "status"
    FINALIZE = "finalize"


@with_cluster
def upgrade(
    cluster: Cluster,
    step: Annotated[Step, typer.Argument(metavar="status|finalize", case_sensitive=False, show_default=False)],
    without: Annotated[
        list[str] | None,
        typer.Option(metavar="NODE", help="With finalize: a node that is down, and may stay so."),
    ] = None,
    wait: Wait = "10m",
    json: Annotated[bool, typer.Option("--json", help="Print the state of the upgrade as JSON.")] = False,
) -> None:
    """Show which releases the nodes run, or finish an upgrade.

    finalize: use what only the new release has. All nodes must run it, and none can go back to the old one any more.
    """
    if without and step is Step.STATUS:
        output.fail("--without goes with finalize", code=output.USAGE)
    if step is Step.STATUS:
        _show(cluster.ask("GET", "/upgrade", Upgrade), json)
        return
    given = {"without": node_numbers(without or [])}
    found, left = cluster.change("/upgrade", Upgrade, given, wait, "/upgrade", _progress)
    _show(found, json)
    end_with(left, "upgrade status")


def _progress(found: Upgrade) -> str:
    is_done = found["shards_done"] == found["shards"]
    return "" if is_done else f"{found['shards_done']} of {found['shards']} shards have followed"


def _show(found: Upgrade, json: bool) -> None:
    if json:
        output.print_json(found)
        return
    table = output.table("node", "release", "levels", "link")
    for row in found["members"]:
        levels = "-".join(map(str, sorted(set(row["levels"]))))
        table.add_row(row["name"], row["release"] or "older", levels, "up" if row["is_linked"] else "down")
    output.console().print(table)
    output.say(f"level in force: {found['level']}", f"next: {found['next']}")
