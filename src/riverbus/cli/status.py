"""`riverbus status` shows the state of nodes: their shards, their peers, and whether they are ready.

`riverbus doctor` judges it: it names what is wrong with a cluster, what that does, and what mends it.
"""

from __future__ import annotations

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import msgspec
import typer
from rich.console import Group
from rich.filesize import decimal
from rich.padding import Padding
from rich.panel import Panel
from rich.text import Text

from riverbus.cli import output
from riverbus.cli.admin_client import (
    Cluster,
    Credentials,
    Endpoint,
    NoAnswer,
    ask,
    shaped,
    with_cluster,
    with_credentials,
)
from riverbus.cli.dev_record import running_dev
from riverbus.core.model.membership import name_of
from riverbus.core.model.status import GatewayStatus, ShardStatus, Status
from riverbus.runtime.config.units import format_bytes

if TYPE_CHECKING:
    from riverbus.console.doctor import Examined, Finding

ADMIN_DEFAULT = "127.0.0.1:9601"
_COLUMNS = ("shard", "role", "leader", "term", "commit", "applied", "channels", "messages", "bytes")
HEALTHY, WARNINGS, BROKEN = 0, 1, 2
_INDENT = (0, 0, 0, 2)
_MARKS = {"broken": ("✗", "bold red"), "warning": ("!", "bold yellow"), "note": ("·", "bold")}


@with_credentials
def status(
    credentials: Credentials,
    admin: Annotated[
        str | None,
        typer.Option(
            envvar="RIVERBUS_ADMIN_LISTEN",
            metavar="HOST:PORT,...",
            help=f"Admin addresses of the nodes to query. Defaults to a running `riverbus dev`, or {ADMIN_DEFAULT}.",
        ),
    ] = None,
    data: Annotated[
        Path | None,
        typer.Option(
            envvar="RIVERBUS_NODE_DATA", help="Query the node that uses this data directory, instead of using --admin."
        ),
    ] = None,
    json: Annotated[
        bool, typer.Option("--json", help="Print JSON: an object for one node, or an array for several nodes.")
    ] = False,
) -> None:
    """Show whether nodes are ready, which node leads each shard, and the progress of each replica.

    If you query several nodes and one does not respond, the others are still shown and the exit code is 1.
    """
    asks_sockets = admin is None and (data is not None or running_dev() is not None)
    if asks_sockets:
        cluster = Cluster(credentials, data)
    else:
        cluster = Cluster(credentials, admin=admin or ADMIN_DEFAULT)
    found = [_status_of(cluster, endpoint) for endpoint in cluster.endpoints]
    problems = [state["error"] for state in found if "error" in state]
    if json and not (problems and len(found) == 1):
        output.print_json(found[0] if len(found) == 1 else found)
    else:
        for endpoint, state in zip(cluster.endpoints, found, strict=True):
            if "error" in state:
                continue
            node = shaped(state, Status)
            if output.is_terminal():
                output.console().print(_panel(endpoint, node))
            else:
                _print_lines(node)
    if problems:
        output.fail(*problems)


def _status_of(cluster: Cluster, address: Endpoint) -> dict[str, Any]:
    """The node's state, or only its address and an `error`."""
    try:
        code, state = ask(address, "/status", cluster.token, cluster.tls)
        ready = ask(address, "/readyz", None, cluster.tls)[1]
    except OSError as error:
        return {"admin": str(address), "error": f"no node answers at {address}: {output.reason(error)}"}
    if code == 401:
        state = cluster.reasons_of(code, state)[0]
    if code != 200 or not isinstance(state, dict) or not isinstance(ready, dict):
        return {"admin": str(address), "error": f"{address} answers {code}: {state}"}
    try:
        shaped(state, Status)
    except msgspec.ValidationError as error:
        return {"admin": str(address), "error": f"{address} answers with no node's status: {error}"}
    return {**state, "admin": str(address), "reasons": ready.get("reasons", [])}


