"""The commands and options of the program `riverbus`, from their definitions."""

from __future__ import annotations

import inspect
from collections.abc import Iterator
from enum import Enum
from typing import Any

from typer.main import get_command

from riverbus.cli.main import app
from tools.reference.markdown import code, table

_HEAD = """# Command line

This page lists every `riverbus` command with its arguments and options. `riverbus COMMAND --help` prints the same text.
An option that is shown without a value, such as `--json`, is a flag and takes no value."""


def page() -> str:
    return "\n\n".join([_HEAD, *_command("riverbus", get_command(app))])


def _command(name: str, command: Any) -> Iterator[str]:
    yield f"## {name}"
    yield from (inspect.cleandoc(text) for text in (command.help, command.epilog) if text)
    if rows := [_parameter(each) for each in command.params if not each.hidden]:
        yield table(("argument or option", "default", "meaning"), rows)
    for word, subcommand in getattr(command, "commands", {}).items():
        if not subcommand.hidden:
            yield from _command(f"{name} {word}", subcommand)


def _parameter(parameter: Any) -> tuple[str, str, str]:
    value = parameter.metavar or parameter.name.upper()
    if parameter.param_type_name == "argument":
        usage = value
    else:
        usage = ", ".join([*parameter.opts, *parameter.secondary_opts]) + ("" if parameter.is_flag else f" {value}")
    names = [parameter.envvar] if isinstance(parameter.envvar, str) else parameter.envvar
    variable = f" Environment: {', '.join(map(code, names))}." if names else ""
    return code(usage), _default(parameter), (parameter.help or "") + variable


def _default(parameter: Any) -> str:
    if parameter.required:
        return "required"
    if isinstance(parameter.show_default, str):
        return parameter.show_default
    default = parameter.default
    if default is None or default is False or not parameter.show_default:
        return ""
    return code(str(default.value if isinstance(default, Enum) else default))
