"""A busy site's load (visitors/), and the servers of Pusher's protocol that get it."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from benchmarks.harness import child, find_program, free_ports, scratch_directory, wait_until
from benchmarks.load import Interactive, talking_to
from benchmarks.peers import Cluster, TlsListener, is_healthy, redis_server

SOCKUDO = "Sockudo"
SOCKUDO_READY_PATH = "/up/1"
VISITORS = 1000
SINGLE, BATCHED = "concurrency = 64", "batch = 100"  # settings of Riverbus' webhook
KEY, SECRET = "app-key", "app-secret-of-this-measurement-only"
_HOOKS = ["channel_occupied", "channel_vacated", "member_added", "member_removed"]
_SOCKUDO_SETTINGS = (
    "HOST=127.0.0.1",
    "RUST_LOG=warn",
    "METRICS_ENABLED=false",
    "RATE_LIMITER_ENABLED=false",
    "ADAPTER_DRIVER=redis",
    "ADAPTER_FALLBACK_TO_LOCAL=false",
    "CACHE_DRIVER=redis",
    "QUEUE_DRIVER=memory",
    # These three make it quicker than its defaults.
    "ADAPTER_AGGREGATE_COUNTS=true",
    "ADAPTER_FAST_PRESENCE_TRANSITIONS=true",
    "ADAPTER_ENABLE_SOCKET_COUNTING=false",
)


@dataclass(frozen=True, slots=True)
class Delays:
    """What became of one kind of traffic. The percentiles are of what has arrived, in milliseconds."""

    expected: int
    arrived: int
    within_a_second: int
    p50: float
    p99: float

    @property
    def prompt_share(self) -> float:
        return self.within_a_second / self.expected


Period = dict[str, Delays]  # by kind: view, event, client_event, query, webhook


def run(site: Interactive, views: float, warmup_s: float, seconds: float) -> Period:
    return {kind: Delays(**fields) for kind, fields in site.do("run", views, warmup_s, seconds).items()}


@contextmanager
def visiting(
    ports: Sequence[int], count: int, hook_port: int = 0, ca: Path | None = None, clients: str = "", role: str = "drill"
) -> Iterator[Interactive]:
    """Runs the generator with so many visitors at these servers. With `clients`, it plays `role` in a failure."""
    options = {"ports": ",".join(map(str, ports)), "key": KEY, "secret": SECRET, "visitors": count}
    options |= {"hooks": hook_port, "ca": ca or "", "clients": clients, "role": role}
    flags = [f"-{name}={value}" for name, value in options.items()]
    with talking_to([find_program("visitors", "make peers"), *flags]) as site:
        yield site


def app_config(hook_port: int = 0, setting: str = "") -> str:
    """Returns the site's app for Riverbus. With a port, it has a webhook with this setting."""
    app = f'[[app]]\nid = "1"\nkey = "{KEY}"\nsecret = "{SECRET}"\nclient_events = true\n'
    webhook = f'[[app.webhooks]]\nurl = "http://127.0.0.1:{hook_port}/"\nevents = {json.dumps(_HOOKS)}\n{setting}\n'
    return app + webhook if hook_port else app


@contextmanager
def sockudo_servers(hook_port: int) -> Iterator[list[int]]:
    """Runs three servers on one Redis without a disk, and gives their ports. They batch their webhooks."""
    with redis_server() as redis, sockudo_cluster(hook_port, [f"REDIS_URL=redis://127.0.0.1:{redis}"]) as servers:
        yield [server.pages for server in servers]


@contextmanager
def sockudo_cluster(
    hook_port: int,
    variables: Sequence[str],
    settings: Mapping[str, object] | None = None,
    listeners: Sequence[TlsListener] = (),
) -> Iterator[list[Cluster]]:
    """Runs three servers. `variables` and `settings` name their Redis, and override the usual configuration.

    With `listeners`, the servers use TLS.
    """
    program = find_program("sockudo", "make sockudo")
    policy = {
        "limits": {"max_connections": 100_000, "max_client_events_per_second": 10},
        "features": {"enable_client_messages": True},
        "webhooks": [{"url": f"http://127.0.0.1:{hook_port}/", "event_types": _HOOKS}],
    }
    app = {"id": "1", "key": KEY, "secret": SECRET, "enabled": True, "policy": policy}
    with scratch_directory() as directory, ExitStack() as stack:
        config, log = directory / "config.json", directory / "log"
        apps = {"driver": "memory", "array": {"apps": [app]}}
        config.write_text(json.dumps({"app_manager": apps, **(settings or {})}))
        first = free_ports(3)
        servers = []
        for index in range(3):
            port, ca, tls = first + index, None, []
            if listeners:
                listener = listeners[index]
                port, ca = listener.port, listener.ca
                tls = ["SSL_ENABLED=true", f"SSL_CERT_PATH={listener.certificate}", f"SSL_KEY_PATH={listener.key}"]
            command = ["env", *_SOCKUDO_SETTINGS, *variables, *tls, f"PORT={port}", program, "--config", str(config)]
            process = stack.enter_context(child(command, log))
            stack.callback(process.kill)  # a graceful stop takes seconds
            wait_until(partial(is_healthy, port, SOCKUDO_READY_PATH, ca), "sockudo", process, log)
            servers.append(Cluster("pusher", port, [], process.pid, pages=port, process=process))
        yield servers
