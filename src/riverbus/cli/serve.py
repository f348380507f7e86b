"""`riverbus serve` and `edge` run a node or an edge until SIGINT or SIGTERM. A second signal ends it at once.

Every flag sets a key of the configuration. The defaults are in runtime/config/sections.py. This file takes care of the
process: signals, logs, Python's garbage collector and the exit code. The node itself is in runtime/node.py, and the
edge in runtime/feeds/edge.py.

The commands import the server's modules only when they run, so that `riverbus pub` starts quickly.
"""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, NoReturn

import typer
import uvloop

from riverbus.cli import output
from riverbus.limits import SHARDS_DEFAULT
from riverbus.runtime.config.variables import is_container

if TYPE_CHECKING:
    from riverbus.runtime.config.config import Config
    from riverbus.runtime.node import Node

HOST_PORT = "HOST:PORT"
_HTTP = "Address to listen on for browsers and for the HTTP API that backends call."
Http = Annotated[str | None, typer.Option(metavar=HOST_PORT, help=_HTTP, show_default="127.0.0.1:6001")]
Resp = Annotated[
    str | None,
    typer.Option(metavar=HOST_PORT, help="Address to listen on for Redis clients.", show_default="127.0.0.1:6380"),
]
TlsCert = Annotated[
    Path | None, typer.Option(help="Server certificate. Enables TLS, so Redis clients must connect with rediss://.")
]
TlsKey = Annotated[Path | None, typer.Option(help="Private key for --tls-cert.")]
TlsCa = Annotated[
    Path | None, typer.Option(help="Require clients to present a certificate issued by a CA in this file.")
]
ConfigFile = Annotated[
    Path | None,
    typer.Option(
        envvar="RIVERBUS_CONFIG", help="Configuration file (TOML). `riverbus config default` prints all settings."
    ),
]


def serve(
    data: Annotated[
        Path | None, typer.Option(help="Directory for this node's data.", show_default="riverbus-data")
    ] = None,
    resp: Resp = None,
    http: Http = None,
    admin: Annotated[
        str | None,
        typer.Option(
            metavar=HOST_PORT,
            help="Address to listen on for the web console, health checks and metrics.",
            show_default="127.0.0.1:9601",
        ),
    ] = None,
    peer: Annotated[
        str | None,
        typer.Option(metavar=HOST_PORT, help="Address to listen on for other nodes.", show_default="as in --cluster"),
    ] = None,
    node_id: Annotated[
        int | None, typer.Option(help="This node's ID, which must be unique within the cluster.", show_default="1")
    ] = None,
    cluster: Annotated[
        str | None,
        typer.Option(
            metavar="ID=HOST:PORT,...",
            help="IDs and peer addresses of all nodes in the cluster.",
            show_default="this node alone",
        ),
    ] = None,
    join: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT,...", help="Join the running cluster whose members have these peer addresses."),
    ] = None,
    secret_file: Annotated[
        Path | None, typer.Option(help="File containing the shared secret with which nodes authenticate each other.")
    ] = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    tls_ca: TlsCa = None,
    shards: Annotated[
        int | None,
        typer.Option(
            help="Number of shards (Raft groups). It cannot be changed later.", show_default=str(SHARDS_DEFAULT)
        ),
    ] = None,
    workers: Annotated[
        str | None,
        typer.Option(
            metavar="N|auto",
            help="Number of worker processes, which serve clients on additional CPU cores.",
            show_default="0",
        ),
    ] = None,
    config: ConfigFile = None,
) -> None:
    """Run a node. Without options, this starts a single-node cluster that only this machine can reach."""
    node = {"id": node_id, "data": data, "cluster": cluster, "join": join, "secret_file": secret_file, "shards": shards}
    flags: dict[str, dict[str, Any]] = {
        "node": {**node, "workers": workers},
        "resp": {"listen": resp},
        "http": {"listen": http},
        "admin": {"listen": admin},
        "peer": {"listen": peer},
        "tls": {"cert": tls_cert, "key": tls_key, "ca": tls_ca},
    }
    _run_node(*_configured(config, flags, is_edge=False))


def _configured(file: Path | None, flags: dict[str, Any], is_edge: bool) -> tuple[Config, Callable[[], Config]]:
    """The configuration, and a function that reads it again. Sets up the log. Ends the command if it has an error."""
    from riverbus.runtime.admin import logs
    from riverbus.runtime.config.config import ConfigError, FileReader, edge_problems, load, node_problems
    from riverbus.runtime.config.warnings import edge_warnings, node_warnings

    check, reader = edge_problems if is_edge else node_problems, FileReader()

    def read() -> Config:
        return load(file, _given(flags), check=check, prepares_volume=not is_edge, reader=reader)

    def with_warnings(config: Config) -> Config:
        for warning in edge_warnings(config) if is_edge else [*node_warnings(config), *map(str, config.doubts)]:
            logs.get("process").warning("check the configuration", reason=warning)
        return config

    try:
        config = read()
    except ConfigError as error:
        _refuse(error.problems)
    logs.configure(config.log.level, config.log.format)
    return with_warnings(config), lambda: with_warnings(read())


def _refuse(problems: list[str]) -> NoReturn:
    """Ends the command with a configuration's problems. In a container, they name the variables too."""
    from riverbus.runtime.config.config import with_variable_names

    if is_container(os.environ):
        problems = [with_variable_names(problem) for problem in problems]
    output.fail(*problems, code=output.USAGE)


