"""`riverbus explain` says where a message went: who published it, what each node did with it, and who missed it."""

from __future__ import annotations

import time
from typing import Annotated, Any
from urllib.parse import urlencode

import typer

from riverbus.cli import output
from riverbus.cli.admin_client import DATA_DEFAULT, Admin, Cluster, Credentials, Data, Token, TokenFile
from riverbus.cli.options import TlsCa, TlsCert, TlsFiles, TlsKey
from riverbus.core.delivery.topics import text_of
from riverbus.core.explain.answers import Who, described


def explain(
    channel: Annotated[str, typer.Argument(help="Channel or stream.")],
    id_: Annotated[
        str | None,
        typer.Argument(metavar="[ID]", help="A message's id. By default the newest messages are listed with theirs."),
    ] = None,
    missing: Annotated[
        str | None,
        typer.Option(metavar="SUBSCRIBER", help="A client's name, id or address: what did it get, and why not all?"),
    ] = None,
    json: Annotated[bool, typer.Option("--json", help="Print JSON.")] = False,
    data: Data = DATA_DEFAULT,
    admin: Admin = None,
    token: Token = None,
    token_file: TokenFile = None,
    tls_ca: TlsCa = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
) -> None:
    """Say where a past message went, or why a subscriber did not get it.

    All nodes are asked. They remember some minutes to hours: see journal.size.
    """
    cluster = Cluster(Credentials(TlsFiles(tls_ca, tls_cert, tls_key), token, token_file), data, admin)
    if id_ is not None and missing is not None:
        output.fail("ask about a message or about a subscriber: ID or --missing", code=output.USAGE)
    given = {"channel": text_of(channel.encode("utf-8", "surrogateescape"))}
    given |= {} if id_ is None else {"id": id_}
    given |= {} if missing is None else {"subscriber": missing}
    found = cluster.ask("GET", f"/api/explain?{urlencode(given)}")
    if json:
        output.print_json(found)
    elif id_ is not None:
        _print_life(found)
    elif missing is not None:
        _print_following(found)
    else:
        _print_newest(found)
    for node, reason in found["silent"].items():
        output.errors.print(f"node {node} gave no answer: {reason}")


def _print_life(life: dict[str, Any]) -> None:
    lines = [f"{life['channel']} {life['id']}: {life['summary']}"]
    if life["entry"] and not life["steps"]:
        lines += ["", "entry {index} of shard {shard}, in term {term}".format(**life["entry"])]
    if life["steps"]:
        lines += ["", f"published {_clock(life['steps'][0]['at_ms'])}"]
        lines += [f"{step['after_ms']:>6} ms  node {step['node']}  {step['text']}" for step in life["steps"]]
    if life["deliveries"]:
        lines += ["", "delivered"]
        for node, counts in life["deliveries"].items():
            told = ", ".join(f"{count} {what.replace('_', ' ')}" for what, count in counts.items())
            lines.append(f"  node {node}  {told or 'nobody was subscribed'}")
    if life["missed"]:
        lines += ["", "not delivered"]
        for missed in life["missed"]:
            besides = " (another connection of this name has it)" if missed.get("has_elsewhere") else ""
            lines.append(f"  node {missed['node']}  {_who(missed['who'])} {missed['text']}{besides}")
    if life["left_out"]:
        lines.append(f"  and {life['left_out']} more")
    _print([*lines, *([""] if life["remarks"] else []), *life["remarks"]])


def _print_following(following: dict[str, Any]) -> None:
    lines = [f"{following['channel']}: {following['summary']}"]
    if following["connections"]:
        lines += ["", "subscribed"]
    connections = [(each["since_ms"], node, each) for node, some in following["connections"].items() for each in some]
    for since_ms, node, each in sorted(connections, key=lambda found: found[0]):
        until = each.get("until_ms")
        end = "until now" if until is None else f"until {_clock(until)}"
        why = f", ended by the node: {each['why']}" if each.get("why") else ""
        lines.append(f"  node {node}  {_clock(since_ms)} {end}  {_who(each['who'])}{why}")
    if following["portions"]:
        lines += ["", "messages"]
    for each in following["portions"]:
        lines.append(f"  {each['count']:>8}  {each['first']} to {each['last']}  {each['text']}")
    if following["refusals"]:
        lines += ["", "refused"]
    for node, refusals in following["refusals"].items():
        lines += [f"  node {node}  {_refusal(each)}" for each in refusals]
    _print(lines)


def _print_newest(found: dict[str, Any]) -> None:
    """Only the node that published a message knows who it was."""
    messages: dict[str, dict[str, Any]] = {}
    refusals = []
    for node, newest in found["nodes"].items():
        refusals += [f"node {node}  {_refusal(each)}" for each in newest.get("refusals", [])]
        for message in newest.get("messages", []):
            messages[message["id"]] = {**messages.get(message["id"], {}), **message}
    if not messages:
        output.errors.print("the nodes know no message of this channel")
    elif output.is_terminal():
        table = output.table("id", "time", "bytes", "published by", "message")
        for message in sorted(messages.values(), key=lambda each: each["at_ms"]):
            who = _who(message["who"]) if "who" in message else ""
            table.add_row(
                message["id"],
                _clock(message["at_ms"]),
                str(message["bytes"]),
                who,
                output.printable(message.get("text", "").encode()),
            )
        output.console().print(table)
    else:
        for message in sorted(messages.values(), key=lambda each: each["at_ms"]):
            output.write_line(message["id"].encode())
    if refusals:
        _print(["refused", *refusals])


def _print(lines: list[str]) -> None:
    for line in lines:
        output.write_line(output.printable(line.encode()).encode())


def _refusal(refusal: dict[str, Any]) -> str:
    times = f", {refusal['count']} times" if refusal.get("count", 1) > 1 else ""
    return f"{_clock(refusal['at_ms'])}  {refusal['command']} by {_who(refusal['who'])}{times}: {refusal['error']}"


def _who(who: dict[str, Any]) -> str:
    return described(Who(**who))


def _clock(ms: int) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(ms / 1000)) + f".{ms % 1000:03}"
