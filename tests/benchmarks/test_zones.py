"""The rows in three zones run, their generator batches and checks, and their servers have the delays."""

import socket
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks import zone_loads as loads
from benchmarks import zones
from benchmarks.application_loads import CLIENTS, NAME, JobQueue
from benchmarks.distance import relay
from benchmarks.harness import PEERS, QUICK, BenchmarkError, compiled, free_ports
from benchmarks.peers import THIS, VALKEY, resp_call, riverbus_node, valkey_with_replicas
from benchmarks.zone_loads import Mix, request

pytestmark = [pytest.mark.variation, pytest.mark.needs("cc")]
COUNT = request("write", "INCR requests", reply=":?")
BARRIER = request("barrier", "INCR barriers", reply=":?")


@pytest.fixture(scope="module")
def node():
    with riverbus_node() as started:
        yield started


def run(mix, node):
    resp_call(node.leader, "MSET", "requests", "0", "barriers", "0")
    with mix.connected(node, QUICK) as generator:
        return generator.do(0.1)


def counter(node, key):
    return int(resp_call(node.leader, "GET", key))


def has_slow_disk(server):
    return str(compiled("slow_sync")) in Path(f"/proc/{server.pid}/maps").read_text()


@pytest.mark.parametrize("connections", [1, loads.CALLERS])
def test_the_callers_of_a_connection_share_a_batch_and_its_barrier(node, connections):
    result = run(Mix((COUNT, BARRIER), connections=connections), node)
    assert result["sent"] == result["reply_us"]["count"] == counter(node, "requests") > 0
    assert result["batches"] == counter(node, "barriers")
    assert result["sent"] == result["batches"] * loads.CALLERS // connections


def test_a_batch_of_reads_has_no_barrier(node):
    assert run(replace(loads.GET, requests=(*loads.GET.requests, BARRIER)), node)["sent"] > 0
    assert counter(node, "barriers") == 0


def test_an_open_loop_sends_all_that_was_due_although_the_server_falls_behind(node):
    slow = request("read", "BLPOP empty 0.02", reply="*-1")
    assert run(Mix((slow,), callers=1, rate=100), node)["sent"] == 10


@pytest.mark.parametrize(
    ("requests", "reason"),
    [
        ([request("write", "INCR", reply=":?")], "a wrong reply: -ERR"),
        ([request("read", "PTTL missing", reply=":?")], "a wrong reply: :-2"),
        ([request("read", "ECHO bench.9999", reply=f"$10 {NAME}")], r"a wrong reply: \$10"),
        ([COUNT, request("barrier", "EVAL 'return {0, 1}' 0", reply="*2 :1 :?")], r"a wrong reply: \*2"),
        ([request("read", "BLPOP empty 0", reply="*-1")], "64 requests got no reply"),
    ],
    ids=["error", "negative", "another key's", "barrier", "missing"],
)
def test_a_wrong_reply_voids_the_run(node, requests, reason):
    with pytest.raises(BenchmarkError, match=reason):
        run(Mix(tuple(requests), patience_seconds=2), node)


def test_the_relay_passes_bytes_and_the_end_in_each_direction():
    data = bytes(range(256)) * 100
    port = free_ports(1)
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        relay({port: listener.getsockname()[1]}),
        socket.create_connection(("127.0.0.1", port)) as client,
        listener.accept()[0] as server,
    ):
        for sender, receiver in ((client, server), (server, client)):
            sender.sendall(data)
            sender.shutdown(socket.SHUT_WR)
            assert receiver.recv(len(data) + 1, socket.MSG_WAITALL) == data


@pytest.mark.needs(PEERS / VALKEY)
def test_both_systems_get_the_slow_disk():
    with zones.three_zones(THIS) as leader, valkey_with_replicas(in_zones=True) as primary:
        assert has_slow_disk(leader)
        assert has_slow_disk(primary)


@pytest.mark.needs(PEERS / VALKEY, "node", CLIENTS / "programs/node_modules")
def test_bullmq_waits_for_the_replicas_of_valkey():
    with valkey_with_replicas() as primary, JobQueue("bullmq", with_waitaof=True)([primary], QUICK) as add_jobs:
        resp_call(primary.leader, "CONFIG", "RESETSTAT")
        assert add_jobs(0.1).messages > 0
        assert "cmdstat_waitaof" in resp_call(primary.leader, "INFO", "commandstats")


def test_the_leader_is_profiled(capsys):
    assert zones.main(["--quick", "--profile", "web"]) == 0
    assert "core/" in capsys.readouterr().out


@pytest.mark.long
@pytest.mark.needs(PEERS / VALKEY, "node", CLIENTS / "programs/node_modules", CLIENTS / "site/node_modules")
def test_every_row_is_measured():
    rows = zones.measure(QUICK)
    assert len(rows) == sum(len(case.peers) for case in zones.CASES.values())
    assert [(row.figure, row.error) for row in rows if not row.ratio] == []
