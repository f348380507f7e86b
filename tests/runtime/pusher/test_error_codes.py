"""The table of the web port's refusals: that all come from it, and how their codes reach clients."""

import ast
import json
import re
from pathlib import Path
from string import Formatter

import pytest
from websockets.asyncio.client import connect

from riverbus import limits
from riverbus.messages.refusals import CAUSES, Cause
from riverbus.runtime.pusher.dispatch import FAULTS
from tests.runtime.streams.streaming import APP, URL, streaming

ROOT = Path(__file__).parents[3]
SOURCE = ROOT / "src/riverbus"
RETIRED = {Cause.WRITER_NEEDS_UPGRADE}  # only earlier releases send these, and their codes stay reserved


@pytest.fixture(scope="module")
def nodes():
    """The syntax of the web port, and of all else that refuses its clients."""
    port = {*SOURCE.glob("runtime/pusher/*.py"), *SOURCE.glob("runtime/streams/*.py")}
    refusing = {file for file in SOURCE.rglob("*.py") if "riverbus.messages.refusals" in file.read_text()}
    return [node for file in port | refusing for node in ast.walk(ast.parse(file.read_text()))]


def row_of(node):
    match node:
        case ast.Attribute(ast.Name("Cause"), name):
            return Cause[name]
    return None


def test_no_row_is_unused_or_without_advice(nodes):
    assert set(Cause) - set(map(row_of, nodes)) == RETIRED
    assert all(cause.advice and (cause.status or cause.socket_code) for cause in Cause)


def test_no_code_is_renamed_or_gets_other_numbers():
    listed = Path(__file__).with_name("error_codes.txt").read_text().splitlines()
    assert listed == sorted(f"{cause.code} {cause.status} {cause.socket_code}" for cause in Cause), "only add lines"


def test_each_use_of_a_row_gives_the_values_of_its_text(nodes):
    for call in nodes:
        if isinstance(call, ast.Call) and (cause := row_of(call.func)):
            wanted = {name for _, name, _, _ in Formatter().parse(cause.text) if name}
            assert {each.arg for each in call.keywords} == wanted, cause.name


def test_no_refusal_is_made_without_a_row_that_has_its_number(nodes):
    """The type check covers the reasons that are passed on in variables."""
    for call in [node for node in nodes if isinstance(node, ast.Call) and node.args]:
        name, first = ast.unparse(call.func).rpartition(".")[2], call.args[0]
        if name in ("text", "Response", "StreamResponse", "begin") and isinstance(first, ast.Constant):
            assert first.value < 400, ast.unparse(call)
        if name in ("BadRequest", "refused", "Failure", "failure_of"):
            reason = call.args[1] if name == "Failure" else first
            assert not isinstance(reason, ast.Constant | ast.JoinedStr), ast.unparse(call)
            if isinstance(first, ast.Call) and (cause := row_of(first.func)):
                assert cause.socket_code if name == "failure_of" else cause.status >= 400, cause.name


def test_a_clients_text_is_escaped_and_never_cut():
    assert Cause.CHANNEL_NAME_INVALID(got="a\n{b}").endswith(r"got 'a\n{b}'")
    assert Cause.CHANNEL_NAME_INVALID(got="a" * 201).endswith("got 201 characters")


def test_each_status_of_the_crate_has_a_row():
    source = "".join(file.read_text() for file in ROOT.glob("native/src/web/*.rs"))
    statuses = set(map(int, re.findall(r"\(\s*([45]\d\d),", source)))
    assert statuses == {*FAULTS, Cause.OUTCOME_UNKNOWN.status}


def test_the_words_that_javascript_clients_match_stay():
    def having(pattern):
        return {cause for cause in Cause if re.search(pattern, cause.text)}

    assert having("the stream exists") == {Cause.STREAM_EXISTS}  # writer.js
    assert having("no such stream") == {Cause.STREAM_NOT_FOUND}
    assert having(r"rights\.subscribe") == {Cause.TOKEN_LACKS_CHANNEL}  # resume.js
    lapses = {Cause.TOKEN_EXPIRED, Cause.TOKEN_REVOKED, Cause.TOKEN_SECRET_REMOVED, Cause.PROVIDER_KEY_REMOVED}
    assert having(r"\btoken\b") >= {*lapses, Cause.TOKEN_SIGNATURE_WRONG, Cause.TOKEN_USER_CHANGED}


async def test_a_refused_request_has_its_code_in_a_header_that_browsers_may_read():
    secret = {"authorization": f"Bearer {APP.secret}"}
    requests = {
        "path_unknown": ("GET", "/nothing", {}),
        "method_not_allowed": ("PATCH", URL, {}),
        "app_id_unknown": ("POST", "/apps/9/events", {}),
        "signature_missing": ("POST", f"/apps/{APP.id}/events", {}),
        "upgrade_missing": ("GET", f"/app/{APP.key}", {}),
        "app_key_unknown": ("GET", "/sse/wrong/news", {}),
        "auth_missing": ("GET", f"/sse/{APP.key}/news,private-a", {}),
        "credential_missing": ("GET", URL, {}),
        "stream_not_found": ("HEAD", f"{URL}0", secret),
        "header_invalid": ("PUT", URL, {"stream-ttl": "soon", **secret}),
    }
    async with streaming() as front:
        for code, (method, path, headers) in requests.items():
            response = await front.client.request(method, path, headers={"origin": "https://shop.example", **headers})
            assert (response.headers["riverbus-error"], response.status_code) == (code, CAUSES[code].status)
            assert "riverbus-error" in response.headers["access-control-expose-headers"].split(", ")
        assert "riverbus-error" not in (await front.client.get("/up")).headers
        unparsed = await front.client.get("/up", headers={"cookie": "x" * limits.HTTP_HEAD_BYTES_MAX})
        assert unparsed.headers["riverbus-error"] == "headers_too_long"


async def test_a_refusal_within_a_successful_response_has_its_code():
    async with streaming() as front:
        batch = await front.client.post(f"/streams/{APP.key}/", json={"reads": [{"name": "a", "offset": "-1"}]})
        assert batch.json()["results"][0]["headers"]["riverbus-error"] == "credential_missing"
        front.server.web_clients_max = 0
        async with connect(f"{front.client.base_url}/app/{APP.key}".replace("http", "ws", 1)) as socket:
            error = json.loads(await socket.recv())["data"]
        assert error == {"code": 4100, "message": "this node is at its connection limit", "error_code": "node_full"}
        headers = {"accept": "text/event-stream", "cache-control": "no-cache", "authorization": f"Bearer {APP.secret}"}
        for path in (f"/sse/{APP.key}/news", f"{URL}?offset=-1&live=sse"):
            response = await front.client.get(path, headers=headers)
            assert (response.status_code, response.headers["riverbus-error"]) == (200, "node_full")
