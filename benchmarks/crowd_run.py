"""One run of the crowd benchmark: gathers the crowd behind the proxy, and observes its return after each failure."""

from __future__ import annotations

import socket
import ssl
import threading
import time
from bisect import bisect
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field

from benchmarks.crowd_measures import Absence, Episode, Figures, Publish, combined
from benchmarks.failure_servers import Deployment
from benchmarks.harness import BenchmarkError, busy_seconds, process_seconds
from benchmarks.load import Interactive
from benchmarks.peers import Cluster
from riverbus.client.connection import encode_command

REDIS_SUBSCRIBERS = 6
CALM_S = 2.0  # before a failure, and after the return
WAIT_S_MIN = 40  # for the return, in addition to twice the time that the displaced visitors need when paced
_POLL_S = 0.1
_REDIS_REPLY_S_MAX = 10
_VISITORS_NETWORK, _REDIS_NETWORK = "127.1.", "127.2.0."


@dataclass(slots=True)
class Run:
    deployment: Deployment
    visitors: int
    crowd: Interactive
    probes: Interactive
    paced_per_s: float
    episodes: list[Figures] = field(default_factory=list)

    def figures(self) -> Figures:
        return combined(self.episodes, self.paced_per_s)

    def observe(self, victims: Sequence[Cluster], fail: Callable[[], object]) -> None:
        """Calls `fail`, which disturbs the victims, and waits for the crowd.

        If all servers are victims, `fail` must return as soon as they are ready again.
        """
        if self.episodes and self.episodes[-1]["missing"]:
            return  # a rolling restart stops when the crowd has not returned
        with _redis_subscribers(self.deployment) as subscribers, _CpuMeter(self._processes) as meter:
            time.sleep(CALM_S)
            if early := self.crowd.do("count")["absences"]:
                raise BenchmarkError(f"{early:,} visitors were disconnected before the failure")
            displaced, healthy_subscribers = self._locate(victims, subscribers)
            self.probes.do("report")
            failed = time.time()
            fail()
            available = time.time() if len(victims) == len(self.deployment.servers) else failed
            self._await_return(len(displaced))
            absences = [Absence(**fields) for fields in self.crowd.do("report")["absences"]]
            publishes = [Publish(**fields) for fields in self.probes.do("report")["publishes"]]
            ended = time.time()
            lost = sum(not _is_connected(link) for link in healthy_subscribers)
        episode = Episode(failed, available, ended, displaced, absences, publishes, lost)
        self.episodes.append(episode.figures() | meter.between(*episode.return_period))

    def await_counts(self, holds: Callable[[Mapping[str, int]], bool], seconds: float) -> bool:
        """Waits until the answer to the crowd's command `count` meets a condition, and returns whether it did."""
        until = time.monotonic() + seconds
        while not holds(self.crowd.do("count")):
            if time.monotonic() > until:
                return False
            time.sleep(_POLL_S)
        return True

    def _await_return(self, displaced: int) -> None:
        """Returns when the whole crowd has stayed connected for CALM_S, or when the time is up."""
        until = time.monotonic() + WAIT_S_MIN + 2 * displaced / self.paced_per_s
        while self.await_counts(lambda now: now["absences"] >= displaced and not now["away"], until - time.monotonic()):
            if not self.await_counts(lambda now: now["away"] > 0, CALM_S) or time.monotonic() > until:
                return

    def _locate(
        self, victims: Sequence[Cluster], subscribers: Mapping[str, socket.socket]
    ) -> tuple[set[str], list[socket.socket]]:
        """Returns the visitors of the victims and the Redis subscribers of the other servers, as HAProxy sees them."""
        ports = self.deployment.proxy.ports_by_client()
        visitors = {address for address in ports if address.startswith(_VISITORS_NETWORK)}
        if len(visitors) != self.visitors:
            raise BenchmarkError(f"HAProxy had {len(visitors):,} of {self.visitors:,} visitors before the failure")
        failing = {port for victim in victims for port in (victim.pages, victim.leader)}
        displaced = {address for address in visitors if ports[address] in failing}
        if not displaced:
            raise BenchmarkError("the failing server had no visitors")
        return displaced, [link for address, link in subscribers.items() if ports[address] not in failing]

    def _processes(self) -> dict[str, list[int]]:
        return {
            "proxy": [self.deployment.proxy.pid],
            "servers": [server.pid for server in (*self.deployment.servers, *self.deployment.upstream)],
            "generator": [self.crowd.pid, self.probes.pid],
        }


