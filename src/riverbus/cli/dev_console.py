"""The console of `riverbus dev`: it also says which processes there are, and kills, pauses and starts them.

Only who has the operator's token may do so. The console goes on when a node is taken away, because others answer.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator

import httpx
from starlette.requests import Request
from starlette.responses import JSONResponse, Response
from starlette.routing import Route

from riverbus.cli import output
from riverbus.cli.console_server import ANSWER_S, ConsoleServer, Upstream, refused
from riverbus.cli.dev_node import CHANGES, Node
from riverbus.runtime.admin.guards import Guard


class DevConsole(ConsoleServer):
    """`tls`: nodes are asked by HTTPS."""

    def __init__(self, nodes: list[Node], guard: Guard, tls: ssl.SSLContext | None) -> None:
        self._nodes = nodes
        self._scheme = "http" if tls is None else "https"
        self._client = httpx.AsyncClient(timeout=ANSWER_S, verify=tls or False, trust_env=False)
        routes = [Route("/api/dev", self._processes), Route("/api/dev/{change}", self._change, methods=["POST"])]
        super().__init__(guard, self._able, routes)

    async def close(self) -> None:
        await super().close()
        await self._client.aclose()

    def _able(self) -> Iterator[Upstream]:
        for state in ("running", "starting"):
            for node in self._nodes:
                if node.state == state:
                    yield Upstream(self._client, f"{self._scheme}://{node.admin}")

    async def _processes(self, request: Request) -> Response:
        return self._guard.refusal(request, False) or self._state()

    def _state(self) -> Response:
        return JSONResponse({"nodes": {str(node.id): {"state": node.state} for node in self._nodes}})

    async def _change(self, request: Request) -> Response:
        if (refusal := self._guard.refusal(request, True)) is not None:
            return refusal
        change = request.path_params["change"]
        try:
            name = (await request.json())["node"]
        except (ValueError, KeyError, TypeError):
            name = None
        node = next((node for node in self._nodes if str(node.id) == name), None)
        if node is None or change not in CHANGES:
            return refused(400, f'name a node, {{"node": "1"}}, and what to do with it: {", ".join(CHANGES)}')
        output.errors.print(f"node {node.id}: {change}, as somebody at the console wants it", style="dim")
        node.change(change)
        return self._state()
