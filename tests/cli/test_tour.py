"""Every command and every admin route works on a cluster that holds something of every kind."""

import sys
from unittest.mock import Mock

import httpx2
import msgspec
import pytest

from riverbus.cli.changes import Change, Step
from riverbus.core.delivery.reports import NO_ANSWER, text_of
from riverbus.core.model.status import Status
from riverbus.runtime.admin.answers import ByNode
from riverbus.runtime.admin.guards import Guard
from riverbus.runtime.admin.server import application
from tests.cli.stocked import CHANNELS, ODD, STREAMS, TOKEN, stocked
from tests.cli.test_options import COMMANDS
from tests.cli.tour import Tour
from tests.kit.deadlines import deadline, within

ALL_COMMANDS = {*COMMANDS, *(f"member {each}" for each in Change), *(f"upgrade {each}" for each in Step)}
ROUTES = application(Mock(), bytes, Guard()).routes
ONLY_LOCAL = "/backup/settings"
MONITORING = {"/livez": "true", "/readyz": "true", "/status": "running", "/metrics": "riverbus_clients_connected"}


def requests():
    """Method, path, fields, and a text that the answer has."""
    yield from (("GET", path, {}, shows) for path, shows in MONITORING.items())
    yield "GET", "/", {}, "<!doctype html>"
    yield "GET", "/console/index.html", {}, "<!doctype html>"
    yield "GET", "/api/rights", {}, '"may_operate":true'
    yield "GET", "/api/status", {}, "worker"
    yield "GET", "/api/pulse", {}, "nodes"
    yield "GET", "/api/headroom", {}, "gauges"
    yield "GET", "/api/machine", {}, "disk_free_bytes"
    yield "GET", "/api/clients", {}, "durable:billing"
    yield "GET", "/api/busiest", {}, "publishers"
    yield "GET", "/api/groups", {}, "memory.jobs"
    yield "GET", "/api/gaps", {}, "nodes"
    yield "GET", "/api/doctor", {}, "findings"
    yield "GET", "/api/channels", {}, "disk.chat"
    for name in map(text_of, CHANNELS):
        yield "GET", "/api/channel", {"channel": name}, "distant"
        yield "GET", "/api/history", {"channel": name, "slots": 4}, "hello"
        yield "GET", "/api/explain", {"channel": name}, "hello"
    for name in map(text_of, STREAMS):
        yield "GET", "/api/channel", {"channel": name}, "workers"
        yield "GET", "/api/history", {"channel": name}, "3-0"
        for database in (0, 3):
            group = {"stream": name, "database": database, "group": text_of(ODD)}
            yield "POST", "/api/claim", group | {"id": "1-0", "consumer": "bob"}, "1-0"
            yield "GET", "/api/group", group, "bob"
            yield "GET", "/api/key", {"key": name, "database": database}, ODD.hex()
    for kind in ("string", "hash", "set", "sorted", "list"):
        yield "GET", "/api/key", {"key": text_of(ODD) + kind}, ODD.hex()
    yield "GET", "/api/keys", {"database": 3, "type": "stream"}, "disk.jobs"
    yield "POST", "/api/publish", {"channel": text_of(ODD), "text": "more"}, "id"
    yield "GET", "/api/apps/1/log", {}, "records"
    yield "GET", "/api/apps/1/channels", {}, '-room","subscribers":1,"members":1'
    yield "GET", "/api/apps/1/members", {"channel": "presence-room"}, "members"
    yield "GET", "/api/apps/1/connections", {}, "zoë"
    yield "GET", "/api/apps/1/streams", {"match": text_of(ODD)}, "streams"
    yield "GET", "/api/apps/1/stream", {"stream": text_of(ODD)}, '"reader_count":0'
    yield "POST", "/api/apps/1/events", {"name": "tour", "channel": "news", "data": {}}, "ids"
    yield "POST", "/api/disconnect", {"node": "2", "id": 10**9}, "false"
    yield "POST", "/api/trace", {"name": "tour", "seconds": 1}, '"3":{}'
    yield "GET", "/api/trace", {"name": "tour", "part": 0}, "records"
    yield "DELETE", "/api/trace", {"name": "tour"}, '"3":{}'
    yield "POST", "/api/apps", {"id": "tour", "name": "Tour"}, '"secret"'
    yield "POST", "/api/apps/tour", {"members": 5}, '"members":5'
    yield "GET", "/api/apps", {}, "Tour"
    yield "GET", "/api/apps/tour", {}, "Tour"
    yield "POST", "/api/apps/tour/token", {"user": "42"}, "eyJ"
    yield "POST", "/api/apps/tour/remove", {}, "tour"
    yield "POST", "/reload", {}, "taken"
    yield "GET", "/backup", {}, "plainstring"
    yield "POST", "/backup/result", {"begun_ms": 1000}, "good_at"
    yield "GET", "/members", {}, "voter"
    yield "POST", "/members/drain", {"nodes": [3], "end": True}, "voter"
    yield "POST", "/shards/0/leader", {"node": None}, "voter"
    yield "GET", "/upgrade", {}, "level"
    yield "POST", "/upgrade", {}, "level"


def test_every_route_has_a_request():
    asked = {(method, path) for method, path, _, _ in requests()} | {("GET", ONLY_LOCAL)}
    for route in ROUTES:
        assert any(method in route.methods and route.path_regex.match(path) for method, path in asked), route


async def whole_answer(client, method, url, **fields):
    """Repeats a GET whose answer says that a process was late. A node waits only 0.4 s for its gateways."""
    async with within(30):
        while True:
            answer = await client.request(method, url, **fields)
            if method != "GET" or NO_ANSWER not in answer.text:
                return answer


async def ask_every_route(node, edge):
    async with httpx2.AsyncClient(
        headers={"authorization": f"Bearer {TOKEN}"}, timeout=deadline(30), trust_env=False
    ) as client:
        for method, path, given, shows in requests():
            fields = {"params" if method == "GET" else "json": given}
            answer = await whole_answer(client, method, f"http://127.0.0.1:{node.admin_port}{path}", **fields)
            assert (answer.status_code, shows in answer.text) == (200, True), (method, path, given, answer.text)
            if answer.headers["content-type"] == "application/json":
                assert not answer.json().get("silent"), (method, path, answer.text)
            if path == "/api/status":
                statuses = msgspec.json.decode(answer.content, type=ByNode[Status])["nodes"]
                assert [sorted(each.data.keys) for each in statuses.values()] == [[0, 3]] * 3
        assert (await client.get(f"http://127.0.0.1:{node.admin_port}{ONLY_LOCAL}")).status_code == 403
        for path, shows in MONITORING.items():
            assert shows in (await client.get(f"http://127.0.0.1:{edge.admin_port}{path}")).text


@pytest.mark.full
async def test_every_command_and_every_route_works_with_something_of_every_kind(tmp_path):
    async with stocked(tmp_path, sys.executable) as made:
        await made.cluster.wait_converged()
        await ask_every_route(made.cluster.node(1), made.edge)
        tour = Tour(made, tmp_path)
        await tour.everything()
        assert not [node.log_tail() for node in (*made.cluster.nodes, made.edge) if "Traceback" in node.log_text()]
    assert {name for name in ALL_COMMANDS if not any(f"{line} ".startswith(f"{name} ") for line in tour.lines)} == set()
