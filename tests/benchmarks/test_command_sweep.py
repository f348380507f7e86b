"""The sweep runs every load, notices a refused command, and reports the right loads."""

import socket

import pytest

from benchmarks import command_sweep
from benchmarks.command_loads import LOADS, Sweeper
from benchmarks.harness import BenchmarkError, Row
from benchmarks.peers import riverbus_node


def test_the_summary_names_the_worst_load_and_compares_a_mix_with_its_parts():
    times = dict.fromkeys(("mean", *LOADS), 10) | {"DBSIZE": 50, "GET s:#; PING": 30}
    by_load = {load: Row("", load, "us", is_more_better=False).take([us], [2]) for load, us in times.items()}
    rows = {row.key: row for row in command_sweep.summary("one-small", by_load)}
    assert (rows["one-small worst"].ratio, rows["one-small worst"].details) == (0.04, {"load": "DBSIZE"})
    assert rows["one-small mean"].ratio == 0.2
    assert (rows["GET s:#; PING"].ours, rows["SET t:# VALUE; GET s:#"].ours) == (1.5, 0.5)


@pytest.mark.full
def test_every_load_runs_and_a_refused_command_voids_the_sample():
    with riverbus_node() as node, socket.create_connection(("127.0.0.1", node.leader)) as connection:
        sweeper = Sweeper(connection, [node.pid], keys=3, value_bytes=100)
        assert sum(map(sweeper.cpu_us, LOADS)) > 0
        with pytest.raises(BenchmarkError, match="WRONGTYPE"):
            sweeper.cpu_us("MULTI; INCR h:#; EXEC")
