"""The servers that are measured, each started fresh on loopback and stopped at the end of a `with`.

Riverbus is started as its users start it (`riverbus dev`, `riverbus serve`). redis-server and its fork Valkey run
without persistence, as Pub/Sub needs none, or for Streams with an fsync before each answer. NATS JetStream is three
servers with a stream of three replicas on file and limits like Riverbus' own window: once with an fsync before each
acknowledgement, as Riverbus does it, and once as it comes, without. Where clients connect is part of what is measured:
`leader` and `others`. Centrifugo serves pages, by a protocol of its own. The crate durable-streams serves streams over
HTTP, with an fsync before each acknowledgement.
"""

from __future__ import annotations

import contextlib
import json
import re
import socket
import ssl
import sys
import time
import urllib.request
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from http.client import HTTPResponse
from pathlib import Path
from subprocess import Popen
from typing import Any

from benchmarks.distance import network_disk, relay
from benchmarks.harness import (
    START_SECONDS_MAX,
    BenchmarkError,
    child,
    find_program,
    free_ports,
    scratch_directory,
    wait_until,
)
from riverbus.client.connection import encode_command
from riverbus.core.consensus.members import Members
from riverbus.core.model.slots import ShardMap
from riverbus.runtime.config.variables import DEV_NODE
from riverbus.runtime.provision.authority import CertificateAuthority, key_pem, new_key

TREE = Path(__file__).resolve().parent.parent
CHANNEL = "bench"
WINDOW_MESSAGES = 10_000
WINDOW_SECONDS = 300
DELIVERED = "delivered"  # the subject to which the NATS consumer pushes
REPLY_SECONDS_MAX = 3.0
_FORMING_SECONDS = 0.5  # a NATS cluster that is still forming may never answer a call, so it is soon repeated
NATS_SYNCED = "JetStream R3, fsync always"  # what Riverbus promises
NATS = "JetStream R3, no fsync"  # as it comes
CENTRIFUGO = "Centrifugo"
DURABLE_STREAMS = "durable-streams 0.1.5, fsync"
REDIS = "redis-server"
VALKEY = "valkey-server"
VALKEY_SYNCED = "Valkey, 2 replicas, WAITAOF"
# The only user of a secured server. The names of the loads match the second pattern of each kind.
USER, PASSWORD = "application", "of-this-measurement-only"
RIGHTS = (
    f"~cache:* ~{CHANNEL}.* ~{{{CHANNEL}}}:* &news.* &{CHANNEL}.* "
    "+@read +@write +@pubsub +@connection +@transaction +@scripting -@dangerous"
)


@dataclass(frozen=True, slots=True)
class Cluster:
    """Where clients connect: the node that leads the channel (or its stream), and the other nodes."""

    protocol: str
    leader: int
    others: list[int]
    pid: int
    admin: int = 0  # Riverbus' port for health and status, of one of the nodes
    pages: int = 0  # its port for pages and their backends
    data: Path = Path()  # ... and the data directory of one of its nodes
    ca: Path | None = None  # if it is secured: clients use TLS, trust this authority, and log in as USER
    home: int = 0  # the port to which an edge connects
    pids: tuple[int, ...] = ()  # of NATS' three servers
    process: Popen[bytes] | None = None  # of a server that a benchmark may kill and start again

    @property
    def all(self) -> list[int]:
        return [self.leader, *self.others]


@dataclass(frozen=True, slots=True)
class TlsListener:
    """The port at which a server accepts HTTPS, and the server's PEM files."""

    port: int
    internal_port: int  # for health checks without TLS, if the server can separate them
    certificate: Path
    key: Path
    ca: Path


def issue_certificate(directory: Path) -> tuple[Path, Path, Path]:
    """Files with a new authority, a certificate for loopback, and its key, as `riverbus init` makes them."""
    authority, key = CertificateAuthority.create("benchmarks"), new_key()
    files = directory / "ca.pem", directory / "server.pem", directory / "server.key"
    contents = authority.pem, authority.issue("server", key, ["127.0.0.1"], days=2), key_pem(key)
    for file, content in zip(files, contents, strict=True):
        file.touch(0o600)
        file.write_bytes(content)
    return files