@contextmanager
def gathered(deployment: Deployment, visitors: int, clients: str) -> Iterator[Run]:
    """Connects the crowd at a limited concurrency, which measures the paced rate. The backends already publish."""
    with (
        deployment.visiting(visitors, clients, role="probes") as probes,
        deployment.visiting(visitors, clients, role="crowd") as crowd,
    ):
        yield Run(deployment, visitors, crowd, probes, visitors / crowd.do("gather")["seconds"])


@contextmanager
def _redis_subscribers(deployment: Deployment) -> Iterator[dict[str, socket.socket]]:
    """Yields subscribers by their addresses, or none if the servers do not speak the Redis protocol."""
    context = ssl.create_default_context(cafile=deployment.setup.ca)
    password, proxy = deployment.setup.credential("password").encode(), ("127.0.0.1", deployment.proxy.redis_port)
    links: dict[str, socket.socket] = {}
    with ExitStack() as stack:
        for number in range(REDIS_SUBSCRIBERS if deployment.servers[0].protocol == "resp" else 0):
            address = f"{_REDIS_NETWORK}{1 + number}"
            plain = socket.create_connection(proxy, _REDIS_REPLY_S_MAX, (address, 0))
            link = links[address] = stack.enter_context(context.wrap_socket(plain, server_hostname=proxy[0]))
            if not (
                _answers(link, b"AUTH", password, until=b"OK") and _answers(link, b"SUBSCRIBE", b"jobs", until=b":1")
            ):
                raise BenchmarkError("a Redis client could not subscribe before the failure")
        yield links


def _is_connected(subscriber: socket.socket) -> bool:
    """Uses a new thread, because a broken pipe stays in OpenSSL's error queue and fails the thread's other sockets."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(_answers, subscriber, b"PING", until=b"pong").result()


def _answers(link: socket.socket, *command: bytes, until: bytes) -> bool:
    """Sends a Redis command, and returns whether the reply contains `until` before the connection ends or is silent."""
    reply = b""
    with suppress(OSError):
        link.sendall(encode_command(*command))
        while until not in reply and (received := link.recv(4096)):
            reply += received
    return until in reply


class _CpuMeter:
    """Samples the CPU time of groups of processes, because the period of interest is known only afterwards."""

    def __init__(self, processes: Callable[[], Mapping[str, Sequence[int]]]) -> None:
        self._processes = processes
        self._seconds: dict[str, dict[int, float]] = {}  # by group and process; an ended process keeps its last value
        self._samples: list[tuple[float, Figures]] = []
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._keep_sampling)

    def __enter__(self) -> _CpuMeter:
        self._sample()
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._is_over.set()
        self._thread.join()

    def between(self, start: float, end: float) -> Figures:
        before, after = (
            self._samples[bisect(self._samples, at, 1, key=lambda it: it[0]) - 1][1] for at in (start, end)
        )
        return {f"{group}_cpu_s": after[group] - before[group] for group in after}

    def _keep_sampling(self) -> None:
        while not self._is_over.wait(_POLL_S):
            self._sample()

    def _sample(self) -> None:
        for group, pids in self._processes().items():
            for pid in pids:
                with suppress(OSError):
                    self._seconds.setdefault(group, {})[pid] = process_seconds(pid)
        totals = {group: sum(seconds.values()) for group, seconds in self._seconds.items()}
        self._samples.append((time.time(), totals | {"machine": busy_seconds()}))
