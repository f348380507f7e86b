"""The program `riverbus`: all its commands, --version, and the text of errors that a command lets through."""

from __future__ import annotations

import sys
from typing import Annotated

import typer

import riverbus
from riverbus.cli import app_log, output
from riverbus.cli.apps import app_commands
from riverbus.cli.backup import backup_commands, restore, salvage
from riverbus.cli.bench import bench
from riverbus.cli.bridge import bridge
from riverbus.cli.changes import drain, member, transfer, upgrade
from riverbus.cli.checks import conformance, fuzz
from riverbus.cli.config import config_commands
from riverbus.cli.dev import dev
from riverbus.cli.explain import explain
from riverbus.cli.init import init
from riverbus.cli.messages import channels, erase, log, pub, sub
from riverbus.cli.serve import edge, serve
from riverbus.cli.sim import sim
from riverbus.cli.status import doctor, status
from riverbus.cli.token import token
from riverbus.cli.top import console, top
from riverbus.cli.trace import trace
from riverbus.messages import BusError

_PANELS = {  # the panels of --help
    "Run a node": (serve, edge, dev, init),
    "Publish and read": (pub, sub, log, channels, erase, token),
    "See what happens": (status, doctor, top, console, explain, trace),
    "Change a cluster": (member, drain, transfer, upgrade, restore, salvage),
    "Move, measure and test": (bridge, bench, conformance, sim, fuzz),
}

app = typer.Typer(
    help="Riverbus: a message bus that loses no messages, for Redis clients as they are.",
    epilog="Start one node with `riverbus serve`, or three with `riverbus dev`. Then try `riverbus sub chat` and "
    "`riverbus pub chat hello`.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)
for panel, commands in _PANELS.items():
    for command in commands:
        app.command(rich_help_panel=panel)(command)
app.add_typer(config_commands, name="config", rich_help_panel="Run a node")
app_commands.command()(app_log.log)
app.add_typer(app_commands, name="app", rich_help_panel="Change a cluster")
app.add_typer(backup_commands, name="backup", rich_help_panel="Change a cluster")


def _print_version(wanted: bool) -> None:
    if wanted:
        output.say(f"riverbus {riverbus.__version__}")
        raise typer.Exit


@app.callback()
def common(
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Print the version and exit.")
    ] = False,
) -> None:
    pass


def main() -> None:
    """The console script."""
    try:
        app()
    except (BusError, OSError, ValueError) as error:
        output.complain(error.reason if isinstance(error, BusError) else output.reason(error))
        sys.exit(output.FAILED)
