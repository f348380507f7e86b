"""`riverbus top` shows what a cluster does, again and again, until somebody presses q.

A thread asks the nodes, so that keys are heard also while a node does not answer. top_screen.py draws.
"""

from __future__ import annotations

import asyncio
import os
import select
import sys
import termios
import threading
import time
import tty
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Annotated

import typer
from rich.live import Live

from riverbus.cli import output
from riverbus.cli.admin_client import Cluster, NoAnswer, with_cluster
from riverbus.runtime.config.units import parse_duration

if TYPE_CHECKING:
    from riverbus.cli.top_screen import Screen
    from riverbus.console.facts import Facts

ROWS = 50
_RATES_S = 1.1  # clients' rates are those between two questions that are a second apart


@with_cluster
def top(
    cluster: Cluster,
    interval: Annotated[str, typer.Option(metavar="TIME", help="Refresh so often.")] = "2s",
    once: Annotated[bool, typer.Option("--once", help="Print it once, and end.")] = False,
    json: Annotated[bool, typer.Option("--json", help="Print a line of JSON for each refresh.")] = False,
) -> None:
    """Show nodes, the busiest channels and clients, slow subscribers, drops and consumer groups, live.

    Keys: s sorts by another column, / filters by a part of a name, the arrows choose a row, Enter opens it, Esc goes
    back, q ends it.
    """
    from riverbus.cli.top_screen import Screen

    with output.usage_errors("--interval: "):
        interval_s = max(0.2, parse_duration(interval) / 1000)
    if json or once or not output.is_terminal() or not sys.stdin.isatty():
        _print(cluster, Screen(), interval_s, once or not json, json)
    else:
        _watch(cluster, Screen(), interval_s)


def _facts_of(cluster: Cluster) -> Facts:
    """Raises NoAnswer."""
    from riverbus.runtime.admin.checkup import facts_of

    return asyncio.run(facts_of(cluster.about, ROWS))


def _print(cluster: Cluster, screen: Screen, interval_s: float, is_once: bool, as_json: bool) -> None:
    try:
        screen.show(_facts_of(cluster))
        while True:
            time.sleep(_RATES_S if is_once else interval_s)
            facts = _facts_of(cluster)
            screen.show(facts)
            if as_json:
                output.print_json(facts)
            else:
                console = output.console()
                console.print(screen.drawn(console.width, None))
            if is_once:
                return
    except NoAnswer as error:
        output.fail(*error.args)


def _watch(cluster: Cluster, screen: Screen, interval_s: float) -> None:
    news, announce = os.pipe()  # a byte for each refresh
    has_ended = threading.Event()

    def ask() -> None:
        pause_s = _RATES_S
        while not has_ended.is_set():
            try:
                screen.show(_facts_of(cluster))
            except NoAnswer as error:
                screen.miss("; ".join(error.args))
            os.write(announce, b".")
            has_ended.wait(pause_s)
            pause_s = interval_s

    threading.Thread(target=ask, name="asks the nodes", daemon=True).start()
    console = output.console()
    with (
        _keyboard() as keys,
        Live(console=console, screen=True, auto_refresh=False) as live,
        suppress(KeyboardInterrupt),
    ):
        is_wanted = True
        while is_wanted:
            live.update(screen.drawn(console.width, console.height), refresh=True)
            ready, _, _ = select.select([keys, news], [], [])
            if news in ready:
                os.read(news, 64)
            if keys in ready:
                is_wanted = screen.press(os.read(keys, 64).decode(errors="ignore") or "q")  # EOF quits
    has_ended.set()


@contextmanager
def _keyboard() -> Iterator[int]:
    """The terminal's descriptor. It hands over each key at once, and does not show it."""
    before = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield sys.stdin.fileno()
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)
