"""`riverbus doctor` names what is wrong with a cluster, what that does, and what mends it."""

from __future__ import annotations

import asyncio
from typing import TYPE_CHECKING, Annotated

import typer
from rich.padding import Padding
from rich.text import Text

from riverbus.cli import output
from riverbus.cli.admin_client import Cluster, NoAnswer, with_cluster

if TYPE_CHECKING:
    from riverbus.console.doctor import Finding
    from riverbus.runtime.admin.checkup import Examined

HEALTHY, WARNINGS, BROKEN = 0, 1, 2
_INDENT = (0, 0, 0, 2)
_MARKS = {"broken": ("✗", "bold red"), "warning": ("!", "bold yellow"), "note": ("·", "bold")}


@with_cluster
def doctor(
    cluster: Cluster, json: Annotated[bool, typer.Option("--json", help="Print the findings as JSON.")] = False
) -> None:
    """Check all nodes and their machines, and name what is wrong, the worst first.

    The exit code is 0 for a healthy cluster, 1 for one that works and needs care, and 2 if something does not work.
    """
    from riverbus.runtime.admin.checkup import examined

    try:
        found = asyncio.run(examined(cluster.about))
    except NoAnswer as error:
        output.fail(*error.args, code=BROKEN)
    if json:
        output.print_json(found)
    else:
        _show(found)
    raise typer.Exit(exit_code(found.findings))


def exit_code(findings: list[Finding]) -> int:
    severities = {finding.severity for finding in findings}
    return BROKEN if "broken" in severities else WARNINGS if "warning" in severities else HEALTHY


def _printable(finding: Finding) -> Finding:
    """Clients choose the names in it, so these may have control characters."""
    texts = map(output.printable_name, (finding.what, finding.effect, finding.cure))
    return type(finding)(finding.severity, finding.trouble, *texts)


def _show(found: Examined) -> None:
    findings = [_printable(finding) for finding in found.findings]
    if not output.is_terminal():
        for finding in findings:
            output.write_fields(finding.severity, finding.what, finding.effect, finding.cure)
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
