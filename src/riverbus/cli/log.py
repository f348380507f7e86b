"""`riverbus log CHANNEL` prints a channel's history."""

from __future__ import annotations

from typing import Annotated

import typer

import riverbus
from riverbus.cli.client_options import DEADLINE_S, Json, Target, run, with_target
from riverbus.cli.messages import print_message


@with_target
def log(
    target: Target,
    channel: Annotated[str, typer.Argument(help="Channel to read.")],
    first: Annotated[str, typer.Option(metavar="ID", help="Begin with this id. `(ID` begins just after it.")] = "-",
    last: Annotated[str, typer.Option(metavar="ID", help="End with this id.")] = "+",
    limit: Annotated[int | None, typer.Option(min=1, help="Print at most this many messages.")] = None,
    reverse: Annotated[bool, typer.Option("--reverse", help="Print the newest first.")] = False,
    json: Json = False,
) -> None:
    """Print a channel's history, the oldest message first."""
    run(target, _print(target.url, channel, first, last, limit, reverse, json))


async def _print(url: str, channel: str, first: str, last: str, limit: int | None, reverse: bool, json: bool) -> None:
    async with riverbus.connect(url, deadline=DEADLINE_S) as bus:
        for message in await bus.history(channel, first, last, limit, reverse):
            print_message(message, json)
