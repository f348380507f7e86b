"""Every path of the admin port, asked by each kind of user: nobody sees more than he may, and nobody a secret."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import sha256
from pathlib import Path

import httpx2
from starlette.routing import Route

from riverbus.runtime.admin.guards import Guard, for_reader
from riverbus.runtime.admin.operating import OPERATIONS
from riverbus.runtime.admin.server import application
from riverbus.runtime.config.config import load
from riverbus.runtime.node import Node
from tests.kit.deadlines import deadline
from tests.kit.ports import free_ports

READING, OPERATING, PASSWORD = "token-for-readers", "token-for-operators", "password-of-ann"
SECRETS = (READING, OPERATING, PASSWORD, sha256(PASSWORD.encode()).hexdigest(), "secret-of-app", "secret-of-cluster")
CONFIDENTIAL = ("confidential-channel", "confidential-message", "confidential-client")
FOR_ALL = {"/", "/console/{name}", "/livez", "/readyz", "/api/rights"}

CONFIG = f"""
[admin]
token = "{READING}"
operator_token = "{OPERATING}"
[[user]]
name = "ann"
password = "{PASSWORD}"
rules = "~* &* +@all"
[[app]]
id = "7"
key = "seven"
secret = "secret-of-app"
"""
QUERY = {"channel": "confidential-channel", "id": "1-0", "text": "confidential", "match": "confidential"}


@asynccontextmanager
async def running(directory: Path) -> AsyncIterator[tuple[Node, httpx2.AsyncClient]]:
    """A node with a message, and a client that listens."""
    (directory / "config.toml").write_text(CONFIG)
    (directory / "secret").write_text("secret-of-cluster-that-is-long-enough")
    (directory / "secret").chmod(0o600)
    resp, admin, peer, http = (f"127.0.0.1:{port}" for port in free_ports(4))
    places = {"resp": {"listen": resp}, "admin": {"listen": admin}, "peer": {"listen": peer}, "http": {"listen": http}}
    known = {"data": directory / "data", "secret_file": directory / "secret"}
    node = Node(load(directory / "config.toml", {"node": known, **places}, environ={}))
    try:
        await node.start()
        reader, writer = await asyncio.open_connection(*resp.split(":"))
        writer.write(
            f"AUTH ann {PASSWORD}\r\nCLIENT SETNAME {CONFIDENTIAL[2]}\r\nSUBSCRIBE {CONFIDENTIAL[0]}\r\n".encode()
        )
        await reader.readuntil(b":1\r\n")
        async with httpx2.AsyncClient(base_url=f"http://{admin}", timeout=deadline(20)) as client:
            said = {"channel": CONFIDENTIAL[0], "text": CONFIDENTIAL[1]}
            assert (await client.post("/api/publish", json=said, headers=bearer(OPERATING))).status_code == 200
            yield node, client
        writer.close()
    finally:
        await node.close()


def bearer(token: str) -> dict[str, str]:
    return {"authorization": f"Bearer {token}"} if token else {}


def paths(node: Node) -> list[tuple[str, str]]:
    """All that there are, so that a new one is asked, too."""
    routes = application(node, lambda: b"", Guard()).routes
    return [
        (method, route.path)
        for route in routes
        if isinstance(route, Route)
        for method in sorted((route.methods or set()) - {"HEAD"})
    ]


async def test_nobody_sees_more_than_he_may(tmp_path: Path) -> None:
    may_read = {operation.path for operation in OPERATIONS if not operation.needs_operator} | {"/status", "/metrics"}
    only_local = {"/backup/settings"}  # served only on the socket in the data directory

    async with running(tmp_path) as (node, client):
        seen = {"": "", READING: "", OPERATING: ""}
        for method, path in paths(node):
            url = re.sub(r"\{.*?\}", "0", path.replace("{name}", "app.js").replace("{app}", "7"))
            for token in seen:
                answer = await client.request(method, url, params=QUERY, headers=bearer(token), json={})
                is_allowed = answer.status_code not in (401, 403)
                allowed = path in FOR_ALL or token == OPERATING or (token == READING and path in may_read)
                allowed = allowed and path not in only_local
                assert is_allowed == (allowed and (method == "GET" or token == OPERATING)), (method, path, token)
                assert answer.status_code != 500, (method, path, token)
                seen[token] += answer.content.decode(errors="replace")
        for token, text in seen.items():
            assert not [secret for secret in SECRETS if secret in text], token
        for confidential in CONFIDENTIAL:
            assert confidential not in seen[""] + seen[READING]
            assert confidential in seen[OPERATING], "else this test would find nothing"


async def test_a_reader_finds_no_name_at_any_route(tmp_path: Path) -> None:
    commands = [
        f"AUTH ann {PASSWORD}",
        *(f"CLIENT {each}" for each in ("SETNAME marked-client", "SETINFO LIB-NAME marked-library")),
        *("XADD marked-log * a 1", "PUBLISH marked-log x", "XGROUP CREATE marked-log marked-group 0"),
        "XREADGROUP GROUP marked-group marked-consumer STREAMS marked-log >",
        *("SET marked-key 1", "HSET marked-hash marked-field 1", "INCR marked-hash", "marked-command", "CLIENT marked"),
        *("ACL SETUSER marked-user on nopass ~marked-*", "AUTH marked-stranger x", "BUS.RULE SET marked-* COUNT 5"),
        *("CLIENT SETNAME durable:marked", "PSUBSCRIBE marked-*", "SUBSCRIBE marked-last"),
    ]
    async with running(tmp_path) as (node, client):
        reader, writer = await asyncio.open_connection(*node.config.resp.listen)
        writer.write("".join(f"{each}\r\n" for each in commands).encode())
        await reader.readuntil(b"marked-last")
        node.engine.noticed = {
            "configuration of node 2": "the configuration of node 2 differs: [[user]] marked-other: on",
            "marked-subject": "a warning of the future, about marked-future",
        }
        node.engine.shards[0].install.last_failure = f"stream {b'marked-stream'!r} has no key"
        node.engine.inbox.last_bad_message = repr(KeyError("it's marked-message"))
        seen = {READING: "", OPERATING: ""}
        for path in {path for method, path in paths(node) if method == "GET" and "{" not in path} - {"/backup"}:
            for token in seen:
                seen[token] += (await client.get(path, headers=bearer(token))).text
        status = (await client.get("/status", headers=bearer(READING))).json()
        writer.close()
    assert re.findall(r".{0,50}marked.{0,20}", seen[READING]) == []
    for kind in ("log", "group", "other", "subject", "future", "stream", "message"):
        assert f"marked-{kind}" in seen[OPERATING], "else this test would find nothing"
    assert len(status["warnings"]) == 2
    assert status["warnings"][0].startswith("the configuration of node 2 differs")


def test_an_edge_does_not_say_which_user_its_home_objects_to() -> None:
    reason = "the home's users would let strangers in: user 'ann' needs no password, and it can't go on"
    assert for_reader({"reasons": [reason]}) == {"reasons": [reason.replace("ann", "...")]}


async def test_no_odd_question_harms_the_node(tmp_path: Path) -> None:
    """A topic that raised anything but a refusal would end the node, and all others."""

    async with running(tmp_path) as (node, client):
        asked = [path for method, path in paths(node) if method == "GET" and path.startswith("/api/")]
        names = [*QUERY, "before", "after", "limit", "slots", "seconds", "stream", "group", "key", "cursor"]
        for odd in ("", "\\xff", "-1", "9" * 30):
            for path in asked:
                answer = await client.get(
                    path.format(app=7), params=dict.fromkeys(names, odd), headers=bearer(OPERATING)
                )
                assert answer.status_code in (200, 400), (path, odd, answer.text)
        assert node.engine is not None


async def test_an_operator_gives_a_pending_entry_to_another_consumer_in_any_database(tmp_path: Path) -> None:
    async with running(tmp_path) as (node, client):
        client.headers.update(bearer(OPERATING))
        reader, writer = await asyncio.open_connection(*node.config.resp.listen)
        writer.write(f"AUTH ann {PASSWORD}\r\nSELECT 2\r\nXADD jobs 5-0 a last\r\n".encode())
        writer.write(b"XGROUP CREATE jobs mail 0\r\nXREADGROUP GROUP mail one STREAMS jobs >\r\n")
        await reader.readuntil(b"last\r\n")
        writer.close()
        group = {"stream": "jobs", "database": "2", "group": "mail"}
        claim = {**group, "id": "5-0", "consumer": "two"}
        for wrong, status, said in (
            ({"id": "6-0"}, 409, "is not pending"),
            ({"id": "x"}, 400, "an id must be like"),
            ({"database": "0"}, 400, "No such key"),
            ({"database": "99"}, 400, "database must be below 16, got '99'"),
            ({"consumer": "x" * 60_000}, 400, "the limit is"),
            ({"consumer": ""}, 400, "consumer (who gets it) must all be given"),
        ):
            answer = await client.post("/api/claim", json=claim | wrong)
            assert (answer.status_code, said in answer.text) == (status, True), answer.text
        assert (await client.post("/api/claim", json=claim)).json() == {"id": "5-0"}
        [pending] = (await client.get("/api/group", params=group)).json()["pending"]
        assert (pending["consumer"], pending["deliveries"]) == ("two", 1)


async def test_the_page_runs_nothing_but_its_own_files(tmp_path: Path) -> None:
    async with running(tmp_path) as (_, client):
        page = await client.get("/")
        policy = page.headers["content-security-policy"]
        assert policy.startswith("default-src 'none'; script-src 'self'; style-src 'self';")
        assert "require-trusted-types-for 'script'" in policy
        assert "unsafe" not in policy
        files = re.findall(r'(?:src|href)="(.*?)"', page.text)
        files += [
            f"console/{name}" for name in re.findall(r"from '\./(.*?)'", (await client.get("/console/app.js")).text)
        ]
        assert len(files) > 10
        for file in files:
            answer = await client.get(f"/{file}")
            assert (answer.status_code, answer.headers["x-content-type-options"]) == (200, "nosniff")
            tag = answer.headers["etag"]
            assert (await client.get(f"/{file}", headers={"if-none-match": tag})).status_code == 304
            assert not re.search(
                r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|https?://(?!www\.w3\.org)", answer.text
            )
        for other in ("..%2fstatic_files.py", "nosuch.js", "__init__.py"):
            assert (await client.get(f"/console/{other}")).status_code == 404
