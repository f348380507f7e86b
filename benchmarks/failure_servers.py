"""The deployments of the failure benchmark: three servers behind HAProxy, set up for their best recovery.

Sockudo and Centrifugo use a Redis primary with a replica and three Sentinels. Their failure detection is much faster
than its defaults, so that a pause shows the design and not a cautious default. docs/benchmarks/failures.md explains
each setting.
"""

from __future__ import annotations

import tomllib
from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from subprocess import Popen
from typing import cast

import tomli_w

from benchmarks.failure_proxy import PeerCheck, Proxy, haproxy
from benchmarks.failure_setup import RIVERBUS, Setup, generated_setup
from benchmarks.harness import child, find_program, free_ports, scratch_directory, wait_until
from benchmarks.load import Interactive
from benchmarks.peers import REDIS, Cluster, centrifugo, is_healthy, redis_node, resp_call, settled_leader
from benchmarks.site_load import BATCHED, SECRET, SOCKUDO_READY_PATH, app_config, sockudo_cluster, visiting
from riverbus.runtime.provision.layout import Member
from tests.kit.databases import database_server

SENTINEL_DOWN_AFTER_MS = 1000
STOP_SECONDS_MAX = 70  # longer than Riverbus's `node.leave`
_RIVERBUS_READY_PATH = "/ready"
_PRIMARY = "site"
_SOCKUDO_RECOVERY = (
    "CONNECTION_RECOVERY_ENABLED=true",
    "CONNECTION_RECOVERY_MAX_BUFFER_SIZE=1000",
    "QUEUE_DRIVER=redis",  # so that queued webhooks survive their server
    "QUEUE_LEASE_DURATION_MS=5000",
    "QUEUE_LEASE_RENEW_INTERVAL_MS=1000",
    "PRESENCE_V2_UNGRACEFUL_TIMEOUT_SECONDS=5",
    "CLUSTER_HEALTH_HEARTBEAT_INTERVAL=1000",
    "CLUSTER_HEALTH_CLEANUP_INTERVAL=1000",
    "CLUSTER_HEALTH_NODE_TIMEOUT=8000",
    "SHUTDOWN_GRACE_PERIOD=3",
    # The defaults, because the faster settings of the busy site make presence and occupancy eventually consistent.
    "ADAPTER_AGGREGATE_COUNTS=false",
    "ADAPTER_FAST_PRESENCE_TRANSITIONS=false",
    "ADAPTER_ENABLE_SOCKET_COUNTING=true",
)
# For silent failures: a server waits for Redis and for other servers only as long as the Sentinels wait.
_SOCKUDO_ALERT_ADAPTER = dict.fromkeys(("requests_timeout", "pubsub_ping_interval_ms"), SENTINEL_DOWN_AFTER_MS)
_SOCKUDO_ALERT_VARIABLES = (
    f"QUEUE_REDIS_RESPONSE_TIMEOUT_MS={SENTINEL_DOWN_AFTER_MS}",
    "CLUSTER_HEALTH_NODE_TIMEOUT=3000",  # three heartbeats, which is the minimum
)
_CENTRIFUGO_RECOVERY = {"history_size": 1000, "history_ttl": "300s", "force_recovery": True}
_CENTRIFUGO_CLIENTS = {
    "token": {"hmac_secret_key": SECRET},
    "recovery_max_publication_limit": 1000,
    # Together, these two make a server notice within 5 s that a subscriber has missed a channel's last event.
    "presence_update_interval": "3s",
    "channel_position_check_delay": "2s",
}
# For silent failures: a server abandons a Redis that has not answered for as long as the Sentinels wait, and checks its
# subscribers' positions every second.
_CENTRIFUGO_ALERT_REDIS = {"io_timeout": f"{SENTINEL_DOWN_AFTER_MS}ms"}
_CENTRIFUGO_ALERT_CLIENTS = {"presence_update_interval": "1s", "channel_position_check_delay": "500ms"}


