"""Node 1 is cut off from the others. Whoever asks it first, and the others too, is told the truth about all of them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import msgspec
import pytest
from typer.testing import CliRunner

from riverbus.cli.main import app
from riverbus.core.model.status import Status
from tests.console.healthy import machine

ALONE = machine("1", unlinked=["2", "3"], lacks=["2", "3"], unready=["no majority"])
MACHINES = {"1": ALONE, "2": machine("2", unlinked=["1"]), "3": machine("3", unlinked=["1"])}
LINKED = {"1": "1", "2": "23", "3": "23"}
TOPICS: dict[str, object] = {
    "busiest": {"messages": 0, "bytes": 0, "channels": [], "publishers": [], "subscribers": []},
    "clients": {"clients": []},
    "groups": [],
    "gaps": [],
}


def answer(node: str, path: str) -> object:
    """What a node's admin port tells."""
    linked = LINKED[node]
    if path == "/status":
        return Status(node=int(node), cluster_id="0a" * 16)
    if path == "/readyz":
        return {"ready": len(linked) > 1, "reasons": MACHINES[node].unready}
    if path == "/members":
        trouble = "" if len(linked) > 1 else "too many voters are unreachable"
        settled = {"version": 1, "shards": 8, "shards_done": 8, "refused": "", "is_removed": False, "lacks": []}
        return {**settled, "members": [], "trouble": trouble}
    topic = path.removeprefix("/api/").partition("?")[0]
    told = {each: MACHINES[each] if topic == "machine" else TOPICS[topic] for each in linked}
    return {"nodes": told, "silent": {each: "no answer in time" for each in "123" if each not in linked}}


def admin_port(node: str) -> ThreadingHTTPServer:
    class Admin(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = msgspec.json.encode(answer(node, self.path))
            self.send_response(200)
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_: object) -> None: ...

    return ThreadingHTTPServer(("127.0.0.1", 0), Admin)


@pytest.fixture(scope="module")
def ports() -> Iterator[dict[str, int]]:
    with ExitStack() as stack:
        servers = {node: stack.enter_context(admin_port(node)) for node in "123"}
        for server in servers.values():
            Thread(target=server.serve_forever, args=(0.01,)).start()
            stack.callback(server.shutdown)
        yield {node: server.server_port for node, server in servers.items()}


def said(ports: dict[str, int], nodes: str, *words: str) -> str:
    return CliRunner().invoke(app, [*words, "--admin", ",".join(f"127.0.0.1:{ports[node]}" for node in nodes)]).output


@pytest.mark.parametrize("nodes", ["123", "213", "12"])
def test_the_doctor_names_the_node_that_is_cut_off_and_no_dead_ones(ports: dict[str, int], nodes: str) -> None:
    finding, of_backups = said(ports, nodes, "doctor").splitlines()
    assert of_backups.startswith("backups were not checked")
    assert finding.startswith(
        "broken\tnode 1 is running but is cut off from the quorum: it has no connection to node 2, 3"
    )


def test_a_node_that_is_asked_alone_does_not_know_whether_the_others_live(ports: dict[str, int]) -> None:
    assert said(ports, "1", "doctor").startswith("broken\tnode 1 cannot reach node 2, 3")
    assert said(ports, "2", "doctor").startswith("broken\tnode 1 does not respond")


def test_top_shows_all_nodes_that_answer_anybody(ports: dict[str, int]) -> None:
    assert "3 nodes  in" in said(ports, "123", "top", "--once")


def test_the_list_of_members_is_that_of_a_node_with_a_majority(ports: dict[str, int]) -> None:
    assert "no majority" not in said(ports, "123", "member", "list")
    assert "no majority: too many voters" in said(ports, "1", "member", "list")