# --- Redis ------------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def redis_server(name: str = REDIS, is_durable: bool = False, snapshots: str = "") -> Iterator[int]:
    """The port of a `redis_node`."""
    with redis_node(name, is_durable, snapshots) as node:
        yield node.leader


@contextlib.contextmanager
def redis_node(
    name: str = REDIS,
    is_durable: bool = False,
    snapshots: str = "",
    is_secured: bool = False,
    flags: Sequence[str] = (),
    variables: Sequence[str] = (),
) -> Iterator[Cluster]:
    """`name` is REDIS or VALKEY. Durable: it waits for its disk before it answers (appendfsync always).

    `snapshots` is its `save`: when it writes one. Secured: it takes only TLS, and only USER.
    """
    program = find_program(name, "make peers" if name == VALKEY else "apt-get install redis-server")
    with scratch_directory() as directory:
        port, log = free_ports(1), directory / "log"
        options = ["--bind", "127.0.0.1", "--save", snapshots, "--dir", str(directory), *flags]
        options += ["--appendonly", "yes", "--appendfsync", "always"] if is_durable else ["--appendonly", "no"]
        ca = None
        if is_secured:
            ca, certificate, key = issue_certificate(directory)
            options += ["--tls-port", str(port), "--tls-cert-file", str(certificate), "--tls-key-file", str(key)]
            options += ["--tls-auth-clients", "no", "--user", "default", "off"]
            options += ["--user", USER, "on", f">{PASSWORD}", *RIGHTS.split()]
        command = ["env", *variables, program, "--port", str(0 if is_secured else port), *options]
        with child(command, log) as process:
            wait_until(lambda: resp_call(port, "PING", ca=ca) == "+PONG", name, process, log)
            yield Cluster("resp", port, [], process.pid, ca=ca, process=process)


@contextlib.contextmanager
def valkey_with_replicas(in_zones: bool = False) -> Iterator[Cluster]:
    """Runs a primary and two replicas, each with `appendfsync always`. Clients connect to the primary."""
    start = partial(redis_node, VALKEY, is_durable=True, variables=network_disk() if in_zones else ())
    with start(flags=("--repl-diskless-sync-delay", "0")) as primary, contextlib.ExitStack() as stack:
        port = primary.leader
        if in_zones:
            port = free_ports(1)
            stack.enter_context(relay({port: primary.leader}))
        following = ("--replicaof", "127.0.0.1", str(port))
        with start(flags=following), start(flags=following):
            _wait_for_three_disks(primary)
            yield primary


def _wait_for_three_disks(primary: Cluster) -> None:
    """Waits until both replicas confirm an fsync, which they can't before they have written their first AOF."""
    write = encode_command(b"SET", b"warm", b"up") + encode_command(b"WAIT", b"2", b"50")
    until = time.monotonic() + START_SECONDS_MAX
    link = socket.create_connection(("127.0.0.1", primary.leader), START_SECONDS_MAX)
    with link, link.makefile("rb") as stream:
        while time.monotonic() < until:
            link.sendall(write + encode_command(b"WAITAOF", b"1", b"2", b"50"))
            lines = [stream.readline().strip() for _ in range(5)]
            if lines == [b"+OK", b":2", b"*2", b":1", b":2"]:
                return
    raise BenchmarkError(f"Valkey's replicas had not synced after {START_SECONDS_MAX:.0f} s")


