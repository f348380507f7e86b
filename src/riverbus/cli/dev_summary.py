"""Prints what `riverbus dev` says once its cluster runs: a table on a terminal, plain lines in a pipe.

A reader can copy each suggested command into any terminal as it is.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import NamedTuple

from rich.console import Group
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from riverbus.cli import output
from riverbus.quoting import shell_word


class Row(NamedTuple):
    """One node."""

    id: int
    redis: str  # URL
    metrics: str  # URL
    process: int
    shards: str  # those that the node leads
    log: Path


class EdgeRow(NamedTuple):
    id: int
    redis: str  # URL
    http: str  # URL
    metrics: str  # URL
    process: int
    log: Path


def program() -> str:
    """How to call `riverbus` from another terminal, where the virtual environment may not be active."""
    here = Path(sys.executable).with_name("riverbus")
    found = shutil.which("riverbus")
    if found is not None and here.exists() and Path(found) != here and os.path.samefile(found, here):
        return "riverbus"  # the PATH has a link to it
    return shell_word(str(here)) if here.exists() else f"{shell_word(sys.executable)} -m riverbus.cli"


def suggestions(rows: list[Row], admin: str) -> list[tuple[str, str]]:
    """Pairs of what a command does, and the command."""
    name, first = program(), rows[0].redis
    everywhere = ",".join([first, *(row.redis.partition("://")[2] for row in rows[1:])])
    found = [
        ("follow a channel, whichever node dies", f"{name} sub chat --url {everywhere}"),
        ("publish to it; the answer is the message's id", f"{name} pub chat hello --url {everywhere}"),
        ("read its history", f"{name} log chat --url {first}"),
        ("see who leads what", f"{name} status --admin {admin}"),
        ("see what flows, and what is slow", f"{name} top --data {shell_word(str(rows[0].log.parent.absolute()))}"),
    ]
    if shutil.which("redis-cli"):
        port = rows[-1].redis.rpartition(":")[2]
        tls = "--tls " if first.startswith("rediss") else ""
        answer = "the same with Redis' own client; the answer is the number of subscribers"
        found.insert(2, (answer, f"redis-cli {tls}-p {port} publish chat hello"))
    return found


def show(rows: list[Row], edges: list[EdgeRow], admin: str, revive_s: float, chat: str, console_url: str) -> None:
    commands = suggestions(rows, admin)
    if not output.is_terminal():
        for row in rows:
            output.say(
                f"node {row.id}: {row.redis}  {row.metrics}  process {row.process}  "
                f"leads shards {row.shards}  log {row.log}"
            )
        for edge in edges:
            output.say(
                f"edge {edge.id}: {edge.redis}  {edge.http}  {edge.metrics}  process {edge.process}  log {edge.log}"
            )
        if chat:
            output.say(f"chat  {chat}  open it twice")
        output.say(f"console  {console_url}  see the cluster, its channels and messages; kill nodes by a click")
        for shown, command in commands:
            output.say(f"try: {command}  # {shown}")
        output.say("ready")
        return
    table = Table(box=None, pad_edge=False, header_style="dim")
    for heading in ("node", "for Redis clients", "leads shards", "process"):
        table.add_column(heading, no_wrap=True)
    for row in rows:
        table.add_row(str(row.id), Text(row.redis, "bold"), row.shards, str(row.process))
    parts: list[Table | str] = [table, "", _edge_table(edges)] if edges else [table]
    console = output.console()
    title = f"Riverbus: {len(rows)} nodes on this machine, one bus" if len(rows) > 1 else "Riverbus: one node"
    console.print(Panel(Group(*parts), title=title, title_align="left", border_style="cyan", expand=False))
    if chat:
        console.print(Text.assemble(("\nchat", "bold"), "  ", (chat, "bold green"), "  open it twice"))
    console.print(Text.assemble(("console", "bold"), "  ", (console_url, "bold green")), soft_wrap=True)
    console.print("  see the cluster, its channels and messages; kill nodes by a click")
    console.print("\nIn another terminal:\n")
    for shown, command in commands:
        console.print(Text(f"  # {shown}", "dim"), soft_wrap=True)
        console.print(Text(f"  {command}", "bold green"), soft_wrap=True)
    console.print()
    if len(rows) > 2:
        console.print(
            "[bold]Now take a node away:[/] type its number here, and Enter. The others go on, and nothing is lost.",
            markup=True,
        )
    else:
        console.print("[bold]Kill a node:[/] type its number here, and Enter.", markup=True)
    if edges:
        console.print("The clients of an edge even stay connected. To kill an edge, type e1.")
    console.print(f"It comes back after {revive_s:g} s, or when you type its number again. Ctrl-C stops everything;")
    console.print(f"the data stays in {rows[0].log.parent}, the logs too.\n", soft_wrap=True)


def _edge_table(edges: list[EdgeRow]) -> Table:
    table = Table(box=None, pad_edge=False, header_style="dim")
    for heading in ("edge", "for Redis clients", "for browsers", "process"):
        table.add_column(heading, no_wrap=True)
    for edge in edges:
        table.add_row(f"e{edge.id}", Text(edge.redis, "bold"), edge.http, str(edge.process))
    return table
