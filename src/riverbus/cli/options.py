"""What the options of all commands share: TLS, files with secrets, and values with units.

Typer has no groups of options, but reads a command's options from its signature. So `with_options` extends that.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable
from functools import wraps
from inspect import Signature, signature
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypeVar

import typer

from riverbus.certificates import client_context
from riverbus.cli import output
from riverbus.text_files import read_text
from riverbus.units import parse_bytes, parse_duration, parse_seconds

R = TypeVar("R")


def with_options(group: Callable[..., object]) -> Callable[[Callable[..., R]], Callable[..., R]]:
    """A decorator that gives a command the parameters of `group` as further options, after its own.

    The command's first parameter is no option: it gets what `group` makes of them. A group may have a group in turn.
    """
    shared = signature(group, eval_str=True).parameters

    def decorate(command: Callable[..., R]) -> Callable[..., R]:
        @wraps(command, updated=())
        def with_group(**given: Any) -> R:
            made = group(**{name: given.pop(name) for name in shared})
            return command(made, **given)

        _, *own = signature(command, eval_str=True).parameters.values()
        vars(with_group)["__signature__"] = Signature([*own, *shared.values()])
        return with_group

    return decorate


class TlsFiles(NamedTuple):
    """The options --tls-ca, --tls-cert and --tls-key. Any of them turns TLS on."""

    ca: Path | None
    cert: Path | None
    key: Path | None

    def check(self) -> None:
        """Ends the command if the options don't go together."""
        if self.key is not None and self.cert is None:
            output.fail("--tls-key goes with --tls-cert", code=output.USAGE)

    def context(self) -> ssl.SSLContext | None:
        """Ends the command if one of the files is wrong."""
        self.check()
        with output.usage_errors("TLS: "):
            return client_context(*self) if any(self) else None


def tls_options(
    tls_ca: Annotated[Path | None, typer.Option(help="Use TLS, and trust the authorities in this file.")] = None,
    tls_cert: Annotated[
        Path | None, typer.Option(help="For nodes that ask for one: the certificate to show, and perhaps its key.")
    ] = None,
    tls_key: Annotated[Path | None, typer.Option(help="The key of --tls-cert, if it has a file of its own.")] = None,
) -> TlsFiles:
    return TlsFiles(tls_ca, tls_cert, tls_key)


def source_of(value: str, flag: str, *variables: str) -> str:
    """The name of the variable that has an option's value, or else its flag."""
    return next((name for name in variables if os.environ.get(name) == value), flag)


def secret_in(path: Path, flag: str) -> str:
    """The only line of a file with a token or a password. Ends the command if it can't be read, or has more."""
    try:
        lines = [line for line in read_text(path).split("\n") if line.strip()]
    except OSError as error:
        output.fail(f"{flag} {path}: {error.strerror}", code=output.USAGE)
    if len(lines) > 1:
        output.fail(f"{flag} {path}: has {len(lines)} lines, and should have one", code=output.USAGE)
    return "".join(lines)


def _parser(parse: Callable[[str], float]) -> Callable[[str], float]:
    """For `typer.Option(parser=...)`, which would drop the text of a ValueError."""

    def amount(text: str) -> float:
        try:
            value = parse(text)
        except ValueError as error:
            raise typer.BadParameter(str(error)) from None
        if not value >= 0:
            raise typer.BadParameter(f"{text} is not 0 or more")
        return value

    return amount


def _minutes(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return parse_duration(text) / 60_000


as_bytes = _parser(parse_bytes)
as_seconds = _parser(parse_seconds)
as_minutes = _parser(_minutes)