def _panel(address: Endpoint, node: Status) -> Panel:
    lines = [Text("ready", style="green") if node.ready else Text("not ready", style="bold red")]
    lines += [Text(f"  {reason}", style="red") for reason in node.reasons]
    lines += [Text(f"  {warning}", style="yellow") for warning in node.warnings]
    clients = node.all_sessions.connected + node.all_sessions.browsers
    if node.is_gateway:
        lines.append(Text(f"home: {f'node {name_of(node.home)}' if node.has_home else 'none'}; clients: {clients}"))
    elif node.voters:  # a node that starts may not know them yet
        lines.append(Text(f"reachable nodes: {1 + len(node.peers_up)} of {len(node.voters)}; clients: {clients}"))
    lines += map(_gateway, node.gateways.linked)
    if (history := node.history).channels:
        stored, budget, files = map(decimal, (history.stored_bytes, history.stored_bytes_max, history.file_bytes))
        lines.append(Text(f"history on disk: {stored} of {budget}; file size: {files}"))
    table = output.table(*_COLUMNS, right=set(_COLUMNS) - {"role"})
    for shard in node.shards:
        table.add_row(*_cells(shard)[:-1], format_bytes(shard.bytes), style="bold" if shard.is_leader else None)
    title = f"{'edge' if node.is_gateway else f'node {name_of(node.node)}'} at {address}"
    return Panel(Group(*lines, *([table] if node.shards else [])), title=Text(title), title_align="left")


def _gateway(gateway: GatewayStatus) -> Text:
    figures = f"clients: {gateway.clients + gateway.browsers}; watched names: {gateway.watched}"
    text = Text(f"  {output.printable_name(gateway.title)}: {figures}")
    return text.append(f"; {gateway.lag_s:.0f} s behind", "yellow") if gateway.is_lagging else text


def _cells(shard: ShardStatus) -> list[str]:
    return [name_of(shard.leader) if column == "leader" else str(getattr(shard, column)) for column in _COLUMNS]


def _print_lines(node: Status) -> None:
    """One line for each shard, with tabs between the fields, for cut and awk. The first field is the node's id."""
    name = name_of(node.node)
    for shard in node.shards:
        output.write_fields(name, *_cells(shard))
    if not node.ready:
        output.errors.print(f"node {name} is not ready: {'; '.join(node.reasons)}")
    for warning in node.warnings:
        output.errors.print(f"node {name}: {warning}")


@with_cluster
def doctor(
    cluster: Cluster, json: Annotated[bool, typer.Option("--json", help="Print the findings as JSON.")] = False
) -> None:
    """Check all nodes and their machines, and report problems, the most severe first.

    The exit code is 0 if the cluster is healthy, 1 if it works but needs attention, and 2 if something is broken.
    """
    from riverbus.console.doctor import examined

    try:
        found = asyncio.run(examined(cluster.about, _cluster_ids(cluster)))
    except NoAnswer as error:
        output.fail(*error.args, code=BROKEN)
    if json:
        output.print_json(found)
    else:
        _show_findings(found)
    raise typer.Exit(exit_code(found.findings))


def _cluster_ids(cluster: Cluster) -> dict[str, str]:
    """Asks each of several endpoints for its cluster's id. A report can't show that: it covers one cluster."""
    if len(cluster.endpoints) == 1:
        return {}
    with ThreadPoolExecutor() as threads:
        states = threads.map(partial(_status_of, cluster), cluster.endpoints)
    return {state["admin"]: state["cluster_id"] for state in states if state.get("cluster_id")}


def exit_code(findings: list[Finding]) -> int:
    severities = {finding.severity for finding in findings}
    return BROKEN if "broken" in severities else WARNINGS if "warning" in severities else HEALTHY


def _printable(finding: Finding) -> Finding:
    """Returns a finding with its control characters escaped, because clients choose the names in it."""
    texts = map(output.printable_name, (finding.what, finding.effect, finding.cure))
    return type(finding)(finding.severity, finding.trouble, *texts)


def _show_findings(found: Examined) -> None:
    of_backups = [Text(output.printable_name(line)) for line in found.backups]
    findings = [_printable(finding) for finding in found.findings]
    if not output.is_terminal():
        for finding in findings:
            output.write_fields(finding.severity, finding.what, finding.effect, finding.cure)
        for line in of_backups:  # scripts take each line of standard output for a finding
            output.errors.print(line)
        return
    console = output.console()
    if not findings:
        count = len(found.nodes)
        console.print(f"all is well with {'the node' if count == 1 else f'all {count} nodes'}", style="green")
    for finding in findings:
        mark, style = _MARKS[finding.severity]
        console.print(Text(f"{mark} {finding.what}", style))
        console.print(Padding(Text(finding.effect), _INDENT))
        console.print(Text(f"  → {finding.cure}", "cyan"), soft_wrap=True)  # a command stays one line
    for line in of_backups:
        console.print(line)
