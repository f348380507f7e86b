"""Handles CLUSTER, SENTINEL and ROLE, which client libraries send when they connect and after a node fails.

The replies describe the real cluster in Redis terms. Every node accepts every command, so every node can act as a
master and no reply is ever MOVED.

For Redis Cluster clients, the leader of each shard is shown as the master of that shard's slots, so that clients send
commands directly to the leader. A node that leads no shard is shown as a replica, so that every client still learns its
address.

Redis Sentinel clients are directed to the first node in `ClientAddresses` (core/cluster/drain.py).

A node that cannot deliver (core/observe/fitness.py) is in no reply. If it reaches no better node, it tells Sentinel
clients that it knows no master, and shows Redis Cluster clients the nodes that it has lost contact with. It cannot
tell whether those nodes are frozen or beyond a partition, and in the second case they are where the clients must go.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import NamedTuple

from riverbus.commands import Cluster, ClusterKeys, ClusterKeySlot, Role, Sentinel
from riverbus.core.handlers.reads import read_shards
from riverbus.core.local.state import keyspace_of, read_time_ms
from riverbus.core.loop.steps import Steps
from riverbus.core.model.refusals import TOO_MANY_MASTERS
from riverbus.core.model.slots import slot_of, slots_of
from riverbus.core.ports.interfaces import NodeAddress, Topology
from riverbus.core.sessions.session import Session
from riverbus.core.state.scanning import Selection
from riverbus.limits import SLOTS
from riverbus.messages import NULL_ARRAY, ErrorReply, Reply, Status, Verbatim

_NO_MASTER = ErrorReply("CLUSTERDOWN this node reaches no node that can serve; ask another node")


class Leading(NamedTuple):
    """A node that leads shards, and nodes that lead none, which stand beside it as its replicas."""

    master: NodeAddress
    ranges: list[tuple[int, int]]
    replicas: list[NodeAddress]


def _topology(session: Session) -> Topology:
    """Returns the cluster's topology as this client is to see it.

    A node that has no configured address takes the one that the client has used.
    """
    found = session.backend.topology()
    here = NodeAddress.of(found.node, session.local_address)
    return found._replace(nodes=[node if node.port else here for node in found.advertised])


def knows_master(session: Session) -> bool:
    """False if this node cannot deliver, and reaches no node that can. A client should then ask another Sentinel."""
    topology = session.backend.topology()
    return not (_is_unfit(session, topology.nodes[0]) or (topology.is_cut_off and not topology.is_majority))


def _is_unfit(session: Session, node: NodeAddress) -> bool:
    """True if `node` is this node, and cannot deliver. A topology lists such a node only for lack of any other."""
    topology = session.backend.topology()
    return node.node == topology.node and (session.registry.listeners.are_unwanted or topology.is_cut_off)


def _groups(session: Session) -> list[Leading]:
    """Returns the nodes as masters of Redis Cluster, each with its slots and replicas.

    A shard without a healthy leader is shown at some other node, which forwards what it gets.
    """
    _, nodes, leaders, *_ = _topology(session)
    by_id = {node.node: node for node in nodes}
    ranges: dict[NodeAddress, list[tuple[int, int]]] = {}
    for shard, leader_id in enumerate(leaders):
        leader = by_id.get(leader_id) or nodes[shard % len(nodes)]
        ranges.setdefault(leader, []).append(slots_of(shard, len(leaders)))
    idle = [node for node in nodes if node not in ranges]
    return [Leading(node, some, idle[at :: len(ranges)]) for at, (node, some) in enumerate(ranges.items())]


def _id_of(node: int) -> bytes:
    """Returns a node's id as Redis writes it: 40 hexadecimal digits."""
    return b"%040x" % node


def _own_id(session: Session) -> bytes:
    return _id_of(_topology(session).node)


# --- CLUSTER ----------------------------------------------------------------------------------------------------------


