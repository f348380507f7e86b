"""The application loads run against real servers, and a run whose messages don't all arrive once is void."""

from __future__ import annotations

from dataclasses import replace

import pytest

from benchmarks import applications
from benchmarks.application_loads import (
    GET,
    HTTP_APPENDS,
    JSON_PAYLOAD,
    MINID,
    NAME,
    NAMES,
    PAYLOAD,
    ROOMS,
    STREAM_PREFIX,
    TOKENS,
    TOKENS_TO_HTTP,
    TOKENS_TO_XREAD,
)
from benchmarks.harness import QUICK, BenchmarkError
from benchmarks.peers import CHANNEL, redis_node, resp_call, riverbus_node
from tests.benchmarks.test_quick import missing

pytestmark = [pytest.mark.variation, pytest.mark.needs("cc")]
STREAMS = [f"{CHANNEL}.{number:04}" for number in range(QUICK.scaled(NAMES))]


@pytest.fixture
def node():
    with riverbus_node() as started:
        yield started


@pytest.mark.needs("redis-server")
def test_a_row_is_printed_with_its_peer_costs_and_profile(capsys):
    assert applications.main(["--quick", "--profile", "scripts"]) == 0
    shown = capsys.readouterr().out
    for text in ("Lua", "Redis", "Python calls", "peer's CPU us", "core/"):
        assert text in shown


@pytest.mark.long
@pytest.mark.parametrize("name", applications.CASES)
def test_every_row_is_measured(name):
    row = applications.compare(name, applications.CASES[name], QUICK)
    absent = missing("redis-server", "nats-server", "centrifugo", "durable-streams-server")
    assert row.ratio or row.error.startswith(tuple(absent)), row.error
    assert (row.ours if row.unit == "B" else row.details[applications.CALLS]) > 0


@pytest.mark.parametrize(
    "load",
    [TOKENS, MINID, HTTP_APPENDS, TOKENS_TO_HTTP, TOKENS_TO_XREAD],
    ids=["tokens", "minid", "appends-http", "tokens-http", "tokens-xread"],
)
def test_the_generator_counts_what_the_server_stored(node, load):
    with load([node], QUICK) as run:
        counted = run(0.05).messages + run(0.05).messages
    prefix = STREAM_PREFIX if load.over_http else ""
    assert counted == sum(int(resp_call(node.leader, "XLEN", prefix + stream)[1:]) for stream in STREAMS) > 0


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"commands": (f"PUBLISH elsewhere {PAYLOAD}",), "patience_seconds": 2}, r"[1-9]\d* messages never arrived"),
        ({"commands": ROOMS.commands * 2}, "came twice"),
        ({"commands": (f"PUBLISH {STREAMS[0]} {PAYLOAD}",)}, "wrong reader"),
        ({"commands": (f"PUBLISH {NAME} {PAYLOAD.upper()}",)}, "not what was sent"),
        ({"commands": (f"PUBLISH {NAME}",)}, "refused: -ERR wrong number"),
    ],
)
def test_a_message_that_does_not_arrive_as_sent_voids_the_run(node, changes, reason):
    with replace(ROOMS, **changes)([node], QUICK) as run, pytest.raises(BenchmarkError, match=reason):
        run(0.05)


@pytest.mark.parametrize(
    ("keys", "payload", "reason"),
    [
        (["elsewhere"], JSON_PAYLOAD, r"[1-9]\d* messages never arrived"),
        ([NAME, NAME], JSON_PAYLOAD, "came twice"),
        ([STREAMS[0]], JSON_PAYLOAD, "wrong reader"),
        ([NAME], JSON_PAYLOAD.replace("text", "next"), "not what was sent"),
    ],
    ids=["lost", "repeated", "misdelivered", "changed"],
)
def test_readers_over_http_check_their_messages_too(node, keys, payload, reason):
    commands = tuple(f"XADD {STREAM_PREFIX}{key} * data '{payload}'" for key in keys)
    load = replace(TOKENS_TO_HTTP, commands=commands, patience_seconds=2)
    with load([node], QUICK) as run, pytest.raises(BenchmarkError, match=reason):
        run(0.05)


def test_an_append_that_is_refused_voids_the_run(node):
    with replace(HTTP_APPENDS, readers="")([node], QUICK) as run:
        assert run(0.05).messages > 0
        resp_call(node.leader, "FLUSHALL")
        with pytest.raises(BenchmarkError, match=r"refused: HTTP/1\.1 404"):
            run(0.05)


def test_get_finds_a_value_under_every_name(node):
    with GET([node], QUICK) as run:
        assert run(0.05).messages > 0
    assert resp_call(node.leader, "GET", STREAMS[-1]) == PAYLOAD


@pytest.mark.parametrize("start", [riverbus_node, pytest.param(redis_node, marks=pytest.mark.needs("redis-server"))])
def test_a_secured_server_takes_the_loads_by_tls_and_restricts_their_user(start):
    with start(is_secured=True) as server:
        with TOKENS([server], QUICK) as run:
            assert run(0.05).messages > 0
        for command in ("SET elsewhere 1", "PUBLISH elsewhere 1", "FLUSHALL"):
            assert resp_call(server.leader, *command.split(), ca=server.ca).startswith("-NOPERM")
        with ROOMS([replace(server, ca=None)], QUICK) as run, pytest.raises(BenchmarkError):
            run(0.05)


@pytest.mark.parametrize("arguments", [["token"], ["--pairs", "0"], ["--seconds", "inf"], ["--checkout", "nowhere"]])
def test_bad_arguments_are_refused(arguments):
    with pytest.raises(SystemExit, match="2"):
        applications.main(arguments)
