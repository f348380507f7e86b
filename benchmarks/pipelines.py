"""How fast are pipelines in the forms that applications give them?

The other benchmarks send one plain command again and again. An application caps its streams with MAXLEN, gives entries
several fields, and has a stream or a channel for each room. A pipeline of redis-py is a MULTI by default.
Here one client sends 256 such commands to the node that leads, and reads all replies before it sends the next ones.

Two forms of XADD are compared with one redis-server with appendfsync always. against.py has all forms.
"""

from __future__ import annotations

import socket
import time
from typing import NamedTuple

from benchmarks.harness import BenchmarkError, Budget, Row, Sample, interleave
from benchmarks.labels import DURABLE_REDIS
from benchmarks.peers import redis_server, resp_call, riverbus_cluster
from riverbus.client.connection import encode_command

NAMES = 100  # streams or channels in turn
_FIELDS = "user {at} type chat text {payload}"
_CAPPED = f"MAXLEN ~ 1000 * {_FIELDS}"
_PUBLISH = "PUBLISH channel.{name} {payload}"
_TIMEOUT_S = 30


class Form(NamedTuple):
    text: str
    command: str
    is_multi: bool = False
    database: int = 0
    length: int = 256


FORMS = {
    "fields": Form("XADD with three fields", f"XADD stream * {_FIELDS}"),
    "streams": Form(f"the same, to {NAMES} streams in turn", f"XADD stream.{{name}} * {_FIELDS}"),
    "capped": Form("XADD with three fields and MAXLEN ~ 1000", f"XADD stream {_CAPPED}"),
    "capped-streams": Form(f"XADD with MAXLEN to {NAMES} streams in turn", f"XADD stream.{{name}} {_CAPPED}"),
    "capped-multi": Form("XADD with MAXLEN in a transaction", f"XADD stream {_CAPPED}", is_multi=True),
    "publish": Form("the plain pipeline", _PUBLISH),
    "multi": Form(f"PUBLISH to {NAMES} channels in turn, in a MULTI", _PUBLISH, is_multi=True),
    "database": Form(f"PUBLISH to {NAMES} channels in turn, after SELECT 1", _PUBLISH, database=1),
    "long": Form(f"PUBLISH to {NAMES} channels in turn, 10,000 in the pipeline", _PUBLISH, length=10_000),
}
COMPARED = ("capped-streams", "capped-multi")


def acked_rate(port: int, budget: Budget, form: Form) -> float:
    """Commands a second. Raises BenchmarkError if one is refused."""
    commands = [form.command.format(at=at, name=at % NAMES, payload="x" * 100) for at in range(form.length)]
    lines = form.length * (2 if form.command.startswith("XADD") else 1)  # of the replies
    if form.is_multi:
        commands, lines = ["MULTI", *commands, "EXEC"], lines + form.length + 2
    request = b"".join(encode_command(*each.encode().split()) for each in commands)
    resp_call(port, "DEL", "stream", *(f"stream.{name}" for name in range(NAMES)))
    with socket.create_connection(("127.0.0.1", port), _TIMEOUT_S) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        _ask(connection, encode_command(b"SELECT", b"%d" % form.database), 1)
        for seconds in (budget.warmup_seconds, budget.seconds):
            started, count = time.perf_counter(), 0
            while (passed := time.perf_counter() - started) < seconds:
                _ask(connection, request, lines)
                count += form.length
    return count / passed


def _ask(connection: socket.socket, request: bytes, lines: int) -> None:
    connection.sendall(request)
    replies = b"\n"
    while lines > 0:
        if not (more := connection.recv(1 << 16)):
            raise BenchmarkError("the server has closed the connection")
        replies, lines = replies[-1:] + more, lines - more.count(b"\n")
        if (at := replies.find(b"\n-")) >= 0:
            raise BenchmarkError(f"a command was refused: {replies[at + 1 : at + 100]!r}")


def measure(budget: Budget) -> list[Row]:
    def figures(port: int) -> dict[str, float]:
        sample = Sample()
        for key in COMPARED:
            with sample.period():
                sample[key] = acked_rate(port, budget, FORMS[key])
        return sample

    def peer(_: str) -> dict[str, float]:
        with redis_server(is_durable=True) as port:
            return figures(port)

    def ours() -> dict[str, float]:
        with riverbus_cluster() as cluster:
            return figures(cluster.leader)

    pairs = interleave(ours, peer, (DURABLE_REDIS,), budget)
    rows = []
    for key in COMPARED:
        text = f"1 client sends pipelines of {FORMS[key].length} commands to 3 nodes: {FORMS[key].text}"
        rows.append(pairs.fill(Row("pipelines", text, "commands/s", DURABLE_REDIS, key)))
    return rows
