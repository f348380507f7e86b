"""The commands that publish and read as any client does: `riverbus pub`, `sub`, `log`, `channels` and `erase`.

`pub` without a message publishes each line of standard input. `sub` prints messages as they are published, and goes on
when its node fails. `erase` takes messages out of a channel, and off all disks.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import Iterator
from contextlib import aclosing
from enum import StrEnum
from io import BufferedReader
from itertools import chain, islice, repeat
from typing import Annotated, Any, cast

import msgspec
import typer
from rich.text import Text

import riverbus
from riverbus.cli import output
from riverbus.cli.admin_client import patience_of
from riverbus.cli.app_names import AppOption, Naming, StreamOption
from riverbus.cli.input_lines import batches_of_lines
from riverbus.cli.options import DEADLINE_S, Json, Target, as_client, run, with_target
from riverbus.client.stream_json import json_of
from riverbus.client.subscription import Subscription
from riverbus.client.values import Gap, Message, id_from, name_from_bytes
from riverbus.limits import WEB_EVENT_LENGTH_MAX
from riverbus.messages import MessageId
from riverbus.messages.pusher import RESERVED_EVENTS, Event
from riverbus.quoting import echoed, shell_word
from riverbus.runtime.config.units import format_bytes

IN_FLIGHT = 256  # messages published together; the input may be larger than memory
LOSS_S = 1.0  # a change to another node takes less
_FIGURES = ("messages", "bytes", "rate", "subscribers")
_POLL_S = 0.5
_SLOW_S = 10.0  # then something keeps a node from it


@as_client
async def pub(
    target: Target,
    channel: Annotated[str, typer.Argument(help="Channel to publish to.")],
    message: Annotated[
        str | None, typer.Argument(help="Message to publish. If omitted, each line of standard input is published.")
    ] = None,
    count: Annotated[int, typer.Option(min=1, help="Publish each message this many times.")] = 1,
    app: AppOption = None,
    stream: StreamOption = False,
    event: Annotated[
        str | None, typer.Option(metavar="NAME", help="Event name that browsers receive.", show_default="message")
    ] = None,
    json: Json = False,
) -> None:
    """Publish messages, and print the ID of each message once it is persisted on a quorum of nodes."""
    naming = Naming(app, stream)
    if event is not None:
        _check_event(event, naming.is_stream(channel))
    batches = _batches_of_input() if message is None else iter([[os.fsencode(message)]])
    async with riverbus.connect(target.url, deadline=DEADLINE_S) as bus:
        await naming.ask_bus(bus)
        name = naming.on_bus(channel)
        appending = asyncio.Lock()  # an XADD that is repeated in a failover must not be overtaken

        async def send(payload: bytes) -> MessageId:
            if naming.is_stream(channel):
                async with appending:
                    return id_from(await bus.execute("XADD", name, "*", "data", payload))
            return await bus.publish(name, payload if event is None else _as_event(event, payload))

        while (lines := await asyncio.to_thread(next, batches, None)) is not None:
            payloads = chain.from_iterable(repeat(line, count) for line in lines)
            while group := list(islice(payloads, IN_FLIGHT)):
                results = await asyncio.gather(*map(send, group), return_exceptions=True)
                for result in results:
                    if isinstance(result, BaseException):
                        raise result
                    _print_id(name, result, json)


def _check_event(event: str, is_stream: bool) -> None:
    if is_stream:
        output.fail("--event must be left out for a stream: only channels have events", code=output.USAGE)
    if not 0 < len(event) <= WEB_EVENT_LENGTH_MAX or event.startswith(RESERVED_EVENTS):
        output.fail(
            f"--event must have 1 to {WEB_EVENT_LENGTH_MAX} characters and not begin with "
            f"{' or '.join(RESERVED_EVENTS)}, got {echoed(event)}",
            code=output.USAGE,
        )


def _as_event(event: str, data: bytes) -> bytes:
    """Encodes data as the payload of an event for web clients. Raises ValueError unless the data is UTF-8."""
    return msgspec.json.encode(Event(event, msgspec.Raw(msgspec.json.encode(data.decode()))))


def _batches_of_input() -> Iterator[list[bytes]]:
    try:
        yield from batches_of_lines(cast(BufferedReader, sys.stdin.buffer))
    except ValueError as error:
        output.fail(f"standard input: {error}")


def _print_id(channel: str, id_: MessageId, json: bool) -> None:
    if json:
        output.print_json({**output.named("channel", channel), "id": str(id_)})
    else:
        output.write_line(str(id_).encode())


@with_target
def sub(
    target: Target,
    channels: Annotated[
        list[str],
        typer.Argument(metavar="CHANNEL...", help="Channels to subscribe to, or patterns if you pass --pattern."),
    ],
    since: Annotated[
        str | None,
        typer.Option(
            metavar="ID",
            help="Start after the message with this ID. Use 0-0 to start with the oldest retained message.",
        ),
    ] = None,
    pattern: Annotated[
        bool, typer.Option("--pattern", help="Treat the names as glob patterns, as PSUBSCRIBE does.")
    ] = False,
    count: Annotated[int | None, typer.Option(min=1, help="Stop after this many messages.")] = None,
    app: AppOption = None,
    stream: StreamOption = False,
    json: Json = False,
) -> None:
    """Subscribe to channels and print each message until you press Ctrl-C.

    If the node fails, the subscription resumes on another node without missing messages.
    """
    if pattern and since is not None:
        output.fail("--since must come without --pattern: a pattern gets only new messages", code=output.USAGE)
    naming = Naming(app, stream)
    if any(map(naming.is_stream, channels)):
        if pattern or len(channels) > 1:
            output.fail("a stream must be followed alone, without --pattern or other names", code=output.USAGE)
        work = _follow_stream(target, naming, channels[0], since, count, json)
    else:
        work = _subscribe(target, naming, channels, since, pattern, count, json)
    run(target, work, interrupted_code=0)  # Ctrl-C is the normal end


async def _follow_stream(
    target: Target, naming: Naming, name: str, since: str | None, count: int | None, json: bool
) -> None:
    """Prints a stream's messages as JSON, from its beginning or from `since`, until it is closed."""
    async with riverbus.connect(target.url, deadline=DEADLINE_S) as bus:
        await naming.ask_bus(bus)
        printed = 0
        async with aclosing(bus.stream(naming.on_bus(name), prefix="").read(since=since)) as messages:
            async for message in messages:
                _print_message(message._replace(payload=json_of(message.payload)), json)
                printed += 1
                if printed == count:
                    break


