"""The program `riverbus`: all its commands, --version, and the text of errors that a command lets through."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Iterator, Mapping
from functools import cache
from importlib import import_module
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

import riverbus
from riverbus.cli import output
from riverbus.messages import BusError

# The panels of --help in their order, and each command's module. That has a function of the command's name, or else
# its subcommands in NAME_commands.
_PANELS = {
    "Start": {"dev": "riverbus.cli.dev", "serve": "riverbus.cli.serve"},
    "Publish and read": dict.fromkeys(("pub", "sub", "log", "channels", "erase"), "riverbus.cli.messages"),
    "Serve browsers": {"app": "riverbus.cli.app_log", "token": "riverbus.cli.token", "outbox": "riverbus.cli.outbox"},
    "Monitor and debug": {
        "status": "riverbus.cli.status",
        "doctor": "riverbus.cli.status",
        "top": "riverbus.cli.top",
        "console": "riverbus.cli.top",
        "explain": "riverbus.cli.explain",
        "trace": "riverbus.cli.trace",
    },
    "Run in production": {
        "init": "riverbus.cli.init",
        "config": "riverbus.cli.config",
        "edge": "riverbus.cli.serve",
        "backup": "riverbus.cli.backup",
        "restore": "riverbus.cli.backup",
        "salvage": "riverbus.cli.backup",
        "promote": "riverbus.cli.promote",
    },
    "Change a cluster": dict.fromkeys(("member", "drain", "transfer", "upgrade"), "riverbus.cli.changes"),
    "Migrate, measure and test": {
        "copy": "riverbus.cli.copy",
        "bridge": "riverbus.cli.bridge",
        "bench": "riverbus.cli.bench",
        "conformance": "riverbus.cli.checks",
        "sim": "riverbus.cli.sim",
        "fuzz": "riverbus.cli.checks",
    },
}
_HELP_FLAGS = ["-h", "--help"]
_PANEL_OF = {name: panel for panel, names in _PANELS.items() for name in names}


def _show_flags_without_value(command: Any) -> None:
    """Removes the `<bool>` that Typer's help shows after each flag. It is misleading: `--json true` is an error."""
    for parameter in command.get_params(typer.Context(command, help_option_names=_HELP_FLAGS)):
        if getattr(parameter, "is_flag", False):
            parameter.metavar = ""


@cache
def _load_command(name: str) -> object:
    """Imports a command's module, and builds its parser. Raises KeyError if there is no such command."""
    panel = _PANEL_OF[name]
    module = import_module(_PANELS[panel][name])
    definition = getattr(module, f"{name}_commands", None) or getattr(module, name)
    holder = typer.Typer()
    if isinstance(definition, typer.Typer):
        holder.add_typer(definition, name=name, rich_help_panel=panel)
    else:
        holder.command(rich_help_panel=panel)(definition)
    command = typer.main.get_group(holder).commands[name]
    for each in (command, *getattr(command, "commands", {}).values()):
        _show_flags_without_value(each)
    return command


class _Commands(Mapping[str, object]):
    """The commands by name. Each is loaded when it is looked up, so that none pays for the imports of the others."""

    def __getitem__(self, name: str) -> object:
        return _load_command(name)

    def __iter__(self) -> Iterator[str]:
        return iter(_PANEL_OF)

    def __len__(self) -> int:
        return len(_PANEL_OF)


class _Program(TyperGroup):
    def __init__(self, **settings: Any) -> None:
        settings["commands"] = _Commands()
        super().__init__(**settings)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        _show_flags_without_value(self)  # Typer adds the completion flags after __init__
        super().format_help(ctx, formatter)


app = typer.Typer(
    cls=_Program,
    help="A replicated message bus for programs and browsers. It works with unmodified Redis and Pusher "
    "clients.\n\nTo try it, start three nodes with `riverbus dev`. Then run `riverbus sub chat` and `riverbus pub "
    "chat hello`.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": _HELP_FLAGS},
)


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
    if os.getpid() == 1:  # a container's first process gets no signal for which it has no handler
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    try:
        app()
    except (BusError, OSError, ValueError) as error:
        output.complain(error.reason if isinstance(error, BusError) else output.reason(error))
        sys.exit(output.FAILED)