def cluster(session: Session, command: Cluster) -> Reply:
    match command.subcommand:
        case "info":
            return _info(session)
        case "myid" | "myshardid":
            return _own_id(session)
        case "nodes" | "slots" | "shards" if _is_unfit(session, _topology(session).nodes[0]):
            return _NO_MASTER
        case "nodes":
            return _nodes(session)
        case "slots":
            return _slots(session)
        case "shards":
            return _shards(session)
        case _:
            return []


def _info(session: Session) -> Reply:
    """Returns the reply to CLUSTER INFO."""
    groups = _groups(session)
    fields = {
        "cluster_state": "fail" if session.registry.listeners.are_unwanted else "ok",
        "cluster_slots_assigned": SLOTS,
        "cluster_slots_ok": SLOTS,
        "cluster_slots_pfail": 0,
        "cluster_slots_fail": 0,
        "cluster_known_nodes": len(_topology(session).nodes),
        "cluster_size": len(groups),
        "cluster_current_epoch": 1,
        "cluster_my_epoch": 1,
    }
    return Verbatim("".join(f"{name}:{value}\r\n" for name, value in fields.items()))


def _slots(session: Session) -> Reply:
    def shown(node: NodeAddress) -> Reply:
        return [node.host.encode(), node.port, _id_of(node.node), {}]

    found: list[tuple[int, int, list[NodeAddress]]] = [
        (first, last, [group.master, *group.replicas]) for group in _groups(session) for first, last in group.ranges
    ]
    return [[first, last, *map(shown, nodes)] for first, last, nodes in sorted(found)]


def _shards(session: Session) -> Reply:
    """Returns the reply to CLUSTER SHARDS."""

    def shown(node: NodeAddress, role: bytes) -> Reply:
        host = node.host.encode()
        return {
            b"id": _id_of(node.node),
            b"port": node.port,
            b"ip": host,
            b"endpoint": host,
            b"role": role,
            b"replication-offset": 0,
            b"health": b"online",
        }

    return [
        {
            b"slots": [slot for slots in group.ranges for slot in slots],
            b"nodes": [shown(group.master, b"master"), *[shown(node, b"replica") for node in group.replicas]],
        }
        for group in _groups(session)
    ]


def _nodes(session: Session) -> Reply:
    """Returns the reply to CLUSTER NODES."""
    own = _own_id(session)

    def line(node: NodeAddress, role: str, master: bytes, slots: list[str]) -> str:
        id_ = _id_of(node.node)
        flags = f"myself,{role}" if id_ == own else role
        endpoint = f"{node.host}:{node.port}@{node.port}"
        return " ".join([id_.decode(), endpoint, flags, master.decode(), "0 0 1 connected", *slots]) + "\n"

    lines = []
    for master, ranges, replicas in _groups(session):
        lines.append(line(master, "master", b"-", [f"{first}-{last}" for first, last in ranges]))
        lines += [line(node, "slave", _id_of(master.node), []) for node in replicas]
    return Verbatim("".join(lines))


def key_slot(_: Session, command: ClusterKeySlot) -> Reply:
    return slot_of(command.name)


def keys_in_slot(session: Session, command: ClusterKeys) -> Reply:
    """Counts or lists the keys of a hash slot. It searches only database 0, as Redis Cluster has no other."""
    shard = command.slot * len(session.backend.view.shards) // SLOTS

    def steps() -> Steps:
        selection = Selection(0, b"*", read_time_ms(session.registry, shard))
        scanner = selection.scanner(partial(keyspace_of, session.registry, shard))
        found: list[bytes] = []
        count = 0
        while scanner.has_more and len(found) != command.limit:
            keys = yield from scanner.next_page()
            names = yield from selection.among(keys)
            some = [name for name in names if slot_of(name) == command.slot]
            count += len(some)
            found += some[: (command.limit or 0) - len(found)]
            yield len(names)
        return count if command.limit is None else found

    return read_shards(session, (shard,), steps)