def resp_call(port: int, *arguments: str, ca: Path | None = None) -> str:
    """The reply's first line (bulk strings: their text), of one command on one connection. Raises OSError.

    `ca` is that of a secured server.
    """
    connection = socket.create_connection(("127.0.0.1", port), timeout=REPLY_SECONDS_MAX)
    commands = [arguments]
    if ca is not None:
        connection = ssl.create_default_context(cafile=ca).wrap_socket(connection, server_hostname="127.0.0.1")
        commands.insert(0, ("AUTH", USER, PASSWORD))
    with connection, connection.makefile("rb") as stream:
        for command in commands:
            connection.sendall(encode_command(*map(str.encode, command)))
            line = stream.readline().decode().strip()
        return stream.read(int(line[1:])).decode() if line.startswith("$") else line


# --- NATS JetStream ---------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def nats_cluster(name: str = NATS_SYNCED, republishes: bool = False) -> Iterator[Cluster]:
    """Three servers, and a stream of three replicas for CHANNEL and CHANNEL.0, CHANNEL.1, ...

    If it republishes, subscribers of DELIVERED.0 get what it has stored of CHANNEL.0, and so on.
    """
    program = find_program("nats-server", "make peers")
    with scratch_directory() as directory, contextlib.ExitStack() as stack:
        base = free_ports(6)
        routes = ",".join(f'"nats://127.0.0.1:{base + 3 + number}"' for number in range(3))
        started = []
        for number in range(3):
            config, log = directory / f"{number}.conf", directory / f"{number}.log"
            config.write_text(_nats_config(number, base, routes, directory / f"data{number}", name))
            started.append((stack.enter_context(child([program, "-c", str(config)], log)), log))
        ports = [base + number for number in range(3)]
        stream = {
            "name": "BENCH",
            "subjects": [CHANNEL, f"{CHANNEL}.*"],
            "num_replicas": 3,
            "storage": "file",
            "retention": "limits",
            "discard": "old",
            "max_msgs_per_subject": WINDOW_MESSAGES,
            "max_age": WINDOW_SECONDS * 10**9,
            "max_bytes": -1,
            "duplicate_window": 120 * 10**9,
        }
        if republishes:
            stream["republish"] = {"src": f"{CHANNEL}.*", "dest": DELIVERED + ".{{wildcard(1)}}"}
        process, log = started[0]
        wait_until(
            lambda: _is_made(ports[0], "STREAM.CREATE.BENCH", stream, _FORMING_SECONDS), "nats-server", process, log
        )
        wait_until(lambda: bool(_stream_leader(ports[0], _FORMING_SECONDS)), "the stream of NATS", process, log)
        if not (leading := _stream_leader(ports[0])):
            raise BenchmarkError("the stream of NATS has lost its leader")
        leader = ports[int(leading.removeprefix("n"))]
        others = [port for port in ports if port != leader]
        pids = tuple(server.pid for server, _ in started)
        yield Cluster("nats", leader, others, process.pid, home=base + 3, pids=pids)


@contextlib.contextmanager
def nats_edge(cluster: Cluster) -> Iterator[Cluster]:
    """Adds a server without JetStream to the cluster. Like an edge, it holds clients and no data."""
    with scratch_directory() as directory:
        port, log = free_ports(2), directory / "log"
        command = [find_program("nats-server", "make peers"), "--addr", "127.0.0.1", "--port", str(port)]
        command += ["--cluster_name", "bench", "--cluster", f"nats://127.0.0.1:{port + 1}"]
        with child([*command, "--routes", f"nats://127.0.0.1:{cluster.home}"], log) as process:
            wait_until(lambda: bool(_stream_leader(port, _FORMING_SECONDS)), "nats-server", process, log)
            yield Cluster("nats", port, [], process.pid)


def _nats_config(number: int, base: int, routes: str, data: Path, name: str) -> str:
    sync = "sync_interval: always" if name == NATS_SYNCED else ""
    return f"""
        server_name: n{number}
        listen: "127.0.0.1:{base + number}"
        jetstream {{ store_dir: "{data}", max_memory_store: 1GB, max_file_store: 10GB, {sync} }}
        cluster {{ name: bench, listen: "127.0.0.1:{base + 3 + number}", routes: [{routes}] }}
    """


