"""`riverbus edge` runs an edge until SIGINT or SIGTERM. A second signal ends it without waiting for its clients.

Every flag sets a key of the configuration, as in serve.py. The edge itself is in runtime/feeds/edge.py.
"""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
import uvloop

from riverbus.cli import output
from riverbus.cli.serve import HOST_PORT, ConfigFile, Http, Resp, TlsCa, TlsCert, TlsKey

if TYPE_CHECKING:
    from riverbus.runtime.config.config import Config


def edge(
    homes: Annotated[
        str | None, typer.Option(metavar="HOST:PORT,...", help="The nodes' gateway.listen. Name several.")
    ] = None,
    secret_file: Annotated[
        Path | None, typer.Option(help="File with a secret from the nodes' gateway.secret_file.")
    ] = None,
    homes_ca: Annotated[
        Path | None, typer.Option(help="Authorities of the homes' certificates.", show_default="the system's")
    ] = None,
    plaintext: Annotated[
        bool, typer.Option("--plaintext", help="Connect to homes without TLS, even beyond loopback.")
    ] = False,
    resp: Resp = None,
    http: Http = None,
    admin: Annotated[
        str | None,
        typer.Option(metavar=HOST_PORT, help="Address for health and metrics.", show_default="127.0.0.1:9601"),
    ] = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    tls_ca: TlsCa = None,
    config: ConfigFile = None,
) -> None:
    """Run an edge: it holds clients' connections and no data, and keeps them when a node dies."""
    from riverbus.runtime.admin import logs
    from riverbus.runtime.config.config import ConfigError, edge_problems, load
    from riverbus.runtime.config.doubts import edge_doubts

    flags = {
        "gateway": {
            "homes": homes,
            "secret_file": secret_file,
            "plaintext": plaintext or None,
            "tls": {"ca": homes_ca},
        },
        "resp": {"listen": resp},
        "http": {"listen": http},
        "admin": {"listen": admin},
        "tls": {"cert": tls_cert, "key": tls_key, "ca": tls_ca},
    }

    def read() -> Config:
        return load(config, _given(flags), check=edge_problems)

    def with_warnings(settings: Config) -> Config:
        for warning in edge_doubts(settings):
            logs.get("process").warning("check the configuration", reason=warning)
        return settings

    try:
        settings = read()
        logs.configure(settings.log.level, settings.log.format)
        uvloop.run(_run(with_warnings(settings), lambda: with_warnings(read())))
    except ConfigError as error:
        output.fail(*error.problems, code=output.USAGE)


def _given(flags: dict[str, Any]) -> dict[str, Any]:
    """A tree of sections without the flags that are not set."""
    tree = {key: _given(value) if isinstance(value, dict) else value for key, value in flags.items()}
    return {key: value for key, value in tree.items() if value not in (None, {})}


async def _run(config: Config, reread: Callable[[], Config]) -> None:
    """Raises ConfigError. If the edge can't start, or fails, this logs the reason and raises typer.Exit."""
    from riverbus.runtime import collector
    from riverbus.runtime.admin import logs
    from riverbus.runtime.feeds.edge import EdgeProcess
    from riverbus.runtime.gateway import GatewayFailure

    log, loop = logs.get("process"), asyncio.get_running_loop()
    process = EdgeProcess(config, reread)

    def leave(number: signal.Signals) -> None:
        log.info("the edge stops", signal=number.name)
        process.leave()

    loop.set_exception_handler(process.on_loop_exception)
    loop.add_signal_handler(signal.SIGHUP, process.reload)
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, leave, number)
    try:
        await process.run(collector.settle)
    except (OSError, GatewayFailure) as error:
        log.critical("the edge stops", reason=output.reason(error))
        raise typer.Exit(output.FAILED) from None
    finally:
        await process.close()
