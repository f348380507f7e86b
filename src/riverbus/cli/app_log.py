"""`riverbus app log` follows what happens in an app, at all nodes and gateways (GET /api/apps/ID/log)."""

from __future__ import annotations

import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Annotated
from urllib.parse import urlencode

import msgspec
import typer
from msgspec.structs import replace

from riverbus.cli import output
from riverbus.cli.admin_client import POLL_S, Cluster, with_cluster
from riverbus.cli.apps import AppId, app_commands, path_of
from riverbus.core.pusher.watches import KINDS
from riverbus.runtime.admin.answers import LogAnswer, LogRecord

_SHOWN = ("data", "user_info", "events", "body")  # these details get a line of their own
_QUIET_S = 10.0


class Repeats:
    """Holds back the records that come with every token of an answer: appends and long polls.

    The first is printed. Of further appends, only the stream's length is, every _QUIET_S.
    """

    def __init__(self) -> None:
        self._quiet_until: dict[tuple[str, ...], float] = {}
        self._held: dict[tuple[str, ...], LogRecord] = {}

    def select(self, records: Sequence[LogRecord], now: float) -> list[LogRecord]:
        """Returns what to print of a poll's records, and the lengths that are due."""
        shown = []
        for record in records:
            appends = (record.stream,)
            if record.kind == "append" and appends in self._quiet_until:
                self._held[appends] = record
                continue
            if record.kind == "append":
                self._quiet_until[appends] = now + _QUIET_S
            elif record.kind == "stream":
                held = self._held.pop(appends, None)
                if held is not None and "end" not in record.details:  # an end names the length itself
                    shown.append(_as_length(held))
            elif record.what == "long-poll" and not self._is_new_reader(record, now):
                continue
            shown.append(record)
        return shown + self._due_lengths(now)

    def _is_new_reader(self, record: LogRecord, now: float) -> bool:
        reader = (record.stream, record.user, record.details.get("address", "").rsplit(":", 1)[0])
        is_new = reader not in self._quiet_until
        self._quiet_until[reader] = now + _QUIET_S
        return is_new

    def _due_lengths(self, now: float) -> list[LogRecord]:
        self._quiet_until = {key: until for key, until in self._quiet_until.items() if until > now}
        due = [key for key in self._held if key not in self._quiet_until]
        self._quiet_until |= dict.fromkeys(due, now + _QUIET_S)
        return [_as_length(self._held.pop(key)) for key in due]


def _as_length(append: LogRecord) -> LogRecord:
    length = append.details["length"]
    return replace(append, text=f"stream {append.stream} has {length} message{'s' * (length != 1)}", details={})


@app_commands.command()
@with_cluster
def log(
    cluster: Cluster,
    app_id: AppId,
    kind: Annotated[
        list[str] | None, typer.Option(help=f"Show only these kinds of records: {', '.join(KINDS)}.")
    ] = None,
    channel: Annotated[str, typer.Option(help="Show only this channel. Omit the app's prefix.")] = "",
    user: Annotated[
        str, typer.Option(help="Show only this user, whether identified by sign-in, token or presence membership.")
    ] = "",
    member: Annotated[str, typer.Option(help="Show only this presence channel member.")] = "",
    socket_id: Annotated[str, typer.Option(help="Show only the connection with this socket ID.")] = "",
    follow: Annotated[bool, typer.Option(help="Keep printing new records after the recent rejections.")] = True,
    json: Annotated[bool, typer.Option("--json", help="Print one line of JSON for each record.")] = False,
    stream: Annotated[str, typer.Option(help="Show only this stream. Omit the app's prefix.")] = "",
) -> None:
    """Follow an app's debug log: connections, subscriptions, rejections, events, webhooks and streams.

    The log starts with the recent rejections.

    If the node fails, the command switches to another address in --admin, or waits for the node to return.
    """
    wanted = {"kind": ",".join(kind or ()), "channel": channel, "user": user, "member": member, "socket_id": socket_id}
    wanted["stream"] = stream
    query = urlencode({name: value for name, value in wanted.items() if value}, errors="replace")
    path = f"{path_of(app_id)}/log?{query}"
    answer = cluster.ask("GET", path, LogAnswer)
    repeats = Repeats()
    _print_answer(answer, json, repeats)
    troubles, after = _report(_silences(answer), ()), answer.next
    if follow:
        output.errors.print(f"following app {app_id}")
    with suppress(KeyboardInterrupt):
        while follow:
            time.sleep(POLL_S)
            found, problems = cluster.first_answer("GET", f"{path}&after={after}", LogAnswer)
            if found is not None:
                _print_answer(found, json, repeats)
                problems, after = _silences(found), found.next
            troubles = _report(problems, troubles)


def _silences(answer: LogAnswer) -> list[str]:
    return [f"node {process} is missing in this log: {reason}" for process, reason in answer.silent.items()]


def _report(troubles: Sequence[str], known: Sequence[str]) -> Sequence[str]:
    """Prints each trouble once while it lasts."""
    for trouble in troubles:
        if trouble not in known:
            output.complain(trouble)
    if known and not troubles:
        output.errors.print("all processes answer again")
    return troubles


def _print_answer(answer: LogAnswer, json: bool, repeats: Repeats) -> None:
    if json:
        for record in answer.records:
            output.print_json(record)
    else:
        for record in repeats.select(answer.records, time.monotonic()):
            for line in lines_of(record):
                output.write_line(output.printable(line.encode()).encode())
    if answer.left_out:
        output.complain(
            f"{answer.left_out} records were left out: narrow the log by --kind, --channel, --stream or --user"
        )
    if answer.lapsed:
        output.complain(f"records may be missing: {', '.join(answer.lapsed)} had stopped recording")


def lines_of(record: LogRecord) -> list[str]:
    clock = time.strftime("%H:%M:%S", time.localtime(record.at_ms / 1000)) + f".{record.at_ms % 1000:03}"
    about = {"socket": record.socket_id, "user": record.user, "member": record.member, "id": record.details.get("id")}
    if record.kind in ("refusal", "reader"):
        about["from"] = record.details.get("address")
    known = ", ".join(f"{name} {value}" for name, value in about.items() if value)
    lines = [f"{clock}  {record.process}  {record.kind:<12}  {record.text}" + (f"  [{known}]" if known else "")]
    for name in _SHOWN:
        if name in record.details:
            lines.append(f"    {name}: {msgspec.json.encode(record.details[name]).decode()}")
    return [*lines, f"    -> {record.advice}"] if record.advice else lines
