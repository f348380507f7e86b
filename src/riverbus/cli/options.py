"""What the options of all commands share: groups of options, TLS, files with secrets, and values with units."""

from __future__ import annotations

import functools
import inspect
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, NamedTuple, TypeVar

import typer

from riverbus.certificates import client_context
from riverbus.cli import output
from riverbus.text_files import read_text
from riverbus.units import parse_bytes, parse_duration, parse_seconds

T = TypeVar("T")

TlsCa = Annotated[Path | None, typer.Option(help="Use TLS, and trust the authorities in this file.")]
TlsCert = Annotated[
    Path | None, typer.Option(help="For nodes that ask for one: the certificate to show, and perhaps its key.")
]
TlsKey = Annotated[Path | None, typer.Option(help="The key of --tls-cert, if it has a file of its own.")]


def with_options(group: Callable[..., object]) -> Callable[[Callable[..., T]], Callable[..., T]]:
    """Gives a command, or another group, the parameters of `group` as options. Its first argument is their result."""
    options = inspect.signature(group, eval_str=True).parameters

    def decorate(command: Callable[..., T]) -> Callable[..., T]:
        _, *own = inspect.signature(command, eval_str=True).parameters.values()

        @functools.wraps(command, updated=())
        def run(**given: Any) -> T:
            first = group(**{name: given.pop(name) for name in options})
            return command(first, **given)

        run.__signature__ = inspect.Signature([*own, *options.values()])  # type: ignore[attr-defined]  # typer reads it
        return run

    return decorate


class TlsFiles(NamedTuple):
    """The options --tls-ca, --tls-cert and --tls-key. Any of them turns TLS on."""

    ca: Path | None
    cert: Path | None
    key: Path | None

    def context(self) -> ssl.SSLContext | None:
        """Ends the command if one of the files is wrong."""
        with output.usage_errors("TLS: "):
            return client_context(*self) if any(self) else None


def tls_options(tls_ca: TlsCa = None, tls_cert: TlsCert = None, tls_key: TlsKey = None) -> TlsFiles:
    if tls_key is not None and tls_cert is None:
        output.fail("--tls-key goes with --tls-cert", code=output.USAGE)
    return TlsFiles(tls_ca, tls_cert, tls_key)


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