def _is_made(port: int, call: str, body: dict[str, object], seconds: float = REPLY_SECONDS_MAX) -> bool:
    """False while the cluster has no leader yet."""
    answer = nats_call(port, f"$JS.API.{call}", body, seconds)
    error = answer.get("error")
    if error and error.get("code") != 503 and error.get("err_code") != 10058:  # 10058: made by a call that timed out
        raise BenchmarkError(f"NATS refuses {call}: {error}")
    return not error or error.get("err_code") == 10058


def _stream_leader(port: int, seconds: float = REPLY_SECONDS_MAX) -> str:
    """Its name, or "" while there is none."""
    answer = nats_call(port, "$JS.API.STREAM.INFO.BENCH", {}, seconds)
    return str(answer.get("cluster", {}).get("leader", ""))


def push_consumer(cluster: Cluster) -> None:
    """Have the stream's leader push what is committed to DELIVERED: a core NATS subscriber gets it before that."""
    stored = nats_call(cluster.leader, "$JS.API.STREAM.INFO.BENCH", {})["state"]["last_seq"]
    consumer: dict[str, object] = {
        "durable_name": "reader",
        "deliver_subject": DELIVERED,
        "deliver_policy": "by_start_sequence",  # "new" would include old messages on a replica that is behind
        "opt_start_seq": stored + 1,
        "ack_policy": "none",
        "replay_policy": "instant",
        "num_replicas": 1,
        "mem_storage": True,
    }
    body: dict[str, object] = {"stream_name": "BENCH", "config": consumer}
    if not _is_made(cluster.leader, "CONSUMER.DURABLE.CREATE.BENCH.reader", body):
        raise BenchmarkError("NATS made no consumer")


def nats_call(port: int, subject: str, body: dict[str, object], seconds: float = REPLY_SECONDS_MAX) -> dict[str, Any]:
    """One request, its reply as JSON; {"error": {"code": 503}} if there is nobody to answer. Raises OSError."""
    payload = json.dumps(body).encode() if body else b""
    with socket.create_connection(("127.0.0.1", port), timeout=seconds) as connection:
        stream = connection.makefile("rwb")
        stream.readline()
        connect = b'CONNECT {"verbose":false,"headers":true,"no_responders":true,"protocol":1}\r\n'
        stream.write(connect + b"SUB _INBOX.call 1\r\nPUB %s _INBOX.call %d\r\n" % (subject.encode(), len(payload)))
        stream.write(payload + b"\r\n")
        stream.flush()
        while line := stream.readline():
            words = line.split()
            if words[0] == b"MSG":
                answer: dict[str, Any] = json.loads(stream.read(int(words[-1])))
                return answer
            if words[0] == b"HMSG":
                return {"error": {"code": 503}}
            if words[0] == b"-ERR":
                raise BenchmarkError(f"NATS: {line.decode().strip()}")
    raise ConnectionError("the server hung up")


# --- Riverbus ---------------------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Checkout:
    """A checkout whose native part is built, and variables for its nodes, each as NAME=VALUE."""

    tree: Path = TREE
    variables: tuple[str, ...] = ()
    program: tuple[str, ...] = ("-m", "riverbus.cli")  # the arguments of Python
    founder: Checkout | None = None  # it runs first on the same directories, so the cluster has its level

    @property
    def is_built(self) -> bool:
        return any(self.tree.glob("src/riverbus/_native*.so"))

    def with_variables(self, *variables: str) -> Checkout:
        return replace(self, variables=(*self.variables, *variables))

    def command(self, *arguments: str) -> list[str]:
        """Its `riverbus`, with the Python and the packages of this environment. Nodes have the built-in app."""
        environment = ("env", f"PYTHONPATH={self.tree / 'src'}", f"{DEV_NODE}=1", *self.variables)
        return [*environment, sys.executable, *self.program, *arguments]


