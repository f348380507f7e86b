"""Checks a configuration as a whole: for values that contradict each other, and for doors that stand open."""

from __future__ import annotations

from riverbus.runtime.config import apps
from riverbus.runtime.config.sections import Config
from riverbus.runtime.config.units import Address


def contradictions(config: Config) -> list[str]:
    node = config.node
    problems = []
    if node.cluster and node.id not in node.cluster and not node.join:
        problems.append(f"node.cluster: node {node.id} is missing, which is this node by node.id; or set node.join")
    if node.join and node.secret_file is None:
        problems.append("node.join: needs node.secret_file (--secret-file), the secret of that cluster")
    if node.join and config.peer.advertise is None and config.peer_listen.is_everywhere and not node.cluster:
        problems.append(
            f"peer.advertise: say where the others reach this node: {config.peer_listen} is no address for them"
        )
    places: dict[Address, int] = {}
    for member, place in node.cluster.items():
        if place.port and (first := places.setdefault(place, member)) != member:
            problems.append(f"node.cluster: nodes {first} and {member} have the same address, {place}")
    for name, tls in config.tls_sections.items():
        if (tls.cert is None) != (tls.key is None):
            problems.append(f"{name}: cert and key go together")
        if tls.ca is not None and tls.cert is None:
            problems.append(f"{name}: ca needs cert and key")
    if config.peer.tls.is_on and config.peer.tls.ca is None:
        problems.append("peer.tls: needs ca, so that nodes can check each other's certificates")
    names = [user.name for user in config.user]
    problems += [f"user: {name!r} appears twice" for name in sorted({n for n in names if names.count(n) > 1})]
    return [*problems, *apps.contradictions(config.app)]


def exposures(config: Config) -> list[str]:
    """Problems with authentication: a node must not listen on a network without it."""
    problems = []
    if not config.resp.listen.is_loopback and not config.tls.asks_for_certificates:
        fix = 'or ask clients for certificates (tls.ca, client_certificates = "required")'
        reached = f"resp.listen: {config.resp.listen} can be reached from a network"
        if not config.user:
            problems.append(f"{reached}: add a [[user]] with a password, {fix}")
        problems += [
            f"{reached}, and user {user.name!r} needs no password: give it one, {fix}"
            for user in config.user
            if user.is_nopass and user.enabled
        ]
    if not config.admin.listen.is_loopback and config.admin.token is None:
        problems.append(f"admin.listen: {config.admin.listen} can be reached from a network: set admin.token")
    if not config.peer_listen.is_loopback and config.node.secret_file is None:
        problems.append(
            f"peer.listen: {config.peer_listen} can be reached from a network: set node.secret_file (--secret-file)"
        )
    if not config.http.listen.is_loopback:
        problems += apps.exposures(config.app, config.http.listen)
    return problems
