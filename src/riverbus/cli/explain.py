"""`riverbus explain` says where a message went: who published it, what each node did with it, and who missed it."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Annotated, TypeVar
from urllib.parse import urlencode

import typer

from riverbus.cli import output
from riverbus.cli.admin_client import Cluster, with_cluster
from riverbus.cli.app_names import AppOption, Naming, StreamOption
from riverbus.core.delivery.reports import shown
from riverbus.core.observe.explain.answers import REFUSED, Brief, Following, Newest, RefusedTo, Timeline, described
from riverbus.runtime.admin.answers import ByNode

T = TypeVar("T")


@with_cluster
def explain(
    cluster: Cluster,
    channel: Annotated[str, typer.Argument(help="Name of the channel or stream.")],
    id_: Annotated[
        str | None,
        typer.Argument(
            metavar="[ID]", help="ID of the message. If omitted, the newest messages are listed with their IDs."
        ),
    ] = None,
    missing: Annotated[
        str | None,
        typer.Option(
            metavar="SUBSCRIBER",
            help="Show what this subscriber received and why it missed messages. Specify a client name, client ID, "
            "socket ID or address.",
        ),
    ] = None,
    app: AppOption = None,
    stream: StreamOption = False,
    json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
) -> None:
    """Show where a past message was delivered, or why a subscriber did not receive it.

    The command queries the journals of all nodes, which cover minutes to hours, depending on journal.size.
    """
    if id_ is not None and missing is not None:
        output.fail("only one of ID and --missing must be given, got both", code=output.USAGE)
    naming = Naming(app, stream)
    naming.ask_cluster(cluster)
    path = f"/api/explain?{urlencode({'channel': shown(naming.on_bus(channel))})}"
    if id_ is not None:
        timeline = cluster.ask("GET", f"{path}&{urlencode({'id': shown(id_)})}", Timeline)
        _show(timeline, timeline.silent, _print_timeline, json)
    elif missing is not None:
        following = cluster.ask("GET", f"{path}&{urlencode({'subscriber': missing}, errors='replace')}", Following)
        _show(following, following.silent, _print_following, json)
    else:
        newest = cluster.ask("GET", path, ByNode[Newest])
        _show(newest, newest["silent"], _print_newest, json)


def _show(found: T, silent: dict[str, str], in_words: Callable[[T], None], json: bool) -> None:
    if json:
        output.print_json(found)
    else:
        in_words(found)
    for node, reason in silent.items():
        output.errors.print(f"node {node} gave no answer: {reason}")


def _print_timeline(timeline: Timeline) -> None:
    lines = [f"{timeline.channel} {timeline.id}: {timeline.summary}"]
    if timeline.entry and not timeline.steps:
        lines += ["", "entry {index} of shard {shard}, in term {term}".format(**timeline.entry)]
    if timeline.steps:
        lines += ["", f"published {_clock(timeline.steps[0].at_ms)}"]
        lines += [f"{step.after_ms:>6} ms  node {step.node}  {step.text}" for step in timeline.steps]
    if timeline.deliveries:
        lines += ["", "delivered"]
        for node, counts in timeline.deliveries.items():
            outcomes = ", ".join(f"{count} {what.replace('_', ' ')}" for what, count in counts.items())
            if refused := sum(each.node == node and each.what == REFUSED for each in timeline.missed):
                outcomes += f"{', ' if outcomes else ''}{refused} refused"
            lines.append(f"  node {node}  {outcomes or 'nobody was subscribed'}")
    if timeline.missed:
        lines += ["", "not delivered"]
        for missed in timeline.missed:
            besides = " (another connection of this name has it)" if missed.has_elsewhere else ""
            lines.append(f"  node {missed.node}  {described(missed.who)} {missed.text}{besides}")
    if timeline.left_out:
        lines.append(f"  and {timeline.left_out} more")
    _print([*lines, *([""] if timeline.remarks else []), *timeline.remarks])


def _print_following(following: Following) -> None:
    lines = [f"{following.channel}: {following.summary}"]
    if following.connections:
        lines += ["", "subscribed"]
    connections = [(node, each) for node, some in following.connections.items() for each in some]
    for node, each in sorted(connections, key=lambda found: found[1].since_ms):
        end = "until now" if each.until_ms is None else f"until {_clock(each.until_ms)}"
        why = f", ended by the node: {each.why}" if each.why else ""
        lines.append(f"  node {node}  {_clock(each.since_ms)} {end}  {described(each.who)}{why}")
    if following.portions:
        lines += ["", "messages"]
    lines += [f"  {each.count:>8}  {each.first} to {each.last}  {each.text}" for each in following.portions]
    if following.refusals:
        lines += ["", "refused"]
    for node, refusals in following.refusals.items():
        lines += [f"  node {node}  {_refusal(each)}" for each in refusals]
    _print(lines)


def _print_newest(found: ByNode[Newest]) -> None:
    """Prints a channel's newest messages and refusals, merged from all nodes' answers.

    Only the node that published a message knows its publisher.
    """
    by_id: dict[str, Brief] = {}
    refusals = []
    for node, newest in found["nodes"].items():
        refusals += [f"node {node}  {_refusal(each)}" for each in newest.refusals]
        for message in newest.messages:
            known = by_id.setdefault(message.id, message)
            known.who, known.text = message.who or known.who, message.text or known.text
    messages = sorted(by_id.values(), key=lambda each: each.at_ms)
    if not messages:
        output.errors.print("the nodes know no message of this channel")
    elif output.is_terminal():
        rows = []
        for each in messages:
            who = "" if each.who is None else described(each.who)
            rows.append((each.id, _clock(each.at_ms), str(each.bytes), who, output.printable(each.text.encode())))
        output.print_table(("id", "time", "bytes", "published by", "message"), rows)
    else:
        for message in messages:
            output.write_line(message.id.encode())
    if refusals:
        _print(["refused", *refusals])


def _print(lines: list[str]) -> None:
    for line in lines:
        output.write_line(output.printable(line.encode()).encode())


def _refusal(refusal: RefusedTo) -> str:
    times = f", {refusal.count} times" if refusal.count > 1 else ""
    return f"{_clock(refusal.at_ms)}  {refusal.command} by {described(refusal.who)}{times}: {refusal.error}"


def _clock(ms: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(ms / 1000)) + f".{ms % 1000:03}"