@dataclass(slots=True)
class Deployment:
    """Three servers that hold clients. The last server never orders messages."""

    servers: list[Cluster]
    upstream: Sequence[Cluster]  # the Redis primary, or the nodes behind Riverbus's edges
    setup: Setup
    proxy: Proxy
    is_ready: Callable[[Cluster], bool]
    _stack: ExitStack

    @property
    def orderer(self) -> Cluster:
        """Riverbus's leader, or the Redis primary."""
        return (self.upstream or self.servers)[0]

    def visiting(
        self, count: int, clients: str, hook_port: int = 0, role: str = "drill"
    ) -> AbstractContextManager[Interactive]:
        """Runs the load generator, which reaches the servers only through the proxy."""
        return visiting([self.proxy.port], count, hook_port, self.setup.ca, clients, role)

    def kill_at_end(self, server: Cluster) -> None:
        """Prevents the wait for a graceful stop, which a frozen or unreachable server cannot complete."""
        self._stack.callback(process_of(server).kill)

    def restart(self, server: Cluster) -> None:
        """Stops a server gracefully, starts it again with the same command, and waits until it is ready."""
        old = process_of(server)
        old.terminate()
        old.wait(STOP_SECONDS_MAX)
        self.start_again([server])

    def start_again(self, servers: Sequence[Cluster]) -> None:
        """Starts these stopped servers together, and waits until all of them are ready."""
        log = self._stack.enter_context(scratch_directory()) / "log"
        started = [_started(self._stack, cast("list[str]", process_of(server).args), log) for server in servers]
        for server, new in zip(servers, started, strict=True):
            self.servers[self.servers.index(server)] = replace(server, pid=new.pid, process=new)
        for server, new in zip(servers, started, strict=True):
            wait_until(partial(self.is_ready, server), "a restarted server", new, log)


def _answers_with_tls(setup: Setup, path: str, server: Cluster) -> bool:
    return is_healthy(server.pages, path, setup.ca)


def _started(stack: ExitStack, command: Sequence[str], log: Path) -> Popen[bytes]:
    process = stack.enter_context(child(command, log))
    stack.callback(process.kill)  # a graceful stop takes seconds
    return process


def process_of(server: Cluster) -> Popen[bytes]:
    assert server.process is not None
    return server.process


@contextmanager
def riverbus(hook_port: int, edges: int = 0) -> Iterator[Deployment]:
    """Runs the generated configurations, with the site's app. If there are edges, they hold all clients."""
    [app] = tomllib.loads(app_config(hook_port, BATCHED))["app"]
    with generated_setup(edges) as setup, ExitStack() as stack:
        for config in map(setup.config_of, setup.nodes):
            settings = tomllib.loads(config.read_text())
            settings["app"][0] |= app
            config.write_text(tomli_w.dumps(settings))
        nodes = _run_members(stack, setup, "serve", setup.nodes)
        settled_leader(nodes[0].admin, setup.ca, setup.credential("admin-token"))
        servers, upstream = (_run_members(stack, setup, "edge", setup.edges), nodes) if edges else (nodes, [])
        is_ready = partial(_answers_with_tls, setup, _RIVERBUS_READY_PATH)
        yield Deployment(servers, upstream, setup, stack.enter_context(haproxy(setup)), is_ready, stack)


def _run_members(stack: ExitStack, setup: Setup, command: str, members: Sequence[Member]) -> list[Cluster]:
    """Starts these nodes or edges, and waits until all of them are ready."""
    servers, logs = [], [setup.directory / f"{member.folder}.log" for member in members]
    for member, log in zip(members, logs, strict=True):
        process = _started(stack, [*RIVERBUS, command, "--config", str(setup.config_of(member))], log)
        resp, admin, http = (member.ports[section] for section in ("resp", "admin", "http"))
        servers.append(Cluster("resp", resp, [], process.pid, admin, http, process=process))
    for server, log in zip(servers, logs, strict=True):
        is_ready = partial(_answers_with_tls, setup, _RIVERBUS_READY_PATH, server)
        wait_until(is_ready, f"riverbus {command}", process_of(server), log)
    return servers


@contextmanager
def sockudo(hook_port: int, *variables: str, detects_silence: bool = False) -> Iterator[Deployment]:
    """Without further variables, a server can replay only the events that were published through it."""
    with generated_setup() as setup, _redis_with_sentinels() as (primary, sentinel_ports):
        redis = {"name": _PRIMARY, "sentinels": [{"host": "127.0.0.1", "port": port} for port in sentinel_ports]}
        settings: dict[str, object] = {"database": {"redis": redis}}
        if detects_silence:
            settings["adapter"] = {"redis": _SOCKUDO_ALERT_ADAPTER}
            variables += _SOCKUDO_ALERT_VARIABLES
        with (
            sockudo_cluster(hook_port, [*_SOCKUDO_RECOVERY, *variables], settings, setup.listeners) as servers,
            haproxy(setup, PeerCheck(SOCKUDO_READY_PATH, {})) as proxy,
            ExitStack() as stack,
        ):
            is_ready = partial(_answers_with_tls, setup, SOCKUDO_READY_PATH)
            yield Deployment(servers, [primary], setup, proxy, is_ready, stack)


