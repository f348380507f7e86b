"""`riverbus conformance URL` asks any server what clients of Redis' pub/sub and streams, or of Pusher, rely on.

The exit code is 0 if all holds that the server has, 1 if something differs, and 2 if it can't be asked.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Annotated

import typer
from rich.table import Table
from rich.text import Text

from riverbus.cli import output
from riverbus.cli.options import Json, Login, with_login
from riverbus.client.address import parse_url

if TYPE_CHECKING:
    from riverbus.conformance.verdicts import Result

_COLOURS = {"holds": "green", "differs": "bold red", "not supported": "yellow", "not checked": "dim"}
_WIDTH = 17


@with_login
def conformance(
    login: Login,
    url: Annotated[
        str,
        typer.Argument(help="redis://HOST:PORT[,HOST:PORT...], or for Pusher http://KEY:SECRET@HOST:PORT/apps/ID."),
    ],
    only: Annotated[
        list[str] | None,
        typer.Option(metavar="TEXT", help="Only checks with this in their group or name. May be repeated."),
    ] = None,
    configure: Annotated[
        bool, typer.Option("--configure", help="Turn keyspace events on for their checks, and back afterwards.")
    ] = False,
    strict: Annotated[bool, typer.Option("--strict", help="What is not supported is a failure, too.")] = False,
    json: Json = False,
) -> None:
    """Ask a server whether it keeps what clients rely on. You may ask a live one: it only uses names of its own."""
    from riverbus.conformance.verdicts import Unreachable, Verdict

    target = login.at(url, "the URL", is_ours=False)
    counts: Counter[Verdict] = Counter()
    group = ""
    try:
        for result in _results(target.url, login, [each.lower() for each in only or []], configure):
            counts[result.verdict] += 1
            if json:
                output.print_json(result._asdict())
                continue
            if output.is_terminal() and result.group != group:
                group = result.group
                output.console().print(Text(f"\n{group}", "bold"))
            _print(result)
    except ValueError as error:
        output.fail(str(error), code=output.USAGE)
    except Unreachable as error:
        output.fail(target.explained(str(error)), code=output.USAGE)
    if not counts:
        output.fail("there is no such check", code=output.USAGE)
    output.errors.print("\n" * (not json) + ", ".join(f"{counts[each]} {each}" for each in Verdict if counts[each]))
    if counts[Verdict.DIFFERS] or (strict and counts[Verdict.NOT_SUPPORTED]):
        raise typer.Exit(output.FAILED)


def _results(url: str, login: Login, words: list[str], may_configure: bool) -> Iterator[Result]:
    """Raises ValueError for a URL that can't be read, and Unreachable."""

    def is_wanted(group: str, name: str) -> bool:
        return not words or any(word in f"{group} {name}".lower() for word in words)

    if url.startswith(("redis://", "rediss://")):
        from riverbus.conformance.redis.suite import check_redis

        return check_redis(parse_url(url), may_configure, is_wanted)
    from riverbus.conformance.pusher.promises import check_pusher
    from riverbus.conformance.pusher.site import site_of

    if login.user or login.password or login.password_file:
        raise ValueError("a Pusher server has no users: write the app's KEY:SECRET@ before the host")
    return check_pusher(site_of(url, login.tls_files.context()), is_wanted)


def _print(result: Result) -> None:
    if not output.is_terminal():
        output.write_fields(result.verdict, result.group, result.name, result.seen)
        return
    line = Table.grid()
    line.add_column(width=_WIDTH)
    line.add_row(Text(f"  {result.verdict}", _COLOURS[result.verdict]), Text(result.asks))
    if result.verdict != "holds":
        line.add_row("", Text(result.seen, "dim"))
    output.console().print(line)
