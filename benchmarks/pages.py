"""What does an open page cost, how soon do all have an event, and how soon are they back when their node is killed?

Beside Centrifugo, which serves pages by a protocol of its own, from memory. Pages and the backend that sends events are
native/pages.c. Its requests are signed beforehand. An event has 100 B; its time counts from when its request was due. A
Redis client sends PING each millisecond meanwhile: what it waits is the time for which the node hears nobody.

Three nodes answer `POST /events` at a fixed rate. Then the node that holds all the pages is killed. Each page is a user
in a presence channel of ten. The members of these channels at another node must not be told that anybody left.
"""

from __future__ import annotations

import hmac
import json
import os
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from hashlib import md5
from pathlib import Path

from benchmarks.harness import BenchmarkError, Budget, Pairs, Row, Sample, interleave, scratch_directory
from benchmarks.load import Interactive, Option, Times, pages, times_of
from benchmarks.peers import CENTRIFUGO, Cluster, centrifugo, riverbus_node, riverbus_nodes
from riverbus.runtime.config.apps import BUILT_IN

MANY = 10_000
SOME = 1_000
RATE = 1_000  # events a second to `SOME` pages, and requests a second when their response time is measured
SINGLE_RATE = 2  # ... where each goes to `MANY` pages
CHANNELS = 1_000  # of the pages whose node is killed
BACKENDS = 16  # connections
BYTES = 100
GONE_SECONDS = 11  # after that; the cluster then takes its members for gone, unless they are back
STORM_SECONDS = 3  # after a kill, in which PING is measured
CLUSTER_PAIRS_MAX = 2
_PING = "PING meanwhile, p99, ms"
_TOLD = "members reported as gone or new"

Request = Callable[[int], bytes]


def measure(budget: Budget) -> list[Row]:
    many, some, channels = budget.scaled(MANY), budget.scaled(SOME), budget.scaled(CHANNELS)
    seconds, gone_seconds = min(budget.seconds, 3.0), 1 if budget.is_quick else GONE_SECONDS
    one = interleave(
        partial(_measured_on_one, riverbus_node, pusher_request, many, some, seconds),
        lambda _: _measured_on_one(centrifugo, _centrifugo_request, many, some, seconds),
        (CENTRIFUGO,),
        budget,
    )
    three = interleave(
        partial(_measured_on_three, many, channels, seconds, gone_seconds),
        lambda _: _measured_on_two(many, channels, seconds),
        (CENTRIFUGO,),
        replace(budget, pairs=min(budget.pairs, CLUSTER_PAIRS_MAX)),
    )
    return _rows(one, three, many, some)


def _rows(one: Pairs, three: Pairs, many: int, some: int) -> list[Row]:
    def row(pairs: Pairs, key: str, figure: str, unit: str, floor: float, aim: float, *more: str) -> Row:
        row = Row("pages", figure, unit, CENTRIFUGO, key, judged="ours", is_more_better=False, floor=floor, aim=aim)
        row.details = {name: pairs.ours.get(name) for name in more}
        return pairs.fill(row)

    last = f"Time until one event has reached all {many:,} browsers of 1 node"
    stream = f"99th percentile of the delivery time while 1 node sends {RATE:,} events/s to each of {some:,} browsers"
    back = f"Time until {many:,} browsers have subscribed again after their server was killed"
    post = f"99th percentile of the response time of `POST /events`, at {RATE:,} requests/s on 3 nodes"
    rows = [
        row(one, "memory", "Memory per idle WebSocket", "KiB", 10, 8),
        row(one, "last", last, "ms", 250, 120, _PING),
        row(one, "stream", stream, "ms", 500, 50),
        row(three, "back", back, "s", 12, 6, _PING, _TOLD),
        row(three, "post", post, "ms", 50, 20),
    ]
    if any(three.ours.get(_TOLD, [])):
        rows[3].error = "browsers were told that others had come or gone"
    return rows


# --- one server -------------------------------------------------------------------------------------------------------


def _measured_on_one(
    server: Callable[[], AbstractContextManager[Cluster]], request: Request, many: int, some: int, seconds: float
) -> dict[str, float]:
    result = Sample()
    events = int(SINGLE_RATE * seconds) + 1
    with server() as node:
        before = resident_bytes(node.pid)
        with _pages_of(node, request, events, pages=many, ports=[node.pages]) as crowd:
            crowd.do("open")
            result["memory"] = (resident_bytes(node.pid) - before) / many / 1024
            with result.period():
                told = crowd.do("publish", events, SINGLE_RATE, 0)
                result["last"] = _times(told, "last_us").p50
            if "ping_us" in told:
                result[_PING] = _times(told, "ping_us").p99
        with _pages_of(node, request, int(RATE * seconds), pages=some, ports=[node.pages], posters=BACKENDS) as crowd:
            crowd.do("open")
            with result.period():
                result["stream"] = _times(crowd.do("publish", int(RATE * seconds), RATE, 0), "deliver_us").p99
    return result