@contextmanager
def sockudo_with_history(hook_port: int, detects_silence: bool = False) -> Iterator[Deployment]:
    """Sockudo cannot keep its history in Redis, so this adds a PostgreSQL server, which no scenario disturbs."""
    with database_server("postgresql", is_durable=True) as database:
        connection = {"HOST": "127.0.0.1", "PORT": database.port, "USERNAME": "admin", "DATABASE": "postgres"}
        variables = [f"DATABASE_POSTGRES_{name}={value}" for name, value in connection.items()]
        variables += "HISTORY_ENABLED=true", "HISTORY_BACKEND=postgres"
        with sockudo(hook_port, *variables, detects_silence=detects_silence) as deployment:
            yield deployment


@contextmanager
def centrifugo_with_recovery(_hook_port: int, detects_silence: bool = False) -> Iterator[Deployment]:
    """Centrifugo has no webhooks for presence or occupancy."""
    presence = {"name": "rooms", "presence": True, "join_leave": True, "force_push_join_leave": True}
    channels = {"without_namespace": _CENTRIFUGO_RECOVERY, "namespaces": [_CENTRIFUGO_RECOVERY | presence]}
    with generated_setup() as setup, _redis_with_sentinels() as (primary, (first, *others)), ExitStack() as stack:
        url = f"redis+sentinel://127.0.0.1:{first}?sentinel_master_name={_PRIMARY}"
        url += "".join(f"&addr=127.0.0.1:{port}" for port in others)
        client = _CENTRIFUGO_CLIENTS | (_CENTRIFUGO_ALERT_CLIENTS if detects_silence else {})
        redis = _CENTRIFUGO_ALERT_REDIS if detects_silence else {}
        start = partial(centrifugo, url, channels, client=client, redis=redis)
        servers = [stack.enter_context(start(listener=listener)) for listener in setup.listeners]
        check = PeerCheck("/health", {server.pages: server.admin for server in servers})
        proxy = stack.enter_context(haproxy(setup, check))
        yield Deployment(servers, [primary], setup, proxy, lambda server: is_healthy(server.admin), stack)


@contextmanager
def _redis_with_sentinels() -> Iterator[tuple[Cluster, list[int]]]:
    """Yields the primary and the Sentinels' ports, once every Sentinel is able to promote the replica."""
    with ExitStack() as stack:
        primary = stack.enter_context(redis_node(flags=("--repl-diskless-sync-delay", "0")))
        replica = stack.enter_context(redis_node(flags=("--replicaof", "127.0.0.1", str(primary.leader))))
        directory = stack.enter_context(scratch_directory())
        log = directory / "log"
        log.touch()
        wait_until(partial(_is_replicating, replica.leader), "the Redis replica", process_of(replica), log)
        first = free_ports(3)
        ports = list(range(first, first + 3))
        sentinels = [stack.enter_context(child(_sentinel_command(directory, port, primary), log)) for port in ports]
        for port, process in zip(ports, sentinels, strict=True):
            wait_until(partial(_can_fail_over, port), "a Sentinel", process, log)
        yield primary, ports


def _sentinel_command(directory: Path, port: int, primary: Cluster) -> list[str]:
    config = directory / f"{port}.conf"
    config.write_text(
        f"bind 127.0.0.1\nport {port}\ndir {directory}\n"
        f"sentinel monitor {_PRIMARY} 127.0.0.1 {primary.leader} 2\n"
        f"sentinel down-after-milliseconds {_PRIMARY} {SENTINEL_DOWN_AFTER_MS}\n"
        f"sentinel failover-timeout {_PRIMARY} {2 * SENTINEL_DOWN_AFTER_MS}\n"  # a split vote is repeated soon
    )
    return [find_program(REDIS, "apt-get install redis-server"), str(config), "--sentinel"]


def _is_replicating(port: int) -> bool:
    return "master_link_status:up" in resp_call(port, "INFO", "replication")


def _can_fail_over(port: int) -> bool:
    return "slaves=1,sentinels=3" in resp_call(port, "INFO", "sentinel")