def _given(flags: dict[str, Any]) -> dict[str, Any]:
    """A tree of sections without the flags that are not set."""
    tree = {key: _given(value) if isinstance(value, dict) else value for key, value in flags.items()}
    return {key: value for key, value in tree.items() if value not in (None, {})}


def _reload_at_signal(reload: Callable[[], object]) -> None:
    """Calls `reload` at each SIGHUP. An exception that reached the event loop would stop the process."""
    from riverbus.runtime.admin import logs
    from riverbus.runtime.config.config import ConfigError

    def on_signal() -> None:
        try:
            reload()
        except ConfigError:
            pass  # `reload` has logged the problems
        except Exception:  # noqa: BLE001 - no error of a reload may stop the process
            logs.get("process").exception("the reload failed with an internal error")

    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, on_signal)


def _stop_at_signal(event: str, stop: Callable[[], object]) -> None:
    from riverbus.runtime.admin import logs

    log = logs.get("process")

    def on_signal(number: signal.Signals) -> None:
        log.info(event, signal=number.name)
        stop()

    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, on_signal, number)


def _run_node(config: Config, reread: Callable[[], Config]) -> None:
    """Run the node. If it can't start, or fails, log the reason and raise typer.Exit: 4 if it was removed, else 1."""
    from riverbus._native import LogDamaged, LogError, RaftError
    from riverbus.runtime import collector
    from riverbus.runtime.admin import logs
    from riverbus.runtime.config.config import ConfigError
    from riverbus.runtime.config.container import connection_hints
    from riverbus.runtime.disk.identity import IdentityError
    from riverbus.runtime.node import NodeFailure
    from riverbus.runtime.node import serve as serve_node
    from riverbus.runtime.peers.joining import Removed

    log = logs.get("process")
    os.umask(0o077)  # a library creates the log's files, with the mode that the process allows
    collector.fit_allocator(config)

    def on_started(node: Node) -> None:
        collector.settle()
        if config.node.container:
            log.info("how to connect", **connection_hints(config))

        _reload_at_signal(node.reload)
        _stop_at_signal("the node stops", node.leave)

    async def until_signal() -> None:
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()
        assert task is not None
        _stop_at_signal("the node stops", task.cancel)
        loop.add_signal_handler(signal.SIGHUP, lambda: None)  # by default the signal ends a node that is still starting
        await serve_node(config, on_started, reread)

    try:
        uvloop.run(until_signal())
        return
    except asyncio.CancelledError:
        return
    except ConfigError as error:
        _refuse(error.problems)
    except LogDamaged as error:
        remedy = "Check the disk. Then run `riverbus member replace`, or without a majority `riverbus salvage`"
        reason = f"the log in {config.node.data}: {error}. {remedy}"
    except LogError as error:
        reason = f"the log in {config.node.data}: {error}"
    except Removed as error:
        log.critical("the node stops", reason=str(error))
        raise typer.Exit(output.REMOVED) from None
    except (OSError, IdentityError, RaftError, NodeFailure) as error:
        reason = output.reason(error)
    log.critical("the node stops", reason=reason)
    raise typer.Exit(output.FAILED)


def edge(
    homes: Annotated[
        str | None,
        typer.Option(
            metavar="HOST:PORT,...",
            help="The gateway.listen addresses of the upstream nodes (homes). List several, so that the edge can fail "
            "over.",
        ),
    ] = None,
    secret_file: Annotated[
        Path | None, typer.Option(help="File containing one of the secrets in the nodes' gateway.secret_file.")
    ] = None,
    homes_ca: Annotated[
        Path | None,
        typer.Option(
            help="CA certificates for verifying the upstream nodes.", show_default="the system's CA certificates"
        ),
    ] = None,
    plaintext: Annotated[
        bool,
        typer.Option(
            "--plaintext", help="Connect to upstream nodes without TLS, even if they are not on a loopback address."
        ),
    ] = False,
    resp: Resp = None,
    http: Http = None,
    admin: Annotated[
        str | None,
        typer.Option(
            metavar=HOST_PORT, help="Address to listen on for health checks and metrics.", show_default="127.0.0.1:9601"
        ),
    ] = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    tls_ca: TlsCa = None,
    config: ConfigFile = None,
) -> None:
    """Run an edge, which serves clients but stores no data. Its clients stay connected when a node fails."""
    from riverbus.runtime.config.config import ConfigError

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
    try:
        uvloop.run(_run_edge(*_configured(config, flags, is_edge=True)))
    except ConfigError as error:
        _refuse(error.problems)


async def _run_edge(config: Config, reread: Callable[[], Config]) -> None:
    """Runs an edge until it stops.

    Raises ConfigError. If the edge can't start, or fails, this logs the reason and raises typer.Exit.
    """
    from riverbus.runtime import collector
    from riverbus.runtime.admin import logs
    from riverbus.runtime.feeds.edge import EdgeProcess
    from riverbus.runtime.gateway import GatewayFailure

    log, loop = logs.get("process"), asyncio.get_running_loop()
    process = EdgeProcess(config, reread)
    loop.set_exception_handler(process.on_loop_exception)
    _reload_at_signal(process.reload)
    _stop_at_signal("the edge stops", process.leave)
    try:
        collector.fit_allocator(process.config)
        await process.run(lambda: collector.settle(collector.EDGE_YOUNG_CONTAINERS))
    except (OSError, GatewayFailure) as error:
        log.critical("the edge stops", reason=output.reason(error))
        raise typer.Exit(output.FAILED) from None
    finally:
        await process.close()