def resident_bytes(process: int) -> int:
    return int(Path(f"/proc/{process}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


# --- a cluster, and two servers ---------------------------------------------------------------------------------------


def _measured_on_three(many: int, channels: int, seconds: float, gone_seconds: int) -> dict[str, float]:
    with riverbus_nodes() as nodes, ExitStack() as stack:
        result = response_times(nodes[0], [node.pages for node in nodes], seconds)
        presence: dict[str, Option] = {"presence": 1, "channels": channels, "channel": "presence-bench"}
        ping: dict[str, Option] = {"ping_ports": [nodes[1].leader]}  # by the idle one: it must not wait for itself
        crowd = stack.enter_context(pages(pages=many, ports=[nodes[0].pages], **presence))
        others = stack.enter_context(pages(pages=channels, first=many, ports=[nodes[1].pages], **presence, **ping))
        for each in (others, crowd):
            each.do("open")
        others.do("watch", 1)  # they read who has come
        others.begin("watch", STORM_SECONDS)
        with result.period():
            result["back"] = _killed(crowd, nodes[0], many, nodes[1:])
        storm = others.end()
        result[_PING] = _times(storm, "ping_us").p99
        result[_TOLD] = storm["member_events"] + others.do("watch", gone_seconds)["member_events"]
    return result


def _measured_on_two(many: int, channels: int, seconds: float) -> dict[str, float]:
    with centrifugo() as first, centrifugo() as second:
        result = response_times(second, [second.pages], seconds)
        with pages(protocol=first.protocol, pages=many, channels=channels, ports=[first.pages]) as crowd:
            crowd.do("open")
            with result.period():
                result["back"] = _killed(crowd, first, many, [second])
    return result


def response_times(node: Cluster, ports: list[int], seconds: float) -> Sample:
    """Measures the response time of requests at a fixed rate, without subscribers. applications.py has the top rate."""
    sample = Sample()
    with backends_of(node, ports) as backends:
        backends.do("publish", 0, 0, seconds / 3)
        with sample.period():
            sample["post"] = _times(backends.do("publish", 0, RATE, seconds), "ack_us").p99
    return sample


def backends_of(node: Cluster, ports: list[int]) -> AbstractContextManager[Interactive]:
    """Connections that post events to these ports, by the HTTP API of the node's kind."""
    request = _centrifugo_request if node.protocol == "centrifugo" else pusher_request
    return _pages_of(node, request, SOME, posters=BACKENDS, post_ports=ports)


def audience_of(node: Cluster, count: int, events: int, posters: int = 1) -> AbstractContextManager[Interactive]:
    """So many pages in one channel, and their backend with so many events. Nobody sends PING meanwhile."""
    request = _centrifugo_request if node.protocol == "centrifugo" else pusher_request
    return _pages_of(node, request, events, pages=count, ports=[node.pages], posters=posters, ping_ports=[])


def centrifugo_backends(server: Cluster, channels: int, connections: int) -> AbstractContextManager[Interactive]:
    """Connections that publish to so many channels in turn."""
    return _pages_of(server, lambda at: _centrifugo_request(at, f"bench{at:04}"), channels, posters=connections)


def posting_rate(node: Cluster, ports: list[int], budget: Budget) -> float:
    """Requests a second that these ports of Riverbus answer. For against.py."""
    with backends_of(node, ports) as backends:
        backends.do("publish", 0, 0, budget.warmup_seconds)
        closed = backends.do("publish", 0, 0, budget.seconds)
    return float(closed["sent"] / closed["seconds"])


def _killed(crowd: Interactive, node: Cluster, many: int, others: list[Cluster]) -> float:
    """Seconds until all pages are subscribed at other nodes."""
    crowd.begin("return", many, [other.pages for other in others])
    os.kill(node.pid, signal.SIGKILL)
    return _times(crowd.end(), "return_us").max / 1000


def _times(result: dict[str, object], key: str) -> Times:
    if (times := times_of(result, key)) is None or result.get("undelivered"):
        raise BenchmarkError(f"{result.get('undelivered', 0)} events never came")
    return times


# --- the backend's requests -------------------------------------------------------------------------------------------


@contextmanager
def _pages_of(node: Cluster, request: Request, count: int, **options: Option) -> Iterator[Interactive]:
    """Pages and a backend that has so many events to send."""
    requests = [request(number) for number in range(count)]
    assert {len(each) for each in requests} == {len(requests[0])}
    with scratch_directory() as directory:
        (directory / "requests").write_bytes(b"".join(requests))
        known: dict[str, Option] = {"protocol": node.protocol, "post_ports": [node.pages]}
        known |= {"requests": str(directory / "requests"), "size": len(requests[0])}
        if node.protocol == "resp" and "pages" in options:
            known["ping_ports"] = [node.leader]
        with pages(**(known | options)) as crowd:
            yield crowd


def _data(number: int) -> str:
    return f"#{number:08}#".ljust(BYTES, "x")


def pusher_request(number: int) -> bytes:
    """Signed as the documentation of Pusher's HTTP API has it."""
    body = json.dumps({"name": "news", "channel": "bench0", "data": _data(number)}).encode()
    path = f"/apps/{BUILT_IN.id}/events"
    digest = md5(body, usedforsecurity=False).hexdigest()
    query = f"auth_key={BUILT_IN.key}&auth_timestamp={time.time():.0f}&auth_version=1.0&body_md5={digest}"
    signature = hmac.new(BUILT_IN.secret.encode(), f"POST\n{path}\n{query}".encode(), "sha256").hexdigest()
    return _request(f"{path}?{query}&auth_signature={signature}", body)


def _centrifugo_request(number: int, channel: str = "bench0") -> bytes:
    return _request("/api/publish", json.dumps({"channel": channel, "data": _data(number)}).encode())


def _request(target: str, body: bytes) -> bytes:
    head = f"POST {target} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    return f"{head}\r\n\r\n".encode() + body
