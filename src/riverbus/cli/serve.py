"""`riverbus serve` runs one node until SIGINT or SIGTERM. A second signal ends it without further delay.

Every flag sets a key of the configuration. The defaults are in runtime/config/sections.py. This file takes care of the
node's process: signals, logs, Python's garbage collector and the exit code. The node itself is in runtime/node.py.

The command imports the server's modules only when it runs, so that `riverbus pub` starts quickly.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer
import uvloop

from riverbus.cli import output
from riverbus.limits import SHARDS_DEFAULT

if TYPE_CHECKING:
    from riverbus.runtime.config.config import Config
    from riverbus.runtime.node import Node

HOST_PORT = "HOST:PORT"
_HTTP = "Address for browsers, and for the HTTP API of their backends."
Http = Annotated[str | None, typer.Option(metavar=HOST_PORT, help=_HTTP, show_default="127.0.0.1:6001")]
Resp = Annotated[
    str | None, typer.Option(metavar=HOST_PORT, help="Address for Redis clients.", show_default="127.0.0.1:6380")
]
TlsCert = Annotated[Path | None, typer.Option(help="Certificate for TLS: clients then use rediss://.")]
TlsKey = Annotated[Path | None, typer.Option(help="The certificate's private key.")]
TlsCa = Annotated[Path | None, typer.Option(help="Authorities from which clients need a certificate.")]
ConfigFile = Annotated[
    Path | None, typer.Option(envvar="RIVERBUS_CONFIG", help="TOML file; see `riverbus config default`.")
]
_STOPPING = (signal.SIGINT, signal.SIGTERM)


def serve(
    data: Annotated[
        Path | None, typer.Option(help="Directory of this node's data.", show_default="riverbus-data")
    ] = None,
    resp: Resp = None,
    http: Http = None,
    admin: Annotated[
        str | None,
        typer.Option(
            metavar=HOST_PORT, help="Address for the console, health and metrics.", show_default="127.0.0.1:9601"
        ),
    ] = None,
    peer: Annotated[
        str | None,
        typer.Option(metavar=HOST_PORT, help="Address for other nodes.", show_default="as in --cluster"),
    ] = None,
    node_id: Annotated[int | None, typer.Option(help="This node's number in its cluster.", show_default="1")] = None,
    cluster: Annotated[
        str | None,
        typer.Option(metavar="ID=HOST:PORT,...", help="Peer addresses of all nodes.", show_default="this node alone"),
    ] = None,
    join: Annotated[
        str | None,
        typer.Option(metavar="HOST:PORT,...", help="Peer addresses of a running cluster's members: join them."),
    ] = None,
    secret_file: Annotated[Path | None, typer.Option(help="File with the secret that the nodes share.")] = None,
    tls_cert: TlsCert = None,
    tls_key: TlsKey = None,
    tls_ca: TlsCa = None,
    shards: Annotated[
        int | None,
        typer.Option(help="Number of Raft groups. It can't be changed later.", show_default=str(SHARDS_DEFAULT)),
    ] = None,
    workers: Annotated[
        str | None,
        typer.Option(metavar="N|auto", help="Processes that serve the clients, on more cores.", show_default="0"),
    ] = None,
    config: ConfigFile = None,
) -> None:
    """Run a node. Without arguments it is a cluster of one that only this machine can reach."""
    from riverbus.runtime.admin import logs
    from riverbus.runtime.config.config import ConfigError, load

    node = {"id": node_id, "data": data, "cluster": cluster, "join": join, "secret_file": secret_file, "shards": shards}
    flags: dict[str, dict[str, Any]] = {
        "node": {**node, "workers": workers},
        "resp": {"listen": resp},
        "http": {"listen": http},
        "admin": {"listen": admin},
        "peer": {"listen": peer},
        "tls": {"cert": tls_cert, "key": tls_key, "ca": tls_ca},
    }
    given = {
        section: {key: value for key, value in keys.items() if value is not None} for section, keys in flags.items()
    }

    def read() -> Config:
        return load(config, {section: keys for section, keys in given.items() if keys})

    try:
        settings = read()
    except ConfigError as error:
        output.fail(*error.problems, code=output.USAGE)
    logs.configure(settings.log.level, settings.log.format)
    run(_with_warnings(settings), lambda: _with_warnings(read()))


def _with_warnings(config: Config) -> Config:
    from riverbus.runtime.admin import logs
    from riverbus.runtime.config.doubts import doubts

    for warning in doubts(config):
        logs.get("process").warning("check the configuration", reason=warning)
    return config


def run(config: Config, reread: Callable[[], Config]) -> None:
    """Run the node. If it can't start, or fails, log the reason and raise typer.Exit: 4 if it was removed, else 1."""
    from riverbus._native import LogError, RaftError
    from riverbus.runtime import collector
    from riverbus.runtime.admin import logs
    from riverbus.runtime.config.config import ConfigError
    from riverbus.runtime.disk.identity import IdentityError
    from riverbus.runtime.node import NodeFailure
    from riverbus.runtime.node import serve as serve_node
    from riverbus.runtime.peers.joining import Removed

    log = logs.get("process")
    os.umask(0o077)  # a library creates the log's files, with the mode that the process allows

    def on_started(node: Node) -> None:
        collector.settle()

        def reload() -> None:
            with contextlib.suppress(ConfigError):  # the node has logged the reason
                node.reload()

        def leave(number: signal.Signals) -> None:
            log.info("the node stops", signal=number.name)
            node.leave()

        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGHUP, reload)
        for number in _STOPPING:
            loop.add_signal_handler(number, leave, number)

    async def until_signal() -> None:
        loop = asyncio.get_running_loop()
        task = asyncio.current_task()
        assert task is not None

        def stop(number: signal.Signals) -> None:
            log.info("the node stops", signal=number.name)
            task.cancel()

        for number in _STOPPING:
            loop.add_signal_handler(number, stop, number)
        loop.add_signal_handler(signal.SIGHUP, lambda: None)  # by default the signal ends a node that is still starting
        await serve_node(config, on_started, reread)

    try:
        uvloop.run(until_signal())
        return
    except asyncio.CancelledError:
        return
    except ConfigError as error:
        output.fail(*error.problems, code=output.USAGE)
    except LogError as error:
        reason = f"the log in {config.node.data}: {error}"
    except Removed as error:
        log.critical("the node stops", reason=str(error))
        raise typer.Exit(output.REMOVED) from None
    except (OSError, IdentityError, RaftError, NodeFailure) as error:
        reason = output.reason(error)
    log.critical("the node stops", reason=reason)
    raise typer.Exit(output.FAILED)
