"""`riverbus console` opens the console with all rights, for whoever may operate the nodes."""

from __future__ import annotations

import asyncio
import secrets
import signal
from contextlib import ExitStack
from typing import Annotated

import typer

from riverbus.cli import output
from riverbus.cli.admin_client import TOKEN_VARIABLE, Cluster, with_cluster
from riverbus.runtime.config.units import Address


@with_cluster
def console(
    cluster: Cluster,
    port: Annotated[int, typer.Option(min=0, max=65_535, help="Port of the console, on this machine. 0: any.")] = 0,
) -> None:
    """Open the console of a cluster in the browser, until Ctrl-C.

    The printed address has a token, and works on this machine only. With `--data` the nodes need no token of their own.
    """
    asyncio.run(_serve(cluster, port))


async def _serve(cluster: Cluster, port: int) -> None:
    import httpx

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
                client = httpx.AsyncClient(timeout=ANSWER_S, verify=cluster.tls or True, trust_env=False)
                nodes.append(
                    Upstream(client, f"{'http' if cluster.tls is None else 'https'}://{endpoint}", cluster.token or "")
                )
            else:
                socket = httpx.AsyncHTTPTransport(uds=opened.enter_context(named_in(endpoint)))
                nodes.append(Upstream(httpx.AsyncClient(timeout=ANSWER_S, transport=socket), "http://node", ""))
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
