"""`riverbus sub CHANNEL...` prints messages as they are published. It goes on when its node fails."""

from __future__ import annotations

import asyncio
from typing import Annotated

import typer

import riverbus
from riverbus.cli import output
from riverbus.cli.client_options import DEADLINE_S, Json, Target, run, with_target
from riverbus.cli.messages import print_gap, print_message
from riverbus.client.subscription import Subscription
from riverbus.client.values import Gap, Message

LOSS_S = 1.0  # a change to another node takes less


@with_target
def sub(
    target: Target,
    channels: Annotated[list[str], typer.Argument(metavar="CHANNEL...", help="Channels, or patterns with --pattern.")],
    since: Annotated[
        str | None, typer.Option(metavar="ID", help="Begin after the message with this id. 0-0: begin with the oldest.")
    ] = None,
    pattern: Annotated[bool, typer.Option("--pattern", help="Take the names as patterns, like PSUBSCRIBE.")] = False,
    count: Annotated[int | None, typer.Option(min=1, help="Stop after this many messages.")] = None,
    json: Json = False,
) -> None:
    """Subscribe, and print each message until Ctrl-C. If the node dies, it goes on at another one, without a gap."""
    if pattern and since is not None:
        output.fail("a pattern is live only: --since needs channels", code=output.USAGE)
    # Ctrl-C is the normal end.
    run(target, _subscribe(target.url, channels, since, pattern, count, json), interrupted_code=0)


async def _subscribe(
    url: str, names: list[str], since: str | None, is_pattern: bool, count: int | None, json: bool
) -> None:
    items: asyncio.Queue[Message | Gap] = asyncio.Queue(maxsize=1)

    async def pump(subscription: Subscription[Message | Gap]) -> None:
        async with subscription:
            async for item in subscription:
                await items.put(item)

    async def show() -> None:
        left = count
        while left is None or left > 0:
            item = await items.get()
            if isinstance(item, Gap):
                print_gap(item, json)
                continue
            print_message(item, json)
            left = None if left is None else left - 1

    async with riverbus.connect(url, deadline=DEADLINE_S) as bus:
        if is_pattern:
            subscriptions = [bus.subscribe(pattern=name, on_gap="yield") for name in names]
        else:
            subscriptions = [bus.subscribe(*names, since=since, on_gap="yield")]
        tasks = [asyncio.create_task(pump(subscription)) for subscription in subscriptions]
        tasks += [asyncio.create_task(show()), asyncio.create_task(_report_losses(subscriptions))]
        try:
            done, _ = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)


async def _report_losses(subscriptions: list[Subscription[Message | Gap]]) -> None:
    """Report on standard error when no node can be reached, and when one can be reached again."""
    is_lost = False
    while True:
        await asyncio.sleep(LOSS_S)
        was_lost, is_lost = is_lost, not all(each.is_connected for each in subscriptions)
        if is_lost and not was_lost:
            output.errors.print("no node is in reach: trying again", style="yellow")
        elif was_lost and not is_lost:
            output.errors.print("a node is in reach again", style="yellow")