THIS = Checkout()


def _found(checkout: Checkout, log: Path, servers: Mapping[int, list[str]], ca: Path | None = None) -> None:
    """Runs the checkout's founder, if it has one, until it serves. `servers` has the arguments by Redis port."""
    if checkout.founder is None:
        return
    with contextlib.ExitStack() as stack:
        commands = [checkout.founder.command(*arguments) for arguments in servers.values()]
        processes = [stack.enter_context(child(command, log)) for command in commands]
        for port, process in zip(servers, processes, strict=True):
            wait_until(partial(_is_publishing, port, ca), "the founder", process, log)
    log.unlink()


def is_finalized(cluster: Cluster) -> bool:
    """True if the cluster works at the newest level that its nodes know."""
    with urllib.request.urlopen(f"http://127.0.0.1:{cluster.admin}/upgrade", timeout=REPLY_SECONDS_MAX) as response:
        upgrade = json.load(response)
    return bool(upgrade["level"] == upgrade["newest"])


@contextlib.contextmanager
def riverbus_cluster(checkout: Checkout = THIS, config: str = "", shards: int = 0) -> Iterator[Cluster]:
    """`riverbus dev --nodes 3`. With its defaults, every acknowledged write is on the disks of two nodes."""
    with scratch_directory() as directory:
        base, log = free_ports(40), directory / "log"
        arguments = ["dev", "--nodes", "3", "--base-port", str(base), "--data", str(directory / "data")]
        arguments += ["--shards", str(shards)] if shards else []
        arguments += _configured(directory, config)
        _found(checkout, log, {base: arguments})
        with child(checkout.command(*arguments), log) as process:
            wait_until(lambda: "ready" in log.read_text(errors="replace").split("\n"), "riverbus dev", process, log)
            admin = re.search(r"http://127\.0\.0\.1:(\d+)/metrics", log.read_text())
            if admin is None:
                raise BenchmarkError(f"riverbus dev names no admin port: {log.read_text()[:300]}")
            leader = base + settled_leader(int(admin[1])) - 1
            others = [port for port in range(base, base + 3) if port != leader]
            data = directory / "data" / "node-1"
            yield Cluster("resp", leader, others, process.pid, int(admin[1]), data=data)


def settled_leader(admin: int, ca: Path | None = None, token: str = "") -> int:
    """Which node leads CHANNEL, once each shard is with its preferred leader. Any other leader would hand it over."""
    leaders: list[int] = []
    members = Members.founding(1, (1, 2, 3))
    until = time.monotonic() + START_SECONDS_MAX
    while time.monotonic() < until:
        with _get(admin, "/status", ca, token) as response:
            leaders = [shard["leader"] for shard in json.load(response)["shards"]]
        if leaders == [members.preferred_leader(shard) for shard in range(len(leaders))]:
            return leaders[ShardMap(len(leaders)).shard_of(CHANNEL.encode())]
        time.sleep(0.1)
    raise BenchmarkError(f"Riverbus did not spread its leaders: {leaders}")


@contextlib.contextmanager
def riverbus_node(
    config: str = "", checkout: Checkout = THIS, workers: int = 0, is_secured: bool = False
) -> Iterator[Cluster]:
    """`riverbus serve`: a cluster of one, fsync before each acknowledgement. Secured: only TLS, and only USER."""
    with scratch_directory() as directory:
        base, log, ca = free_ports(4), directory / "log", None
        if is_secured:
            ca, certificate, key = issue_certificate(directory)
            config += "".join(f'\n[{it}]\ncert = "{certificate}"\nkey = "{key}"\n' for it in ("tls", "http.tls"))
            config += f'[[user]]\nname = "{USER}"\npassword = "{PASSWORD}"\nrules = "{RIGHTS}"\n'
        arguments = ["serve", "--data", str(directory / "data"), *_configured(directory, config)]
        arguments += ["--workers", str(workers)] if workers else []
        for offset, flag in enumerate(("--resp", "--http", "--admin", "--peer")):
            arguments += [flag, f"127.0.0.1:{base + offset}"]
        _found(checkout, log, {base: arguments}, ca)
        with child(checkout.command(*arguments), log) as process:
            wait_until(lambda: _is_publishing(base, ca), "riverbus serve", process, log)
            yield Cluster("resp", base, [], process.pid, base + 2, base + 1, ca=ca)


