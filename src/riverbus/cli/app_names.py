"""The options --app and --stream, by which users type a channel or a stream as their app names it."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import TYPE_CHECKING, Annotated

import typer

from riverbus.cli import output
from riverbus.cli.admin_client import Cluster
from riverbus.cli.apps import path_of
from riverbus.runtime.admin.answers import AppAnswer

if TYPE_CHECKING:
    from riverbus.client.bus import Bus

_GLOB_SYNTAX = re.compile(r"[*?\[\\]")

AppOption = Annotated[
    str | None,
    typer.Option(
        "--app",
        metavar="ID",
        help="Interpret names as this app's browsers and backends write them, without the app's prefix.",
    ),
]
StreamOption = Annotated[
    bool,
    typer.Option(
        "--stream",
        help="With --app, treat the name as a stream name. A name that contains a slash is always a stream name.",
    ),
]


@dataclass
class Naming:
    """Turns typed names into those of the bus, once it has asked a node for the app's prefixes."""

    app: str | None
    has_only_streams: bool
    _prefix: str = ""
    _stream_prefix: str = ""

    def __post_init__(self) -> None:
        if self.has_only_streams and self.app is None:
            output.fail("--stream must come with --app", code=output.USAGE)

    async def ask_bus(self, bus: Bus) -> None:
        """Asks a node for the app's prefixes, by BUS.APP. Ends the command if there is no such app."""
        if self.app is None:
            return
        found = await bus.execute("BUS.APP", self.app, is_read=True)
        if found is None:
            output.fail(f"there is no app {self.app}: see `riverbus app list`")
        self._prefix = found[b"prefix"].decode()
        self._stream_prefix = found[b"stream_prefix"].decode()

    def ask_cluster(self, cluster: Cluster) -> None:
        """Like `ask_bus`, for a command that has only admin endpoints."""
        if self.app is not None:
            settings = cluster.ask("GET", path_of(self.app), AppAnswer)["settings"]
            self._prefix = settings["prefix"]
            self._stream_prefix = settings["stream_prefix"]

    def is_stream(self, name: str) -> bool:
        return self.app is not None and (self.has_only_streams or "/" in name)

    def on_bus(self, name: str) -> str:
        return (self._stream_prefix if self.is_stream(name) else self._prefix) + name

    def pattern_on_bus(self, pattern: str) -> str:
        return _GLOB_SYNTAX.sub(r"\\\g<0>", self._prefix) + pattern
