"""`riverbus channels` lists channels; `riverbus erase` takes messages out of one, and off all disks."""

from __future__ import annotations

import asyncio
import time
from enum import StrEnum
from typing import Annotated, Any

import typer

import riverbus
from riverbus.cli import output
from riverbus.cli.admin_client import patience_of
from riverbus.cli.client_options import DEADLINE_S, Json, Target, run, with_target
from riverbus.client.values import id_from, name_from_bytes
from riverbus.quoting import shell_word
from riverbus.runtime.config.units import format_bytes

_FIGURES = ("messages", "bytes", "rate", "subscribers")
_POLL_S = 0.5
_SLOW_S = 10.0  # then something keeps a node from it


class Sort(StrEnum):
    NAME = "name"
    MESSAGES = "messages"
    BYTES = "bytes"
    RATE = "rate"
    SUBSCRIBERS = "subscribers"


@with_target
def channels(
    target: Target,
    pattern: Annotated[str, typer.Argument(help="Only channels that match, such as 'orders.*'.")] = "*",
    sort: Annotated[
        Sort, typer.Option(case_sensitive=False, help="What decides which channels come first.")
    ] = Sort.NAME,
    limit: Annotated[int, typer.Option(min=1, help="Print at most this many channels.")] = 100,
    json: Json = False,
) -> None:
    """Print the channels that have messages or subscribers.

    The rate is in messages a second since the oldest message that is kept.
    """
    run(target, _list(target.url, pattern, sort, limit, json))


async def _list(url: str, pattern: str, sort: Sort, limit: int, json: bool) -> None:
    async with riverbus.connect(url, deadline=DEADLINE_S) as bus:
        command = ["BUS.CHANNELS", "MATCH", pattern, "SORT", sort.value, "LIMIT", limit]
        replies = await bus.execute(*command, is_read=True)
    rows = [{name.decode(): value for name, value in reply.items()} for reply in replies]
    if output.is_terminal() and not json:
        output.print_table(("channel", *_FIGURES), map(_cells, rows), right=_FIGURES)
        return
    for row in rows:
        name, figures = name_from_bytes(row["name"]), {figure: row[figure] for figure in _FIGURES}
        if json:
            output.print_json(output.named("channel", name) | figures)
        else:
            output.write_fields(name, *figures.values())


def _cells(row: dict[str, Any]) -> list[str]:
    figures = [str(row["messages"]), format_bytes(row["bytes"]), f"{row['rate']:.1f}/s", str(row["subscribers"])]
    return [output.printable(row["name"]), *figures]


@with_target
def erase(
    target: Target,
    channel: Annotated[str, typer.Argument(help="Channel or stream.")],
    ids: Annotated[list[str] | None, typer.Argument(help="Ids of the messages, as `riverbus log` shows them.")] = None,
    everything: Annotated[bool, typer.Option("--all", help="Erase all messages of the channel.")] = False,
    wait: Annotated[str, typer.Option(metavar="TIME", help="Wait so long for the disks; 0s: don't.")] = "10m",
) -> None:
    """Erase messages, and wait until they are on no node's disk any more.

    Nobody gets them from the first printed line on. Backups that were made before still have them.
    """
    if bool(ids) == everything:
        output.fail("name the messages by their ids, or say --all", code=output.USAGE)
    run(target, _erase(target.url, channel, [id_from(each).to_bytes() for each in ids or []], patience_of(wait)))


async def _erase(url: str, channel: str, ids: list[bytes], patience_s: float) -> None:
    async with riverbus.connect(url, deadline=DEADLINE_S) as bus:
        count = await bus.execute("BUS.ERASE", channel, *ids)
        if count:
            what, them = ("message", "it") if count == 1 else ("messages", "them")
            output.say(f"{count} {what} erased: nobody gets {them} any more")
        else:
            listing = f": `riverbus channels {shell_word(channel)}` lists channels by a pattern"
            hint = listing if set(channel) & set("*?[") else ""
            output.say(f"the channel {channel!r} has no such messages, or none any more{hint}")
        begun_at = time.monotonic()
        has_said = False
        while nodes := await bus.execute("BUS.ERASED", is_read=True):
            waited_s = time.monotonic() - begun_at
            left = f"they may still be on the disks of {nodes} nodes: one that is down or full cleans its disk later"
            if waited_s > patience_s:
                output.fail(left, code=output.GOES_ON)
            if waited_s > _SLOW_S and not has_said:
                output.errors.print(left)
                has_said = True
            await asyncio.sleep(_POLL_S)
        output.say("they are on no node's disk any more")