@contextlib.contextmanager
def riverbus_nodes(
    config: str = "", checkout: Checkout = THIS, shards: int = 1, are_homes: bool = False, in_zones: bool = False
) -> Iterator[list[Cluster]]:
    """Three nodes of one cluster, each with its own process id and ports. The first leads shard 0."""
    with scratch_directory() as directory, contextlib.ExitStack() as stack:
        base = free_ports(18)
        secret = _secret_file(directory, "nodes")
        edge_secret = _secret_file(directory, "edges")
        peer_ports = [base + 4 * node + 3 for node in range(3)]
        if in_zones:
            routes = dict(enumerate(peer_ports, start=base + 15))
            stack.enter_context(relay(routes))
            peer_ports = list(routes)
            checkout = checkout.with_variables(*network_disk())
        members = ",".join(f"{node}=127.0.0.1:{port}" for node, port in enumerate(peer_ports, start=1))
        homes = [base + 12 + node if are_homes else 0 for node in range(3)]
        servers = {}
        for number, home in enumerate(homes):
            arguments = ["serve", "--cluster", members, "--secret-file", secret]
            arguments += ["--node-id", str(number + 1), "--data", str(directory / str(number)), "--shards", str(shards)]
            for_edges = f'\n[gateway]\nlisten = "127.0.0.1:{home}"\nsecret_file = "{edge_secret}"\n' if home else ""
            arguments += _configured(directory, config + for_edges, f"{number}.toml")
            resp = base + 4 * number
            for offset, flag in enumerate(("--resp", "--http", "--admin", "--peer")):
                arguments += [flag, f"127.0.0.1:{resp + offset}"]
            servers[resp] = arguments
        _found(checkout, directory / "founder.log", servers)
        nodes = []
        for (resp, arguments), home in zip(servers.items(), homes, strict=True):
            log = directory / f"{resp}.log"
            process = stack.enter_context(child(checkout.command(*arguments), log))
            stack.callback(process.kill)  # stopping all nodes gracefully, one by one, takes many seconds
            node = Cluster("resp", resp, [], process.pid, resp + 2, resp + 1, home=home, process=process)
            nodes.append((node, process, log))
        for cluster, process, log in nodes:
            wait_until(partial(_is_publishing, cluster.leader), "riverbus serve", process, log)
        settled_leader(nodes[0][0].admin)
        yield [cluster for cluster, _, _ in nodes]


@contextlib.contextmanager
def riverbus_edge(*homes: Cluster, checkout: Checkout = THIS) -> Iterator[Cluster]:
    """Runs an edge whose homes are these of `riverbus_nodes`."""
    with scratch_directory() as directory:
        base, log = free_ports(3), directory / "log"
        secret = _secret_file(directory, "edges")
        addresses = ",".join(f"127.0.0.1:{node.home}" for node in homes)
        command = checkout.command("edge", "--homes", addresses, "--secret-file", secret)
        for offset, flag in enumerate(("--resp", "--http", "--admin")):
            command += [flag, f"127.0.0.1:{base + offset}"]
        with child(command, log) as process:
            wait_until(partial(_is_publishing, base), "riverbus edge", process, log)
            yield Cluster("resp", base, [], process.pid, base + 2, base + 1)
            process.kill()  # a drain takes seconds


def _secret_file(directory: Path, holders: str) -> str:
    path = directory / f"{holders}.secret"
    path.touch(0o600)
    path.write_text(f"a secret of this measurement's {holders} only\n")
    return str(path)


