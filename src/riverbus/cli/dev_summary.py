"""Prints what `riverbus dev` says once its cluster runs: a table on a terminal, plain lines in a pipe.

A reader can copy each suggested command into any terminal as it is.
"""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import TYPE_CHECKING

from rich.console import Group
from rich.panel import Panel
from rich.table import Table
from rich.text import Text

from riverbus.cli import output
from riverbus.cli.dev_node import Node
from riverbus.quoting import shell_word

if TYPE_CHECKING:
    from riverbus.runtime.config.config import Config


def program() -> str:
    """How to call `riverbus` from another terminal, where the virtual environment may not be active."""
    here = Path(sys.executable).with_name("riverbus")
    found = shutil.which("riverbus")
    if found is not None and here.exists() and Path(found) != here and os.path.samefile(found, here):
        return "riverbus"  # the PATH has a link to it
    return shell_word(str(here)) if here.exists() else f"{shell_word(sys.executable)} -m riverbus.cli"


def suggestions(nodes: list[Node], scheme: str) -> list[tuple[str, str]]:
    """Pairs of what a command does, and the command."""
    name, first = program(), f"{scheme}://{nodes[0].resp}"
    everywhere = ",".join([first, *(str(node.resp) for node in nodes[1:])])
    found = [
        ("follow a channel, whichever node dies", f"{name} sub chat --url {everywhere}"),
        ("publish to it; the answer is the message's id", f"{name} pub chat hello --url {everywhere}"),
        ("read its history", f"{name} log chat --url {first}"),
        ("see who leads what", f"{name} status --admin {nodes[0].admin}"),
        ("see what flows, and what is slow", f"{name} top --data {shell_word(str(nodes[0].log.parent.absolute()))}"),
    ]
    if shutil.which("redis-cli"):
        tls = "--tls " if scheme == "rediss" else ""
        answer = "the same with Redis' own client; the answer is the number of subscribers"
        found.insert(2, (answer, f"redis-cli {tls}-p {nodes[-1].resp.port} publish chat hello"))
    return found


def show(members: list[Node], config: Config, revive_s: float, chat: str, console_url: str) -> None:
    nodes = [member for member in members if member.http is None]
    edges = [member for member in members if member.http is not None]
    shards = nodes[0].ask("/status")[1]["shards"]
    leads = {node.id: " ".join(str(each["shard"]) for each in shards if each["leader"] == node.id) for node in nodes}
    redis = "rediss" if config.tls.is_on else "redis"
    admin, http = ("https" if tls.is_on else "http" for tls in (config.admin.tls, config.http.tls))
    commands = suggestions(nodes, redis)
    if not output.is_terminal():
        for node in nodes:
            output.say(
                f"{node.name}: {redis}://{node.resp}  {admin}://{node.admin}/metrics  process {node.pid}  "
                f"leads shards {leads[node.id] or 'none'}  log {node.log}"
            )
        for edge in edges:
            output.say(
                f"{edge.name}: {redis}://{edge.resp}  {http}://{edge.http}  {admin}://{edge.admin}/metrics  "
                f"process {edge.pid}  log {edge.log}"
            )
        if chat:
            output.say(f"chat  {chat}  open it twice")
        output.say(f"console  {console_url}  see the cluster, its channels and messages; kill nodes by a click")
        for shown, command in commands:
            output.say(f"try: {command}  # {shown}")
        output.say("ready")
        return
    parts: list[Table | str] = [_table("node", redis, "leads shards", [(it, leads[it.id] or "none") for it in nodes])]
    if edges:
        parts += ["", _table("edge", redis, "for browsers", [(edge, f"{http}://{edge.http}") for edge in edges])]
    console = output.console()
    title = f"Riverbus: {len(nodes)} nodes on this machine, one bus" if len(nodes) > 1 else "Riverbus: one node"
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
    if len(nodes) > 2:
        console.print(
            "[bold]Now take a node away:[/] type its number here, and Enter. The others go on, and nothing is lost.",
            markup=True,
        )
    else:
        console.print("[bold]Kill a node:[/] type its number here, and Enter.", markup=True)
    if edges:
        console.print("The clients of an edge even stay connected. To kill an edge, type e1.")
    console.print(f"It comes back after {revive_s:g} s, or when you type its number again. Ctrl-C stops everything;")
    console.print(f"the data stays in {nodes[0].log.parent}, the logs too.\n", soft_wrap=True)


def _table(kind: str, scheme: str, title: str, rows: list[tuple[Node, str]]) -> Table:
    """Each row has a node or an edge, and its cell in the column `title`."""
    table = Table(box=None, pad_edge=False, header_style="dim")
    for heading in (kind, "for Redis clients", title, "process"):
        table.add_column(heading, no_wrap=True)
    for member, cell in rows:
        table.add_row(member.key, Text(f"{scheme}://{member.resp}", "bold"), cell, str(member.pid))
    return table