# --- SENTINEL, ROLE ---------------------------------------------------------------------------------------------------


def role(session: Session, _: Role) -> Reply:
    """Answers as a master, or as a disconnected replica if this node cannot deliver, so that Sentinel clients leave."""
    if session.registry.listeners.are_unwanted:
        master = _topology(session).nodes[0]
        return [b"slave", master.host.encode(), master.port, b"connect", -1]
    return [b"master", 0, []]


def sentinel(session: Session, command: Sentinel) -> Reply:
    topology = _topology(session)
    master, *others = topology.nodes
    sentinels = topology.sentinels if session.registry.is_sentinel else topology.nodes
    masters = session.registry.masters
    if command.name and not masters.admit(command.name):
        return TOO_MANY_MASTERS
    match command.subcommand:
        case "get-master-addr-by-name" if not knows_master(session):
            return NULL_ARRAY
        case "master" if not knows_master(session):
            return _NO_MASTER
        case "masters" | "replicas" | "slaves" if not knows_master(session):
            return []
        case "get-master-addr-by-name":
            return [master.host.encode(), b"%d" % master.port]
        case "master":
            return _master(command.name, master, len(others))
        case "masters":
            return [_master(name, master, len(others)) for name in masters.names]
        case "replicas" | "slaves":
            return [_replica(node, master) for node in others]
        case "sentinels":
            return [_sentinel(node) for node in sentinels if node.node != topology.node]
        case "ckquorum":
            return _quorum(session, 1 + len(others))
        case _:
            return _own_id(session)


def _master(name: bytes, node: NodeAddress, others: int) -> Reply:
    """Describes a node as SENTINEL MASTER does."""
    fields = {
        "config-epoch": 0,
        "num-slaves": others,
        "num-other-sentinels": others,
        "quorum": (1 + others) // 2 + 1,
        "failover-timeout": 1000,
        "parallel-syncs": 1,
    }
    return _state(name, node, "master", {**_reported("master"), **fields})


def _replica(node: NodeAddress, master: NodeAddress) -> Reply:
    """Describes a node as SENTINEL REPLICAS does. Any node can replace the master, and has what the master has."""
    fields = {
        "master-link-down-time": 0,
        "master-link-status": "ok",
        "master-host": master.host,
        "master-port": master.port,
        "slave-priority": 100,
        "slave-repl-offset": 0,
        "replica-announced": 1,
    }
    return _state(f"{node.host}:{node.port}".encode(), node, "slave", {**_reported("slave"), **fields})


def _sentinel(node: NodeAddress) -> Reply:
    fields = {"last-hello-message": 0, "voted-leader": "?", "voted-leader-epoch": 0}
    return _state(_id_of(node.node), node, "sentinel", fields)


def _reported(role: str) -> dict[str, object]:
    return {"info-refresh": 0, "role-reported": role, "role-reported-time": 0}


def _state(name: bytes, node: NodeAddress, flags: str, others: Mapping[str, object]) -> Reply:
    """Returns all fields that a Sentinel of Redis 7 gives of a node, in its order.

    Libraries fail without one that they read.
    """
    fields = {
        "ip": node.host,
        "port": node.port,
        "runid": _id_of(node.node).decode(),
        "flags": flags,
        "link-pending-commands": 0,
        "link-refcount": 1,
        "last-ping-sent": 0,
        "last-ok-ping-reply": 0,
        "last-ping-reply": 0,
        "down-after-milliseconds": 1000,
        **others,
    }
    return {b"name": name, **{key.encode(): str(value).encode() for key, value in fields.items()}}


def _quorum(session: Session, count: int) -> Reply:
    if not _topology(session).is_majority:
        return ErrorReply(f"NOQUORUM {count} usable Sentinels. Not enough available Sentinels to reach the majority")
    return Status(f"OK {count} usable Sentinels. Quorum and failover authorization can be reached")