def _configured(directory: Path, config: str, name: str = "riverbus.toml") -> list[str]:
    """The flags that give a node this configuration."""
    path = directory / name
    path.write_text(config)
    return ["--config", str(path)] if config else []


def _is_publishing(port: int, ca: Path | None = None) -> bool:
    return resp_call(port, "PUBLISH", "warm" if ca is None else f"{CHANNEL}.warm", "up", ca=ca).startswith(":")


# --- Centrifugo -------------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def centrifugo(
    redis_url: str = "",
    channels: Mapping[str, object] | None = None,
    consumers: Sequence[object] = (),
    client: Mapping[str, object] | None = None,
    redis: Mapping[str, object] | None = None,
    listener: TlsListener | None = None,
) -> Iterator[Cluster]:
    """One server, with its engine in memory or at this Redis. Everybody may connect, subscribe and publish."""
    program = find_program("centrifugo", "make peers")
    with scratch_directory() as directory:
        log, config = directory / "log", directory / "config.json"
        port = health_port = listener.port if listener else free_ports(1)
        server: dict[str, object] = {"address": "127.0.0.1", "port": str(port)}
        if listener:
            health_port = listener.internal_port
            tls = {"enabled": True, "cert_pem": str(listener.certificate), "key_pem": str(listener.key)}
            server |= {"tls": tls, "tls_external": True, "internal_port": str(health_port)}
        engine = {"type": "redis", "redis": {"address": redis_url, **(redis or {})}}
        settings = {
            "http_server": server,
            "client": {"insecure": True, "allowed_origins": ["*"], **(client or {})},
            "http_api": {"insecure": True, "external": listener is not None},
            "health": {"enabled": True},
            "engine": engine if redis_url else {"type": "memory"},
            "channel": channels or {},
            "consumers": consumers,
            "usage_stats": {"disabled": True},
        }
        config.write_text(json.dumps(settings))
        with child([program, "--config", str(config)], log) as process:
            wait_until(lambda: is_healthy(health_port), "centrifugo", process, log)
            yield Cluster("centrifugo", port, [], process.pid, health_port, pages=port, process=process)


def centrifugo_with_history(engine: Cluster) -> contextlib.AbstractContextManager[Cluster]:
    """Runs a Centrifugo that keeps the last 100 messages of each channel in this server."""
    history = {"without_namespace": {"history_size": 100, "history_ttl": "600s"}}
    return centrifugo(f"redis://127.0.0.1:{engine.leader}", history)


# --- Durable Streams --------------------------------------------------------------------------------------------------


@contextlib.contextmanager
def durable_streams() -> Iterator[Cluster]:
    """The crate's server. In the mode `wal`, its default, an append is answered after the fdatasync of its batch."""
    program = find_program("durable-streams-server", "make peers")
    with scratch_directory() as directory:
        port, log = free_ports(1), directory / "log"
        options = ["--port", str(port), "--data-dir", str(directory / "data"), "--durability", "wal"]
        with child([program, "--host", "127.0.0.1", *options], log) as process:
            wait_until(lambda: is_healthy(port), "durable-streams-server", process, log)
            yield Cluster("http", port, [], process.pid, pages=port)


def is_healthy(port: int, path: str = "/health", ca: Path | None = None) -> bool:
    """Raises OSError unless the server answers with a success."""
    with _get(port, path, ca) as answer:
        return answer.status == 200


def _get(port: int, path: str, ca: Path | None = None, token: str = "") -> HTTPResponse:
    """Sends a request to a server on loopback, with TLS if `ca` is given."""
    url = f"{'https' if ca else 'http'}://127.0.0.1:{port}{path}"
    request = urllib.request.Request(url, headers={"Authorization": f"Bearer {token}"} if token else {})
    context = ssl.create_default_context(cafile=ca) if ca else None
    response: HTTPResponse = urllib.request.urlopen(request, timeout=REPLY_SECONDS_MAX, context=context)
    return response