async def _subscribe(
    target: Target, naming: Naming, names: list[str], since: str | None, is_pattern: bool, count: int | None, json: bool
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
                _print_gap(item, json)
                continue
            _print_message(item, json)
            left = None if left is None else left - 1

    async with riverbus.connect(target.url, deadline=DEADLINE_S) as bus:
        await naming.ask_bus(bus)
        if is_pattern:
            subscriptions = [bus.subscribe(pattern=naming.pattern_on_bus(name), on_gap="yield") for name in names]
        else:
            subscriptions = [bus.subscribe(*map(naming.on_bus, names), since=since, on_gap="yield")]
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


@as_client
async def log(
    target: Target,
    channel: Annotated[str, typer.Argument(help="Channel to read.")],
    first: Annotated[
        str, typer.Option(metavar="ID", help="Start at this message ID. Write `(ID` to start just after it.")
    ] = "-",
    last: Annotated[str, typer.Option(metavar="ID", help="End at this message ID.")] = "+",
    limit: Annotated[int | None, typer.Option(min=1, help="Print at most this many messages.")] = None,
    reverse: Annotated[bool, typer.Option("--reverse", help="Print the newest message first.")] = False,
    app: AppOption = None,
    stream: StreamOption = False,
    json: Json = False,
) -> None:
    """Print a channel's history, oldest message first. If the channel is empty, print the stream of that name."""
    naming = Naming(app, stream)
    async with riverbus.connect(target.url, deadline=DEADLINE_S) as bus:
        await naming.ask_bus(bus)
        name = naming.on_bus(channel)
        if naming.is_stream(channel) or await _is_only_stream(bus, name):
            messages = await bus.stream(name, prefix="").entries(first, last, limit, reverse)
        else:
            messages = await bus.history(name, first, last, limit, reverse)
        for message in messages:
            _print_message(message, json)


async def _is_only_stream(bus: riverbus.Bus, name: str) -> bool:
    """True if the channel has no messages, and the user may see that a stream has its name."""
    try:
        return not await bus.length(name) and await bus.execute("TYPE", name, is_read=True) == b"stream"
    except riverbus.Refused:
        return False


def _print_message(message: Message, json: bool) -> None:
    """Prints a message. A terminal shows channel, id and payload. A pipe gets the payload alone."""
    if json:
        output.print_json(_fields(message))
    elif output.is_terminal():
        channel = output.printable_name(message.channel)
        where = channel if message.id is None else f"{channel} {message.id}"
        output.console().print(Text(where, style="dim"), output.printable(_payload(message)), soft_wrap=True)
    else:
        output.write_line(_payload(message))


def _print_gap(gap: Gap, json: bool) -> None:
    """Prints a gap: with `json` as a line among the messages, and otherwise on standard error."""
    where = output.printable_name(gap.channel or gap.pattern or "")
    if json:
        names = output.named("channel", gap.channel) | output.named("pattern", gap.pattern)
        output.print_json({"gap": True} | names | {"after": _text(gap.after), "until": _text(gap.until)})
    elif gap.until is None:
        output.errors.print(f"gap: {where}: the connection was lost, messages may have been missed", style="yellow")
    else:
        output.errors.print(f"gap: {where}: messages after {gap.after} until {gap.until} are gone", style="yellow")


def _fields(message: Message) -> dict[str, Any]:
    fields: dict[str, Any] = {**output.named("channel", message.channel), "id": _text(message.id)}
    if message.pattern is not None:
        fields |= output.named("pattern", message.pattern)
    if message.fields is not None:
        fields["fields"] = {_lossy(name): _lossy(value) for name, value in message.fields.items()}
    else:
        fields |= output.named("payload", name_from_bytes(message.payload))
    return fields


def _lossy(data: bytes) -> str:
    return data.decode(errors="replace")


def _payload(message: Message) -> bytes:
    if message.fields is None:
        return message.payload
    return b" ".join(b"%b=%b" % pair for pair in message.fields.items())


def _text(id_: object) -> str | None:
    return None if id_ is None else str(id_)


class Sort(StrEnum):
    NAME = "name"
    MESSAGES = "messages"
    BYTES = "bytes"
    RATE = "rate"
    SUBSCRIBERS = "subscribers"


@as_client
async def channels(
    target: Target,
    pattern: Annotated[
        str, typer.Argument(help="List only channels that match this glob pattern, such as 'orders.*'.")
    ] = "*",
    sort: Annotated[Sort, typer.Option(case_sensitive=False, help="Column to sort by.")] = Sort.NAME,
    limit: Annotated[int, typer.Option(min=1, help="Print at most this many channels.")] = 100,
    json: Json = False,
) -> None:
    """List the channels that have messages or subscribers.

    The rate is the average number of messages per second since the oldest retained message.
    """
    async with riverbus.connect(target.url, deadline=DEADLINE_S) as bus:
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


@as_client
async def erase(
    target: Target,
    channel: Annotated[str, typer.Argument(help="Name of the channel or stream.")],
    ids: Annotated[
        list[str] | None, typer.Argument(help="IDs of the messages to erase, as shown by `riverbus log`.")
    ] = None,
    everything: Annotated[bool, typer.Option("--all", help="Erase all messages of the channel.")] = False,
    wait: Annotated[
        str,
        typer.Option(
            metavar="TIME",
            help="How long to wait for the messages to be removed from disk. Use 0s to return immediately.",
        ),
    ] = "10m",
) -> None:
    """Erase messages, and wait until they have been removed from the disk of every node.

    Clients can no longer read the messages once the first line is printed. Earlier backups still contain them.
    """
    if bool(ids) == everything:
        output.fail("either the ids of messages or --all must be given, and not both", code=output.USAGE)
    encoded, patience_s = [id_from(each).to_bytes() for each in ids or []], patience_of(wait)
    async with riverbus.connect(target.url, deadline=DEADLINE_S) as bus:
        count = await bus.execute("BUS.ERASE", channel, *encoded)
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
