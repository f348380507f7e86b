"""`riverbus top` and `riverbus console` show what a cluster does: in the terminal, and in a browser.

`top` runs until somebody presses q. A thread asks the nodes, so that keys are heard also while a node does not answer.
top_screen.py draws. The console has all rights, for whoever may operate the nodes.
"""

from __future__ import annotations

import asyncio
import os
import secrets
import select
import signal
import sys
import termios
import threading
import time
import tty
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import TYPE_CHECKING, Annotated

import typer
from rich.live import Live

from riverbus.cli import output
from riverbus.cli.admin_client import TOKEN_VARIABLE, Cluster, NoAnswer, with_cluster
from riverbus.runtime.config.units import Address, parse_duration

if TYPE_CHECKING:
    from riverbus.cli.top_screen import Screen
    from riverbus.console.facts import Facts

ROWS = 50
_RATES_S = 1.1  # clients' rates are those between two questions that are a second apart


@with_cluster
def top(
    cluster: Cluster,
    interval: Annotated[str, typer.Option(metavar="TIME", help="Time between refreshes.")] = "2s",
    once: Annotated[bool, typer.Option("--once", help="Print the view once and exit.")] = False,
    json: Annotated[bool, typer.Option("--json", help="Print one line of JSON for each refresh.")] = False,
) -> None:
    """Show a live view of nodes, the busiest channels and clients, slow subscribers, drops and consumer groups.

    Press s to change the sort column, / to filter by name, and q to quit.

    Use the arrow keys to select a row, Enter to open it, and Esc to go back.
    """
    from riverbus.cli.top_screen import Screen

    with output.usage_errors("--interval: "):
        interval_s = max(0.2, parse_duration(interval) / 1000)
    if json or once or not output.is_terminal() or not sys.stdin.isatty():
        _print(cluster, Screen(), interval_s, once or not json, json)
    else:
        _watch(cluster, Screen(), interval_s)


def _facts_of(cluster: Cluster) -> Facts:
    """Asks all nodes for the facts that the screen shows. Raises NoAnswer."""
    from riverbus.console.doctor import facts_of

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
    """Has the terminal pass on each key at once and without echo during the block. Yields its descriptor."""
    before = termios.tcgetattr(sys.stdin)
    tty.setcbreak(sys.stdin)
    try:
        yield sys.stdin.fileno()
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, before)


@with_cluster
def console(
    cluster: Cluster,
    port: Annotated[
        int, typer.Option(min=0, max=65_535, help="Local port for the console. 0 selects any free port.")
    ] = 0,
) -> None:
    """Open a cluster's web console in the browser, and serve it until you press Ctrl-C.

    The printed URL contains an access token and works only on this machine.

    If you connect with `--data`, the nodes do not need to have a token configured.
    """
    asyncio.run(_serve(cluster, port))


async def _serve(cluster: Cluster, port: int) -> None:
    import httpx2

    from riverbus.cli.console_server import ANSWER_S, ConsoleServer, Upstream
    from riverbus.runtime.admin.guards import Guard
    from riverbus.runtime.admin.local_socket import named_in

    if not cluster.token and isinstance(cluster.endpoints[0], Address):
        output.fail(f"--admin needs the operator's token: see --token-file, or set {TOKEN_VARIABLE}", code=output.USAGE)
    if not isinstance(cluster.endpoints[0], Address):
        cluster.ask("GET", "/livez", object)  # or say now that no node runs there
    with ExitStack() as opened:
        nodes = []
        for endpoint in cluster.endpoints:
            if isinstance(endpoint, Address):
                client = httpx2.AsyncClient(timeout=ANSWER_S, verify=cluster.tls or True, trust_env=False)
                nodes.append(
                    Upstream(client, f"{'http' if cluster.tls is None else 'https'}://{endpoint}", cluster.token or "")
                )
            else:
                socket = httpx2.AsyncHTTPTransport(uds=opened.enter_context(named_in(endpoint)))
                nodes.append(Upstream(httpx2.AsyncClient(timeout=ANSWER_S, transport=socket), "http://node", ""))
        token, stopped = secrets.token_hex(16), asyncio.Event()
        for number in (signal.SIGINT, signal.SIGTERM):
            asyncio.get_running_loop().add_signal_handler(number, stopped.set)
        server = ConsoleServer(Guard(token, token), lambda: nodes)
        url = f"http://{await server.start(Address('127.0.0.1', port))}/#token={token}"
        output.write_line(url.encode())
        await stopped.wait()
        await server.close()
        for node in nodes:
            await node.client.aclose()
